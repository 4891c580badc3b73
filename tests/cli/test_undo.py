"""`ostraka undo`, times in `get` and `export`, and imports of collections, in both kinds of keyspace."""

import argparse
import re
import tempfile
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import chain, count
from random import Random

import pytest

from ostraka.admin.backup import saving
from ostraka.admin.backup.scheduled import save_scheduled
from ostraka.admin.undo import plan, writing
from ostraka.api import etcd
from ostraka.backup.complete.schedule import BackupJob
from ostraka.cli import times
from ostraka.cli.__main__ import main
from ostraka.client import Client, unique
from ostraka.errors import AlreadyExists, Unavailable
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.medium


@dataclass
class User:
    id: int
    mail: str
    town: str = "Oslo"


@pytest.fixture
def sharded_keyspace(node):
    options = ("--endpoints", node, "--timeout", str(WHILE_STARTING))
    assert main(["keyspace", "create", "sharded", "--sharded", "--split", "users/@r", *options]) == 0


@pytest.fixture(params=["", "sharded"])
def keyspace(request):
    if request.param:
        request.getfixturevalue("sharded_keyspace")
    return request.param


@pytest.fixture
def client(node, keyspace):
    with Client(node, keyspace=keyspace, timeout=WHILE_STARTING) as client:
        client.delete("\0", "\0")
        yield client


@pytest.fixture
def ostraka(run, keyspace, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(plan, "BATCH_KEYS", 3)
    return lambda *words: run(*map(str, words), "--keyspace", keyspace)


def state(client, prefix=""):
    return {each.key.decode(): each.value.decode() for each in client.scan(prefix=prefix)}


def revision(client):
    return client.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"a")).header.revision


def users_of(client, *indexes):
    return client.collection("users", User, key="id", indexes=[unique("mail"), *indexes])


def test_the_changes_are_shown_first_and_written_as_new_revisions(client, ostraka, tmp_path):
    for key in ("a/deleted", "a/changed", "a/same", "b"):
        client.put(key, "old")
    client.put("a/old lock", "old", ttl=600)
    good = revision(client)
    for key in ("a/deleted", "a/old lock"):
        client.delete(key)
    for key in ("a/changed", "a/new\x1b", "b"):
        client.put(key, "new")
    client.put("a/lock", "new", ttl=600)
    before, bad = state(client), revision(client)

    code, shown = ostraka("undo", "a/", "--rev", good)
    assert code == 1 and "--yes" in shown and state(client) == before
    assert shown.startswith("change  a/changed\nrestore a/deleted\ndelete  a/new\\x1b\nskip    a/lock\n")
    assert "skip    a/old lock\nkeys: 1 to restore, 1 to change, 1 to delete, 2 with a lease" in shown
    assert ostraka("undo", "a/", "--rev", good, "--only-deleted", "--yes")[0] == 1
    assert state(client) == before | {"a/deleted": "old"}
    assert ostraka("undo", "a/", "--rev", good, "--yes")[0] == 1
    assert state(client) == {"a/changed": "old", "a/deleted": "old", "a/same": "old", "a/lock": "new", "b": "new"}
    assert ostraka("undo", "--all", "--rev", bad, "--yes")[0] == 0 and state(client) == before
    assert not list(tmp_path.iterdir())


def test_a_key_with_a_lease_then_now_or_at_the_write_stays(client, ostraka, monkeypatch):
    client.put("session", "trial", ttl=600)
    good = revision(client)
    for key in ("session", "lock"):
        client.put(key, "kept")
    approve = plan.Plan.approve
    monkeypatch.setattr(plan.Plan, "approve", lambda *given: (client.put("lock", "kept", ttl=600), approve(*given)))
    code, shown = ostraka("undo", "--all", "--rev", good, "--yes")
    assert code == 1 and "skipped b'lock'" in shown and "skipped b'session'" in shown
    assert state(client) == {"session": "kept", "lock": "kept"} and client.get("lock").lease


def test_a_deleted_key_with_a_ttl_is_named_also_after_an_interruption(client, ostraka, monkeypatch):
    for key in ("coupon", "same"):
        client.put(key, "old", ttl=30 * 86400)
    good = client.put("plain", "old").revision
    client.delete("coupon")
    code, shown = ostraka("undo", "--all", "--rev", good)
    assert code == 1 and "skipped b'coupon'" in shown and "same" not in shown and "complete" not in shown

    async def fail(*arguments):
        raise Unavailable("gone")

    client.delete("plain")
    with monkeypatch.context() as patch:
        patch.setattr(writing, "_commit", fail)
        _, shown = ostraka("undo", "--all", "--rev", good, "--yes")
    code, shown = ostraka("undo", "--continue", re.search(r"--continue (\S+)", shown)[1])
    assert code == 1 and "skipped b'coupon'" in shown and "complete" not in shown
    assert state(client) == {"plain": "old", "same": "old"}


def test_a_time_chooses_the_state_and_is_reported(client, ostraka):
    client.put("timed", "good")
    until(lambda: "good" in ostraka("get", "timed", "--at", "0s")[1], "a mark")
    then = datetime.now(UTC).isoformat()
    client.put("timed", "bad")
    until(lambda: "bad" in ostraka("get", "timed", "--at", "0s")[1], "the next mark")
    assert re.search(r'"good"}\n.*\+00:00 \(UTC\): using revision \d+', ostraka("export", "--at", then)[1])
    assert ostraka("undo", "timed", "--to", then, "--yes")[0] == 0 and state(client) == {"timed": "good"}
    code, shown = ostraka("undo", "--all", "--to", "2d", "--yes")
    assert code == 1 and "the earliest known time is" in shown and state(client)


def test_an_interrupted_undo_continues_without_the_history_and_keeps_later_writes(client, ostraka, monkeypatch):
    for number in range(9):
        client.put(f"k{number}", "old")
    good, wanted, commit = revision(client), state(client), writing._commit
    client.delete(prefix="k")

    async def lose_the_reply(*arguments):
        await commit(*arguments)
        raise Unavailable("gone")

    with monkeypatch.context() as patch:
        patch.setattr(writing, "_commit", lose_the_reply)
        code, shown = ostraka("undo", "k", "--rev", good, "--yes")
    assert code == 3 and len(state(client)) == 3
    client.put("k1", "later")
    client.put("k7", "later")
    client.compact(revision(client))
    assert "add --backup LOCATION" in ostraka("undo", "k", "--rev", good, "--yes")[1]
    plan = re.search(r"--continue (\S+)", shown)[1]
    code, shown = ostraka("undo", "--continue", plan)
    assert code == 1 and "skipped b'k7'" in shown and state(client) == wanted | {"k1": "later", "k7": "later"}
    assert "its undo is complete" in ostraka("undo", "--continue", plan)[1]


def test_a_deleted_collection_returns_from_a_backup(client, ostraka, node, tmp_path):
    for number in range(5):
        users_of(client).put(User(number, f"{number}@x"))
    wanted = state(client)
    assert main(["backup", "save", str(tmp_path / "saved"), "--endpoints", node]) == 0
    client.delete(prefix="users/")
    assert ostraka("undo", "--collection", "users", "--backup", tmp_path / "saved", "--yes")[0] == 0
    assert state(client) == wanted


def test_a_backup_is_of_this_cluster_and_from_before_the_mistake(client, ostraka, node, tmp_path):
    def save(member, cluster=""):
        job = BackupJob(str(place), 9, member, str(tmp_path / member), next(times), [], node, "")
        with pytest.MonkeyPatch.context() as patch:
            if cluster:
                patch.setattr(saving, "cluster_of", lambda client: cluster)
            save_scheduled(job)

    place, times = tmp_path / "backups", count(10**9)
    client.put("real", "stale")
    save("rehearsal", "abc")
    code, shown = ostraka("undo", "--all", "--backup", place, "--yes")
    assert code == 1 and "only of abc" in shown
    client.put("real", "good")
    save("a")
    good, then = revision(client), datetime.now(UTC).isoformat()
    client.delete("real")
    save("a")
    client.compact(revision(client))
    code, shown = ostraka("undo", "--all", "--backup", place, "--yes")
    assert code == 1 and "after the mistake: to undo that, add --to" in shown
    for options, value in (("--to", then), "good"), (("--from-cluster", "abc"), "stale"), (("--rev", good), "good"):
        assert ostraka("undo", "--all", "--backup", place, *options, "--yes")[0] == 0
        assert state(client) == {"real": value}
    code, shown = ostraka("undo", "--all", "--backup", place, "--to", "1d", "--yes")
    assert code == 1 and "no backup is old enough" in shown
    assert "all have a later revision" in ostraka("undo", "--all", "--backup", place, "--rev", 1, "--yes")[1]


def test_the_newest_backup_is_not_taken_after_a_larger_loss(client, ostraka, node, tmp_path):
    def undo(prefix, *options):
        return ostraka("undo", prefix, "--backup", tmp_path / "backups", "--yes", *options)

    def save(time):
        save_scheduled(BackupJob(str(tmp_path / "backups"), 9, "a", str(tmp_path / "a"), time, [], node, ""))

    keys = {prefix: [f"{prefix}/{number}" for number in range(5)] for prefix in ("deleted", "wrong", "busy", "same")}
    for key in chain(*keys.values()):
        client.put(key, "good")
    save(10**9)
    client.delete(prefix="deleted/")
    for key in (*keys["wrong"], *keys["busy"][:2], "added/0"):
        client.put(key, "newer")
    for second in (1, 2):
        save(10**9 + second)
    saved = state(client)
    for prefix in keys:
        client.put(f"{prefix}/4", "latest")
    for prefix in ("deleted/", "wrong/"):
        code, shown = undo(prefix)
        assert code == 1 and "5 of 5 keys were deleted or overwritten" in shown and client.get(f"{prefix}4")
    assert undo("wrong/", "--only-deleted")[0] == 0 and "and 1 were added, so" in undo("added/")[1]
    code, shown = undo("busy/")
    assert code == 0 and "2 of 5 keys were deleted or overwritten" in shown
    for _ in range(2):
        code, shown = undo("same/")
        assert code == 0 and "overwritten" not in shown
    assert state(client) == saved | {"deleted/4": "latest", "wrong/4": "latest"}


@pytest.mark.slow
@pytest.mark.parametrize("damaged", ["nothing", "users/@row/", "users/@index/mail"])
def test_indexes_are_right_after_exchanged_values_a_new_index_and_plain_deletions(client, ostraka, damaged):
    rng, users = Random(damaged), users_of(client)

    def fill():
        for each in list(users.scan()):
            users.delete(each.id)
        for number, mail in zip(rng.sample(range(9), 7), rng.sample("abcdefgh", 7), strict=True):
            users.put(User(number, mail, rng.choice("xy")))

    fill()
    good, wanted = revision(client), list(users.scan())
    users = users_of(client, "town")
    fill()
    client.delete(prefix=damaged)
    assert ostraka("undo", "--collection", "users", "--rev", good, "--yes")[0] == 0
    assert list(users.scan()) == wanted and len(state(client, "users/@index/")) == 2 * len(wanted)
    assert all(users.find(mail=each.mail) == [each] and each in users.find(town=each.town) for each in wanted)


def test_an_import_of_old_rows_keeps_unique_values_unique(client, ostraka, tmp_path):
    users = users_of(client)
    for user in (User(1, "a"), User(2, "b")):
        users.put(user)
    (tmp_path / "old").write_text(ostraka("export")[1])
    for user in (User(1, "c"), User(2, "d"), User(3, "a")):
        users.put(user)
    code, shown = ostraka("import", tmp_path / "old")
    assert code == 1 and "can't have the same mail" in shown
    assert [[each.id for each in users.find(mail=mail)] for mail in "abcd"] == [[3], [2], [1], []]
    with pytest.raises(AlreadyExists):
        users.put(User(4, "b"))


@dataclass
class Team:
    id: int
    mails: list[str]
    members: list[User]


def test_the_entries_of_lists_and_nested_fields_are_undone(client, ostraka):
    teams = client.collection("teams", Team, key="id", indexes=[unique("mails"), "members.town"])
    teams.put_many([Team(1, ["a", "b"], [User(1, "a"), User(2, "b", "Rome")]), Team(2, ["c"], [])])
    before, good = state(client), revision(client)
    teams.put_many([Team(1, ["b"], []), Team(2, ["a", "d"], [User(1, "a")]), Team(1, ["b", "c"], [])])
    client.delete("teams/@index/mails:unique/s:b#")
    assert ostraka("undo", "teams/", "--rev", good, "--yes")[0] == 0
    assert state(client) == before


def test_a_time_without_an_offset_is_local_unless_that_is_ambiguous(monkeypatch, request):
    request.addfinalizer(time.tzset)
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        assert times.past_time("2020-07-01 14:05") == times.past_time("2020-07-01t12:05 utc")
        for wrong in ("2020-10-25 02:30", "2020-03-29 02:30", "9999-01-01", "10", "99999999999d", ""):
            with pytest.raises(argparse.ArgumentTypeError):
                times.past_time(wrong)


@pytest.mark.parametrize(
    "text",
    [
        *[f"2020-07-01 {time}" for time in ("07.31", "07,31", "07:31.20", "14-05", "2:05 pm", "14:05+01.30", "1405.5")],
        *("2020-07-01+01:00", "2020-07-01-05:00", "2020-07-01114:05", "07.31", "1405", "25:00"),
        *("10M", "1h30", "1 month", "-5m", "1,5h"),
    ],
)
def test_a_time_that_could_be_misread_is_refused(text):
    with pytest.raises(argparse.ArgumentTypeError, match="is no time"):
        times.past_time(text)


def test_usual_forms_of_times_and_ages_are_understood(monkeypatch):
    now = datetime(2020, 7, 1, 23, 30, tzinfo=UTC)
    monkeypatch.setattr(times, "datetime", type("Stopped", (datetime,), {"now": lambda zone: now}))
    for minutes, texts in {
        10: ("10m", "10min", "10 minutes ago", "600s", "23:20Z", "1:20+02:00", "2020-07-02 01:20:00 +0200"),
        90: ("1h30m", "1h 30min", "1.5h", "2020-07-01T2200Z", "2020-07-01 22 UTC", "2020-07-01T22:00:00,000Z"),
        2160: ("1.5d", "1d12h"),
    }.items():
        assert {times.past_time(each) for each in texts} == {now - timedelta(minutes=minutes)}
    with pytest.raises(argparse.ArgumentTypeError, match="in the future: check the date"):
        times.past_time("23:50Z")
