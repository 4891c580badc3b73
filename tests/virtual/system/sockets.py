"""The program's side of connections: sockets, selectors and names. asyncio's own event loop runs on them."""

import asyncio
import errno
import fcntl
import io
import ipaddress
import os
import select
import selectors
import socket
import stat
import sys
import termios
from collections import deque

import uvloop

from .network import Endpoint, is_local
from .replacements import replace, replaces, this_thread
from .scheduler import SECOND, TURN_TIME

RealSocket = socket.socket


def failure(number):
    return OSError(number, os.strerror(number))


class Socket:
    """`socket.socket`. One for datagrams can only hold a port, and find its own address."""

    proto = 0

    def __new__(cls, *arguments, **named):
        return super().__new__(cls) if this_thread.world else RealSocket(*arguments, **named)

    def __init__(self, family=socket.AF_INET, type=socket.SOCK_STREAM, proto=0, fileno=None):  # noqa: A002
        self._world = world = this_thread.world
        self._process = process = world.process
        if fileno is None:
            fileno = process.open(Endpoint(world, process.machine.address, family, process.random.random()))
        self._descriptor = self._hash = fileno
        self._timeout = None
        self.family = self.endpoint.family
        self.type = type

    def __hash__(self):
        return self._hash

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    @property
    def endpoint(self):
        try:
            return self._process.endpoints[self._descriptor]
        except KeyError:
            raise failure(errno.EBADF) from None

    def fileno(self):
        return self._descriptor

    def detach(self):
        descriptor, self._descriptor = self._descriptor, -1
        return descriptor

    def close(self):
        self._process.close(self.detach())

    def shutdown(self, how):
        if how != socket.SHUT_RD:
            self.endpoint.shut_down()
        if how != socket.SHUT_WR:
            self.endpoint.end_input()

    def setblocking(self, blocks):
        self._timeout = None if blocks else 0

    def settimeout(self, seconds):
        self._timeout = seconds

    def gettimeout(self):
        return self._timeout

    def setsockopt(self, level, name, value):
        self.endpoint.options[level, name] = value

    def getsockopt(self, level, name, size=0):
        if size and (level, name) not in self.endpoint.options:
            raise failure(errno.ENOPROTOOPT)
        if (level, name) == (socket.SOL_SOCKET, socket.SO_ERROR):
            return self.endpoint.error
        return self.endpoint.options.get((level, name), 0)

    def getsockname(self):
        return self.endpoint.address

    def getpeername(self):
        if self.endpoint.peer is None:
            raise failure(errno.ENOTCONN)
        return self.endpoint.peer.address

    def bind(self, address):
        own, network = self.endpoint, self._world.network
        if self.family == socket.AF_UNIX:
            if os.path.exists(address):
                raise failure(errno.EADDRINUSE)
            os.mknod(address, stat.S_IFSOCK | 0o600)
            own.address = address
            network.bound[os.path.realpath(address)] = own
            return
        address = self._resolved(address)
        if not is_local(address) and address[0] != own.machine:
            raise failure(errno.EADDRNOTAVAIL)
        ports = own.machine if self.type == socket.SOCK_STREAM else f"{own.machine}, UDP"
        if network.find(ports, address):
            raise failure(errno.EADDRINUSE)
        own.address = address[0], address[1] or next(self._world.ports)
        network.bound[ports, *own.address] = own

    def listen(self, backlog=0):
        self.endpoint.backlog = self.endpoint.backlog or deque()

    def accept(self):
        self._wait_until(self.endpoint.is_readable)
        accepted = self.endpoint.backlog.popleft()
        return Socket(fileno=self._process.open(accepted)), accepted.peer.address

    def connect(self, address):
        own = self.endpoint
        if self.family != socket.AF_UNIX:
            address = self._resolved(address)
            own.address = "127.0.0.1" if is_local(address) else own.machine, next(self._world.ports)
        if self.type == socket.SOCK_STREAM:
            own.connect(address)
            self._wait_until(own.is_writable)
        if own.error:
            raise failure(own.error)

    def connect_ex(self, address):
        try:
            self.connect(address)
        except OSError as error:
            return error.errno
        return 0

    def send(self, data, flags=0):
        own = self.endpoint
        self._wait_until(own.is_writable)
        if own.error or own.is_shut_down:
            raise failure(own.error or errno.EPIPE)
        return own.write(data)

    def sendmsg(self, pieces):
        return self.send(b"".join(pieces))

    def sendall(self, data):
        while data:
            data = data[self.send(data) :]

    def recv(self, size, flags=0):
        own = self.endpoint
        self._wait_until(own.is_readable)
        data = bytes(own.received[:size])
        if not data and not own.is_at_end:
            raise failure(own.error)
        if not flags & socket.MSG_PEEK:
            own.consume(len(data))
        return data

    def recv_into(self, buffer):
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def dup(self):
        copy = Socket(fileno=self._process.open(self.endpoint))
        copy.settimeout(self._timeout)
        return copy

    def makefile(self, mode):
        return as_file(self.dup(), mode)

    def _resolved(self, address):
        return look_up(self._world, *address[:2])[0][-1]

    def _wait_until(self, condition):
        if not condition() and not self._world.wait_for(condition, self.endpoint.waiters, self._timeout):
            raise TimeoutError("timed out") if self._timeout else failure(errno.EAGAIN)


replace(socket, "socket", Socket)


class RawFile(io.RawIOBase):
    def __init__(self, sock):
        self._socket = sock
        self.readinto = sock.recv_into
        self.fileno = sock.fileno

    def write(self, data):
        if self._socket._process.returncode is not None:
            return len(data)  # The buffer of a killed process is lost. Here, the garbage collector would flush it.
        return self._socket.send(data)

    def readable(self):
        return True

    writable = readable

    def close(self):
        super().close()
        self._socket.close()


def as_file(sock, mode):
    file = io.BufferedReader(RawFile(sock)) if "r" in mode else io.BufferedWriter(RawFile(sock))
    return file if "b" in mode else io.TextIOWrapper(file, "utf-8")


@replaces(socket, "socketpair")
def socket_pair(world, *_):
    one, other = Socket(socket.AF_UNIX), Socket(socket.AF_UNIX)
    one.endpoint.peer = other.endpoint
    other.endpoint.peer = one.endpoint
    return one, other


@replaces(socket, "getaddrinfo")
def look_up(world, host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 - callers use this name.
    try:
        found = [ipaddress.ip_address(each) for each in world.network.names.get(host, [host or "0.0.0.0"])]
    except ValueError:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None
    families = {4: socket.AF_INET, 6: socket.AF_INET6}
    return [(families[each.version], type or socket.SOCK_STREAM, 0, "", (str(each), int(port or 0))) for each in found]


@replaces(fcntl, "ioctl")
def queued_bytes(world, descriptor, request, *_):
    if (endpoint := world.process.endpoints.get(descriptor)) is None:
        return NotImplemented
    sizes = {termios.FIONREAD: len(endpoint.received), termios.TIOCOUTQ: endpoint.unacknowledged}
    return sizes[request].to_bytes(4, sys.byteorder)


class Selector(selectors._BaseSelectorImpl):
    def __new__(cls):
        return super().__new__(cls) if this_thread.world else selectors.PollSelector()

    def __init__(self):
        super().__init__()
        self._world = this_thread.world
        self._process = self._world.process
        self._endpoints = {}
        self._candidates = set()  # The descriptors that may be ready.
        self._waiter = None

    def register(self, file, events, data=None):
        key = super().register(file, events, data)
        endpoint = self._endpoints[key.fd] = self._process.endpoints[key.fd]
        endpoint.selectors[self] = key.fd
        self.check(key.fd)
        return key

    def unregister(self, file):
        key = super().unregister(file)
        del self._endpoints.pop(key.fd).selectors[self]
        self._candidates.discard(key.fd)
        return key

    def check(self, descriptor):
        self._candidates.add(descriptor)
        if self._waiter:
            self._world.wake(self._waiter)
            self._waiter = None

    def select(self, timeout=None):
        world = self._world
        if timeout == 0 or (self._candidates and self.ready()):
            world.wait(world.now + int(TURN_TIME * SECOND))
        else:
            self._waiter = world.thread
            world.wait(float("inf") if timeout is None else world.now + int((timeout + TURN_TIME) * SECOND))
            self._waiter = None
        return self.ready() if self._candidates else []

    def ready(self):
        found = []
        for descriptor in sorted(self._candidates):
            key, endpoint = self._fd_to_key[descriptor], self._endpoints[descriptor]
            events = key.events
            if not endpoint.is_readable():
                events &= ~selectors.EVENT_READ
            if events & selectors.EVENT_WRITE and not endpoint.is_writable():
                events &= ~selectors.EVENT_WRITE
            if events:
                found.append((key, events))
            else:
                self._candidates.remove(descriptor)
        return found


replace(selectors, "DefaultSelector", Selector)


@replaces(select, "poll")
class Poll:
    """Waits for the input of one socket."""

    def __init__(self, world):
        self._world = world
        self._socket = None

    def register(self, sock, events):
        assert self._socket is None and events == select.POLLIN, "this is not simulated"
        self._socket = sock

    def poll(self, milliseconds):
        endpoint = self._socket.endpoint
        is_ready = self._world.wait_for(endpoint.is_readable, endpoint.waiters, milliseconds / 1000)
        return [(self._socket.fileno(), select.POLLIN)] if is_ready else []


@replaces(uvloop, "new_event_loop")
def new_event_loop(world):
    loop = asyncio.SelectorEventLoop()
    loop.time = lambda: world.now / SECOND  # The same as `time.monotonic`, with three fewer function calls.
    return loop
