"""The kernel's side of connections: ordered streams of bytes, on links that can be slow or cut."""

import errno
import os
import socket
import zlib
from collections import defaultdict, deque
from dataclasses import dataclass
from random import Random

from .scheduler import SECOND

BUFFER_BYTES = 4 << 20  # What the two kernels hold for one direction.
SEGMENT_BYTES = 64 << 10
JITTER = SECOND // 5000
MIN_RETRANSMISSION, MAX_RETRANSMISSION = SECOND // 5, 120 * SECOND  # As in Linux.
USER_TIMEOUT = socket.IPPROTO_TCP, getattr(socket, "TCP_USER_TIMEOUT", None)
ALL_ADDRESSES = ("0.0.0.0", "::", "")


@dataclass
class Link:
    """One direction between two machines. A cut link loses packets silently, and TCP sends them again later."""

    delay: float = 0.0002  # Seconds.
    rate: int | None = None  # Bytes per second, for all its connections together.
    is_cut: bool = False
    sent_bytes: int = 0
    busy_until: int = 0


class Network:
    def __init__(self):
        self.links = defaultdict(Link)  # By the addresses of sender and receiver.
        self.names = {"localhost": ["127.0.0.1"]}  # The DNS.
        self.bound = {}  # Endpoints by their path, or by machine, IP address and port.
        self.checksum = 0  # Of each packet's time. Its content may name real paths and inodes.

    def find(self, machine, address):
        """The endpoint that is bound to an address; None if there is none."""
        if isinstance(address, str):
            return self.bound.get(os.path.realpath(address))
        keys = [(machine, host, address[1]) for host in (address[0], *ALL_ADDRESSES)]
        return next((self.bound[key] for key in keys if key in self.bound), None)


def is_local(address):
    return isinstance(address, str) or address[0].startswith("127.") or address[0] in ("::1", *ALL_ADDRESSES)


class Endpoint:
    """A listening port, or one end of a connection or pipe."""

    def __init__(self, world, machine, family, seed):
        self.world = world
        self.machine = self.peer_machine = machine
        self.family = family
        self.address = "" if family == socket.AF_UNIX else ("0.0.0.0", 0)
        self.peer = None
        self.backlog = None  # The connections to accept, if it listens.
        self.options = {}
        self.received = bytearray()
        self.unread = 0  # Bytes that it has sent, and the peer has not read.
        self.unacknowledged = 0
        self.error = 0
        self.is_at_end = self.is_shut_down = self.is_closed = False
        self.descriptors = 0
        self.waiters = []
        self.selectors = {}  # With its descriptor in each.
        # Programs often write to a set of connections, whose order depends on their addresses in memory.
        # With one generator for all delays, that order would change the run.
        self._random = Random(seed)
        self._in_flight = deque()
        self._lost_since = None

    def is_readable(self):
        return bool(self.received or self.backlog or self.is_at_end or self.error)

    def is_writable(self):
        return bool(self.error or (self.peer and self.unread < BUFFER_BYTES))

    def connect(self, address):
        self.peer_machine = self.machine if is_local(address) else address[0]
        self._transmit(self._reach_port, address)

    def write(self, data):
        """Send as much as the buffers take, and return its size."""
        size = min(len(data), BUFFER_BYTES - self.unread)
        self.unread += size
        self.unacknowledged += size
        for start in range(0, size, SEGMENT_BYTES):
            segment = bytes(data[start : min(start + SEGMENT_BYTES, size)])
            self._transmit(self.peer._receive, segment, size=len(segment))
        return size

    def consume(self, size):
        del self.received[:size]
        was_full = not self.peer.is_writable()
        self.peer.unread -= size
        if was_full:
            self.peer._notify()

    def shut_down(self):
        if self.peer and not self.is_shut_down:
            self.is_shut_down = True
            self._transmit(self.peer.end_input)

    def end_input(self):
        self.is_at_end = True
        self._notify()

    def close(self):
        self.is_closed = True
        network = self.world.network
        network.bound = {key: each for key, each in network.bound.items() if each is not self}
        for each in self.backlog or ():
            each.close()
        if self.received:
            self._reset_peer()
        else:
            self.shut_down()

    def _notify(self):
        self.world.wake_all(self.waiters)
        for selector, descriptor in self.selectors.items():
            selector.check(descriptor)

    # What packets do when they arrive.

    def _reach_port(self, address):
        port = self.world.network.find(self.peer_machine, address)
        other = Endpoint(self.world, self.peer_machine, self.family, self._random.random())
        other.address = address
        other.peer = self
        other.peer_machine = self.machine
        if port is None or port.backlog is None:
            other._transmit(self._fail, errno.ECONNREFUSED)
        else:
            other._transmit(self._establish, other, port)

    def _establish(self, other, port):
        if not self.is_closed:
            self.peer = other
            self._transmit(port._enqueue, other)
            self._notify()

    def _enqueue(self, connection):
        if self.is_closed:
            connection.close()
        else:
            self.backlog.append(connection)
            self._notify()

    def _receive(self, segment):
        self.peer.unacknowledged -= len(segment)
        if self.is_closed or self.error:
            self._reset_peer()
        else:
            self.received += segment
            self._notify()

    def _reset_peer(self):
        self._transmit(self.peer._fail, errno.EPIPE if self.family == socket.AF_UNIX else errno.ECONNRESET)

    def _fail(self, error):
        self.error = self.error or error
        self._notify()

    # Their way.

    def _transmit(self, action, *arguments, size=0):
        world, network = self.world, self.world.network
        if self.family == socket.AF_UNIX:
            action(*arguments)
            return
        link = network.links[self.machine, self.peer_machine]
        link.sent_bytes += size
        link.busy_until = max(link.busy_until, world.now) + (size * SECOND // link.rate if link.rate else 0)
        arrival = link.busy_until + int(link.delay * SECOND + self._random.random() * JITTER)
        network.checksum += zlib.crc32(b"%d" % arrival)
        if not self._in_flight:
            world.at(arrival, self._deliver)
        self._in_flight.append((arrival, action, arguments))

    def _deliver(self):
        world = self.world
        if world.network.links[self.machine, self.peer_machine].is_cut:
            self._retransmit()
            return
        self._lost_since = None
        while self._in_flight and self._in_flight[0][0] <= world.now:
            _, action, arguments = self._in_flight.popleft()
            action(*arguments)
        if self._in_flight:
            world.at(self._in_flight[0][0], self._deliver)

    def _retransmit(self):
        now = self.world.now
        self._lost_since = self._lost_since or now
        waited = now - self._lost_since
        if 0 < self.options.get(USER_TIMEOUT, 0) * SECOND // 1000 <= waited:
            self._in_flight.clear()
            self._fail(errno.ETIMEDOUT)
        else:
            self.world.at(now + min(waited + MIN_RETRANSMISSION, MAX_RETRANSMISSION), self._deliver)
