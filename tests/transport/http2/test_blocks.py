"""Tests of the cache of header blocks, which must give the same results as the `hpack` library."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import product

import pytest
from hpack import Decoder, Encoder, HPACKError
from hpack.huffman_table import decode_huffman
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.seeds import share

from ostraka.transport.http2 import header_cache
from ostraka.transport.http2.client import ClientConnection
from ostraka.transport.http2.errors import ConnectionFault
from ostraka.transport.http2.header_cache import BlockCache, BlockReader
from ostraka.transport.http2.headers import (
    RequestHead,
    indexed_literal,
    literal,
    read_request,
    read_timeout,
)
from ostraka.transport.http2.huffman_timeouts import read_huffman_timeout

from .wire import request

HUFFMAN_NAME = bytes.fromhex("899acac8b24d494f6a7f")
PLAIN_NAME = b"\x0cgrpc-timeout"
PLAIN_REQUEST = b"\x83\x86" + literal(b":path", b"/s/m") + literal(b"content-type", b"application/grpc")


def encode(fields: list[tuple[str, str]], *, huffman: bool = True) -> bytes:
    """Encode fields as grpc-go does when its dynamic table has the size 0."""
    encoder = Encoder()
    encoder.header_table_size = 0
    encoder.table_size_changes = []
    return b"".join(encoder.encode([field], huffman=huffman) for field in fields)


def timed(timeout: str, *more: tuple[str, str], huffman: bool = True) -> bytes:
    fields = [(":method", "POST"), (":scheme", "http"), (":path", "/s/m"), ("content-type", "application/grpc")]
    return encode([*fields, ("grpc-timeout", timeout), *more], huffman=huffman)


def reader() -> BlockReader:
    made = BlockReader()
    made.confirm()
    made.read(b"\x20" + request(), BlockCache(read_request))
    return made


def uncached(block: bytes) -> object:
    """Decode a block without a cache."""
    return result_of(lambda: reader().read(block, BlockCache(read_request)))


def result_of(read: Callable[[], tuple[RequestHead, int | None]]) -> object:
    try:
        head, timeout = read()
    except ConnectionFault as fault:
        return fault.code
    return head.path, dict(head.metadata), head.encoding, head.content_length, head.error, timeout


@pytest.fixture
def counted(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """A list that gets each block that the library decodes."""
    seen: list[bytes] = []
    decode = header_cache.Decoder.decode

    def count(self: header_cache.Decoder, data: bytes, raw: bool = False) -> object:
        seen.append(data)
        return decode(self, data, raw)

    monkeypatch.setattr(header_cache.Decoder, "decode", count)
    return seen


def test_a_known_block_is_not_decoded_again(counted: list[bytes]) -> None:
    cache = BlockCache(read_request)
    one, other = reader(), reader()
    counted.clear()
    block = timed("5S", ("token", "t"))[: -len(encode([("grpc-timeout", "5S"), ("token", "t")]))]
    first, _ = one.read(block, cache)
    assert other.read(block, cache)[0] is first
    assert counted == [block]


@pytest.mark.parametrize("huffman", [True, False])
def test_blocks_that_differ_only_in_the_timeout_are_decoded_once(counted: list[bytes], huffman: bool) -> None:
    cache, one = BlockCache(read_request), reader()
    counted.clear()
    for text, ns in [("5S", 5_000_000_000), ("4999876u", 4_999_876_000), ("1H", 3_600_000_000_000), ("00000000n", 0)]:
        head, timeout = one.read(timed(text, ("token", "t"), huffman=huffman), cache)
        assert timeout == ns and head.metadata == {"token": "t"}
    assert len(counted) == 1


@pytest.mark.parametrize("text", ["", "5", "S", "123456789S", "1x", "-1S", "1.5S", "٣S"])
def test_an_invalid_timeout_in_a_cached_block_is_refused(text: str) -> None:
    cache, one = BlockCache(read_request), reader()
    one.read(timed("5S"), cache)
    head, timeout = one.read(timed(text), cache)
    assert timeout is None and head.error is not None and head.error[0] == 400


def test_blocks_are_not_cached_before_the_settings_are_acknowledged(counted: list[bytes]) -> None:
    cache, one = BlockCache(read_request), BlockReader()
    assert one.read(request("/s/m"), cache)[0].path == "/s/m" and not counted, "plain blocks don't depend on the table"
    for _ in range(2):
        one.read(timed("5S"), cache)
    assert len(counted) == 2, "found in the cache before our settings were confirmed"
    with_table = literal(b":method", b"POST") + literal(b":scheme", b"http") + indexed_literal(b":path", b"/first")
    assert one.read(with_table, cache)[0].path == "/first"
    by_index = literal(b":method", b"POST") + literal(b":scheme", b"http") + b"\xbe"
    assert one.read(by_index, cache)[0].path == "/first"
    one.confirm()
    with pytest.raises(ConnectionFault, match="COMPRESSION_ERROR"):
        one.read(by_index, cache)


SENDERS = {
    # `:method`, `:scheme` from the static table; `:path` and `:authority` are added to the dynamic one.
    "nginx": b"\x83\x86" + b"\x44\x04/s/m" + b"\x41\x04test" + b"\x5f\x10application/grpc",
    "HAProxy": b"\x83\x86" + b"\x41\x04test" + b"\x44\x04/s/m" + b"\x5f\x10application/grpc",
    # Names from the static table, and nothing is added.
    ".NET": b"\x83\x86" + b"\x01\x04test" + b"\x04\x04/s/m" + b"\x0f\x10\x10application/grpc",
}


@pytest.mark.parametrize("block", SENDERS.values(), ids=SENDERS)
def test_clients_need_not_send_a_size_update_if_they_never_use_the_table(counted: list[bytes], block: bytes) -> None:
    cache, one = BlockCache(read_request), BlockReader()
    assert one.read(block, cache)[0].path == "/s/m"
    one.confirm()
    for timeout in (b"5S", b"4999m", b"4998m"):
        head, _ = one.read(block + literal(b"grpc-timeout", timeout), cache)
        assert (head.path, head.error) == ("/s/m", None)
    assert len(counted) == 2, "once before our settings were confirmed, and once for all later calls"
    for reference in (b"\xbe", b"\x7e\x01x", b"\x0f\x2f\x01x"):
        with pytest.raises(ConnectionFault, match="COMPRESSION_ERROR"):
            one.read(block + reference, cache)
    with pytest.raises(ConnectionFault, match="COMPRESSION_ERROR"):
        one.read(b"\x21" + block, cache)  # A table of one byte.


@pytest.mark.parametrize("name", [HUFFMAN_NAME, PLAIN_NAME])
def test_the_name_grpc_timeout_inside_a_value_is_not_a_timeout(name: bytes) -> None:
    """The value contains the bytes of a timeout field. A template must not be cut there."""
    cache, one = BlockCache(read_request), reader()
    for inner in (b"\x025S", b"\x826S", b"\x029S"):
        block = request("/s/m") + literal(b"x", b"a" + name + inner)
        for tail in (b"", literal(b"grpc-timeout", b"3S"), literal(b"grpc-timeout", b"4S")):
            assert result_of(lambda: one.read(block + tail, cache)) == uncached(block + tail)  # noqa: B023


def test_a_block_with_two_timeouts_is_not_a_template() -> None:
    cache, one = BlockCache(read_request), reader()
    for first, second in [("1S", "2S"), ("3S", "4S"), ("5S", "4S")]:
        block = timed(first, ("grpc-timeout", second))
        assert result_of(lambda: one.read(block, cache)) == uncached(block)  # noqa: B023


names = st.sampled_from(["a", "token", "grpc-timeout", "x-bin", "grpc-encoding", "user-agent"])
values = st.one_of(
    st.sampled_from(["1S", "5000m", "99999999u", "0n", "x", ""]),
    st.text(st.characters(min_codepoint=0x21, max_codepoint=0x7E), max_size=6),
    st.sampled_from([HUFFMAN_NAME + b"\x021S", PLAIN_NAME + b"\x021S", PLAIN_NAME, HUFFMAN_NAME]).map(
        lambda raw: raw.decode("latin-1")
    ),
)


@st.composite
def made_blocks(draw: st.DrawFn) -> bytes:
    block = request("/s/m")
    for name, value in draw(st.lists(st.tuples(names, values), max_size=4)):
        raw = value.encode("latin-1")
        form = draw(st.integers(0, 3))
        if form == 0:
            block += literal(name.encode(), raw)
        elif form == 1:
            block += indexed_literal(name.encode(), raw)
        elif form == 2 and raw.isascii():
            block += encode([(name, value)])
        else:
            block += b"\x10" + literal(name.encode(), raw)[1:]
    cut = draw(st.integers(0, 12))
    return block[: len(block) - cut] if cut < 3 else block


@settings(max_examples=share(200), derandomize=True, database=None)
@given(st.lists(made_blocks(), min_size=2, max_size=8))
def test_cache_and_library_decode_blocks_alike(several: list[bytes]) -> None:
    cache = BlockCache(read_request)
    for block in several + several:
        assert result_of(lambda: reader().read(block, cache)) == uncached(block)  # noqa: B023


@settings(max_examples=share(200), derandomize=True, database=None)
@given(st.binary(max_size=60))
def test_random_bytes_give_the_same_result_with_and_without_the_cache(block: bytes) -> None:
    cache = BlockCache(read_request)
    first = result_of(lambda: reader().read(block, cache))
    assert first == result_of(lambda: reader().read(block, cache)) == uncached(block)


def test_the_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(header_cache, "MAX_CACHED_BLOCKS", 10)
    cache, one = BlockCache(read_request), reader()
    for n in range(35):
        one.read(request(f"/s/{n}"), cache)
        one.read(timed("1S", ("n", str(n))), cache)
    one.read(request("/s/" + "x" * 3000), cache)
    assert len(cache._whole) <= 10 and len(cache._templates) <= 10
    assert cache.find(request("/s/" + "x" * 3000)) is None, "a very large block is cached"


def by_the_library(block: bytes) -> list[tuple[bytes, bytes]]:
    return [(name, value) for name, value in Decoder().decode(block, raw=True)]


@settings(max_examples=share(300), derandomize=True, database=None)
@given(made_blocks())
def test_plain_blocks_are_decoded_as_by_the_library(block: bytes) -> None:
    plain = header_cache.plain_fields(block)
    assert plain is None or plain == by_the_library(block)


@settings(max_examples=share(300), derandomize=True, database=None)
@given(st.binary(max_size=40).map(lambda data: data.translate(bytes([*range(16)] * 16))))
def test_random_plain_blocks_are_decoded_as_by_the_library(block: bytes) -> None:
    plain = header_cache.plain_fields(block)
    assert plain is None or plain == by_the_library(block)


def test_blocks_of_our_own_client_are_decoded_without_the_library(counted: list[bytes]) -> None:
    cache, one = BlockCache(read_request), reader()
    client = ClientConnection("127.0.0.1:2379", lambda: None, 0)
    counted.clear()
    for number in range(3):
        block = client._block("/s/m", [("ostraka-request", str(number))]) + literal(b"grpc-timeout", b"5S")
        head, timeout = one.read(block, cache)
        assert (head.path, head.metadata["ostraka-request"], timeout) == ("/s/m", str(number), 5_000_000_000)
    assert counted == []
    for length in (126, 127, 128):
        block = client._block("/s/m", [("a", "x" * length)])
        assert one.read(block, cache)[0].metadata["a"] == "x" * length
    assert len(counted) == 2, "a length of 127 takes two bytes"


@given(st.from_regex(rb"[0-9]{0,10}[HMSmun]", fullmatch=True) | st.binary(max_size=4))
def test_a_timeout_in_huffman_code_is_decoded_as_by_the_library(text: bytes) -> None:
    """Also with one wrong bit, and with a byte more or less."""
    code = Encoder().huffman_coder.encode(text)
    flipped = [(int.from_bytes(code) ^ 1 << bit).to_bytes(len(code)) for bit in range(8 * len(code))]
    for value in (code, code[:-1], code + b"\xff", *flipped):
        try:
            expected = read_timeout(decode_huffman(value))
        except HPACKError:
            expected = None
        assert read_huffman_timeout(value) == expected


def session_fields(*values):
    return b"".join(map(literal, (b"ostraka-client", b"ostraka-request", b"ostraka-acked"), values))


def test_the_calls_of_all_sessions_are_decoded_once(monkeypatch):
    decoded = []
    monkeypatch.setattr(header_cache, "read_request", lambda fields: decoded.append(fields) or read_request(fields))
    cache, blocks = header_cache.RequestCache(), reader()
    for number in (1, 22, 2**63 - 1):
        block = PLAIN_REQUEST + session_fields(b"%d" % number, b"7", b"6") + literal(b"grpc-timeout", b"5S")
        assert result_of(partial(blocks.read, block, cache)) == uncached(block)
    assert len(decoded) == 1


def test_the_template_of_a_session_changes_no_result():
    usual = session_fields(b"12", b"3", b"0")
    parts = [
        usual,
        session_fields(b"0", b"0", b"0"),
        session_fields(b"1", b"2", b"3x"),
        session_fields(b"1", b"", b" 3"),
        usual + b"4",
        usual[:-2] + b"\x020",
        literal(b"ostraka-request", b"0"),
        literal(b"other", usual),
        literal(b"other", usual)[:-1],
        literal(b"grpc-timeout", b"5S"),
        literal(b"grpc-timeout", b"x"),
        b"",
    ]
    cache = header_cache.RequestCache()
    for some in product([PLAIN_REQUEST, b""], parts, parts):
        block = b"".join(some)
        assert result_of(partial(reader().read, block, cache)) == uncached(block)
