"""Fuzz targets: for each parser of external input, a function that accepts any bytes.

A target raises an exception if it finds a bug, such as an unexpected exception or a call without an answer. The
documented errors of a parser are caught here. `tests/fuzz/corpus` has inputs for each target that together reach all
code found so far; `python -m tests.fuzz` searches for more.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

import google_crc32c
import msgspec

from ostraka.api.services import METHODS
from ostraka.database.commands import decode_command
from ostraka.database.machine import Database
from ostraka.errors import StorageError
from ostraka.model import effects, events
from ostraka.model.ids import SECOND
from ostraka.model.pieces import Piece, digest_of_pieces
from ostraka.model.requests import SnapshotMeta, unpack
from ostraka.storage.birth_record import read_birth
from ostraka.storage.identity import read_identity
from ostraka.storage.log.hard_state import read_hard_states
from ostraka.storage.log.segment import HEADER_SIZE, read_segment
from ostraka.transport.http2 import PREFACE, ClientConnection
from ostraka.transport.http2.header_cache import RequestCache
from ostraka.transport.http2.server import ServerConnection
from ostraka.transport.peers import wire
from tests.fuzz import replicas
from tests.node.scripted import MEMBERS, Scene
from tests.server.scripted import World
from tests.transport.http2.header_reference import ComparedConnection
from tests.transport.http2.wire import GREETING, Service
from tests.transport.http2.wire import request as request_block

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)


class OneFile:
    """A directory with a single file."""

    def __init__(self, name: str, data: bytes) -> None:
        self.name, self.data = name, data

    def names(self) -> list[str]:
        return [self.name]

    def read(self, name: str, size: int = -1, offset: int = 0) -> bytes:
        return self.data[offset:] if size < 0 else self.data[offset : offset + size]


def server(data: bytes) -> None:
    """The HTTP/2 server receives these bytes from a client, after the client's preface."""
    service = Service()
    connection = ServerConnection(service.router, lambda: None, 0)
    connection.feed(PREFACE + GREETING + data, 0)
    for each in service.calls:
        each.reply(b"later")
    connection.take()
    connection.lost("the end")
    assert not connection.streams and not connection.waiting and not connection.incomplete_bytes


def client(data: bytes) -> None:
    """The HTTP/2 client receives these bytes from a server during a call."""
    outcomes: list[object] = []
    connection = ClientConnection("test", lambda: None, 0)
    connection.unary("/test.Service/Echo", b"one", outcomes.append, 0)
    connection.feed(GREETING + data, 0)
    connection.take()
    connection.lost("the end")
    assert len(outcomes) == 1, "the call must end exactly once"


def headers(data: bytes) -> None:
    """A connection receives header blocks. Our decoder, with and without the cache, must agree with the library.

    Each block follows two bytes. The first says what precedes the block, and the second is its length.
    """
    connection = ComparedConnection(RequestCache())
    block = b""
    while len(data) >= 2:
        flags, end = data[0], 2 + data[1]
        if flags & 1:
            connection.confirm()
        beginning = (b"", request_block(), block, block[: flags >> 3])[flags >> 1 & 3]
        block, data = beginning + data[2:end], data[end:]
        if connection.read(block) is None:
            return


PATHS: Final = sorted(METHODS)


def services(data: bytes) -> None:
    """A service receives a request. The first byte chooses the method, and the other bytes are the message."""
    world = World()
    path = PATHS[data[0] % len(PATHS)] if data else PATHS[0]
    method = METHODS[path]
    if method.client_streaming or method.server_streaming:
        listening = world.stream(path, _Raw(data[1:]))
        world.settle()
        world.server.lost("the end")
        assert not listening.heard or method.server_streaming
        return
    outcomes = world.call(path, data[1:])
    for _ in range(100):  # The Auth service waits up to 60 times for the cluster version.
        if not outcomes:
            world.engine.decide()
            world.clock.ring()
            world.deliver()
    assert len(outcomes) == 1, f"{path} was not answered"


class _Raw:
    def __init__(self, data: bytes) -> None:
        self.data = data

    def SerializeToString(self) -> bytes:  # Named like the method of protobuf's messages.
        return self.data


def peers(data: bytes) -> None:
    """A member receives a frame from another one. `replicas` fuzzes the engines' messages inside the frames."""
    with contextlib.suppress(*UNDECODABLE):
        wire.decode_hello(data)
    with contextlib.suppress(*UNDECODABLE):
        wire.decode_roster(data)
    with contextlib.suppress(*UNDECODABLE):
        wire.decode_frame(data)


def pieces(data: bytes) -> None:
    """A member receives a snapshot from a faulty member: a valid list of chunks, then a chunk with these bytes.

    The transfer must end.
    """
    listed = msgspec.msgpack.encode([Piece(b"h", b"i", 100, bytes(32))])
    meta = SnapshotMeta(1, 5, 50, MEMBERS, digest=digest_of_pieces(listed))
    follower = Scene()
    follower.group._make_machine = Database  # type: ignore[misc]
    follower.does(effects.FetchSnapshot(meta, (1,)))
    asked = follower.network.sent[-1][1]
    assert isinstance(asked, wire.ChunkRequest)
    for after, pairs in ((None, msgspec.msgpack.encode([(b"", listed)])), (b"h", data)):
        piece = wire.Chunk(asked.group, asked.pull, after, pairs, google_crc32c.value(pairs), after is not None)
        follower.host.links.received(1, wire.encode(piece))
    follower.clock.advance(60 * SECOND)
    ended = [event.ok for event in follower.happened(events.SnapshotFetched)]  # type: ignore[attr-defined]
    assert ended == [False], "the transfer must fail, and the engine must learn this"


def requests(data: bytes) -> None:
    """A member receives a batch of requests that another one forwards."""
    with contextlib.suppress(*UNDECODABLE):
        for request in unpack(data):
            decode_command(request.payload)


def log(data: bytes) -> None:
    """A member reads a segment of the write-ahead log."""
    with contextlib.suppress(StorageError):
        contents = read_segment("wal-0000000000000001", data)
        assert HEADER_SIZE < contents.end <= len(data)


def _file(name: str, read: Callable[[Any], object]) -> Callable[[bytes], None]:
    def target(data: bytes) -> None:
        with contextlib.suppress(StorageError):
            read(OneFile(name, data))

    return target


TARGETS: Final[dict[str, Callable[[bytes], None]]] = {
    "server": server,
    "client": client,
    "headers": headers,
    "services": services,
    "peers": peers,
    "replicas": replicas.receive_messages,
    "pieces": pieces,
    "requests": requests,
    "log": log,
    "identity": _file("identity", read_identity),
    "birth": _file("birth", read_birth),
    "hard-state": _file("hard-state", read_hard_states),
}
