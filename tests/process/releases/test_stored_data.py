"""Data directories of all releases can be opened, and all data are there.

Each release has made its own with `stored/make.py`.
"""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.database.mvcc import decode_pair
from ostraka.database.rows.deferred import FIRST_ORIGINAL
from ostraka.database.rows.indexed import INDEX_SETTINGS
from ostraka.database.rows.table import MvccTable
from ostraka.harness.cluster import Cluster
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import Descriptor
from ostraka.storage.index.key_index import INDEX_LOG
from ostraka.storage.read_only import ReadOnlyStore
from ostraka.storage.rocks.store import FORMAT, INDEX_FORMAT, NEWEST_FORMAT, RocksStore
from ostraka.storage.stores import open_reader
from ostraka.storage.table.backing import successor
from ostraka.storage.table.table import STORE_DIRECTORY
from tests.process.conftest import COMMAND, STEADY
from tests.process.formats import has_newest_format
from tests.process.recorder import until
from tests.process.stored import make_large_results, stored_by
from tests.process.stored.make import ask
from tests.process.stored.make_objects import CALLS_FOR_A_CHECKPOINT, Item, Shelf
from tests.releases import RELEASES, since
from tests.stores import needs_rocksdb, store_of

pytestmark = pytest.mark.medium


TABLE_FORMATS = {"5ef2a39": 2, "76601742": 7, "8b6a9973": 8}
"""The format of the table with Raft, by the first release that has it."""

DIRECTORIES = [
    *(pytest.param(each, kind, marks=needs_rocksdb) for each in RELEASES for kind in ("raft", "multipaxos", "pbft")),
    *((each, "sqlite") for each in ("sqlite_format_1", *since("a704be6d")[1:])),
]


@pytest.mark.parametrize(("release", "kind"), DIRECTORIES)
def test_data_of_an_earlier_version_can_be_read(release: str, kind: str, tmp_path: Path) -> None:
    stored = stored_by(release) / kind / "data"
    engine, store = ("raft", "SQLite") if kind == "sqlite" else (kind, "RocksDB")
    keys = stored.with_name("keys")
    if keys.exists():
        shutil.copytree(keys, tmp_path / "keys")
        (tmp_path / "keys" / "n1.key").chmod(0o600)  # The early archives lack this mode.
    with Cluster(tmp_path, 1, consensus=engine, command=COMMAND, flags=STEADY) as cluster:
        node = cluster.nodes[0]
        shutil.copytree(stored, node.data)
        assert main(["wal", "dump", str(node.data)]) == 0
        cluster.start()
        has_version_11 = release != "5ef2a39" and engine != "pbft"
        large = [("bGFyZ2U=", "AAAA" * 10_000, "46", "1")] if has_version_11 else []
        found = ask(node, "kv/range", key="AA==", range_end="AA==")  # All keys.
        assert found["header"]["revision"] == str(45 + len(large))
        pairs = [(pair["key"], pair["value"], pair["create_revision"], pair["version"]) for pair in found["kvs"]]
        assert pairs == [
            ("AP8=", "/wA=", "45", "1"),
            ("Y2hhbmdlZA==", "bGFzdA==", "2", "40"),
            *large,
            ("bGVhc2Vk", "MQ==", "42", "1"),
        ]
        earlier = ask(node, "kv/range", key="Y2hhbmdlZA==", revision="30")
        assert earlier["kvs"][0]["version"] == "29"
        lease = ask(node, "lease/timetolive", ID="77", keys=True)
        assert lease["grantedTTL"] == "1000000000" and lease["keys"] == ["bGVhc2Vk"]
        assert [member["name"] for member in ask(node, "cluster/member/list")["members"]] == ["n1"]
        if has_version_11:
            assert ask(node, "auth/user/get", name="ann")["roles"] == ["reader"]
            assert ask(node, "auth/role/get", role="reader")["perm"][0]["range_end"] == "Yg=="
            found = ask(node, "kv/range", "orders", key="AA==", range_end="AA==")
            assert [(pair["key"], pair["value"], pair["version"]) for pair in found["kvs"]] == [
                ("YQ==", "Mg==", "2"),
                ("eg==", "Mg==", "1"),
            ]
            ask(node, "kv/put", "orders", key="AA==", value="MQ==")
            use_buckets(node.endpoint)
        ask(node, "kv/put", key="AA==", value="MQ==")
    assert store_of(stored) == store_of(node.data) == store


@needs_rocksdb
def test_a_put_survives_that_a_later_version_would_have_refused(tmp_path: Path) -> None:
    """Release 76601742 has acknowledged it. It is only in the log, in a transaction above `Feature.RESULT_LIMITS`."""
    stored = stored_by(make_large_results.ARCHIVE) / "data"
    with closing(open_reader(shutil.copytree(stored / STORE_DIRECTORY, tmp_path / "table"))) as store:
        assert MvccTable(store, Descriptor().prefix(DEFAULT_GROUP)).get(b"cacknowledged") is None
    with Cluster(tmp_path, 1, command=COMMAND, flags=STEADY) as cluster:
        shutil.copytree(stored, cluster.nodes[0].data)
        cluster.start()
        found = ask(cluster.nodes[0], "kv/range", key=make_large_results.ACKNOWLEDGED)
        assert [(pair["value"], pair["mod_revision"]) for pair in found.get("kvs", ())] == [("MQ==", "3")]


def use_buckets(endpoint: str) -> None:
    with Client([endpoint]) as client:
        cart, stock = client.bucket("cart").set("alice"), client.bucket("stock").counter("nails")
        assert cart.value() == {b"apple"} and stock.value() == 7
        cart.remove("apple")
        cart.add("plum")
        assert cart.value() == {b"plum"} and stock.add(-7) == 0


@pytest.mark.parametrize("release", since("76601742"))
def test_the_backups_of_an_earlier_version_can_be_restored(release: str, tmp_path: Path) -> None:
    backups = stored_by(release) / "raft" / "backups"
    with Cluster(tmp_path, 1, consensus="raft", command=COMMAND, flags=STEADY) as cluster:
        node = cluster.nodes[0]
        member = ["--name", node.name, "--initial-advertise-peer-urls", node.peer_url, "--data-dir", str(node.data)]
        member += ["--initial-cluster", f"{node.name}={node.peer_url}", "--initial-cluster-token", "loopback"]
        assert main(["snapshot", "restore", str(backups / "default.db"), *member]) == 0
        cluster.start()
        for words in (
            ["keyspace", "create", "orders", "--sharded"],
            ["keyspace", "restore", "orders", str(backups / "orders.db")],
            ["bucket", "restore", "cart", str(backups / "cart.jsonl")],
        ):
            assert main([*words, "--endpoints", node.endpoint]) == 0
        assert ask(node, "auth/user/get", name="ann")["roles"] == ["reader"]
        with Client([node.endpoint]) as client, Client([node.endpoint], keyspace="orders") as orders:
            assert client.get("changed").value == b"last" and client.get("leased").lease == 77
            assert [(each.key, each.value) for each in orders.get_prefix("").kvs] == [(b"a", b"2"), (b"z", b"2")]
            assert client.bucket("cart").set("alice").value() == {b"apple"}


@pytest.mark.parametrize("release", since("76601742"))
@needs_rocksdb
def test_a_replicated_object_of_an_earlier_version_continues(release: str, tmp_path: Path) -> None:
    shutil.copytree(stored_by(release) / "objects", tmp_path / "data")
    for count in (2, 3):  # The second start reads what this version has written.
        shelf = ostraka.blocking.replicate(Shelf, name="shelf")
        with ostraka.blocking.Node(shelf, name="n1", data_dir=tmp_path / "data", timeout=30) as node:
            node.wait_until_ready()
            items = {"nails": Item(count, {"small", "steel"}), "rope": Item(1, {"long"})}
            assert shelf.contents() == (items, CALLS_FOR_A_CHECKPOINT)
            assert shelf.add("nails", "steel") == count + 1


def open_table(version: str, directory: Path) -> closing[ReadOnlyStore]:
    """Open a copy of this version's table."""
    return closing(open_reader(shutil.copytree(stored_by(version) / "raft" / "data" / STORE_DIRECTORY, directory)))


@needs_rocksdb
def test_each_table_format_is_stored(tmp_path: Path) -> None:
    expected = {release: number for first, number in TABLE_FORMATS.items() for release in since(first)}
    for release in RELEASES:
        with open_table(release, tmp_path / release) as store:
            assert store.read(b"\0format") == b"%d" % expected[release]
    assert set(TABLE_FORMATS.values()) == {FORMAT, INDEX_FORMAT, NEWEST_FORMAT}


@needs_rocksdb
def test_the_stored_table_of_format_7_has_an_index_and_an_outdated_copy(tmp_path: Path) -> None:
    """The log does not repeat the key's last change, so a member must find it with the index."""
    with open_table("76601742", tmp_path / "table") as store:
        prefix = Descriptor().prefix(DEFAULT_GROUP)
        table, indexed = store.table(prefix), MvccTable(store, prefix)
        assert table.get(INDEX_SETTINGS) is not None and table.get(FIRST_ORIGINAL) is None
        first_record, _ = next(table.scan(INDEX_LOG, successor(INDEX_LOG)))
        assert first_record > INDEX_LOG + bytes(8), "the oldest records are deleted, so a start needs the pages"
        assert decode_pair(table.get(b"cchanged")).value == b"x"
        assert decode_pair(indexed.get(b"cchanged")).value == b"last"


@pytest.mark.parametrize("was_interrupted", [False, True])
@needs_rocksdb
def test_the_history_survives_the_change_of_the_table_format(was_interrupted: bool, tmp_path: Path) -> None:
    """If a member ends in the middle of the change, its next start writes format 4."""
    with Cluster(tmp_path, 1, consensus="raft", command=COMMAND, flags=STEADY) as cluster:
        node = cluster.nodes[0]
        shutil.copytree(stored_by("5ef2a39") / "raft" / "data", node.data)
        if was_interrupted:
            with closing(RocksStore(node.data / STORE_DIRECTORY, lambda callback: None)) as store:
                store._families.begin_history()
        cluster.start()
        until(lambda: has_newest_format(node), "the table has the newest format", cluster)
        revision = int(ask(node, "kv/put", key="Y2hhbmdlZA==", value="MQ==")["header"]["revision"])

        def versions() -> list[str]:
            asked = (ask(node, "kv/range", key="Y2hhbmdlZA==", revision=str(at)) for at in (30, revision - 1, revision))
            return [reply["kvs"][0]["version"] for reply in asked]

        assert versions() == ["29", "40", "41"]
        ask(node, "maintenance/defragment")
        node.kill()
        cluster.launch(node)
        cluster.await_ready()
        assert versions() == ["29", "40", "41"]
