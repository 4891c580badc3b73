"""A large reply is sent from its parts, so a member never holds it twice."""

import asyncio
import socket
import tracemalloc
from contextlib import contextmanager
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.server.connections import listener
from ostraka.transport.http2 import frames
from ostraka.transport.http2.client import ClientConnection
from ostraka.transport.tls import Credentials
from tests.certificates import Authority
from tests.server.connections.tls_settings import alice, config
from tests.server.ports import RANGE, TEST_TIMEOUT, a_port
from tests.virtual.inside import KEYSPACE_PORT, InspectedCluster, close_clusters  # noqa: F401
from tests.virtual.system import network

pytestmark = pytest.mark.slow

KEYS = 350  # The reply exceeds `allocator.MAX_UNUSED_BYTES`.
VALUE_BYTES = 100_000
REPLY_BYTES = KEYS * VALUE_BYTES
MAX_PEAK_BYTES = 1.3 * REPLY_BYTES
SMALL_WINDOW, HUGE_WINDOW = 1 << 20, 1 << 30
DEFAULT, SHARDED, REMOTE = "default", "sharded", "remote"  # Remote: sharded, and read at a node without the replica.


@pytest.fixture(scope="module")
def pairs():
    rng = Random(1)
    return [(b"k%03d" % number, rng.randbytes(VALUE_BYTES)) for number in range(KEYS)]


class Reader:
    """A client of one list. It allocates nothing for the reply until `pairs` is called."""

    def __init__(self, sock, window, **fields):
        self.socket = sock
        self.received = 0
        self._buffer = memoryview(bytearray(2 * REPLY_BYTES))
        self._next_frame = 0
        self._outcomes = []
        self._http2 = ClientConnection("test", lambda: None, 0, largest_message=2 * REPLY_BYTES)
        request = etcd.RangeRequest(key=b"k", range_end=b"l", serializable=True, **fields)
        self._http2.unary(RANGE, request.SerializeToString(), self._outcomes.append, 0)
        self._is_paced = window < REPLY_BYTES
        windows = frames.settings({frames.INITIAL_WINDOW_SIZE: window}) + frames.window_update(0, HUGE_WINDOW)
        self._request = self._http2.take() + windows

    def ask(self):
        self.socket.sendall(self._request)

    def read(self, max_bytes=2 * REPLY_BYTES):
        """Read up to the reply's end, or about this number of bytes in all."""
        while self.received < max_bytes and not self._has_ended():
            count = self.socket.recv_into(self._buffer[self.received :])
            assert count, "the connection has ended"
            self.received += count
            if self._is_paced:
                self.socket.sendall(frames.window_update(1, count))

    def _has_ended(self):
        while self._next_frame + frames.FRAME_HEADER.size <= self.received:
            word, flags, _ = frames.FRAME_HEADER.unpack_from(self._buffer, self._next_frame)
            end = self._next_frame + frames.FRAME_HEADER.size + (word >> 8)
            if word & 0xFF == frames.HEADERS and flags & frames.END_STREAM:
                return end <= self.received
            self._next_frame = end
        return False

    def pairs(self):
        self._http2.feed(bytes(self._buffer[: self.received]), 0)
        [outcome] = self._outcomes
        assert outcome.status == 0, outcome
        return [(pair.key, pair.value) for pair in etcd.RangeResponse.FromString(outcome.body).kvs]


@contextmanager
def bounded_memory():
    tracemalloc.start()
    try:
        yield
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert 0.9 * REPLY_BYTES < peak <= MAX_PEAK_BYTES


def held_bytes():
    """The memory of the nodes, without that of the virtual network."""
    traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(False, network.__file__)]).traces
    return sum(trace.size for trace in traces)


class ClusterWithPorts(InspectedCluster):
    has_keyspace_ports = True


def filled_cluster(kind, pairs):
    """Returns the cluster, and the address for lists."""
    cluster = ClusterWithPorts(members=1)
    if kind == REMOTE:
        cluster.join(2)
    if kind != DEFAULT:
        cluster.place_keyspace(((1,), (1,)), (b"k150",))
    for first in range(0, KEYS, 10):
        txn = c.Txn((), tuple(c.Put(*pair) for pair in pairs[first : first + 10]))
        if kind == DEFAULT:
            cluster.do(txn)
        else:
            cluster.run(1, cluster.at(1).coordinator.execute(txn))
    cluster.wait(2)
    for node in cluster.nodes.values():
        node.host.page_memory.max_bytes = 0  # The cache would keep the parts, within its own limit.
    return cluster, (cluster.machines[2 if kind == REMOTE else 1].address, 2379 if kind == DEFAULT else KEYSPACE_PORT)


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED, REMOTE])
def test_the_peak_memory_is_little_more_than_the_reply(kind, pairs, monkeypatch):
    if kind == REMOTE:  # A page has several copies on its way between nodes, so it must be small beside the reply.
        monkeypatch.setattr("ostraka.sharding.groups.shard.MAX_ROWS_TO_READ", 200)
    _, address = filled_cluster(kind, pairs)
    for window, order in [(SMALL_WINDOW, "NONE"), (HUGE_WINDOW, "NONE"), (SMALL_WINDOW, "DESCEND")]:
        with socket.create_connection(address) as sock:
            reader = Reader(sock, window, sort_order=order)
            with bounded_memory():
                reader.ask()
                reader.read()
            assert reader.pairs() == sorted(pairs, reverse=order == "DESCEND")


@pytest.mark.parametrize("kind", [DEFAULT, SHARDED])
def test_parts_are_freed_when_they_are_sent_or_their_client_leaves(kind, pairs):
    cluster, address = filled_cluster(kind, pairs)
    for window in (SMALL_WINDOW, HUGE_WINDOW):
        reader = Reader(socket.create_connection(address), window)
        with bounded_memory():
            reader.ask()
            reader.read(REPLY_BYTES // 3)
            cluster.wait(0.5)
            assert 0.3 * REPLY_BYTES < cluster.nodes[1].member.unread.total < 0.7 * REPLY_BYTES
            assert held_bytes() < 0.8 * REPLY_BYTES
            reader.socket.close()
            cluster.wait(0.5)
            assert held_bytes() < 0.1 * REPLY_BYTES
            assert cluster.nodes[1].member.unread.total == 0


def test_the_memory_returns_to_the_system_after_the_last_large_reply(pairs, monkeypatch):
    releases = []
    monkeypatch.setattr(listener, "release_unused_memory", lambda: releases.append(None))
    cluster, address = filled_cluster(DEFAULT, pairs)
    for _ in range(4):
        with socket.create_connection(address) as sock:
            reader = Reader(sock, HUGE_WINDOW)
            reader.ask()
            reader.read()
        cluster.wait(1)
    assert not releases
    cluster.wait(10)
    assert len(releases) == 1


@pytest.mark.real("the write buffers of the event loops, and of TLS")
@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
def test_no_write_buffer_copies_the_reply(library, has_tls, pairs, tmp_path):
    authority = Authority(tmp_path)
    authority.issue("server", ["127.0.0.1"])
    authority.issue("alice", ["alice.example.org"])

    def list_keys(address):
        sock = socket.create_connection(address, TEST_TIMEOUT)
        with alice(authority).wrap_socket(sock, server_hostname="127.0.0.1") if has_tls else sock as connected:
            reader = Reader(connected, HUGE_WINDOW)
            with bounded_memory():
                reader.ask()
                reader.read()
        return reader.pairs()

    async def serve():
        async with a_port(credentials=Credentials(config(authority)) if has_tls else None) as port:
            port.world.execute(*[c.Put(*pair) for pair in pairs])
            return await asyncio.to_thread(list_keys, port.address)

    assert pytest.importorskip(library).run(serve()) == pairs
