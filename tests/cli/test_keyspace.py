"""`ostraka keyspace`, and the option `--keyspace` of other commands."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.backup.etcd_file.contents import Summary, open_backup, summary
from ostraka.cli.__main__ import main
from tests.virtual.cluster import virtual_cluster

from .conftest import Run, running_node

pytestmark = pytest.mark.medium


@pytest.fixture
def node(virtual_time, tmp_path_factory):
    """One for each test, even in real time, since the ids of groups are never used again."""
    with running_node(tmp_path_factory) as endpoint:
        yield endpoint


TXN = '{"compare": [{"key": "a", "target": "VALUE", "value": "1"}], "success": [{"request_put": {"key": "z"}}]}'


def test_a_keyspace_is_created_used_and_shown(run: Run) -> None:
    code, shown = run("keyspace", "create", "orders", "--sharded", "--groups", "3", "--split", "g", "p")
    assert (code, shown) == (0, "keyspace orders is created; use it with --keyspace orders\n")
    assert run("put", "a", "1", "--keyspace", "orders") == (0, "OK\n")
    assert run("txn", "--keyspace", "orders", TXN) == (0, "SUCCESS\n\nOK\n")
    assert run("get", "--keyspace", "orders", "--prefix", "") == (0, "a\n1\nz\n\n")
    assert run("get", "--prefix", "") == (0, "")
    assert run("ls", "--keyspace", "orders") == (0, "a\nz\n")
    assert run("watch", "--keyspace", "orders", "--rev", "1", "--count", "1", "--prefix", "") == (0, "PUT\na\n1\n")
    assert run("del", "--keyspace", "orders", "a") == (0, "1\n")
    assert run("keyspace", "list") == (0, "name    data groups  replicas\norders  3            3\n")
    code, shown = run("keyspace", "status", "orders")
    assert code == 0
    assert re.sub(r"leader \w+|revision \d+", "X", shown) == (
        "keyspace orders, X\ngroup 2: ledger and data, X\n  from the first key to g\n"
        "group 3: data, X\n  from g to p\ngroup 4: data, X\n  from p to the last key\n"
    )
    assert [each["group"] for each in json.loads(run("keyspace", "status", "orders", "-o", "json")[1])["ranges"]] == [
        "2",
        "3",
        "4",
    ]
    assert "g     p   3" in run("keyspace", "status", "orders", "-o", "table")[1]
    assert run("keyspace", "split", "orders", "t") == (0, "a range begins with t now\n")
    assert run("keyspace", "merge", "orders", "t") == (0, "no range begins with t any more\n")
    assert run("keyspace", "move", "orders", "p", "3")[0] == 0
    code, shown = run("keyspace", "create", "orders", "--sharded", "--replicas", "2")
    assert code == 1 and "exists already" in shown and "nothing was done" in shown


def test_an_update_chooses_when_a_keyspace_spreads(run: Run) -> None:
    run("keyspace", "create", "orders", "--sharded")
    assert run("keyspace", "update", "orders", "--spread", "always") == (0, "keyspace orders now spreads always\n")
    assert "spreads_on_demand" not in run("keyspace", "status", "orders")[1]
    assert run("keyspace", "update", "orders", "--spread", "for-room")[0] == 0
    assert "spreads_on_demand: true" in run("keyspace", "status", "orders")[1]


def test_a_restore_fits_each_value_into_a_request_and_says_what_an_error_has_left(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def pairs(file: object) -> Iterator[etcd.KeyValue]:
        yield etcd.KeyValue(key=b"a", value=bytes(250_000))
        yield etcd.KeyValue(key=b"b", value=bytes(1_400_000))
        yield etcd.KeyValue(key=b"c", value=bytes(1_600_000))

    monkeypatch.setattr("ostraka.admin.backup.keyspaces.lease_ttls", lambda file: [])
    monkeypatch.setattr("ostraka.admin.backup.keyspaces.open_backup", lambda file: None)
    monkeypatch.setattr("ostraka.admin.backup.keyspaces.summary", lambda file: Summary(0, 1, 0, 0))
    monkeypatch.setattr("ostraka.admin.backup.keyspaces.newest_pairs", pairs)
    assert run("keyspace", "create", "large", "--sharded")[0] == 0
    (backup := tmp_path / "backup").touch()
    code, shown = run("keyspace", "restore", "large", str(backup))
    assert "request is too large" in shown and "2 keys of the backup were written before" in shown
    assert (code, run("ls", "--keyspace", "large")) == (3, (0, "a\nb\n"))


def test_each_restore_of_a_keyspace_continues_above_the_revisions_before_it(run: Run, tmp_path: Path) -> None:
    """Each has another name here. In a new cluster, a keyspace with the same name knows as little of the others."""

    def revision(name: str) -> int:
        return int(json.loads(run("get", "--keyspace", name, "z", "-o", "json")[1])["kvs"][0]["mod_revision"])

    names, file = ("saved", "first", "second"), str(tmp_path / "file")
    for name in names:
        assert run("keyspace", "create", name, "--sharded", "--split", "m")[0] == 0
    assert run("put", "--keyspace", "saved", "z", "1")[0] == 0
    assert run("snapshot", "save", file, "--keyspace", "saved")[0] == 0
    for old, new in pairwise(names):
        assert run("put", "--keyspace", old, "z", "lost")[0] == 0
        seen = revision(old)
        assert run("keyspace", "restore", new, file) == (0, f"1 keys are restored to the keyspace {new}\n")
        assert revision(new) > seen
        assert "are compacted" in run("watch", "--keyspace", new, "--rev", str(seen + 1), "--count", "1", "z")[1]


def test_only_root_restores_since_others_can_not_raise_the_revision(tmp_path: Path) -> None:
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1, "--bcrypt-cost=4")
        cluster.client().put("a", "saved")
        cluster.run("snapshot", "save", tmp_path / "file")
        for words in (
            *("keyspace create copy --sharded --groups 1", "user add root:pw", "user add ann:pw", "role add app"),
            *("role grant-permission app readwrite --prefix '' --keyspace copy", "user grant-role ann app"),
            *("user grant-role root root", "auth enable"),
        ):
            cluster.run(*shlex.split(words))
        restore = "keyspace", "restore", "copy", tmp_path / "file"
        assert "with the role root" in cluster.run(*restore, "--user=ann:pw", code=1)
        cluster.run(*restore, "--user=root:pw")
        assert "saved" in cluster.run("get", "a", "--keyspace=copy", "--user=ann:pw")


def test_a_restored_keyspace_continues_above_its_backup_if_the_clock_is_behind(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "file"
    for name in ("ahead", "behind"):
        assert run("keyspace", "create", name, "--sharded")[0] == 0
    for value in "123":
        assert run("put", "--keyspace", "ahead", "a", value)[0] == 0
    assert run("snapshot", "save", str(file), "--keyspace", "ahead")[0] == 0
    monkeypatch.setattr("ostraka.backup.restoring.revisions.time", SimpleNamespace(time_ns=lambda: 0))
    assert run("keyspace", "restore", "behind", str(file))[0] == 0
    (pair,) = json.loads(run("get", "--keyspace", "behind", "a", "-o", "json")[1])["kvs"]
    assert int(pair["mod_revision"]) > summary(open_backup(file)).revision


def test_a_restored_key_ends_with_its_lease(run: Run, tmp_path: Path) -> None:
    file = str(tmp_path / "leased.db")
    for name in ("leased", "leased2"):
        assert run("keyspace", "create", name, "--sharded", "--split", "m")[0] == 0
    lease = run("lease", "grant", "600", "--keyspace", "leased")[1].split()[1]
    assert run("put", "--keyspace", "leased", "z", "1", "--lease", lease)[0] == 0
    assert run("snapshot", "save", file, "--keyspace", "leased")[0] == 0
    assert run("keyspace", "restore", "leased2", file) == (0, "1 keys are restored to the keyspace leased2\n")
    assert run("lease", "revoke", lease, "--keyspace", "leased2")[0] == 0
    assert [run("get", "z", "--keyspace", name)[1] for name in ("leased", "leased2")] == ["z\n1\n", ""]


def test_the_largest_value_that_a_put_accepts_is_restored(run: Run, tmp_path: Path) -> None:
    value, file = "v" * ((1536 << 10) - 12), str(tmp_path / "largest.db")
    for name in ("largest", "largest2"):
        assert run("keyspace", "create", name, "--sharded")[0] == 0
    assert run("put", "--keyspace", "largest", "big", value)[0] == 0
    assert run("snapshot", "save", file, "--keyspace", "largest")[0] == 0
    assert run("keyspace", "restore", "largest2", file) == (0, "1 keys are restored to the keyspace largest2\n")
    assert run("get", "--keyspace", "largest2", "big") == (0, f"big\n{value}\n")


def test_a_split_key_has_a_limited_length(run: Run) -> None:
    for words, key in (("create long --sharded --split", "a" * 4096), ("split long", "b" * 4096)):
        code, shown = run("keyspace", *words.split(), key + "x")
        assert code == 1 and "at most 4096 bytes" in shown
        assert run("keyspace", *words.split(), key)[0] == 0


def test_of_two_restores_into_one_keyspace_only_one_writes(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def pairs(file: object) -> Iterator[etcd.KeyValue]:
        assert run("put", "--keyspace", "twice", "other", "")[0] == 0
        yield etcd.KeyValue(key=b"a")

    monkeypatch.setattr("ostraka.admin.backup.keyspaces.lease_ttls", lambda file: [])
    monkeypatch.setattr("ostraka.admin.backup.keyspaces.open_backup", lambda file: None)
    monkeypatch.setattr("ostraka.admin.backup.keyspaces.summary", lambda file: Summary(0, 1, 0, 0))
    monkeypatch.setattr("ostraka.admin.backup.keyspaces.newest_pairs", pairs)
    assert run("keyspace", "create", "twice", "--sharded")[0] == 0
    (backup := tmp_path / "backup").touch()
    code, shown = run("keyspace", "restore", "twice", str(backup))
    assert code == 1 and "has keys already" in shown
    assert run("ls", "--keyspace", "twice") == (0, "other\n")


def test_permissions_for_a_keyspace_are_granted_and_shown(run: Run) -> None:
    assert run("keyspace", "create", "shop", "--sharded")[0] == 0
    for words in (
        "role add app",
        "role grant-permission app read a",
        "role grant-permission app readwrite k p --keyspace shop",
        "user add ann:pw",
        "user grant-role ann app",
    ):
        code, shown = run(*words.split())
        assert code == 0, shown
    own = "KV Read:\n\t[k, p)\nKV Write:\n\t[k, p)\n"
    everything = f"Role app\nKV Read:\n\ta\nKV Write:\nRole app in the keyspace shop\n{own}"
    assert run("role", "get", "app") == (0, everything)
    assert run("role", "get", "app", "--keyspace", "shop") == (0, f"Role app\n{own}")
    assert run("user", "get", "ann", "--detail") == (0, f"User: ann\n\n{everything}")
    shown = json.loads(run("role", "get", "app", "-o", "json")[1])
    assert list(shown["keyspaces"]) == ["shop"] and len(shown["perm"]) == 1
    assert "READWRITE  k    p    shop" in run("role", "get", "app", "-o", "table")[1]
    code, shown = run("role", "grant-permission", "app", "read", "a", "--keyspace", "typo")
    assert code == 1 and "there is no sharded keyspace 'typo'" in shown
    for words in ("role revoke-permission app k p --keyspace shop", "role delete app", "user delete ann"):
        assert run(*words.split())[0] == 0


def test_a_keyspace_is_deleted_with_its_keys_and_watches(run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert run("keyspace", "create", "obsolete", "--sharded")[0] == 0
    assert run("put", "a", "1", "--keyspace", "obsolete") == (0, "OK\n")
    with pytest.raises(SystemExit) as usage:
        run("keyspace", "delete", "obsolete")
    assert usage.value.code == 2 and "add --yes to do it" in capsys.readouterr().err
    assert run("keyspace", "delete", "obsolete", "--yes") == (0, "keyspace obsolete is deleted\n")
    code, shown = run("keyspace", "delete", "obsolete", "--yes")
    assert (code, shown) == (0, "there is no sharded keyspace 'obsolete'; nothing was changed\n")
    assert run("keyspace", "create", "obsolete", "--sharded")[0] == 0
    assert run("get", "a", "--keyspace", "obsolete") == (0, "")


def test_an_unknown_keyspace_is_an_error_with_the_next_step(run: Run) -> None:
    for words in (("put", "a", "1", "--keyspace", "typo"), ("keyspace", "status", "typo")):
        code, shown = run(*words)
        assert code == 1 and "there is no sharded keyspace 'typo'" in shown and "keyspace create" in shown


def test_the_kinds_of_keyspaces_are_explained_if_none_is_given(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["keyspace", "create", "orders"]) == 2
    shown = capsys.readouterr().err
    assert "add --sharded" in shown and "- default: " in shown and "- sharded: " in shown


def test_a_backup_of_a_keyspace_has_one_revision_and_can_be_restored(run: Run, tmp_path: Path) -> None:
    assert run("keyspace", "create", "old", "--sharded", "--groups", "2", "--split", "m")[0] == 0
    for key, value in (("a", "1"), ("z", "1"), ("a", "2"), ("gone", "x")):
        assert run("put", "--keyspace", "old", key, value) == (0, "OK\n")
    assert run("del", "--keyspace", "old", "gone") == (0, "1\n")
    assert run("txn", "--keyspace", "old", TXN.replace('"1"', '"2"'))[0] == 0
    revision = json.loads(run("get", "--keyspace", "old", "z", "-o", "json")[1])["kvs"][0]["mod_revision"]
    file = str(tmp_path / "backup")
    saved = run("snapshot", "save", file, "--keyspace", "old")
    assert saved[0] == 0, saved[1]
    assert main(["snapshot", "status", file, "-o", "json"]) == 0
    assert run("put", "--keyspace", "old", "later", "x")[0] == 0
    later = json.loads(run("get", "--keyspace", "old", "later", "-o", "json")[1])["kvs"][0]["mod_revision"]
    assert run("keyspace", "create", "new", "--sharded")[0] == 0
    assert run("keyspace", "restore", "new", file) == (0, "2 keys are restored to the keyspace new\n")
    assert run("get", "--keyspace", "new", "--prefix", "") == (0, "a\n2\nz\n\n")
    code, shown = run("keyspace", "restore", "old", file)
    assert code == 1 and "has keys already" in shown and "nothing was written" in shown
    assert run("keyspace", "create", "closed", "--sharded", "--mirror", "--split", "m")[0] == 0
    for name in ("closed", "unused"):
        code, shown = run("keyspace", "restore", name, file)
        result, _, warning = shown.partition("warning: ")
        assert (code, result) == (0, f"2 keys are restored to the keyspace {name}\n")
        assert warning.startswith("a snapshot has no settings") if name == "unused" else not warning
        assert json.loads(run("get", "--keyspace", name, "z", "-o", "json")[1])["kvs"][0]["mod_revision"] == revision
        assert "nothing was changed" in run("keyspace", "restore", name, file)[1]
        assert run("put", "--keyspace", name, "open", "")[0] == 0
        assert run("keyspace", "restore", name, file)[0] == 1
    assert main(["snapshot", "restore", file, "--data-dir", str(tmp_path / "data"), "--bump-revision", "0"]) == 0
    found = summary(open_backup(tmp_path / "backup"))
    assert found.total_key == 2
    assert int(revision) <= found.revision < int(later), "the clean-up also advances the revision, without a write"
