"""`ostraka recover` after `kill -9` and the loss of a majority: the new cluster has the data of the survivors."""

from __future__ import annotations

import contextlib
import shutil
import threading
from concurrent.futures import CancelledError
from itertools import count
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.backup.etcd_file.contents import newest_pairs, open_backup
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import EventsLost, NotExecuted, OstrakaError, OutcomeUnknown
from ostraka.harness.cluster import Cluster, MemberProcess, choose_addresses
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from tests.conftest import CONSENSUS
from tests.process.conftest import Start
from tests.process.disks.damage import SEGMENT, bytes_of, flip
from tests.process.formats import has_newest_format
from tests.process.recorder import State, contents, fetch, put, settled, until
from tests.stores import HAS_ROCKSDB
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.medium


def cluster_of(directory: Path) -> int:
    identity = read_identity(DirectoryFiles(directory))
    assert identity is not None
    return identity.cluster


def voters(node: MemberProcess) -> int:
    with Client([node.endpoint], timeout=DURING_FAULTS) as client:
        members = client.call("/etcdserverpb.Cluster/MemberList", etcd.MemberListRequest()).members
    return sum(not each.isLearner for each in members)


def lose_majority_under_load(cluster: Cluster) -> State:
    """Kill all members with `kill -9`, and remove the data of the first two. The last member lags far behind.

    Returns what the third one served at the end.
    """
    *lost, first, outdated = cluster.nodes
    put(cluster.endpoints, b"old", b"1")
    until(lambda: bool(fetch([outdated.endpoint], key=b"old", serializable=True).kvs), "the last member has the key")
    outdated.kill()
    enough, killed = threading.Event(), threading.Event()

    def put_until_killed() -> None:
        with Client([first.endpoint], timeout=2.0) as client:
            for number in count():
                with contextlib.suppress(NotExecuted, OutcomeUnknown):
                    client.put(b"%d" % (number % 100), b"%d" % number)
                if number == 300:
                    enough.set()
                if killed.is_set():
                    return

    load = threading.Thread(target=put_until_killed)
    load.start()
    assert enough.wait(60)
    for node in lost:
        node.kill()
        shutil.rmtree(node.data)
    served = contents(first)  # It still answers serializable reads.
    first.kill()
    killed.set()
    load.join()
    return served


@pytest.mark.slow
@pytest.mark.parametrize(("consensus", "added"), [("raft", ["n5", "n6"]), ("multipaxos", ["n5"])])
def test_half_of_the_members_continue_as_a_new_cluster(
    start: Start, consensus: str, added: list[str], tmp_path: Path, capsys
) -> None:
    """The new cluster has all data that a survivor served, for each order of the directories, and accepts members."""
    cluster = start(4, consensus)
    *lost, first, outdated = cluster.nodes
    revision, pairs = lose_majority_under_load(cluster)
    survivors = [str(first.data), str(outdated.data)]
    before = bytes_of(first.data), bytes_of(outdated.data)
    clusters = set()
    for number, order in enumerate((survivors, survivors[::-1])):
        new = tmp_path / f"new{number}"
        flags = ["--data-dir", str(new), "--name", "n3", "--initial-cluster", f"n3={first.peer_url}"]
        assert main(["recover", *order, *flags]) == 0
        printed = capsys.readouterr().out
        assert "ACKNOWLEDGED WRITES MAY BE MISSING" in printed
        assert all(node.name in printed.split("Missing members: ")[1].split("\n")[0] for node in lost)
        clusters.add(cluster_of(new))
    assert len(clusters) == 1 and clusters != {cluster_of(first.data)}, "old members can't take part"
    assert (bytes_of(first.data), bytes_of(outdated.data)) == before

    cluster.nodes[:] = [first]
    cluster.launch(first, ["--data-dir", str(tmp_path / "new0")])
    cluster.await_ready()
    new_revision, new_pairs = contents(first)
    assert new_revision >= revision + 1_000_000_000
    assert new_pairs.keys() == pairs.keys()
    assert all(int(new_pairs[key].value) >= int(pair.value) for key, pair in pairs.items())
    with Client([first.endpoint], timeout=DURING_FAULTS) as client, pytest.raises(EventsLost):
        next(iter(client.watch(b"1", start_revision=revision + 1)))
    for name in added:
        node = MemberProcess(name, choose_addresses(1)[0], cluster.directory)
        assert main(["member", "add", name, "--peer-urls", node.peer_url, "--endpoints", first.endpoint]) == 0
        cluster.nodes.append(node)
        cluster.launch(node, ["--initial-cluster-state", "existing"])
        cluster.await_ready()
    until(lambda: voters(first) == 1 + len(added), "the new members vote", cluster)
    assert settled(cluster)[added[-1]][1].keys() == pairs.keys()
    cluster.nodes[-1].kill()
    assert main(["recover", str(cluster.nodes[-1].data)]) == 0, "a member that has begun with a snapshot"
    assert f"{len(pairs)} keys" in capsys.readouterr().out


@pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT is refused")
def test_a_damaged_log_loses_only_what_cannot_be_read(start: Start, tmp_path: Path, capsys) -> None:
    cluster = start(1)
    (node,) = cluster.nodes
    if HAS_ROCKSDB:  # SQLite needs no flush for it.
        until(lambda: has_newest_format(node), "the change of the format is flushed, so no key will be", cluster)
    for number in range(20):
        put(cluster.endpoints, b"key%02d" % number, b"value")
    assert main(["recover", str(node.data)]) == 1
    assert "is in use by a running member: stop it first" in capsys.readouterr().err
    node.kill()
    path = node.data / SEGMENT
    flip(path, path.read_bytes().index(b"key10"))
    command = ["recover", str(node.data), "--data-dir", str(tmp_path / "new")]
    assert main(command) == 1 and "add --partial" in capsys.readouterr().err
    assert main([*command, "--partial"]) == 0
    printed = capsys.readouterr().out
    assert f"{SEGMENT}, offset " in printed and "19 keys" in printed and "MAY BE MISSING" in printed, printed


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_sharded_keyspaces_are_saved_with_whole_transactions(
    start: Start, consensus: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each transaction moves money between keys of two groups, until all members are killed."""
    cluster = start(3, consensus)
    assert (
        main(["keyspace", "create", "bank", "--sharded", "--split", "m", "--endpoints", cluster.nodes[0].endpoint]) == 0
    )
    done, enough = 0, threading.Event()

    def transfer() -> None:
        nonlocal done
        with contextlib.suppress(OstrakaError, CancelledError):
            for number in count(1):
                with client.transaction() as t:
                    t.put("alice", str(1000 - number))
                    t.put("zoe", str(number))
                done = number
                if number == 40:
                    enough.set()

    load = threading.Thread(target=transfer)
    with Client(cluster.endpoints, keyspace="bank", timeout=DURING_FAULTS) as client:
        load.start()
        assert enough.wait(60)
        for node in cluster.nodes:
            node.kill()
    load.join()
    directories = [str(node.data) for node in cluster.nodes]
    for survivors in (directories[:2], directories[2:]):
        saved = tmp_path / str(len(list(tmp_path.iterdir())))
        assert main(["recover", *survivors, "--save-keyspaces", str(saved)]) == 0
        pairs = {pair.key: int(pair.value) for pair in newest_pairs(open_backup(saved / "bank.db"))}
        assert sum(pairs.values()) == 1000, f"{pairs} after {done} transfers: {capsys.readouterr().out}"
        if len(survivors) == 2:  # A majority: no acknowledged transaction is missing.
            assert done <= pairs[b"zoe"] <= done + 1
            assert "missing" not in capsys.readouterr().out.partition("bank.db")[2]


def test_a_group_without_entries_is_not_lost(start: Start, tmp_path: Path) -> None:
    """Unlike in Raft, a new leader of Multi-Paxos adds no entry."""
    cluster = start(1, "multipaxos")
    assert main(["keyspace", "create", "new", "--sharded", "--split=m", "--endpoints", *cluster.endpoints]) == 0
    with Client(cluster.endpoints, keyspace="new", timeout=DURING_FAULTS) as client:
        client.put("a", "1")
        assert client.get("z") is None
    cluster.stop()
    assert main(["recover", str(cluster.nodes[0].data), "--save-keyspaces", str(tmp_path / "saved")]) == 0
    assert [pair.key for pair in newest_pairs(open_backup(tmp_path / "saved/new.db"))] == [b"a"]
