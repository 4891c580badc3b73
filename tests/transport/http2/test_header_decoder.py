"""Tests of the decoder of header blocks, which must decode and refuse the same blocks as the `hpack` library."""

from __future__ import annotations

from random import Random

import pytest
from hpack import Encoder, HPACKError
from hpack import huffman_table as library
from tests.seeds import share

from ostraka.transport.http2.header_cache import RequestCache
from ostraka.transport.http2.header_decoder import MAX_HEADER_LIST_BYTES, field_boundaries
from ostraka.transport.http2.headers import indexed_literal, literal
from ostraka.transport.http2.huffman import decode_huffman

from .header_reference import ComparedConnection

NAMES = [b":path", b":method", b"content-type", b"www-authenticate", b"token", b"", b"n" * 130]
VALUES = [b"", b"/", b"POST", b"application/grpc"]
encode_huffman = Encoder().huffman_coder.encode


def random_field(chance):
    """A name, a value, and whether the field is never indexed. Some lengths need a second byte, or evict fields."""
    name = chance.choice([*NAMES, chance.randbytes(3)])
    value = chance.choice([*VALUES, chance.randbytes(chance.choice([1, 5, 20, 126, 127, 128, 300]))])
    return name, value, chance.random() < 0.2


def damaged(block, chance):
    at = chance.randrange(len(block) + 1)
    return block[:at] + chance.randbytes(chance.randrange(2)) + chance.choice([b"", block[at:], block[at + 1 :]])


@pytest.mark.parametrize("seed", range(share(20)))
def test_the_blocks_of_a_connection_are_decoded_as_by_the_library(seed):
    chance, encoder, connection = Random(seed), Encoder(), ComparedConnection(RequestCache())
    for number in range(40):
        if number == 30:
            connection.confirm()
            encoder.header_table_size = 0
        while number < 30 and chance.random() < 0.15:
            encoder.header_table_size = chance.choice([0, 30, 31, 36, 100, 500, 4096])
        fields = [random_field(chance) for _ in range(chance.randrange(8))]
        assert connection.read(encoder.encode(fields, huffman=chance.random() < 0.5)) is not None


def test_damaged_blocks_are_decoded_or_refused_as_by_the_library():
    chance, refusals = Random(1), []
    for _ in range(share(1000)):
        encoder, connection = Encoder(), ComparedConnection(RequestCache())
        fields = [random_field(chance) for _ in range(3)]
        connection.read(encoder.encode(fields, huffman=False))
        encoder.header_table_size = chance.choice([200, 4096, 4097])
        block = encoder.encode([random_field(chance), *fields], huffman=chance.random() < 0.5)
        refusals.append(connection.read(damaged(block, chance)) is None)
    assert any(refusals) and not all(refusals)


INVALID = {
    "the index 0": b"\x80",
    "an index after the tables": b"\xbe",
    "a name after the tables": b"\x7e\x00",
    "a size update after a field": b"\x83\x20",
    "a table that is too large": b"\x3f\xe2\x1f",
    "an incomplete integer": b"\xff\x80",
    "an integer of seven bytes": b"\xff\xff\xff\xff\xff\xff\x01",
    "a missing value": b"\x00\x01a",
    "an incomplete value": b"\x00\x01a\x02b",
    "padding with zeros": b"\x00\x01a\x81\x00",
    "a byte of padding": b"\x00\x01a\x82\x1f\xff",
    "the code EOS": b"\x00\x01a\x85\xff\xff\xff\xfc\x1f",
}


@pytest.mark.parametrize("is_confirmed", [False, True])
@pytest.mark.parametrize("block", INVALID.values(), ids=INVALID)
def test_an_invalid_block_is_refused(block, is_confirmed):
    connection = ComparedConnection(RequestCache())
    if is_confirmed:
        connection.confirm()
    assert connection.read(block) is None


def test_the_size_of_a_header_list_is_limited():
    connection = ComparedConnection(RequestCache())
    assert connection.read(literal(b"a", b"x" * (MAX_HEADER_LIST_BYTES - 33))) is not None
    assert connection.read(literal(b"a", b"x" * (MAX_HEADER_LIST_BYTES - 32))) is None


def test_references_to_the_table_count_with_the_size_of_their_fields():
    connection = ComparedConnection(RequestCache())
    assert connection.read(indexed_literal(b"a", b"x" * 4000) + b"\xbe" * 7) is not None
    assert connection.read(b"\xbe" * 9) is None


def test_a_field_that_is_larger_than_the_table_empties_it():
    connection = ComparedConnection(RequestCache())
    assert connection.read(indexed_literal(b"a", b"b") + indexed_literal(b"a", b"x" * 4096)) is not None
    assert connection.read(b"\xbe") is None


def test_the_boundaries_of_fields_are_found():
    chance, encoder = Random(1), Encoder()
    block, expected = b"", [0]
    for _ in range(200):
        block += encoder.encode([random_field(chance)], huffman=chance.random() < 0.5)
        expected.append(len(block))
    assert field_boundaries(block) == expected
    assert field_boundaries(block + b"\x20") is None
    assert field_boundaries(block + literal(b"a", b"bc")[:-1]) is None


def test_each_byte_has_its_huffman_code():
    text = bytes(range(256))
    assert decode_huffman(encode_huffman(text)) == text


@pytest.mark.parametrize("text", [b"", b"5S", b"29999876u", b"\x00\xff\n", b"00-4bf92f3577b34da6-01"])
def test_damaged_huffman_code_is_decoded_or_refused_as_by_the_library(text):
    """With one wrong bit, and with a byte more or less."""
    code = encode_huffman(text)
    flipped = [(int.from_bytes(code) ^ 1 << bit).to_bytes(len(code)) for bit in range(8 * len(code))]
    for value in (code, code[:-1], code + b"\xff", *flipped):
        try:
            expected = library.decode_huffman(value)
        except HPACKError:
            expected = None
        assert decode_huffman(value) == expected
