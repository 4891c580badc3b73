"""Parsers that turn frequent requests into database commands, several times faster than protobuf's message classes.

A parser returns None if a request has other fields than those in the parser's docstring, or if they are not in the
ascending order in which protobuf's encoders write them. Then protobuf parses the request, or finds its error.

Evidence: tests/server/services/kv/test_parsing.py: the commands are the same as those of `operations`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from ostraka.database.commands import Compare, DeleteRange, Operation, Put, Range, Txn
from ostraka.database.etcd_enums import CompareResult, CompareTarget
from ostraka.sharding.commands import KeyRange, Write

_VALUE: Final = int(CompareTarget.VALUE)
_LAST_TARGET: Final = int(max(CompareTarget))
_LAST_RESULT: Final = int(max(CompareResult))


def parse_put(message: bytes) -> Put | None:
    """Parse an `etcdserverpb.PutRequest` with key, value and lease."""
    try:
        return _put(message, 0, len(message))
    except IndexError:  # The message is incomplete.
        return None


def parse_txn(message: bytes) -> Txn | None:
    """Parse an `etcdserverpb.TxnRequest` that writes, with comparisons of one key and operations that are not nested.

    Its puts have key, value and lease, its deletions `key` and `range_end`, and its reads only a key.
    """
    compares: list[Compare] = []
    success: list[Operation] = []
    failure: list[Operation] = []
    writes = False
    at, end = 0, len(message)
    try:
        while at < end:
            tag = message[at]
            size, start = _varint(message, at + 1)
            at = start + size
            if tag == 0x0A:
                compare = _compare(message, start, at)
                if compare is None:
                    return None
                compares.append(compare)
                continue
            operation = _operation(message, start, at)
            if operation is None:
                return None
            writes = writes or type(operation) is not Range
            if tag == 0x12:
                success.append(operation)
            elif tag == 0x1A:
                failure.append(operation)
            else:
                return None
    except IndexError:  # The message is incomplete.
        return None
    return Txn(tuple(compares), tuple(success), tuple(failure)) if writes and at == end else None


class CommitFields(NamedTuple):
    """The fields of an `ostraka.v1.CommitRequest`."""

    revision: int
    first_revision: int
    request: bytes
    reads: Sequence[KeyRange]
    writes: Sequence[Write | DeleteRange]
    reservation: int


def parse_commit(message: bytes) -> CommitFields | None:
    """Parse an `ostraka.v1.CommitRequest` that reads and writes single keys, and has no reservation."""
    reads: list[KeyRange] = []
    writes: list[Write | DeleteRange] = []
    size = len(message)
    try:
        revision, at = _number_field(message, 0, size, 0x08)
        first_revision, at = _number_field(message, at, size, 0x10)
        request, at = _bytes_field(message, at, size, 0x1A)
        while at < size:
            tag = message[at]
            length, start = _varint(message, at + 1)
            at = start + length
            key, end = _bytes_field(message, start, at, 0x0A)
            if tag == 0x22:
                reads.append(KeyRange(key, key + b"\0"))
            elif tag == 0x2A:
                value, end = _bytes_field(message, end, at, 0x12)
                deleted, end = _number_field(message, end, at, 0x18)
                writes.append(Write(key, None if deleted else value, 0))
            else:
                return None
            if end != at:
                return None
    except IndexError:  # The message is incomplete.
        return None
    return CommitFields(revision, first_revision, request, reads, writes, 0) if at == size else None


def parse_run_request(message: bytes) -> tuple[int, bytes] | None:
    """Find the only field of an `ostraka.v1.RunRequest`. Returns the field's number and content."""
    try:
        size, start = _varint(message, 1)
        tag = message[0]
    except IndexError:  # The message is incomplete.
        return None
    return (tag >> 3, message[start:]) if tag in (0x0A, 0x12) and start + size == len(message) else None


def _compare(message: bytes, at: int, end: int) -> Compare | None:
    relation, at = _number_field(message, at, end, 0x08)
    target, at = _number_field(message, at, end, 0x10)
    key, at = _bytes_field(message, at, end, 0x1A)
    number, value = 0, b""
    if target > _LAST_TARGET or relation > _LAST_RESULT:
        return None
    if target == _VALUE:
        value, at = _bytes_field(message, at, end, 0x3A)
    else:  # The fields for the targets have consecutive numbers, from 4 on.
        number, at = _number_field(message, at, end, 0x20 + 8 * target)
    return Compare(key, b"", target, relation, number, value) if at == end else None


def _operation(message: bytes, at: int, end: int) -> Operation | None:
    """Parse an `etcdserverpb.RequestOp`."""
    if at == end:
        return None
    tag = message[at]
    size, at = _varint(message, at + 1)
    if at + size != end:
        return None
    if tag == 0x12:
        return _put(message, at, end)
    key, at = _bytes_field(message, at, end, 0x0A)
    if tag == 0x0A:
        return Range(key) if at == end else None
    range_end, at = _bytes_field(message, at, end, 0x12)
    return DeleteRange(key, range_end) if tag == 0x1A and at == end else None


def _put(message: bytes, at: int, end: int) -> Put | None:
    key, at = _bytes_field(message, at, end, 0x0A)
    value, at = _bytes_field(message, at, end, 0x12)
    lease, at = _number_field(message, at, end, 0x18)
    return Put(key, value, lease) if at == end else None


def _bytes_field(message: bytes, at: int, end: int, tag: int) -> tuple[bytes, int]:
    """Read a field with this tag if it comes next. Returns its value, and the position after it."""
    if at >= end or message[at] != tag:
        return b"", at
    size, at = _varint(message, at + 1)
    return message[at : at + size], at + size


def _number_field(message: bytes, at: int, end: int, tag: int) -> tuple[int, int]:
    """Read a field with this tag if it comes next. Returns its value, and the position after it."""
    return _varint(message, at + 1) if at < end and message[at] == tag else (0, at)


def _varint(message: bytes, at: int) -> tuple[int, int]:
    """Read a number below 2^63, and return it with the position after it. Raises IndexError if there is none."""
    number = shift = 0
    while shift < 63:
        byte = message[at]
        at += 1
        number |= (byte & 127) << shift
        if byte < 128:
            return number, at
        shift += 7
    raise IndexError("a negative number, or too many bytes")
