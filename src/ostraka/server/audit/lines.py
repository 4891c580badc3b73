"""The lines of the audit log: their fields, and their encoding as JSON of a bounded length.

Evidence: tests/server/audit/test_lines.py.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ostraka.model.ids import MILLISECOND
from ostraka.translation.named_ranges import loggable_part

MAX_LINE_BYTES: Final = 4096  # With the newline. Linux never splits such a write to a pipe (PIPE_BUF).
MAX_TEXT_BYTES: Final = 400  # One key or name, as JSON. A line with one key has too few of them to exceed its limit.
MAX_LISTED_KEYS: Final = 200  # Of a call that was not executed. More can't fit into its line.

EXECUTED: Final = "executed"
NOT_EXECUTED: Final = "not executed"
UNKNOWN: Final = "unknown"

Fields = dict[str, Any]

_encode: Final = msgspec.json.Encoder().encode


class Line(msgspec.Struct, omit_defaults=True, kw_only=True, gc=False):
    """One call. docs/reference/audit-log.md describes the fields. Texts from clients must have passed `bounded`."""

    time: str
    node: str
    user: str
    address: str
    method: str
    outcome: str
    error: str = ""
    revision: int = 0
    keyspace: str = ""
    bucket: str = ""
    subject: Fields | None = None
    request: str = ""
    signer: str = ""
    keys: list[Fields]
    omitted_keys: int = 0
    part: int = 0


def encode_lines(line: Line) -> list[bytes]:
    """The lines of a call, each with its newline. If its keys don't fit into one, further lines have the rest.

    Only a call that was not executed omits keys: it has changed nothing, and anybody can make such calls.
    """
    if len(line.keys) <= MAX_LISTED_KEYS and len(encoded := _as_json(line)) < MAX_LINE_BYTES:
        return [encoded + b"\n"]
    if line.outcome == NOT_EXECUTED:
        total = len(line.keys) + line.omitted_keys
        keys = next(_split(line.keys, replace(line, keys=[], omitted_keys=total)))
        return [_as_json(replace(line, keys=keys, omitted_keys=total - len(keys))) + b"\n"]
    parts = enumerate(_split(line.keys, replace(line, keys=[], part=len(line.keys))), start=1)
    return [_as_json(replace(line, keys=keys, part=number if number > 1 else 0)) + b"\n" for number, keys in parts]


def _split(keys: list[Fields], rest: Line) -> Iterator[list[Fields]]:
    """The keys in lists that fit into a line beside the `rest`. Each list has at least one key."""
    capacity = MAX_LINE_BYTES - len(_as_json(rest)) - len("\n")
    start = used = 0
    for position, key in enumerate(keys):
        size = len(_as_json(key)) + len(",")
        if used and used + size > capacity:
            yield keys[start:position]
            start, used = position, 0
        used += size
    yield keys[start:]


class PutLines:
    """Encodes the executed puts of one caller. It gives the same bytes as `encode_lines`, but is faster."""

    def __init__(self, line: Line) -> None:
        """`line`: that of any such put."""
        gaps = replace(line, time="", revision=1, keys=[])
        text = _as_json(gaps).replace(b"%", b"%%").replace(b'"time":""', b'"time":"%b"')
        text = text.replace(b'"revision":1', b'"revision":%d')  # Within texts, quotes are escaped.
        self._format: Final = text.replace(b'"keys":[]', b'"keys":[%b]') + b"\n"

    def encode(self, now: int, revision: int, key: Fields) -> bytes:
        return self._format % (_millisecond_text(now // MILLISECOND), revision, _as_json(key))


def gap_line(now: int, node: str, count: int) -> bytes:
    """The line in the place of dropped ones. `now`: nanoseconds since 1970."""
    return _as_json({"time": time_text(now), "node": bounded(node), "dropped": count}) + b"\n"


def time_text(now: int) -> str:
    """Nanoseconds since 1970 in the form of RFC 3339, with a fixed length so that the texts can be sorted."""
    return _millisecond_text(now // MILLISECOND).decode()


@lru_cache(maxsize=1)
def _millisecond_text(milliseconds: int) -> bytes:
    seconds, fraction = divmod(max(milliseconds, 0), 1000)
    return f"{_second_text(seconds)}.{fraction:03}Z".encode()


@lru_cache(maxsize=1)
def _second_text(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"


def bounded(text: str) -> str:
    """A client's text, which ends with "..." if it was too long."""
    if len(text) <= MAX_TEXT_BYTES // 6 and text.isascii():  # JSON has at most 6 bytes for each of these.
        return text
    whole = text[: MAX_TEXT_BYTES + 1].encode(errors="backslashreplace").decode()
    start = _fitting_start(whole)
    return whole if start == whole else f"{start}..."


def add_key(fields: Fields, name: str, key: bytes) -> None:
    """Add a key as text, or in hex if it is not UTF-8. The field `cut` says that it was too long, or had values."""
    if (public := loggable_part(key)) != key:
        key, fields["cut"] = public, True
    try:
        text = key.decode()
    except UnicodeDecodeError:
        name, text = f"{name}_hex", key[:MAX_TEXT_BYTES].hex()
    if len(key) > MAX_TEXT_BYTES // 2 or not text.isprintable():  # Quotes and backslashes double in JSON.
        start = _fitting_start(text)
        if start != text:
            fields["cut"] = True
        text = start
    fields[name] = text


def _fitting_start(text: str) -> str:
    start = text[:MAX_TEXT_BYTES]
    while (size := len(_as_json(start)) - len('""')) > MAX_TEXT_BYTES:
        start = start[: len(start) * MAX_TEXT_BYTES // size]
    return start


def _as_json(value: object) -> bytes:
    """JSON without characters that control a terminal, or that some programs take for the end of a line."""
    encoded = _encode(value)
    if encoded.isascii() and 0x7F not in encoded:
        return encoded
    text = encoded.decode()
    if text.isprintable():
        return encoded
    return "".join([char if char.isprintable() else json.dumps(char)[1:-1] for char in text]).encode()
