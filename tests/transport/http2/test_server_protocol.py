"""Tests of the rules of RFC 9113 for servers, with a client that sends raw frames."""

from __future__ import annotations

import gzip
import random
import struct
import zlib
from collections.abc import Callable

import pytest

from ostraka.transport.http2 import PREFACE, ErrorCode, Status
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.connection import CONNECTION_WINDOW, MAX_OVERHEAD_FRAMES, MAX_UNREAD_REPLIES
from ostraka.transport.http2.headers import literal
from ostraka.transport.http2.server import MAX_STREAMS
from ostraka.transport.http2.stream import MAX_UNSENT_BYTES, STREAM_WINDOW

from .wire import GREETING, Frame, RawClient, call, cut, data, headers, message, request

E = ErrorCode
SECOND = 1_000_000_000


def gzipped(content: bytes) -> bytes:
    """Compress with gzip, without the time, so that the names of parametrized tests are always the same."""
    return gzip.compress(content, mtime=0)


def compressed(content: bytes, pack: Callable[[bytes], bytes] = gzipped) -> bytes:
    packed = pack(content)
    return f.PREFIX.pack(1, len(packed)) + packed


def goaway_code(frames: list[Frame]) -> ErrorCode | None:
    codes = [ErrorCode(f.read_goaway(payload)[1]) for kind, _, _, payload in frames if kind == f.GOAWAY]
    return codes[0] if codes else None


def resets(frames: list[Frame]) -> list[tuple[int, ErrorCode]]:
    return [(sid, ErrorCode(f.read_uint32(payload))) for kind, _, sid, payload in frames if kind == f.RST_STREAM]


# Input that closes the connection: its description, the bytes, and the error code. Stream 1 is closed, 3 is open.
CONNECTION_ERRORS = [
    ("a frame that is too large", struct.pack(">IBI", 16_385 << 8, 0, 3), E.FRAME_SIZE_ERROR),
    ("DATA on stream 0", data(0, b"x"), E.PROTOCOL_ERROR),
    ("DATA on an idle stream", data(9, b"x"), E.PROTOCOL_ERROR),
    ("DATA on a stream of ours", data(2, b"x"), E.PROTOCOL_ERROR),
    ("DATA on a closed stream", data(1, b"x"), E.STREAM_CLOSED),
    ("padding longer than DATA", f.frame(f.DATA, f.PADDED, 3, b"\x05abcd"), E.PROTOCOL_ERROR),
    ("padded DATA without a pad length", f.frame(f.DATA, f.PADDED, 3), E.FRAME_SIZE_ERROR),
    ("padded DATA on stream 0", f.frame(f.DATA, f.PADDED, 0, b"\x00x"), E.PROTOCOL_ERROR),
    ("padded DATA on a closed stream", f.frame(f.DATA, f.PADDED, 1, b"\x00x"), E.STREAM_CLOSED),
    ("HEADERS on stream 0", headers(0, request()), E.PROTOCOL_ERROR),
    ("HEADERS in parts on stream 0", f.frame(f.HEADERS, 0, 0, request()), E.PROTOCOL_ERROR),
    ("HEADERS on an even stream", headers(4, request()), E.PROTOCOL_ERROR),
    ("HEADERS on a closed stream", headers(1, literal(b"a", b"b"), ends=True), E.STREAM_CLOSED),
    ("padding longer than HEADERS", f.frame(f.HEADERS, f.PADDED | f.END_HEADERS, 5, b"\xff"), E.PROTOCOL_ERROR),
    ("HEADERS without its priority", f.frame(f.HEADERS, f.HAS_PRIORITY | f.END_HEADERS, 5, b"1"), E.FRAME_SIZE_ERROR),
    ("a header block that is no HPACK", headers(5, b"\xff\xff\xff\xff\xff\xff\xff"), E.COMPRESSION_ERROR),
    ("a header block cut short", headers(5, request()[:-3]), E.COMPRESSION_ERROR),
    ("an index into the table that we forbade", headers(5, b"\xbe"), E.COMPRESSION_ERROR),
    ("a table larger than we allow", headers(5, b"\x21" + request()), E.COMPRESSION_ERROR),
    ("a header list over the limit", headers(5, request() + b"\x82" * 1000), E.COMPRESSION_ERROR),
    ("PRIORITY on stream 0", f.frame(f.PRIORITY, 0, 0, bytes(5)), E.PROTOCOL_ERROR),
    ("PRIORITY of 4 bytes on an idle stream", f.frame(f.PRIORITY, 0, 9, bytes(4)), E.FRAME_SIZE_ERROR),
    ("RST_STREAM on stream 0", f.rst_stream(0, 8), E.PROTOCOL_ERROR),
    ("RST_STREAM on an idle stream", f.rst_stream(9, 8), E.PROTOCOL_ERROR),
    ("RST_STREAM of 5 bytes", f.frame(f.RST_STREAM, 0, 3, bytes(5)), E.FRAME_SIZE_ERROR),
    ("SETTINGS on a stream", f.frame(f.SETTINGS, 0, 3), E.PROTOCOL_ERROR),
    ("SETTINGS of 5 bytes", f.frame(f.SETTINGS, 0, 0, bytes(5)), E.FRAME_SIZE_ERROR),
    ("an acknowledgement with a payload", f.frame(f.SETTINGS, f.ACK, 0, bytes(6)), E.FRAME_SIZE_ERROR),
    ("ENABLE_PUSH 2", f.settings({f.ENABLE_PUSH: 2}), E.PROTOCOL_ERROR),
    ("INITIAL_WINDOW_SIZE 2^31", f.settings({f.INITIAL_WINDOW_SIZE: 2**31}), E.FLOW_CONTROL_ERROR),
    ("MAX_FRAME_SIZE 16383", f.settings({f.MAX_FRAME_SIZE: 16_383}), E.PROTOCOL_ERROR),
    ("MAX_FRAME_SIZE 2^24", f.settings({f.MAX_FRAME_SIZE: 2**24}), E.PROTOCOL_ERROR),
    (
        "settings that overflow an open stream's window",
        f.window_update(3, 2**31 - 1 - 65_535) + f.settings({f.INITIAL_WINDOW_SIZE: 65_536}),
        E.FLOW_CONTROL_ERROR,
    ),
    ("PUSH_PROMISE", f.frame(f.PUSH_PROMISE, f.END_HEADERS, 3, bytes(4)), E.PROTOCOL_ERROR),
    ("PING on a stream", f.frame(f.PING, 0, 3, bytes(8)), E.PROTOCOL_ERROR),
    ("PING of 7 bytes", f.frame(f.PING, 0, 0, bytes(7)), E.FRAME_SIZE_ERROR),
    ("GOAWAY on a stream", f.frame(f.GOAWAY, 0, 3, bytes(8)), E.PROTOCOL_ERROR),
    ("GOAWAY of 7 bytes", f.frame(f.GOAWAY, 0, 0, bytes(7)), E.FRAME_SIZE_ERROR),
    ("WINDOW_UPDATE of 3 bytes", f.frame(f.WINDOW_UPDATE, 0, 0, bytes(3)), E.FRAME_SIZE_ERROR),
    ("WINDOW_UPDATE by 0", f.window_update(0, 0), E.PROTOCOL_ERROR),
    ("WINDOW_UPDATE over the top", f.window_update(0, 2**31 - 1), E.FLOW_CONTROL_ERROR),
    ("WINDOW_UPDATE on an idle stream", f.window_update(9, 1), E.PROTOCOL_ERROR),
    ("CONTINUATION without HEADERS", f.frame(f.CONTINUATION, f.END_HEADERS, 3, b""), E.PROTOCOL_ERROR),
    (
        "another frame inside a header block",
        f.frame(f.HEADERS, 0, 5, b"") + f.ping(bytes(8), ack=False),
        E.PROTOCOL_ERROR,
    ),
    ("another stream's CONTINUATION", f.frame(f.HEADERS, 0, 5) + f.frame(f.CONTINUATION, 4, 7), E.PROTOCOL_ERROR),
    ("CONTINUATION without end", f.frame(f.HEADERS, 0, 5) + f.frame(f.CONTINUATION, 0, 5) * 20, E.ENHANCE_YOUR_CALM),
    (
        "a header block without end",
        f.frame(f.HEADERS, 0, 5, bytes(16_000)) + f.frame(f.CONTINUATION, 0, 5, bytes(16_000)) * 2,
        E.ENHANCE_YOUR_CALM,
    ),
]

# Input that resets a single stream: its description, the bytes, the stream, and the error code.
STREAM_ERRORS = [
    ("WINDOW_UPDATE by 0", f.window_update(3, 0), 3, E.PROTOCOL_ERROR),
    ("WINDOW_UPDATE over the top", f.window_update(3, 2**31 - 1), 3, E.FLOW_CONTROL_ERROR),
    ("PRIORITY of 4 bytes", f.frame(f.PRIORITY, 0, 3, bytes(4)), 3, E.FRAME_SIZE_ERROR),
    ("trailers that don't end the stream", headers(3, literal(b"a", b"b")), 3, E.PROTOCOL_ERROR),
    ("trailers with a pseudo-header", headers(3, literal(b":path", b"/"), ends=True), 3, E.PROTOCOL_ERROR),
    ("an upper-case name", headers(5, request() + literal(b"Name", b"")), 5, E.PROTOCOL_ERROR),
    ("an empty name", headers(5, request() + literal(b"", b"")), 5, E.PROTOCOL_ERROR),
    ("a line break in a value", headers(5, request() + literal(b"a", b"b\r\nc: d")), 5, E.PROTOCOL_ERROR),
    ("an unknown pseudo-header", headers(5, literal(b":what", b"") + request()), 5, E.PROTOCOL_ERROR),
    ("a response's pseudo-header", headers(5, literal(b":status", b"200") + request()), 5, E.PROTOCOL_ERROR),
    ("a doubled pseudo-header", headers(5, literal(b":path", b"/") + request()), 5, E.PROTOCOL_ERROR),
    ("a late pseudo-header", headers(5, request(pseudo_path=None) + literal(b":path", b"/")), 5, E.PROTOCOL_ERROR),
    ("no :path", headers(5, request(pseudo_path=None)), 5, E.PROTOCOL_ERROR),
    ("an empty :path", headers(5, request(pseudo_path="")), 5, E.PROTOCOL_ERROR),
    ("no :method", headers(5, request(pseudo_method=None)), 5, E.PROTOCOL_ERROR),
    ("no :scheme", headers(5, request(pseudo_scheme=None)), 5, E.PROTOCOL_ERROR),
    ("connection", headers(5, request() + literal(b"connection", b"close")), 5, E.PROTOCOL_ERROR),
    ("transfer-encoding", headers(5, request() + literal(b"transfer-encoding", b"chunked")), 5, E.PROTOCOL_ERROR),
    ("te: gzip", headers(5, request(te="gzip")), 5, E.PROTOCOL_ERROR),
    (
        "two content-lengths",
        headers(5, request("/a", ("content-length", "1"), ("content-length", "2"))),
        5,
        E.PROTOCOL_ERROR,
    ),
    ("content-length: x", headers(5, request("/a", ("content-length", "x"))), 5, E.PROTOCOL_ERROR),
    ("more than content-length", call(5, b"abc", request(content_length="7")), 5, E.PROTOCOL_ERROR),
    ("less than content-length", call(5, b"abc", request(content_length="9")), 5, E.PROTOCOL_ERROR),
    ("no content at all", headers(5, request(content_length="9"), ends=True), 5, E.PROTOCOL_ERROR),
]


@pytest.fixture
def client() -> RawClient:
    client = RawClient()
    client.say(headers(3, request("/test.Service/Stream")))
    return client


@pytest.mark.parametrize(("said", "code"), [pytest.param(*case[1:], id=case[0]) for case in CONNECTION_ERRORS])
def test_a_connection_error_is_answered_with_goaway(client: RawClient, said: bytes, code: ErrorCode) -> None:
    heard = client.say(said)
    assert goaway_code(heard) == code, client.server.reason
    assert client.server.closed and code.name in client.server.reason
    assert client.service.logs[0].events == ["cancel"], "the open call was not cancelled"
    assert client.say(call(7)) == [], "a closed connection answers"


@pytest.mark.parametrize(("said", "stream", "code"), [pytest.param(*case[1:], id=case[0]) for case in STREAM_ERRORS])
def test_a_stream_error_is_answered_with_a_reset(client: RawClient, said: bytes, stream: int, code: ErrorCode) -> None:
    heard = client.say(said)
    assert resets(heard) == [(stream, code)], client.server.reason
    assert not client.server.closed
    assert [kind for kind, *_ in client.say(call(99))] == [f.HEADERS, f.DATA, f.HEADERS], "other calls are not served"
    assert client.service.logs[0].events == (["cancel"] if stream == 3 else [])


@pytest.mark.parametrize(
    "said",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        PREFACE[:-1] + b"\x00",
        PREFACE + f.ping(bytes(8), ack=False),
        PREFACE + f.SETTINGS_ACK,
    ],
)
def test_a_client_must_send_the_preface_and_settings_first(said: bytes) -> None:
    client = RawClient(greeted=False)
    assert goaway_code(client.say(said)) == E.PROTOCOL_ERROR
    assert client.server.closed


def test_the_server_sends_its_settings_first() -> None:
    client = RawClient(greeted=False)
    assert client.woken == 1, "there is output, but `on_output` was not called"
    settings, window = client.hear()
    values = dict(f.read_settings(settings[3]))
    assert settings[0] == f.SETTINGS and values[f.HEADER_TABLE_SIZE] == 0
    assert values[f.INITIAL_WINDOW_SIZE] == STREAM_WINDOW and values[f.MAX_CONCURRENT_STREAMS] == MAX_STREAMS
    assert window[0] == f.WINDOW_UPDATE and f.read_uint32(window[3]) == CONNECTION_WINDOW - 65_535


def test_unknown_and_late_frames_are_ignored(client: RawClient) -> None:
    heard = client.say(
        f.frame(0xFA, 0xFF, 3, b"who knows"),
        f.frame(0xFA, 0, 0),
        f.frame(f.PRIORITY, 0, 77, bytes(5)),
        f.settings({0xFFFF: 7}),
        f.rst_stream(1, E.CANCEL),
        f.window_update(1, 5),
        f.frame(f.PING, f.ACK, 0, b"not ours"),
        f.goaway(0, 0, "bye"),
    )
    assert heard == [(f.SETTINGS, f.ACK, 0, b"")]


def test_a_request_may_have_padding_priority_and_continuation(client: RawClient) -> None:
    block = request()
    heard = client.say(
        f.frame(f.HEADERS, f.PADDED | f.HAS_PRIORITY, 5, b"\x03" + bytes(5) + block[:10] + bytes(3)),
        f.frame(f.CONTINUATION, 0, 5, block[10:20]),
        f.frame(f.CONTINUATION, f.END_HEADERS, 5, block[20:]),
        f.frame(f.DATA, f.PADDED, 5, b"\x02" + message(b"hello")[:4] + bytes(2)),
        f.frame(f.DATA, f.PADDED | f.END_STREAM, 5, b"\x00" + message(b"hello")[4:]),
    )
    assert [(kind, payload) for kind, _, _, payload in heard][1] == (f.DATA, message(b"hello"))


def test_frames_on_a_stream_that_we_have_reset_are_ignored() -> None:
    """The client may have sent them before our reset arrived (RFC 9113 §5.1). They count for the window."""
    client = RawClient()
    heard = client.say(headers(3, request("/test.Service/No")))
    assert resets(heard) == [(3, E.NO_ERROR)], "the client can stop sending"
    assert (
        client.say(data(3, bytes(100)), data(3, bytes(100), ends=True), headers(3, literal(b"a", b"b"), ends=True))
        == []
    )
    sent = sum(len(client.say(data(3, bytes(16_000)))) for _ in range(CONNECTION_WINDOW // 4 // 16_000 + 1))
    assert sent == 1 and not client.server.closed


def test_streams_above_the_limit_are_refused(client: RawClient) -> None:
    block = request("/test.Service/Wait")
    heard = client.say(*(headers(5 + 2 * n, block) for n in range(MAX_STREAMS + 1)))
    assert resets(heard) == [(5 + 2 * n, E.REFUSED_STREAM) for n in (MAX_STREAMS - 1, MAX_STREAMS)]
    assert not client.server.closed


def test_a_stream_that_sends_more_than_its_window_is_reset(client: RawClient) -> None:
    client.service.logs[0].call.pause()
    pieces = STREAM_WINDOW // 16_384
    assert client.say(*[data(3, bytes(16_384))] * pieces) == []
    assert resets(client.say(data(3, b"x"))) == [(3, E.FLOW_CONTROL_ERROR)]


def test_a_connection_that_sends_more_than_its_window_is_closed() -> None:
    client = RawClient()
    streams = range(3, 3 + 2 * (CONNECTION_WINDOW // STREAM_WINDOW + 1), 2)
    client.say(*(headers(stream_id, request("/test.Service/Stream")) for stream_id in streams))
    for log in client.service.logs:
        log.call.pause()
    left = CONNECTION_WINDOW - len(message(b"hello"))  # `RawClient` has made a first call.
    for stream_id in streams:
        size = min(left, STREAM_WINDOW)
        assert client.say(*(data(stream_id, bytes(min(16_384, size - at))) for at in range(0, size, 16_384))) == []
        left -= size
    assert left == 0
    assert goaway_code(client.say(data(streams[-1], b"x"))) == E.FLOW_CONTROL_ERROR


def test_a_paused_receiver_stops_window_updates(client: RawClient) -> None:
    log = client.service.logs[0]
    log.call.pause()
    whole = message(bytes(16_384 - 5))
    assert client.say(*[data(3, whole)] * 60) == []
    log.call.resume()
    heard = client.hear()
    assert [(kind, sid, f.read_uint32(p)) for kind, _, sid, p in heard] == [(f.WINDOW_UPDATE, 3, 60 * 16_384)]
    assert len(log.messages) == 60


def test_replies_wait_for_the_send_window(client: RawClient) -> None:
    client.say(f.settings({f.INITIAL_WINDOW_SIZE: 10}))
    heard = client.say(call(5, b"0123456789"))
    assert [(kind, payload[5:]) for kind, _, _, payload in heard] == [(f.HEADERS, b""), (f.DATA, b"01234")]
    assert client.service.calls[-1].unsent == 5
    heard = client.say(f.window_update(5, 2))
    assert [(kind, payload) for kind, _, _, payload in heard] == [(f.DATA, b"56")]
    heard = client.say(f.settings({f.INITIAL_WINDOW_SIZE: 12}))
    assert [(kind, payload) for kind, _, _, payload in heard] == [(f.SETTINGS, b""), (f.DATA, b"78")]
    heard = client.say(f.settings({f.INITIAL_WINDOW_SIZE: 0}), f.window_update(5, 12))
    assert [kind for kind, *_ in heard] == [f.SETTINGS], "the window was negative, and is only zero now"
    heard = client.say(f.window_update(5, 1))
    assert heard[0] == (f.DATA, 0, 5, b"9")
    assert heard[1][:2] == (f.HEADERS, f.END_HEADERS | f.END_STREAM)


def test_the_connection_window_limits_all_streams_together(client: RawClient) -> None:
    big = bytes(50_000)
    client.say(f.settings({f.INITIAL_WINDOW_SIZE: 1 << 20}))
    for stream_id in (5, 7):
        pieces = [message(big)[at : at + 16_384] for at in range(0, 50_005, 16_384)]
        client.say(headers(stream_id, request()), *(data(stream_id, piece) for piece in pieces[:-1]))
        heard = client.say(data(stream_id, pieces[-1], ends=True))
    sent = sum(len(payload) for kind, _, _, payload in heard if kind == f.DATA)
    used = 10  # By the first call of `RawClient`.
    assert sent == 65_535 - used - 50_005
    heard = client.say(f.window_update(0, 1_000_000))
    assert sum(len(payload) for kind, _, _, payload in heard if kind == f.DATA) == 50_005 - sent
    assert not [s for s in client.server.streams if s != 3]


def test_large_frames_are_sent_only_if_the_client_accepts_them(client: RawClient) -> None:
    client.say(f.window_update(0, 1 << 20), f.settings({f.INITIAL_WINDOW_SIZE: 1 << 20, f.MAX_FRAME_SIZE: 20_000}))
    call = client.service.logs[0].call
    call.send(bytes(45_000))
    assert [len(p) for kind, _, _, p in client.hear() if kind == f.DATA] == [5, 20_000, 20_000, 5_000]


def test_a_reply_of_any_size_waits_for_the_send_window(client: RawClient) -> None:
    client.say(f.settings({f.INITIAL_WINDOW_SIZE: 0}))
    client.say(call(5, block=request("/test.Service/Wait")))
    client.service.calls[-1].reply(bytes(MAX_UNSENT_BYTES))
    assert client.service.calls[-1].unsent == 5 + MAX_UNSENT_BYTES and not resets(client.hear())


def test_nothing_follows_the_reset_of_a_call_with_too_many_unsent_messages(client: RawClient) -> None:
    client.say(f.settings({f.INITIAL_WINDOW_SIZE: 0}))
    call = client.service.logs[0].call
    call.send(bytes(MAX_UNSENT_BYTES - 5))
    call.send(bytes(20_000))
    client.say(f.settings({f.INITIAL_WINDOW_SIZE: 1 << 20}))
    assert call.unsent == 0 and client.service.logs[0].events == ["cancel"]


def test_a_ping_is_acknowledged(client: RawClient) -> None:
    assert client.say(f.ping(b"12345678", ack=False)) == [(f.PING, f.ACK, 0, b"12345678")]


@pytest.mark.parametrize(
    "frame",
    [
        f.ping(bytes(8), ack=False),
        f.settings({}),
        f.frame(f.PRIORITY, 0, 9, bytes(5)),
        f.frame(0xFA, 0, 0),
        data(3, b""),
    ],
    ids=["ping", "settings", "priority", "unknown", "empty data"],
)
def test_overhead_frames_without_useful_ones_are_a_flood(client: RawClient, frame: bytes) -> None:
    heard = [client.say(frame) for _ in range(2 * MAX_OVERHEAD_FRAMES)]
    assert goaway_code([each for frames in heard for each in frames]) == E.ENHANCE_YOUR_CALM


def test_a_ping_for_each_reply_is_allowed(client: RawClient) -> None:
    for n in range(3 * MAX_OVERHEAD_FRAMES):
        client.say(call(5 + 2 * n), f.ping(bytes(8), ack=False))
    assert not client.server.closed, client.server.reason


def test_a_few_overhead_frames_each_second_are_allowed(client: RawClient) -> None:
    for n in range(3 * MAX_OVERHEAD_FRAMES):
        client.now = n * SECOND // 500
        client.say(f.ping(bytes(8), ack=False))
    assert not client.server.closed, client.server.reason


def test_unread_answers_are_bounded() -> None:
    client = RawClient()
    for n in range(MAX_UNREAD_REPLIES + 1):
        client.server.feed(call(3 + 2 * n) + f.ping(bytes(8), ack=False), 0)
    assert goaway_code(client.hear()) == E.ENHANCE_YOUR_CALM


def test_a_client_can_make_its_dynamic_table_smaller() -> None:
    """Our next header block sets the table's size to 0, and later ones don't use it. (RFC 7541 §4.2)"""
    client = RawClient()
    first = client.say(f.settings({f.HEADER_TABLE_SIZE: 100}), call(3))[1]
    assert first[0] == f.HEADERS and first[3].startswith(b"\x20\x88\x00")
    again = client.say(call(5))
    assert again[0][3].startswith(b"\x88\x00") and again[2][3].startswith(b"\x00")


def test_replies_use_the_dynamic_table_of_the_client() -> None:
    client = RawClient()
    heard = client.say(call(3, b"hi"))
    assert heard == [
        (f.HEADERS, f.END_HEADERS, 3, b"\x88\xbf"),
        (f.DATA, 0, 3, message(b"hi")),
        (f.HEADERS, f.END_HEADERS | f.END_STREAM, 3, b"\xbe"),
    ]


@pytest.mark.parametrize(
    ("block", "http"),
    [
        (request(content_type="text/html"), b"415"),
        (request(content_type="application/grpcx"), b"415"),
        (request(content_type=None), b"415"),
        (request(pseudo_method="GET"), b"405"),
        (request(grpc_timeout="1x"), b"400"),
        (request(grpc_timeout="123456789S"), b"400"),
    ],
)
def test_requests_without_grpc_get_an_http_status(client: RawClient, block: bytes, http: bytes) -> None:
    kind, flags, stream_id, payload = client.say(headers(5, block, ends=True))[0]
    assert (kind, flags, stream_id) == (f.HEADERS, f.END_HEADERS | f.END_STREAM, 5)
    assert payload.startswith(literal(b":status", http))


@pytest.mark.parametrize(
    "content_type", ["application/grpc", "application/grpc+proto", "application/grpc;charset=utf-8"]
)
def test_all_content_types_of_grpc_are_accepted(client: RawClient, content_type: str) -> None:
    assert len(client.say(call(5, block=request(content_type=content_type)))) == 3


@pytest.mark.parametrize(
    ("sent", "encoding", "status", "text"),
    [
        (b"\x01" + bytes(4), None, Status.INTERNAL, b"compressed flag set with identity"),
        (b"\x01" + bytes(4), "zstd", Status.UNIMPLEMENTED, b'Decompressor is not installed for grpc-encoding "zstd"'),
        (b"\x01\x00\x00\x00\x05hello", "gzip", Status.INTERNAL, b"failed to decompress"),
        (compressed(b"hello")[:-1], "gzip", Status.INTERNAL, b"ended inside a message"),
        (f.PREFIX.pack(1, 12) + compressed(b"hello")[5:17], "gzip", Status.INTERNAL, b"it is incomplete"),
        (b"\x01\x00\x20\x00\x01", "gzip", Status.RESOURCE_EXHAUSTED, b"larger than max (2097153 vs. 2097152)"),
        (b"\x02" + bytes(4), None, Status.INTERNAL, b"unexpected payload format 2"),
        (
            b"\x00\x00\x20\x00\x01",
            None,
            Status.RESOURCE_EXHAUSTED,
            b"received message larger than max (2097153 vs. 2097152)",
        ),
        (message(b"a") * 2, None, Status.INTERNAL, b"exactly one message"),
        (message(b"abc")[:-1], None, Status.INTERNAL, b"ended inside a message"),
        (b"", None, Status.INTERNAL, b"exactly one message"),
    ],
)
def test_invalid_messages_end_the_call(
    client: RawClient, sent: bytes, encoding: str | None, status: int, text: bytes
) -> None:
    heard = client.say(headers(5, request(grpc_encoding=encoding)), data(5, sent, ends=True))
    payload = heard[0][3]
    assert literal(b"grpc-status", b"%d" % status) in payload and text in payload, payload
    assert len(client.service.calls) == 1, "the handler was called"
    assert not client.server.closed


@pytest.mark.parametrize(("encoding", "pack"), [("gzip", gzipped), ("deflate", zlib.compress)])
def test_compressed_messages_are_decompressed(client: RawClient, encoding: str, pack: Callable[[bytes], bytes]) -> None:
    """A stream may mix them with uncompressed messages."""
    block = request(grpc_encoding=encoding)
    assert client.say(headers(5, block), data(5, compressed(b"hello", pack), ends=True))[1][3] == message(b"hello")
    client.say(headers(7, request("/test.Service/Stream", grpc_encoding=encoding)))
    large = random.Random(0).randbytes(8_000) * 34
    client.say(data(7, compressed(b"a", pack) + message(b"b") + compressed(large, pack) + compressed(b"", pack)))
    assert client.service.logs[-1].messages == [b"a", b"b", large, b""]


def test_a_small_message_can_not_have_a_huge_content(client: RawClient) -> None:
    block, limit = request(grpc_encoding="gzip"), client.server.largest_message
    assert len(client.say(headers(5, block), data(5, compressed(bytes(limit)), ends=True))) > 3
    heard = client.say(headers(7, block), data(7, compressed(bytes(limit + 1)), ends=True))
    assert b"after decompression larger than max 2097152" in heard[0][3]
    small = RawClient(largest_message=100)
    heard = small.say(headers(5, block), data(5, compressed(bytes(101)), ends=True))
    assert b"after decompression larger than max 100" in heard[0][3]


def test_an_unknown_compression_is_refused_with_a_list_of_known_ones(client: RawClient) -> None:
    heard = client.say(headers(5, request(grpc_encoding="snappy")), data(5, b"\x01" + bytes(4), ends=True))
    assert literal(b"grpc-accept-encoding", b"identity,gzip,deflate") in heard[0][3]


def test_spaces_around_values_are_removed(client: RawClient) -> None:
    more = [("token", " \ta b\t "), ("grpc-timeout", " 5S"), ("ostraka-empty", "  ")]
    assert len(client.say(call(5, block=request("/test.Service/Echo", *more, te="Trailers ")))) == 3
    served = client.service.calls[-1]
    assert served.metadata == {"token": "a b", "ostraka-empty": ""} and served.deadline == 5_000_000_000


def test_a_message_over_the_limit_is_refused_before_it_is_complete() -> None:
    client = RawClient(largest_message=100)
    heard = client.say(headers(3, request()), data(3, message(bytes(101))[:50]))
    assert b"larger than max (101 vs. 100)" in heard[0][3]
    assert resets(heard) == [(3, E.NO_ERROR)]


def test_on_output_is_called_once_for_each_take() -> None:
    client = RawClient()
    before = client.woken
    client.server.feed(call(3) + call(5, block=request("/test.Service/Wait")), 0)
    assert client.woken == before + 1
    assert len(cut(client.server.take())) == 3
    client.service.calls[-1].reply(b"later")
    assert client.woken == before + 2


def test_a_client_may_begin_with_a_window_of_zero() -> None:
    client = RawClient(greeted=False)
    client.hear()
    heard = client.say(PREFACE + f.settings({f.INITIAL_WINDOW_SIZE: 0, f.MAX_CONCURRENT_STREAMS: 0}) + GREETING)
    assert heard == [(f.SETTINGS, f.ACK, 0, b"")] * 2
