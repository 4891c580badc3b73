"""Tests of the cache of header blocks: it saves decoding, and changes no result."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest
from tests.seeds import share

from ostraka.transport.http2 import header_cache
from ostraka.transport.http2.client import ClientConnection
from ostraka.transport.http2.header_cache import BlockCache, RequestCache
from ostraka.transport.http2.headers import EMPTY_TRAILERS, indexed_literal, literal, read_response

from .header_reference import ComparedConnection, without_table
from .wire import request

HUFFMAN_NAME = bytes.fromhex("899acac8b24d494f6a7f")
PLAIN_NAME = b"\x0cgrpc-timeout"
PSEUDO_FIELDS = [(":method", "POST"), (":scheme", "http"), (":path", "/s/m"), (":authority", "test")]
CALL = [*PSEUDO_FIELDS, ("content-type", "application/grpc"), ("te", "trailers")]


def timed(timeout, *more, huffman=True):
    return without_table([*CALL, ("grpc-timeout", timeout), *more], huffman=huffman)


def confirmed(cache):
    connection = ComparedConnection(cache)
    connection.confirm()
    return connection


def shared_keys(one, other):
    """The keys of the metadata that was decoded once for both heads. Its values are the same objects."""
    return {key for key, value in one.metadata.items() if other.metadata[key] is value}


def test_a_known_block_is_not_decoded_again():
    cache, block = RequestCache(), without_table([*CALL, ("token", "t")])
    first, _ = confirmed(cache).read(b"\x20" + block)
    assert confirmed(cache).read(block)[0] is first


@pytest.mark.parametrize("huffman", [True, False])
def test_blocks_that_differ_only_in_the_timeout_are_decoded_once(huffman):
    connection = confirmed(RequestCache())
    first, _ = connection.read(timed("1m", ("token", "t"), huffman=huffman))
    assert first.metadata == {"token": "t"}
    for text, ns in [("5S", 5_000_000_000), ("4999876u", 4_999_876_000), ("1H", 3_600_000_000_000), ("00000000n", 0)]:
        assert connection.read(timed(text, ("token", "t"), huffman=huffman)) == (first, ns)


@pytest.mark.parametrize("text", ["", "5", "S", "123456789S", "1x", "-1S", "1.5S", "٣S"])
def test_an_invalid_timeout_in_a_cached_block_is_refused(text):
    connection = confirmed(RequestCache())
    connection.read(timed("5S"))
    head, timeout = connection.read(timed(text))
    assert timeout is None and head.error[0] == 400


@pytest.mark.parametrize("huffman", [True, False])
@pytest.mark.parametrize("is_never_indexed", [True, False])
@pytest.mark.parametrize("name", ["authorization", "ostraka-session"])
def test_the_fields_before_one_that_changes_are_not_decoded_again(name, is_never_indexed, huffman):
    connection = confirmed(RequestCache())
    heads = []
    for number in range(12):
        metadata = [("token", "secret"), (name, f"id{number}", is_never_indexed), ("hasleader", "true")]
        heads.append(connection.read(timed(f"{5000 - number}m", *metadata, huffman=huffman))[0])
    assert shared_keys(heads[-2], heads[-1]) == {"token"}


@pytest.mark.parametrize("huffman", [True, False])
@pytest.mark.parametrize("is_never_indexed", [True, False])
@pytest.mark.parametrize("name", ["traceparent", "x-request-id", "grpc-trace-bin"])
def test_calls_that_differ_in_an_unread_field_share_their_head(name, is_never_indexed, huffman):
    connection = confirmed(RequestCache())
    heads = []
    for number in range(12):
        metadata = [("token", "secret"), (name, f"id{number}", is_never_indexed), ("client-api-version", "3.7")]
        heads.append(connection.read(timed(f"{5000 - number}m", *metadata, huffman=huffman))[0])
    assert heads[-2] is heads[-1] and heads[-1].metadata == {"token": "secret"}


@pytest.mark.parametrize("field", [("x", "a\nb"), ("X", "a"), ("connection", "close"), ("te", "x"), (":path", "/")])
def test_an_unread_field_is_still_checked(field):
    connection = confirmed(RequestCache())
    assert connection.read(timed("5S"))[0].error is None
    assert connection.read(timed("5S", ("traceparent", "1"), field))[0].error[0] == 0


def test_a_request_that_is_no_call_keeps_all_fields():
    head, _ = confirmed(RequestCache()).read(without_table([*PSEUDO_FIELDS, ("content-type", "a/b"), ("origin", "o")]))
    assert head.plain_fields[-1] == (b"origin", b"o")


def test_the_calls_of_a_session_share_their_beginning_and_do_not_fill_the_cache():
    cache, client = RequestCache(), ClientConnection("127.0.0.1:2379", lambda: None, 0)
    connection = confirmed(cache)
    heads = []
    for number in range(100):
        session = [("ostraka-client", "77"), ("ostraka-request", str(number + 1)), ("ostraka-acked", str(number))]
        heads.append(connection.read(client._block("/s/m", session) + literal(b"grpc-timeout", b"5S"))[0])
    assert shared_keys(heads[-2], heads[-1]) == {"ostraka-client"}
    assert len(cache._known) < 10


def test_blocks_are_not_cached_before_the_settings_are_acknowledged():
    connection = ComparedConnection(RequestCache())
    by_index = b"\x83\x86\xbe"
    for path in ("/first", "/second"):
        assert connection.read(b"\x83\x86" + indexed_literal(b":path", path.encode()))[0].path == path
        assert connection.read(by_index)[0].path == path
    connection.confirm()
    assert connection.read(by_index) is None


SENDERS = {
    # `:method`, `:scheme` from the static table; `:path` and `:authority` are added to the dynamic one.
    "nginx": b"\x83\x86" + b"\x44\x04/s/m" + b"\x41\x04test" + b"\x5f\x10application/grpc",
    "HAProxy": b"\x83\x86" + b"\x41\x04test" + b"\x44\x04/s/m" + b"\x5f\x10application/grpc",
    # Names from the static table, and nothing is added.
    ".NET": b"\x83\x86" + b"\x01\x04test" + b"\x04\x04/s/m" + b"\x0f\x10\x10application/grpc",
}


@pytest.mark.parametrize("block", SENDERS.values(), ids=SENDERS)
def test_clients_need_not_send_a_size_update_if_they_never_use_the_table(block):
    connection = ComparedConnection(RequestCache())
    assert connection.read(block)[0].path == "/s/m"
    connection.confirm()
    (head,) = {connection.read(block + literal(b"grpc-timeout", each))[0] for each in (b"5S", b"4999m", b"4998m")}
    assert (head.path, head.error) == ("/s/m", None)
    for reference in (b"\xbe", b"\x7e\x01x", b"\x0f\x2f\x01x"):
        assert connection.read(block + reference) is None
    assert connection.read(b"\x21" + block) is None, "a table of one byte"
    assert connection.read(block + b"\x20") is None, "a size update after a known beginning"


@pytest.mark.parametrize("name", [HUFFMAN_NAME, PLAIN_NAME])
def test_the_name_grpc_timeout_inside_a_value_is_not_a_timeout(name):
    """The value contains the bytes of a timeout field. Without them, the block is invalid, or another known one."""
    connection = confirmed(RequestCache())
    for first, inner in product((b"a", b"\x00", b"\x10", b"\x40"), (b"\x025S", b"\x826S", b"\x029S")):
        field = first + name + inner
        for tail in (b"", literal(b"grpc-timeout", b"3S"), literal(b"y", b"z" * (len(field) - 4))):
            block = request("/s/m") + literal(b"x", field) + tail
            connection.read(block.replace(field, b"", 1))
            assert connection.read(block)[1] in (None, 3_000_000_000)


def test_the_last_of_two_timeouts_counts():
    connection = confirmed(RequestCache())
    for first, second in [(1, 2), (3, 4), (5, 4)]:
        assert connection.read(timed(f"{first}n", ("grpc-timeout", f"{second}n")))[1] == second


@pytest.mark.parametrize("place", range(len(CALL) + 1))
def test_a_timeout_must_come_after_the_pseudo_header_fields(place):
    connection = confirmed(RequestCache())
    connection.read(without_table(CALL))
    head, _ = connection.read(without_table([*CALL[:place], ("grpc-timeout", "5S"), *CALL[place:]]))
    assert (head.error is None) == (place >= len(PSEUDO_FIELDS))


def test_a_request_that_is_no_call_keeps_its_timeout_among_its_fields():
    connection = confirmed(RequestCache())
    for timeout in (b"5S", b"6S"):
        head, _ = connection.read(without_table([*PSEUDO_FIELDS, ("grpc-timeout", timeout)]))
        assert head.plain_fields[-1] == (b"grpc-timeout", timeout)


def test_a_known_beginning_does_not_hide_the_size_of_a_header_list():
    """One byte of the static table counts as 60."""
    connection = confirmed(RequestCache())
    results = [connection.read(request() + b"\x90" * count) for count in (50, 300, 600)]
    assert [each is None for each in results] == [False, False, True]


NAMES = [b"a", b"token", b"grpc-timeout", b"grpc-encoding", b"content-length", b"content-type", b"te", b":path", b"A"]
VALUES = [
    *(b"1S", b" 5000m", b"99999999u", b"0n", b"1", b"x", b"", b"\n", b"x" * 127, b"trailers", b"application/grpc"),
    *(b"\x40" + HUFFMAN_NAME + b"\x021S", b"\x10" + PLAIN_NAME + b"\x021S", PLAIN_NAME, HUFFMAN_NAME),
]


def random_field(chance):
    name, value = chance.choice(NAMES), chance.choice(VALUES)
    plain = literal(name, value)
    return chance.choice([plain, b"\x10" + plain[1:], indexed_literal(name, value), without_table([(name, value)])])


@pytest.mark.parametrize("seed", range(share(30)))
@pytest.mark.parametrize("are_requests", [True, False])
def test_the_cache_changes_no_result(seed, are_requests):
    """The blocks consist of few fields, so that many have the same beginning."""
    chance = Random(seed)
    connection = confirmed(RequestCache() if are_requests else BlockCache(EMPTY_TRAILERS, read_response))
    usual = [without_table([field]) for field in (CALL if are_requests else [("grpc-status", "0")])]
    some = [literal(b"grpc-timeout", b"5S"), *(random_field(chance) for _ in range(4))]
    for _ in range(60):
        fields = usual + chance.choices(some, k=chance.randrange(4))
        if chance.random() < 0.2:
            fields.insert(chance.randrange(len(fields)), fields.pop())
        block = b"".join(fields)
        connection.read(block[: -chance.randint(1, 3)] if chance.random() < 0.1 else block)


def test_the_calls_of_a_session_have_their_own_numbers():
    def session(*values):
        return b"".join(map(literal, (b"ostraka-client", b"ostraka-request", b"ostraka-acked"), values))

    usual = session(b"12", b"3", b"0")
    parts = [
        usual,
        session(b"12", b"4", b"3x"),
        session(b"1", b"", b" 3"),
        usual + b"4",
        usual[usual.index(b"\x00\x0f") :],
        literal(b"ostraka-acked", b"7"),
        literal(b"token", b"t"),
        literal(b"ostraka-request", b"0"),
        literal(b"other", usual),
        literal(b"grpc-timeout", b"5S"),
        literal(b"grpc-timeout", b"x"),
        b"",
    ]
    connection = confirmed(RequestCache())
    for some in product([request(), b""], parts, parts):
        connection.read(b"".join(some))
        connection.read(b"".join(reversed(some)))
    assert connection.read(request() + usual)[0].metadata["ostraka-request"] == "3"


def test_the_cache_is_bounded(monkeypatch):
    monkeypatch.setattr(header_cache, "MAX_CACHED_BLOCKS", 10)
    cache = RequestCache()
    connection = confirmed(cache)
    for n in range(35):
        connection.read(request(f"/s/{n}"))
        connection.read(timed("1S", ("n", str(n))))
        assert len(cache._known) <= 10
    large = request("/s/" + "x" * 3000)
    assert connection.read(large)[0] is not connection.read(large)[0], "a very large block is cached"
