"""Reads a `grpc-timeout` in Huffman code. It differs in each call, so no cache has it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from hpack.huffman_constants import REQUEST_CODES, REQUEST_CODES_LENGTH

from ostraka.model.ids import Duration
from ostraka.transport.http2.headers import TIMEOUT_UNITS


def _huffman_table(values: Mapping[bytes, int]) -> list[tuple[int, int]]:
    """For all bytes: the length in bits of the code at its start, and the value of that character; or (0, 0)."""
    table = [(0, 0)] * 256
    for character, value in values.items():
        code, bits = REQUEST_CODES[ord(character)], REQUEST_CODES_LENGTH[ord(character)]
        for byte in range(code << (8 - bits), (code + 1) << (8 - bits)):
            table[byte] = bits, value
    return table


_HUFFMAN_DIGITS: Final = _huffman_table({b"%d" % digit: digit for digit in range(10)})
_HUFFMAN_UNITS: Final = _huffman_table(TIMEOUT_UNITS)


def read_huffman_timeout(value: bytes) -> Duration | None:
    """Like `read_timeout`, for a value in Huffman code. The library would take a tenth of a get. (RFC 7541 §5.2)"""
    at = amount = digits = 0
    bits, digit = _HUFFMAN_DIGITS[_eight_bits(value, at)]
    while bits and digits < 8:
        amount = 10 * amount + digit
        digits += 1
        at += bits
        bits, digit = _HUFFMAN_DIGITS[_eight_bits(value, at)]
    bits, unit = _HUFFMAN_UNITS[_eight_bits(value, at)]
    at += bits
    only_padding_follows = 0 <= 8 * len(value) - at < 8 and _eight_bits(value, at) == 0xFF
    return amount * unit if digits and unit and only_padding_follows else None


def _eight_bits(data: bytes, first_bit: int) -> int:
    """The bits from this position on. Those after the end are ones, like padding."""
    at = first_bit >> 3
    high = data[at] if at < len(data) else 0xFF
    low = data[at + 1] if at + 1 < len(data) else 0xFF
    return ((high << 8 | low) >> (8 - first_bit % 8)) & 0xFF
