"""The database that `ostraka recover` makes of a damaged one gives no wrong answers, and is not open to strangers."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import tempfile
import time
from functools import partial
from random import Random

import pytest

import ostraka
from ostraka.api import etcd
from ostraka.backup.recovery.salvage.losses import Losses
from ostraka.backup.recovery.salvage.structures import Structures
from ostraka.cli.__main__ import main
from ostraka.cli.serve import command as serve
from ostraka.database.commands import AuthEnable, UserGrantRole, encode
from ostraka.errors import Refused
from ostraka.model.engine import Settings
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request, pack
from ostraka.node.basics.flush_policy import COMMIT_INTERVAL, FlushPolicy
from ostraka.recipes import Queue, Saga
from ostraka.server.process import platform
from ostraka.sharding.commands import ALL_KEYS, KeyRange
from ostraka.storage.salvage.manifest import read_versions
from ostraka.storage.table.damage import mark_damaged
from tests.backup.people import Person, check_indexes, people_of, root_password
from tests.process.disks.damage import flip, make_unreadable
from tests.stores import HAS_ROCKSDB, files_with_rows, needs_rocksdb
from tests.virtual.cluster import until, virtual_cluster

LOCKED = "`ostraka recover` has locked this database"
NOBODY = 65534
STORE_FILES = ["table/MANIFEST-*", "table/CURRENT", "table/*.sst"] if HAS_ROCKSDB else ["table/*.sqlite"]
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount, and give files away")


def large(seed):
    """A value that only the history has. It is not compressed, so `flip_in` finds it."""
    return Random(seed).randbytes(2500).hex()


def flip_in(files, text):
    """Flip a bit of this text in each file that has it."""
    found = [path for path in files if text.encode() in path.read_bytes()]
    assert found
    for path in found:
        flip(path, path.read_bytes().index(text.encode()))


def drop_log(directory):
    """The log of a small database would replace any lost part.

    After an orderly stop, the table has all data of the default keyspace. For other keyspaces, see `wait_for_table`.
    """
    for path in directory.glob("wal-*"):
        path.unlink()


def wait_for_table(client):
    """Wait until the table has the client's writes. A stop leaves a shard's latest ones only in the log."""
    client.get("a")  # The writes are applied, so their commit has a timer.
    time.sleep(2 * COMMIT_INTERVAL / SECOND)
    client.get("a")  # The node's event loop has run since the timer was due.


def recover(capsys, old, *flags, code=0):
    capsys.readouterr()
    ended = main(["recover", str(old), f"--data-dir={old.with_name('new')}", *flags])
    shown = capsys.readouterr()
    assert ended == code, shown
    return shown.out + shown.err


def run(directory, *commands):
    for command in commands:
        assert main([*command.split(), f"--endpoints={directory}"]) == 0


def assert_locked(directory):
    with ostraka.connect(directory) as stranger, pytest.raises(Refused, match="user name is empty"):
        stranger.get("a")


@pytest.fixture
def old(tmp_path):
    """A stopped database with the key `a`."""
    with ostraka.connect(tmp_path / "old") as client:
        client.put("a", "1")
    return tmp_path / "old"


# ---- Collections, queues and sagas -----------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("is_seat_taken", [False, True])
def test_an_outdated_row_gets_its_index_entries_back(old, is_seat_taken, capsys):
    with ostraka.connect(old) as client:
        people_of(client).put_many(Person(number, "Bern", number) for number in range(5))
        people_of(client, "others").put(Person(1, "Bern", 1))
        client.put("between", large(0))
        people_of(client).put(Person(1, "Oslo", 100, large(1)))
        client.put("between", large(2))
        if is_seat_taken:
            people_of(client).put(Person(2, "Bern", 1))
        others, schema = client.get_prefix("others/").kvs, client.get("people/@schema")
    drop_log(old)
    flip_in(files_with_rows(old / "table"), large(1)[2000:2020])
    assert "MUST BE BUILT AGAIN: 'people'\n" in recover(capsys, old, "--partial")
    with ostraka.connect(old.with_name("new")) as client:
        assert people_of(client).get(1) == Person(1, "Bern", 1), "the row is outdated"
        assert client.get("people/@schema").mod_revision > schema.mod_revision
        check_indexes(client)
        assert client.get_prefix("others/").kvs == others


@pytest.mark.medium
def test_a_saved_keyspace_has_no_entries_that_contradict_its_rows(old, tmp_path, capsys):
    run(old, "keyspace create shop --sharded")
    with ostraka.connect(old, keyspace="shop") as client:
        people_of(client).put_many(Person(number, "Bern", number) for number in range(5))
        client.put("between", large(0))
        people_of(client).put(Person(1, "Oslo", 100, large(1)))
        wait_for_table(client)
    drop_log(old)
    flip_in(files_with_rows(old / "table"), large(1)[2000:2020])
    report = recover(capsys, old, "--partial", f"--save-keyspaces={tmp_path / 'saved'}")
    with ostraka.connect(old.with_name("new")):
        run(old.with_name("new"), *re.findall(r"ostraka (keyspace .*)", report))
        with ostraka.connect(old.with_name("new"), keyspace="shop") as client:
            assert people_of(client).get(1) == Person(1, "Bern", 1), "the row is outdated"
            check_indexes(client)
    assert "MUST BE BUILT AGAIN: 'people'\n" in report


@pytest.mark.medium
def test_the_report_names_queues_and_sagas(old, capsys):
    orders = Saga("orders")

    @orders.step
    def pay(step):
        return large(3)

    with ostraka.connect(old) as client:
        Queue(client, "whole").put("item")
        client.put("between", large(0))
        Queue(client, "mail/out").put(large(1))
        client.put("between", large(2))
        orders.run(client, "17", None)
    drop_log(old)
    for text in (large(1)[2000:2020], large(3)[2000:2020]):
        for path in files_with_rows(old / "table"):
            for found in re.finditer(text.encode(), path.read_bytes()):  # Earlier versions of a key have it, too.
                flip(path, found.start())
    report = recover(capsys, old, "--partial")
    assert "LOST ITEMS, OR REPEAT THEM: 'mail/out'\n" in report and "OR REPEAT STEPS: 'orders'\n" in report, report


@pytest.mark.parametrize(
    ("start", "end", "is_touched"),
    [(b"", b"c/@", False), (b"", b"c/@\0", True), (b"c/@z", b"d", True), (b"c/A", b"", False), (b"b", b"", True)],
)
def test_any_range_in_doubt_that_overlaps_a_collection_counts(start, end, is_touched):
    found = Structures(Losses([KeyRange(start, end)]), [(b"c/@index/city/s:Bern#n#", b"n#")])
    assert found.collections == ({b"c"} if is_touched else set())


def test_keys_that_only_look_like_those_of_a_collection_are_kept():
    pairs = [(b"a/@index/main", b"text"), (b"b/@schema", b"[1]"), (b"c/@schema", b"\xff"), (b"d/@schema", b"{}")]
    assert not Structures(Losses([*ALL_KEYS]), pairs).collections


@pytest.mark.parametrize("key", [b"q/%b", b"__q/delayed/%b.2", b"__q/taken/1f/%b", b"__q/failed/%b"])
def test_a_queue_is_named_wherever_its_item_is(key):
    assert Structures(Losses([*ALL_KEYS]), [(key % b"17-0123abcd", b"")]).queues == {b"q"}


# ---- Users -----------------------------------------------------------------------------------------------------------

ENABLE = "user add root:secret", "user grant-role root root", "auth enable"


@pytest.mark.slow
def test_a_database_with_damaged_users_stays_locked_until_root_opens_it(old, capsys, caplog, monkeypatch):
    with ostraka.connect(old) as client:
        for number in range(10):  # These keys put the users into another block than `a`.
            client.put(f"key{number}", large(number)[:2000])
    run(old, "role add Qx7Zk2Wv9", *ENABLE)
    drop_log(old)
    flip_in(files_with_rows(old / "table"), "Qx7Zk2Wv9")
    for path in files_with_rows(old / "table"):  # Each flush has its own rows of users.
        if b"$2a$" in path.read_bytes():
            flip_in([path], "$2a$")
    report, new = recover(capsys, old, "--partial"), old.with_name("new")
    assert_locked(new)
    assert "NEEDS A LOGIN" in report and LOCKED in caplog.text
    password = root_password(report)
    assert password not in report and (new / "root-password").stat().st_mode & 0o777 == 0o600
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", str(old))  # As in the shell of the program.
    monkeypatch.setattr("ostraka.cli.connection.ask_password", lambda *_: password)
    assert main(shlex.split(re.search(r"`ostraka (auth disable.*)`", report)[1])) == 0
    assert f"`export OSTRAKA_ENDPOINTS={new}`" in report
    (new / "root-password").unlink()
    caplog.clear()
    with ostraka.connect(new) as client:
        assert client.get("a").value == b"1" and LOCKED not in caplog.text


@pytest.mark.slow
def test_a_locked_database_accepts_no_token_whose_end_it_has_lost(old, tmp_path, capsys):
    def assert_token_ended(directory):
        with ostraka.connect(directory, token=token) as client, pytest.raises(Refused, match="invalid auth token"):
            client.get("a")

    run(old, "role add Qx7Zk2Wv9", *ENABLE)  # The damage takes root, but not the rows of later flushes.
    if HAS_ROCKSDB:  # The role and root must share a block.
        run(old, "defrag --user=root:secret")
    else:  # There, it takes a whole leaf. This role moves Ann's rows into a later one.
        run(old, f"role add z{large(1)} --user=root:secret")
    run(old, "user add ann:secret --user=root:secret", "user grant-role ann root --user=root:secret")
    with ostraka.connect(old) as client:
        login = etcd.AuthenticateRequest(name="ann", password="secret")
        token = client.call("/etcdserverpb.Auth/Authenticate", login).token
    with ostraka.connect(old, token=token) as ann:
        assert ann.get("a").value == b"1"
    table = shutil.copytree(old / "table", tmp_path / "table")
    run(old, "auth disable --user=root:secret", "auth enable")
    assert_token_ended(old)
    shutil.rmtree(old / "table")
    shutil.move(table, old / "table")
    drop_log(old)
    flip_in(files_with_rows(old / "table"), "Qx7Zk2Wv9")
    assert "NEEDS A LOGIN" in recover(capsys, old, "--partial")
    assert_token_ended(old.with_name("new"))
    run(old.with_name("new"), "get a --user=ann:secret")  # The loss of the user would have ended the token, too.


@pytest.mark.medium
def test_a_program_without_workers_is_also_told_to_use_the_new_directory(old, capsys):
    (old / "workers.lock").unlink()
    assert f"`export OSTRAKA_ENDPOINTS={old.with_name('new')}`" in recover(capsys, old)


@pytest.mark.medium
@pytest.mark.parametrize("has_users", [False, True])
def test_a_gap_in_the_log_may_have_enabled_users(old, has_users, tmp_path, capsys):
    table = shutil.copytree(old / "table", tmp_path / "table")
    with ostraka.connect(old) as client:
        client.put("first", "1")
        if has_users:
            run(old, *ENABLE)
    run(old, "put later 1 --user=root:secret" if has_users else "put later 1")
    shutil.rmtree(old / "table")
    shutil.move(table, old / "table")
    flip_in(old.glob("wal-*"), "$2a$" if has_users else "first")
    assert ("NEEDS A LOGIN" in recover(capsys, old, "--partial")) is has_users
    if has_users:
        assert_locked(old.with_name("new"))
    else:
        run(old.with_name("new"), "get later")


@pytest.mark.slow
@pytest.mark.parametrize("trace", ["auth enable", "login"])
def test_any_trace_of_users_after_a_gap_keeps_the_database_locked(old, trace, tmp_path, capsys):
    table = shutil.copytree(old / "table", tmp_path / "table")
    run(old, *ENABLE)
    if trace == "login":
        run(old, "get a --user=root:secret")
    shutil.rmtree(old / "table")
    shutil.move(table, old / "table")
    (log,) = old.glob("wal-*")
    flip_in([log], "$2a$")
    if trace == "login":
        for command in (UserGrantRole("root", "root"), AuthEnable()):
            flip(log, log.read_bytes().index(pack((Request(encode(command)),))))
    assert "NEEDS A LOGIN" in recover(capsys, old, "--partial")
    assert_locked(old.with_name("new"))


@pytest.mark.slow
def test_without_the_rows_of_users_a_denied_call_changes_only_keys_in_doubt(old, tmp_path, capsys):
    """The replay can't check permissions. But a member refuses a denied change of users before it reaches the log."""
    with ostraka.connect(old) as client:
        for number in range(10):  # These keys put the users into another block than the log position.
            client.put(f"key{number}", large(number)[:2000])
        run(old, "user add ann:secret", "role add app", "role grant-permission app write b", "user grant-role ann app")
        run(old, "role add Qx7Zk2Wv9", *ENABLE)
    recover(capsys, old)  # The log of this directory begins after the users were enabled.
    shutil.rmtree(old)
    old.with_name("new").rename(old)
    table = shutil.copytree(old / "table", tmp_path / "table")
    with ostraka.connect(old):
        run(old, "user add bob:secret --user=root:secret", "put b 2 --user=ann:secret")
        for denied in ("user add eve:secret", "user grant-role bob root", "del a"):
            assert main([*denied.split(), "--user=ann:secret", f"--endpoints={old}"]) == 1
    shutil.rmtree(old / "table")
    shutil.move(table, old / "table")
    flip_in(files_with_rows(old / "table"), "Qx7Zk2Wv9")
    report = recover(capsys, old, "--partial")
    assert "DELETION:\n  'a'\n  'b'\nUSERS" in report
    login = f"--user=root:{root_password(report)}"
    with ostraka.connect(old.with_name("new")):
        run(old.with_name("new"), f"user list {login}", f"user get bob {login}", f"get b {login}")
    shown = capsys.readouterr().out
    assert "eve" not in shown and shown.count("root") == 1, shown
    assert shown.endswith("2\n"), "the write of a user whose row is lost is kept"


@pytest.mark.medium
def test_several_new_members_are_locked_with_the_same_state(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        (first,) = cluster.found(1)
        for command in ("put a 1", *ENABLE):
            cluster.run(*command.split())
        cluster.run("auth", "disable", "--user=root:secret")
        first.stop()
        old = first.data.rename(tmp_path / "old")
        mark_damaged(old / "table", "its hash differs")
        members = first, cluster.add()
        founders = "--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in members)
        for each in members:
            each.flags.append(founders)
            report = cluster.run("recover", old, f"--data-dir={each.data}", f"--name={each}", founders, "--partial")
            assert "Reset a forgotten root password" in report
        cluster.start()
        for each in members:
            assert LOCKED in each.output()
            with pytest.raises(Refused, match="user name is empty"):
                cluster.client(each).get("a")
            assert cluster.client(each, user="root", password="secret").get("a").value == b"1"


# ---- Files -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("started", [3, 2])
@needs_rocksdb
def test_the_tables_that_a_start_has_set_aside_are_salvaged(started, tmp_path, monkeypatch):
    monkeypatch.setattr(platform, "staggered_policy", lambda chance: FlushPolicy(32 << 10, segment_size=64 << 10))
    monkeypatch.setattr(serve, "Settings", partial(Settings, tail=5))
    with virtual_cluster(tmp_path) as cluster:
        members = cluster.found(3, "--snapshot-count=5")
        client, keys = cluster.client(), [b"key%02d" % number for number in range(60)]
        for key in keys * 2:
            client.put(key, large(0)[:2000])
            time.sleep(0.03)
        until(lambda: not any((each.data / "wal-0000000000000001").exists() for each in members), 10)
        for each in members:
            each.stop()
        for each in members:
            files = [file for file in read_versions(each.data / "table")[-1] if file.family == "default"]
            (each.data / "table" / min(files, key=lambda file: file.newest).name).unlink()
        for each in members[:started]:
            each.start()
        time.sleep(10)
        for each in members[:started]:
            assert (each.data / "table.damaged").is_dir()
            if each.is_running:
                each.kill()
        old = [each.data.rename(tmp_path / f"old-{each}") for each in members]
        report = cluster.run("recover", *old, f"--data-dir={members[0].data}", "--partial")
        assert " 60 keys" in report, report
        cluster.start(members[0])
        client = cluster.client(members[0], user="root", password=root_password(report))
        assert [each.key for each in client.get_prefix("key").kvs] == keys


@pytest.mark.medium
@needs_rocksdb
def test_an_earlier_damaged_table_is_ignored_beside_a_newer_one(old, capsys):
    shutil.copytree(old / "table", old / "table.damaged")
    run(old, "put b 2")
    drop_log(old)
    (manifest,) = old.glob("table/MANIFEST-*")
    manifest.write_bytes(manifest.read_bytes()[:100])  # RocksDB takes this for an empty table.
    assert " 2 keys" in recover(capsys, old, "--partial")


@pytest.mark.medium
@pytest.mark.parametrize("name", [*STORE_FILES, "identity", "birth", "hard-state", "log-end"])
def test_a_bad_sector_is_damage_like_any_other(old, name, capsys):
    make_unreadable(max(old.glob(name)))
    assert " 1 keys" in recover(capsys, old, "--partial")


@as_root
@pytest.mark.medium
@pytest.mark.parametrize("room", ["size=4k", "size=512k", "nr_inodes=2"])
@needs_rocksdb
def test_a_full_tmpdir_is_named(old, room, tmp_path, capsys, monkeypatch):
    with ostraka.connect(old) as client:
        client.put("large", Random(0).randbytes(1 << 20))
    (old / "table" / "CURRENT").unlink()
    (small := tmp_path / "small").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", room, "ostraka-test", small], check=False).returncode:
        pytest.skip("file systems can't be mounted here")
    try:
        monkeypatch.setattr(tempfile, "tempdir", str(small))
        assert f"{small} is full: set TMPDIR" in recover(capsys, old, "--partial", code=1)
    finally:
        subprocess.run(["umount", "--lazy", small], check=True)
    assert not old.with_name("new").exists()


@as_root
@pytest.mark.medium
def test_root_gives_the_new_directories_to_the_owner_of_the_old_one(old, tmp_path, capsys):
    for path in (old, *old.rglob("*")):
        os.chown(path, NOBODY, NOBODY)
    (tmp_path / "mounted").mkdir()
    report = recover(capsys, old, f"--data-dir={tmp_path / 'srv' / 'new'}", f"--wal-dir={tmp_path / 'mounted'}")
    created = [tmp_path / "srv", *tmp_path.glob("srv/**/*"), *tmp_path.glob("mounted/*")]
    assert {(path.stat().st_uid, path.stat().st_gid) for path in created} == {(NOBODY, NOBODY)}
    assert (tmp_path / "mounted").stat().st_uid == 0 and f"chown -R USER: {tmp_path / 'mounted'}\n" in report
