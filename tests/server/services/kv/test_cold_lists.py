"""Lists of large values after a restart, on a slow disk: threads read in parallel, and no result depends on them."""

import signal
from contextlib import contextmanager, suppress
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.database.error_messages import COMPACTED
from ostraka.model.ids import SECOND
from ostraka.node.placement import placer
from ostraka.storage.rocks.prefetch import CHECK_INTERVAL
from tests.server.services.kv.direct_calls import KV, merged
from tests.stores import needs_rocksdb
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401
from tests.virtual.slow_disks import BLOCKS_PER_READ, READ_TIME, SlowDisks

pytestmark = [pytest.mark.medium, needs_rocksdb]

KEYS = 400
VALUE_BYTES = 10_000
KEYS_PER_TXN = 50
START_BLOCKS = 2000  # 1 MB.
DEFAULT, SHARDED, REMOTE = "default", "sharded", "remote"  # Remote: sharded, and read at a node without the replica.
KINDS = [DEFAULT, SHARDED, REMOTE]


class ColdCluster(InspectedCluster):
    """Node 1 has the data. `written` is the model: the value of each key."""

    has_keyspace_ports = True

    def __init__(self, kind, **options):
        super().__init__(**{"members": 1} | options)
        self.disks = SlowDisks(self.world)
        self.written = {}
        self._kind = kind
        self._rng = Random(1)
        self.until(lambda: all(node.store.allows_stubs() for node in self.nodes.values()))
        if kind == REMOTE:
            self.join(2)
        if kind != DEFAULT:
            self.orders = self.place_keyspace(((1,), (1,)), (b"m",))

    def port(self, number=None):
        return Port(self, number or (2 if self._kind == REMOTE else 1), "" if self._kind == DEFAULT else "orders")

    def write(self, count=KEYS, size=VALUE_BYTES, prefix=b"k"):
        """Put new values in a random order. Returns the revision."""
        values = {b"%b%04d" % (prefix, number): self._rng.randbytes(size) for number in range(count)}
        self.written |= values
        puts = [c.Put(key, value) for key, value in values.items()]
        self._rng.shuffle(puts)
        for first in range(0, count, KEYS_PER_TXN):
            done = self.execute(c.Txn((), tuple(puts[first : first + KEYS_PER_TXN])))
        return done.revision

    def execute(self, command):
        return self.do(command) if self._kind == DEFAULT else self.run(1, self.at(1).coordinator.execute(command))

    @contextmanager
    def rebooted(self, start_blocks=START_BLOCKS):
        """Restart node 1 with empty caches, on a slow disk. Yields a connection for the reads."""
        self.flush()
        self.kill(1)
        with self.disks.installed():
            node = self.start(1)
            self.until(lambda: node.is_ready)
            port = self.port()
            assert port.ask(KV + "Range", key=b"absent").count == 0
            self.disks.blocks += start_blocks  # A start reads from the disk, too, but with iterators.
            self.wait(CHECK_INTERVAL / SECOND)
            self.disks.reset_counts()
            yield port
            port.close()


def begin_list(port, method="RangeStream", **fields):
    stream = port.stream(KV + method, etcd.RangeRequest(**{"key": b"k", "range_end": b"l"} | fields))
    stream.call.half_close()
    port.deliver()
    return stream


def pairs_of(port, stream):
    """The keys and values of a list, as soon as it has ended."""
    deadline = port.cluster.now + 30 * SECOND
    while stream.outcome is None:  # The pauses of `until` grow, so they would slow down the list.
        assert port.cluster.now < deadline
        port.cluster.wait(READ_TIME / 2)
        port.deliver()
    assert stream.outcome.status == 0, stream.outcome
    reply = stream.heard[0] if isinstance(stream.heard[0], etcd.RangeResponse) else merged(stream)
    return [(pair.key, pair.value) for pair in reply.kvs]


def check_parallel_reads(cluster, expected, rows, method, **fields):
    """Reboot, and run a list that needs this number of rows from the disk."""
    with cluster.rebooted() as port:
        disks, began = cluster.disks, cluster.now
        assert pairs_of(port, begin_list(port, method, **fields)) == expected
        seconds = (cluster.now - began) / SECOND
    assert 0.98 * rows <= disks.reads <= 1.15 * rows  # The start has read a few, and two threads may read the same.
    assert disks.blocking_reads <= rows / 50
    assert seconds <= rows * READ_TIME / 4


# Reads overlap.


@pytest.mark.parametrize("kind", KINDS)
def test_a_list_reads_in_parallel(kind):
    cluster = ColdCluster(kind)
    cluster.write()
    pairs = sorted(cluster.written.items())
    check_parallel_reads(cluster, pairs, KEYS, "RangeStream")
    check_parallel_reads(cluster, pairs, KEYS, "Range")
    check_parallel_reads(cluster, pairs[:300], 300, "Range", limit=300)
    check_parallel_reads(cluster, pairs[::-1][:300], 300, "Range", limit=300, sort_order="DESCEND")


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_a_list_at_an_old_revision_reads_in_parallel(kind):
    cluster = ColdCluster(kind)
    revision = cluster.write(100)
    pairs = sorted(cluster.written.items())
    for _ in range(3):
        cluster.write(100)
    check_parallel_reads(cluster, pairs, 400, "RangeStream", revision=revision)  # Each version links to the previous.


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_a_list_begins_to_read_in_parallel_after_its_own_reads(kind):
    cluster = ColdCluster(kind)
    cluster.write()
    with cluster.rebooted(start_blocks=0) as port:
        port.wait(3)
        assert pairs_of(port, begin_list(port)) == sorted(cluster.written.items())
    assert cluster.disks.reads >= 0.98 * KEYS
    assert cluster.disks.blocking_reads <= KEYS / 2  # A warm member reads a whole page before it notices the disk.


def test_equal_seeds_give_equal_runs():
    def run():
        cluster = ColdCluster(DEFAULT)
        cluster.write(200)
        with cluster.rebooted() as port:
            pairs_of(port, begin_list(port))
        assert cluster.disks.loads
        return cluster.now, cluster.disks.reads, cluster.disks.blocking_reads, cluster.disks.lookups

    assert run() == run()


# Events during a load.


@contextmanager
def during_a_load(cluster, port, method="RangeStream", **fields):
    """Begin a list, and yield it. It has read some pages, and waits for a load until the block ends."""
    disks = cluster.disks
    stream = begin_list(port, method, **fields)
    port.until(lambda: disks.reads > 100)
    with disks.holding_loads():
        port.until(lambda: disks.held_threads)
        port.wait(0.05)
        assert stream.outcome is None
        yield stream


def change_keys(cluster):
    """Update, delete and insert keys that the list has not read yet. Returns the revision."""
    updates = [c.Put(b"k%04d" % number, bytes(VALUE_BYTES)) for number in range(250, 350, 5)]
    inserts = [c.Put(b"k%04d-new" % number, b"small") for number in range(250, 350, 5)]
    cluster.execute(c.Txn((), (*updates, *inserts)))
    return cluster.execute(c.DeleteRange(b"k0360", b"k0420")).revision


@pytest.mark.parametrize(("kind", "method"), [(DEFAULT, "RangeStream"), (REMOTE, "Range")])
def test_a_list_shows_no_later_writes(kind, method):
    cluster = ColdCluster(kind)
    cluster.write()
    with cluster.rebooted() as port:
        with during_a_load(cluster, port, method) as stream:
            change_keys(cluster)
        assert pairs_of(port, stream) == sorted(cluster.written.items())


def compact(port, revision):
    assert not isinstance(port.ask(KV + "Compact", revision=revision, physical=True), str)
    port.wait(1)


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_a_compaction_ends_a_stream(kind):
    cluster = ColdCluster(kind)
    cluster.write()
    with cluster.rebooted() as port:
        with during_a_load(cluster, port) as stream:
            compact(port, change_keys(cluster))
        port.until(lambda: stream.outcome)
    assert stream.outcome.message == COMPACTED.message
    received = [(pair.key, pair.value) for part in stream.heard for pair in part.range_response.kvs]
    assert received == sorted(cluster.written.items())[: len(received)]


def test_a_range_without_a_revision_begins_again_after_a_compaction():
    cluster = ColdCluster(DEFAULT)
    cluster.write()
    with cluster.rebooted() as port:
        with during_a_load(cluster, port, "Range") as stream:
            compact(port, cluster.write(KEYS_PER_TXN))
        assert pairs_of(port, stream) == sorted(cluster.written.items())


def test_a_list_continues_in_an_installed_snapshot():
    cluster = ColdCluster(DEFAULT, members=3, tail=1, segment_size=20_000, log_per_snapshot=0)
    cluster.write()
    with cluster.rebooted() as port:
        metrics = cluster.nodes[1].host.metrics
        with during_a_load(cluster, port) as stream:
            cluster.disconnect(1)
            change_keys(cluster)
            cluster.flush()
            cluster.wait(1)
            cluster.connect(1)
            port.until(lambda: metrics.snapshots_installed)
        assert pairs_of(port, stream) == sorted(cluster.written.items())


@pytest.mark.slow
@pytest.mark.parametrize("kind", [SHARDED, REMOTE])
def test_a_list_follows_a_moved_replica(kind, monkeypatch):
    monkeypatch.setattr(placer, "plan", lambda overview: [])
    cluster = ColdCluster(kind)
    cluster.join(3)
    cluster.write()
    group = cluster.orders.groups[1]
    with cluster.rebooted() as port:
        node = cluster.nodes[1]
        with during_a_load(cluster, port) as stream:
            version = node.default.query(c.ListPlacements()).groups[group].version
            assert cluster.do(c.BeginPlacement(group, version, (3,), "a test")) == c.Done()
            port.until(lambda: group not in node.host.groups and not node.has_rows(group))
        assert pairs_of(port, stream) == sorted(cluster.written.items())


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_a_cancelled_list_starts_no_further_loads(kind):
    cluster = ColdCluster(kind)
    cluster.write()
    with cluster.rebooted() as port:
        with during_a_load(cluster, port) as stream:
            stream.call.cancel()
            port.wait(0.05)
        port.wait(1)
        assert cluster.disks.reads < KEYS
        assert pairs_of(port, begin_list(port)) == sorted(cluster.written.items())


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_member_stops_during_a_load(kind):
    cluster = ColdCluster(kind)
    cluster.write()
    with cluster.rebooted() as port:
        node = cluster.nodes[1]
        with during_a_load(cluster, port) as stream:
            node.process.send_signal(signal.SIGTERM)
            cluster.until(lambda: node.host.stopped)
            cluster.wait(0.1)
        assert node.process.wait(30) == 0
        with suppress(ConnectionError):
            port.wait(0.1)
    assert stream.outcome is None or stream.outcome.status != 0
    assert not node.failures


# Limits.


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_loads_wait_for_a_slow_reader(kind):
    cluster = ColdCluster(kind)
    cluster.write(600)
    with cluster.rebooted() as port:
        stream = begin_list(port)
        cluster.wait(1)
        assert cluster.disks.loads and cluster.disks.reads < 400
        assert pairs_of(port, stream) == sorted(cluster.written.items())


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_lists_without_large_values_load_nothing(kind):
    cluster = ColdCluster(kind)
    cluster.write(300)
    cluster.write(600, size=10, prefix=b"j")
    with cluster.rebooted() as port:
        assert len(port.ask(KV + "Range", key=b"j", range_end=b"k").kvs) == 600
        assert len(port.ask(KV + "Range", key=b"k", range_end=b"l", keys_only=True).kvs) == 300
        assert port.ask(KV + "Range", key=b"k", range_end=b"l", count_only=True).count == 300
        assert cluster.nodes[1].store.prefetcher.is_cold(cluster.now)
    assert cluster.disks.lookups == 0


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_a_short_list_needs_no_thread(kind):
    cluster = ColdCluster(kind)
    cluster.write(100)
    with cluster.rebooted() as port:
        assert pairs_of(port, begin_list(port, "Range", limit=10)) == sorted(cluster.written.items())[:10]
        assert cluster.nodes[1].store.prefetcher.is_cold(cluster.now)
    assert cluster.disks.loads == 0
    assert cluster.disks.lookups <= 12  # Up to two keys beyond the limit tell that more exist.


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_a_stray_disk_read_starts_no_loads(kind):
    """Values in the kernel's cache are read sooner without threads."""
    cluster = ColdCluster(kind)
    cluster.write()
    with cluster.rebooted(start_blocks=0) as port:
        cluster.disks.is_cached = True
        cluster.disks.blocks += BLOCKS_PER_READ
        assert port.ask(KV + "Range", key=b"absent").count == 0  # The member notices the read.
        port.wait(0.05)
        assert pairs_of(port, begin_list(port)) == sorted(cluster.written.items())
        assert cluster.nodes[1].store.prefetcher.is_cold(cluster.now)
    assert cluster.disks.loads == 0
