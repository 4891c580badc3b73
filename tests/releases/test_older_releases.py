"""Releases before the last one: their clusters are stopped for an upgrade, and their nodes and clients do no harm."""

import subprocess
import sys
from contextlib import contextmanager
from functools import partial

import pytest

from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from tests.process.recorder import until
from tests.releases import RELEASES, check_out, needs_history
from tests.soak.upgrade import Bucket, DefaultKeyspace, Rows, ShardedKeyspace, Writers, await_newest_version, losses
from tests.stores import needs_rocksdb
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.real("the releases' servers and clients"), needs_history, needs_rocksdb]

OLDEST, RELEASE_0_11 = RELEASES[0], "a704be6d"
WRITES = 20  # Of each kind, in each phase of a test.

CLIENT = """
import sys
from ostraka.client import Client, Put, Value
from ostraka.errors import TooLarge

with Client(sys.argv[1:]) as client, client.watch(prefix="old/") as events:
    client.put("old/key", "1")
    assert client.txn().when(Value("old/key") == "1").then(Put("old/key", "2")).commit().succeeded
    with client.session() as session:
        session.put("old/key", "3")
    assert [event.value for _, event in zip(range(3), events)] == [b"1", b"2", b"3"]
    with client.lock("lock", ttl=30), client.lease(30) as lease:
        client.put("old/leased", "", lease=lease.id)
    assert [pair.key for pair in client.scan(prefix="old/")] == [b"old/key"]
    try:
        client.put("old/key", bytes(2_000_000))
    except TooLarge:
        print("refused")
"""


@pytest.fixture(scope="module", params=[OLDEST, RELEASE_0_11])
def release(request):
    return request.param


@pytest.fixture(scope="module")
def python(release, tmp_path_factory):
    """The command for a Python that imports the release."""
    source = check_out(release, tmp_path_factory.mktemp("release"), "src") / "src"
    return "env", f"PYTHONPATH={source}", sys.executable, "-P"


@pytest.fixture
def clusters(python, tmp_path):
    """The same three members twice: running with the release, and stopped with this version."""
    with Cluster(tmp_path, 3, command=(*python, "-m", "ostraka.cli", "serve")) as old:
        old.start()
        with Cluster(tmp_path, 3) as new:
            yield old, new


def await_writes(writers):
    """Wait until each kind of keyspace has acknowledged further writes."""
    wanted = {kind: len(names) + WRITES for kind, names in writers.written.items()}
    until(
        lambda: writers.failures or all(len(writers.written[kind]) >= count for kind, count in wanted.items()),
        "the writers make progress",
    )
    assert not writers.failures


@contextmanager
def checked_load(release, old):
    """Write to all that the release has, and yield a wait for progress. At the end, no member may lack a write."""
    kinds = [DefaultKeyspace()] if release == OLDEST else [DefaultKeyspace(), Rows(), ShardedKeyspace(), Bucket()]
    for creation in filter(None, [kind.creation for kind in kinds]):
        assert main([*creation, "--endpoints", old.endpoints[0], "--timeout", str(WHILE_STARTING)]) == 0
    writers = Writers(old.endpoints, kinds)
    try:
        await_writes(writers)
        yield partial(await_writes, writers)
        await_writes(writers)
    finally:
        writers.stop()
    assert not writers.failures + losses(old.endpoints, writers.written)


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_cluster_is_stopped_upgraded_and_started(release, clusters, end):
    old, new = clusters
    with checked_load(release, old):
        if end == "kill":
            for node in old.nodes:
                node.kill()
        else:
            for node in old.nodes:
                node.process.terminate()
            assert [node.process.wait(WHILE_STARTING) for node in old.nodes] == [0] * 3
        new.start()
        await_newest_version(new)


def test_an_upgraded_member_among_older_ones_works_or_is_refused(release, clusters):
    old, new = clusters
    with checked_load(release, old) as await_progress:
        old.nodes[0].kill()
        new.launch(upgraded := new.nodes[0])
        if release == OLDEST:
            until(lambda: "stop all nodes, upgrade all" in upgraded.output(), "it names the next step")
            until(lambda: "no common version" in old.nodes[1].output(), "an older member names the cause")
            assert not upgraded.healthy()
        else:
            new.await_ready(nodes=[upgraded])
        await_progress()
        old.stop()
        new.stop()
        new.start()
        await_newest_version(new)


def test_an_upgraded_member_that_is_started_with_the_release_ends(release, clusters):
    old, new = clusters
    with checked_load(release, old) as await_progress:
        old.stop()
        new.start()
        await_newest_version(new)
        await_progress()
        new.nodes[0].kill()
        old.launch(mistake := old.nodes[0])
        assert mistake.process.wait(WHILE_STARTING) != 0
        assert "newer" in mistake.output() and "Traceback" not in mistake.output(), mistake.output()
        new.launch(new.nodes[0])
        new.await_ready()


def test_an_older_client_works(python, tmp_path):
    with Cluster(tmp_path, 3) as cluster:
        cluster.start()
        assert subprocess.check_output([*python, "-c", CLIENT, *cluster.endpoints], text=True) == "refused\n"
        with Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
            assert [(pair.key, pair.value) for pair in client.get_prefix("").kvs] == [(b"old/key", b"3")]
