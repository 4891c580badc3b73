"""Tests of requests that arrive together and are answered together."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from ostraka.transport.http2 import Status
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.batches import BatchReply
from ostraka.transport.http2.headers import RequestHead, literal
from ostraka.transport.http2.server import ServerCall

from .wire import Pipe, RawClient, call, data, headers, message, request

MS = 1_000_000
TRAILER = literal(b"age", b"1ms")


class Batches:
    """A method `Read` like `Echo`, with batches. Those with the message `alone` are not answered together."""

    def __init__(self, side: Pipe | RawClient) -> None:
        self.sizes: list[int] = []
        side.service.router.unary("/test.Service/Read", self.read)

    def read(self, call: ServerCall, content: bytes) -> None:
        call.reply(content)
        call.allow_batches(self.answer)

    def answer(self, head: RequestHead, messages: Sequence[bytes], room: int, arrived: int) -> BatchReply | None:
        if b"alone" in messages or sum(map(len, messages)) > room:
            return None
        self.sizes.append(len(messages))
        return BatchReply(messages, TRAILER)


def read(stream_id: int, content: bytes = b"hello", *more: tuple[str, str]) -> bytes:
    return call(stream_id, content, request("/test.Service/Read", *more))


def test_requests_that_arrive_together_are_answered_together() -> None:
    pipe = Pipe()
    batches = Batches(pipe)
    pipe.settle()  # Calls share a head only after the client has acknowledged the settings.
    for count in (1, 9):
        for number in range(count):
            pipe.unary("Read", b"%d" % number, deadline=(number % 3 + 1) * MS)
        pipe.settle()
    assert sum(batches.sizes) == 9 and max(batches.sizes) > 1
    assert {each.body for each in pipe.outcomes[1:]} == {b"%d" % number for number in range(9)}
    assert all(each.status == 0 and each.trailers["age"] == "1ms" for each in pipe.outcomes[1:])
    assert not pipe.server.streams and not pipe.client.streams


@pytest.mark.parametrize("table_size", [0, 4096])
def test_a_batch_ends_at_other_frames(table_size: int) -> None:
    client = RawClient()
    batches = Batches(client)
    client.say(f.settings({f.HEADER_TABLE_SIZE: table_size}), read(3), read(5), read(7))
    assert batches.sizes == [2]
    other = [read(number, b"hello", ("token", "x")) for number in (13, 15, 17)]
    client.say(read(9), read(11), *other, f.ping(bytes(8), ack=False), read(19), read(21))
    assert batches.sizes == [2, 2, 2, 1], "the first request with other metadata is a call of its own"
    # A request in unusual frames is processed as always, and a lower stream is still an error.
    block = request("/test.Service/Read")
    parts = headers(25, block) + data(25, message(b"hello")[:7]) + data(25, message(b"hello")[7:], ends=True)
    frames = client.say(read(23), parts, read(27), read(27))
    assert [sid for kind, flags, sid, _ in frames if kind == f.HEADERS and flags & f.END_STREAM] == [23, 25, 27]
    assert client.server.closed


def test_replies_beyond_the_window_wait() -> None:
    client = RawClient()
    Batches(client)
    client.say(read(3))
    client.server.send_window = 100
    calls = [read(number, b"x" * 50) for number in range(5, 11, 2)]
    sent = client.say(*calls)
    assert sum(len(payload) for kind, _, _, payload in sent if kind == f.DATA) == 100
    sent = client.say(f.window_update(0, 1000))
    assert sum(len(payload) for kind, _, _, payload in sent if kind == f.DATA) == 65
    assert not client.server.streams and client.server.send_window == 935


@pytest.mark.parametrize("seed", range(10))
def test_batches_change_no_reply(seed: int) -> None:
    rng = random.Random(seed)
    contents = [rng.choice([b"", b"alone", b"x" * rng.choice([1, 100, 30_000])]) for _ in range(30)]
    outcomes = []
    for method in ("Echo", "Read"):
        pipe = Pipe(rng.choice([50, 1000, 1 << 30]))
        Batches(pipe)
        for content in contents:
            pipe.unary(method, content)
            if rng.random() < 0.3:
                pipe.settle()
        pipe.settle()
        outcomes.append(sorted((each.status, each.body) for each in pipe.outcomes))
    assert outcomes[0] == outcomes[1] == sorted((Status.OK, content) for content in contents)
