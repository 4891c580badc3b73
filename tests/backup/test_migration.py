"""Backups between real processes of etcd and of Ostraka, in both directions and with etcd's own tools."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
import time
from contextlib import ExitStack
from functools import partial
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.backup.etcd_file.bbolt import LEAF_BYTES, with_digest
from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.saving.export_keyspace import KeyspaceState
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, Client
from ostraka.database.commands import KeyValue, Put
from ostraka.errors import Compacted, EventsLost, PermissionDenied, Refused
from ostraka.harness.cluster import Cluster
from ostraka.sharding.commands import Adopt, KeyRange, Load, OwnedRange
from ostraka.sharding.groups import shard
from tests.backup.etcd_tools import ETCD, TTL, cluster, restore_flags, restores, tool
from tests.backup.random_databases import restored, saved
from tests.conftest import CONSENSUS
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.process.recorder import until
from tests.sharding.local_group import LocalGroup, make_shard
from tests.timeouts import DURING_FAULTS, FOR_BULK_WORK

pytestmark = [pytest.mark.medium, pytest.mark.real("etcd's server and tools")]

RANGE = "/etcdserverpb.KV/Range"
LEASE = 0x7000_0000_0000_0001
ROOT = ("--user", "root:secret")
ACCESS = "User: alice Role reader KV Read: [key/, key0) (prefix key/) KV Write: last"


def change_randomly(client: Client, rng: random.Random) -> None:
    """Some hundred changes: puts, deletions, transactions with several changes, keys of a lease, and a compaction."""
    client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=LEASE, TTL=5000))
    for number in range(150):
        keys = [b"key/%d" % rng.randrange(12) for _ in range(3)]
        puts = [
            etcd.PutRequest(key=key, value=rng.randbytes(rng.choice((0, 5, 9000))), lease=rng.choice((0, LEASE)))
            for key in sorted(set(keys))
        ]
        match rng.randrange(4):
            case 0 | 1:
                client.call("/etcdserverpb.KV/Put", puts[0])
            case 2:
                client.delete(keys[0], keys[1] if keys[1] > keys[0] else None)
            case 3:
                operations = [etcd.RequestOp(request_put=put) for put in puts]
                client.call("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=operations))
        if number == 60:
            client.compact(client.put("last", "compacted").revision)


def add_users(endpoint: str) -> None:
    """Add the users root and alice, who may read `key/` and write `last`."""
    for words in (
        ("user", "add", "root:secret"),
        ("user", "add", "alice:wonderland"),
        ("user", "add", "certificate", "--no-password"),
        ("role", "add", "reader"),
        ("role", "grant-permission", "reader", "--prefix", "read", "key/"),
        ("role", "grant-permission", "reader", "write", "last"),
        ("user", "grant-role", "alice", "reader"),
    ):
        tool("etcdctl", "--endpoints", endpoint, *words)


def readable_state(client: Client) -> list[Any]:
    """All keys at each revision that can be read, and the keys of the lease."""
    states: list[Any] = []
    revision = client.range(prefix="").revision
    while True:
        ask = etcd.RangeRequest(key=b"\0", range_end=b"\0", revision=revision)
        try:
            states.append((revision, [str(pair) for pair in client.call(RANGE, ask).kvs]))
        except Compacted:
            break
        revision -= 1
    reply = client.call(TTL, etcd.LeaseTimeToLiveRequest(ID=LEASE, keys=True))
    return [*states, reply.grantedTTL, sorted(reply.keys)]


def state_of(made: Cluster) -> list[Any]:
    made.start()
    with Client(made.endpoints) as client:
        return readable_state(client)


@pytest.mark.slow
@restores
def test_a_history_moves_from_etcd_to_ostraka_and_back(tmp_path):
    """At each revision that the old cluster can read, the new one has the same keys."""
    files = [str(tmp_path / name) for name in ("etcd.db", "ostraka.db")]
    with ExitStack() as stack:
        old = stack.enter_context(cluster(tmp_path / "old", command=ETCD))
        old.start()
        with Client(old.endpoints) as client:
            change_randomly(client, random.Random(7))
            before = readable_state(client)
        assert len(before) > 80, "the history is too short for this test"
        add_users(old.endpoints[0])
        tool("etcdctl", "--endpoints", old.endpoints[0], "snapshot", "save", files[0])

        ours = stack.enter_context(cluster(tmp_path / "ours"))
        exact = ("--bump-revision", "0", "--mark-compacted=false")
        assert main(["snapshot", "restore", files[0], *restore_flags(ours, ours.nodes[0]), *exact]) == 0
        assert state_of(ours) == before
        tool("etcdctl", "--endpoints", ours.endpoints[0], "snapshot", "save", files[1])
        status = json.loads(tool("etcdutl", "snapshot", "status", files[1], "-w", "json"))
        assert status["revision"] == before[0][0]

        new = stack.enter_context(cluster(tmp_path / "new", command=ETCD))
        tool("etcdutl", "snapshot", "restore", files[1], *restore_flags(new, new.nodes[0]))
        assert state_of(new) == before
        etcdctl = partial(tool, "etcdctl", "--endpoints", new.endpoints[0])
        assert " ".join(etcdctl("user", "get", "alice", "--detail").split()) == ACCESS
        etcdctl("auth", "enable")
        assert etcdctl("--user", "alice:wonderland", "get", "key/", "--prefix", "--keys-only")


@pytest.mark.slow
@restores
def test_an_etcd_with_users_becomes_a_cluster_of_three_members(tmp_path):
    """Passwords and permissions stay valid. Watches notice that their history is gone."""
    file = str(tmp_path / "etcd.db")
    with cluster(tmp_path / "old", command=ETCD) as old, cluster(tmp_path / "ours", 3) as ours:
        old.start()
        with Client(old.endpoints) as client:
            client.put("gone", "1")
            client.delete("gone")
            seen = client.put("kept", "1").revision
            database = tmp_path / "old" / old.nodes[0].name / "member" / "snap" / "db"
        add_users(old.endpoints[0])
        tool("etcdctl", "--endpoints", old.endpoints[0], "auth", "enable")
        tool("etcdctl", "--endpoints", old.endpoints[0], *ROOT, "snapshot", "save", file)
        old.stop()
        for node in ours.nodes:
            assert main(["snapshot", "restore", file, *restore_flags(ours, node)]) == 0
        ours.start()
        with Client(ours.endpoints) as client, pytest.raises(Refused, match="user name is empty"):
            client.get("kept")
        with Client(ours.endpoints, user="alice", password="wonderland") as client:
            assert client.get("key/1") is None
            with pytest.raises(PermissionDenied):
                client.get("kept")
        with Client(ours.endpoints, user="root", password="secret") as client:
            with pytest.raises(EventsLost), client.watch("kept", start_revision=seen) as watch:
                next(watch)
            with pytest.raises(Compacted):
                client.range("kept", revision=seen)
            found = client.range(prefix="")
            assert [(pair.key, pair.value) for pair in found.kvs] == [(b"kept", b"1")]
            assert found.revision > seen + 1_000_000_000
            assert client.put("new", "1").revision == found.revision + 1
        hashkv = partial(tool, "etcdctl", *ROOT, "endpoint", "hashkv", "--endpoints")
        until(
            lambda: len({hashkv(each).split(", ")[1] for each in ours.endpoints}) == 1, "all have the same data", ours
        )
        ours.nodes[0].kill()
        ours.launch(ours.nodes[0])
        ours.await_ready()

        copied = ["snapshot", "restore", str(database), "--data-dir", str(tmp_path / "copy")]
        assert main(copied) == 1, "a file without a hash is refused"
        assert main([*copied, "--skip-hash-check"]) == 0


@restores
def test_a_second_restore_of_a_file_continues_above_the_first(tmp_path, backup_file):
    """The second and the third cluster come from a backup of the first, whose revisions are from the clock already."""
    seen = 0
    for name in ("first", "second", "third"):
        with cluster(tmp_path / name) as ours:
            assert main(["snapshot", "restore", str(backup_file), *restore_flags(ours, ours.nodes[0])]) == 0
            ours.start()
            with Client(ours.endpoints) as client:
                begin = client.range("a").revision
                assert begin > seen
                with client.watch("a") as watch:
                    written = client.put("a", name).revision
                    assert next(watch).revision == written == begin + 1
                with pytest.raises(EventsLost), client.watch("a", start_revision=seen + 1) as watch:
                    next(watch)
                seen = written
                if name == "first":
                    client.save_backup(backup_file)


@pytest.mark.slow
@restores
def test_a_member_of_an_earlier_restore_stops_no_member_of_a_later_one(tmp_path, backup_file):
    """Both clusters have the same id, and each has registered other disks."""
    with cluster(tmp_path / "ours", 3) as ours:
        *others, forgotten = ours.nodes
        for nodes in (ours.nodes, others):
            for node in nodes:
                shutil.rmtree(node.data, ignore_errors=True)
                assert main(["snapshot", "restore", str(backup_file), *restore_flags(ours, node)]) == 0
                ours.launch(node)
            ours.await_ready(nodes=nodes)
            if forgotten in nodes:
                with Client([forgotten.endpoint]) as client:
                    client.put("a", "earlier")  # Now it has applied all registrations.
                ours.stop()
        ours.launch(forgotten)
        until(lambda: all("comes with disk" in node.log_tail() for node in others), "both are refused", ours)
        with Client([node.endpoint for node in others], timeout=DURING_FAULTS) as client:
            assert client.put("b", "later") and client.get("a").value == b"value"


def test_etcd_continues_at_a_revision_that_was_raised_without_a_change(tmp_path, backup_file):
    saved(restored(open_backup(backup_file), 1000), tmp_path / "raised")
    with cluster(tmp_path / "new", command=ETCD) as new:
        tool("etcdutl", "snapshot", "restore", str(tmp_path / "raised"), *restore_flags(new, new.nodes[0]))
        new.start()
        with Client(new.endpoints, timeout=DURING_FAULTS) as client:
            assert client.put("b", "").revision == 1003
            tool("etcdctl", "--endpoints", new.endpoints[0], "compaction", "1003", "--physical")
            assert [pair.key for pair in client.range(prefix="").kvs] == [b"a", b"b"]


def test_etcd_continues_the_versions_of_keys_whose_move_has_left_gaps(tmp_path, monkeypatch):
    """Each key had a value at revision 2. The copy has missed what the source has compacted since then."""
    monkeypatch.setattr(shard, "SWEEP_CHANGES_PER_ENTRY", 0)
    keys, group = KeyRange(b"m", b""), LocalGroup(make_shard)
    first = [KeyValue(name, 2, 2, 1, b"") for name in (b"w", b"x", b"y", b"z")]
    later = [KeyValue(b"w", 0, 3, 0, b""), KeyValue(b"w", 4, 5, 2, b""), KeyValue(b"x", 2, 6, 4, b"")]
    later += [KeyValue(b"y", 4, 7, 3, b""), KeyValue(b"z", 0, 7, 0, b""), KeyValue(b"x", 2, 8, 5, b"")]
    group.submit(Load(keys, 2, (*first, *later), tuple(range(10))), Adopt(keys, 2, 7, 7))
    state = KeyspaceState(lambda _: group.table, 2, 8, [OwnedRange(b"", b"", 1, ((0, 2),))])
    assert len(list(dict(state.with_history())[b"key"])) == 5  # A watch may begin at revision 7.
    (tmp_path / "file").write_bytes(b"".join(with_digest(state.with_history)))
    with cluster(tmp_path / "new", command=ETCD) as new:
        tool("etcdutl", "snapshot", "restore", str(tmp_path / "file"), *restore_flags(new, new.nodes[0]))
        new.start()
        with Client(new.endpoints, timeout=DURING_FAULTS) as client:
            for name in "wxy":
                client.put(name, "")
            found = [(each.key, each.create_revision, each.version) for each in client.range(prefix="").kvs]
            assert found == [(b"w", 4, 3), (b"x", 2, 6), (b"y", 4, 4)]


def test_etcd_compacts_a_backup_whose_last_leaf_does_not_fit_into_its_branch(tmp_path):
    database = LocalDatabase(DictTable())
    for number in (*range(370), 369):
        database.do(Put(b"%03d" % number, bytes(LEAF_BYTES // 4)))  # Three rows fit into a leaf.
    saved(database, tmp_path / "file")
    with cluster(tmp_path / "new", command=ETCD) as new:
        tool("etcdutl", "snapshot", "restore", str(tmp_path / "file"), *restore_flags(new, new.nodes[0]))
        new.start()
        tool("etcdctl", "--endpoints", new.endpoints[0], "compaction", "372", "--physical")
        tool("etcdctl", "--endpoints", new.endpoints[0], "defrag")
        with Client(new.endpoints, timeout=DURING_FAULTS) as client:
            assert len(client.range(prefix="").kvs) == 370


def test_two_clients_save_to_one_file_at_the_same_time(tmp_path):
    file = tmp_path / "saved" / "file"
    file.parent.mkdir()

    async def save(endpoints: list[str]) -> None:
        async with AsyncClient(endpoints, timeout=FOR_BULK_WORK) as client:
            await client.save_backup(file)
            open_backup(file)

    async def save_twice(endpoints: list[str]) -> None:
        await asyncio.gather(save(endpoints), save(endpoints))

    with cluster(tmp_path / "ours") as ours:
        ours.start()
        asyncio.run(save_twice(ours.endpoints))
    assert list(file.parent.iterdir()) == [file]


@pytest.mark.slow
def test_a_member_saves_backups_by_request_and_regularly(tmp_path, capsys):
    scheduled = tmp_path / "scheduled"
    with cluster(tmp_path / "ours", flags=("--backup-dir", str(scheduled), "--backup-interval", "1s")) as ours:
        ours.start()
        names = ["n1"]
        if CONSENSUS != "pbft":  # It has no sharded keyspaces.
            assert main(["keyspace", "create", "orders", "--sharded", "--endpoints", ours.endpoints[0]]) == 0
            names.append("n1@orders")
        file = tmp_path / "saved.db"
        save = ["snapshot", "save", "--keyspace", "default", "--endpoints", ours.endpoints[0]]
        with Client(ours.endpoints, timeout=FOR_BULK_WORK) as client:
            revision = client.put("key", "1").revision
        assert main([*save, str(file)]) == 0
        assert main([*save, str(tmp_path / "missing" / "file")]) == 1
        capsys.readouterr()
        give_up = time.monotonic() + 60
        while not all(list(scheduled.glob(f"{name}-*.db")) for name in names):
            assert time.monotonic() < give_up, ours.nodes[0].log_tail()
            time.sleep(0.05)
    found = sorted(scheduled.glob("*.db"))
    for path in (file, *found):
        assert main(["snapshot", "status", str(path), "-o", "json"]) == 0
    first = json.loads(capsys.readouterr().out.splitlines()[0])
    assert (first["revision"], first["totalKey"]) == (revision, 1)
    assert sorted(each.name for each in tmp_path.iterdir()) == ["ours", "saved.db", "scheduled"]
