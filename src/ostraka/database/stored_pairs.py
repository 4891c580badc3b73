"""Reads a stored `KeyValue` in place, and converts it to protobuf without building an object.

It is a MessagePack array: key, create revision, mod revision, version, value, lease. Each item begins with a byte for
its type, and a number: the item itself, or the length of the bytes that follow.

Evidence: tests/database/test_stored_pairs.py compares the results with those of msgspec and protobuf.
"""

from __future__ import annotations

from typing import Final

from ostraka.api.packing import varint

_BYTES: Final = 0xC4  # This type and the next two have a length of 1, 2 or 4 bytes.
_UNSIGNED: Final = 0xCC  # This type and the next three have a number of 1, 2, 4 or 8 bytes.
_SIGNED: Final = 0xD0  # The same with a sign.
_NEGATIVE: Final = 0xE0  # From here on, as below `_BYTES`, the type is also the number.
_EMPTY_VALUE: Final = bytes([_BYTES, 0])


def _field_starts(tag: int) -> list[bytes]:
    """The first two bytes of a protobuf field, by the second."""
    return [bytes((tag, byte)) for byte in range(256)]


_KEY: Final = _field_starts(0x0A)
_CREATE_REVISION: Final = _field_starts(0x10)
_MOD_REVISION: Final = _field_starts(0x18)
_VERSION: Final = _field_starts(0x20)
_VALUE: Final = _field_starts(0x2A)
_LEASE: Final = _field_starts(0x30)
_KVS: Final = _field_starts(0x12)  # In a `RangeResponse`.


def stored_key(row: bytes, at: int) -> bytes:
    """The key of the pair at this offset."""
    length, at = _number(row, at + 1)
    return row[at : at + length]


def stored_version(row: bytes, at: int) -> int:
    """The version of the pair at this offset."""
    return _number(row, _version_offset(row, at))[0]


def stored_lease(row: bytes, at: int) -> int:
    """The lease of the pair at this offset."""
    at = _number(row, _version_offset(row, at))[1]
    length, at = _number(row, at)
    return _number(row, at + length)[0]


def with_empty_value(row: bytes, at: int) -> bytes:
    """The row without the value of the pair at this offset."""
    start = _number(row, _version_offset(row, at))[1]
    length, at = _number(row, start)
    return row[:start] + _EMPTY_VALUE + row[at + length :]


def _version_offset(row: bytes, at: int) -> int:
    length, at = _number(row, at + 1)
    at = _number(row, at + length)[1]
    return _number(row, at)[1]


def add_stored_key(parts: list[bytes], row: bytes, at: int, with_value: bool) -> None:
    """Append the existing key at this offset, as a field of `etcdserverpb.RangeResponse`."""
    index = len(parts)
    parts.append(b"")
    parts[index] = _field(_KVS, add_stored_pair(parts, row, at, with_value))


def add_stored_pair(parts: list[bytes], row: bytes, at: int, with_value: bool) -> int:
    """Append the existing key at this offset, as an `mvccpb.KeyValue`. Returns its size."""
    length, at = _number(row, at + 1)
    size = _add_field(parts, _KEY, length) + length
    parts.append(row[at : at + length])
    created, at = _number(row, at + length)
    modified, at = _number(row, at)
    version, at = _number(row, at)
    size += _add_field(parts, _CREATE_REVISION, created) + _add_field(parts, _MOD_REVISION, modified)
    size += _add_field(parts, _VERSION, version)
    length, at = _number(row, at)
    if with_value and length:
        size += _add_field(parts, _VALUE, length) + length
        parts.append(row[at : at + length])
    if row[at + length]:
        size += _add_field(parts, _LEASE, _number(row, at + length)[0] % (1 << 64))
    return size


def packed_size(row: bytes, at: int, full_size: int) -> int:
    """The result of `add_stored_pair` with the value. The row may be a stub: `full_size` is that of the whole row."""
    length, at = _number(row, at + 1)
    size = _field_size(length) + length
    at += length
    for _ in range(3):  # The two revisions and the version.
        number, at = _number(row, at)
        size += _field_size(number)
    length, at = _number(row, at)
    owner, end = _number(row, at + length)
    if end < full_size:  # The stub lacks the value, and all but one of the 1, 2 or 4 bytes for its length.
        missing = full_size - end
        length = missing - (0 if missing <= 0xFF else 1 if missing <= 0x10000 else 3)
    if length:
        size += _field_size(length) + length
    return size + _field_size(owner % (1 << 64)) if owner else size


def _field_size(number: int) -> int:
    size = 2
    while number >= 0x80:
        number >>= 7
        size += 1
    return size


def _number(row: bytes, at: int) -> tuple[int, int]:
    """The number of the item at this offset, and the offset after this number."""
    kind = row[at]
    if kind < _BYTES:
        return kind, at + 1
    if kind in (_BYTES, _UNSIGNED):
        return row[at + 1], at + 2
    if kind in (_BYTES + 1, _UNSIGNED + 1):
        return row[at + 1] << 8 | row[at + 2], at + 3
    if kind in (_BYTES + 2, _UNSIGNED + 2):
        return row[at + 1] << 24 | row[at + 2] << 16 | row[at + 3] << 8 | row[at + 4], at + 5
    if kind >= _NEGATIVE:
        return kind - 0x100, at + 1
    end = at + 1 + (1 << kind % 4)
    return int.from_bytes(row[at + 1 : end], "big", signed=kind >= _SIGNED), end


def _add_field(parts: list[bytes], starts: list[bytes], number: int) -> int:
    parts.append(field := _field(starts, number))
    return len(field)


def _field(starts: list[bytes], number: int) -> bytes:
    """A field's tag, and its number or length."""
    return starts[number] if number < 0x80 else starts[number & 0x7F | 0x80] + varint(number >> 7)
