"""Readers for files with recorded histories: JSON and printed Python dicts, in several encodings and compressions.

Each map is returned with its offset: the number of characters before it in the text.
"""

from __future__ import annotations

import ast
import bz2
import gzip
import json
import lzma
import re
import zlib
from collections.abc import Iterator
from typing import Any, Final

from ostraka.text import decode_text


class DocumentError(ValueError):
    """A file that can't be read. The message has the line and the reason."""


_DECOMPRESSORS: Final = {b"\x1f\x8b": gzip.decompress, b"BZh": bz2.decompress, b"\xfd7zXZ\x00": lzma.decompress}
_UNSUPPORTED: Final = {b"PK\x03\x04": "ZIP", b"\x28\xb5\x2f\xfd": "Zstandard"}


def text_of(data: bytes) -> str:
    """The text of a file: decompressed, decoded, and with line feeds as line ends. Raises DocumentError."""
    for mark, decompress in _DECOMPRESSORS.items():
        if data.startswith(mark):
            try:
                unpacked = decompress(data)
            except (OSError, EOFError, ValueError, zlib.error, lzma.LZMAError) as error:
                raise DocumentError(f"the compressed data are damaged or cut short: {error}") from error
            return text_of(unpacked)
    for mark, name in _UNSUPPORTED.items():
        if data.startswith(mark):
            raise DocumentError(f"this is compressed as {name}: unpack it first")
    try:
        return decode_text(data, "strict")  # A guess could make two different values equal.
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise DocumentError(f"line {line}: this is no text ({error}): save it as UTF-8") from error


def line_at(text: str, offset: int) -> int:
    """The number of the line at this offset, from 1 on."""
    return text.count("\n", 0, offset) + 1


_SEPARATOR: Final = re.compile(r"[\s,\x1e]*+([\[\]]?)")
_TRAILING_COMMA: Final = re.compile(r'("[^"\\]*+(?:\\.[^"\\]*+)*+")|,(?=\s*[\]}])', re.DOTALL)


def _number(text: str) -> int | float:
    """A number in JSON. JSON has only one kind of number, so 1.0 is read as 1."""
    number = float(text)
    return int(number) if number.is_integer() and abs(number) < 1 << 53 else number


def from_json(text: str) -> Iterator[tuple[dict[str, Any], int]]:
    """The objects of a JSON text: JSON Lines, arrays, or objects one after another. Extra commas are ignored.

    Raises DocumentError.
    """
    read = json.JSONDecoder(parse_float=_number, strict=False).raw_decode
    opened: int | None = None  # The offset after the [ of the current array.
    unchanged, offset = True, 0
    while True:
        separator = _SEPARATOR.match(text, offset)
        assert separator is not None, "it matches anything"
        offset = separator.end()
        if separator[1]:
            if (separator[1] == "[") == (opened is not None):
                raise DocumentError(f"line {line_at(text, offset)}: {separator[1]} is not expected here")
            opened = offset if separator[1] == "[" else None
            continue
        if offset == len(text):
            if opened is not None:
                raise DocumentError(f"line {line_at(text, offset)}: the text ends within the array: a ] is missing")
            return
        try:
            document, end = read(text, offset)
        except (json.JSONDecodeError, RecursionError) as error:
            if unchanged:  # Replace trailing commas by blanks, so that all offsets stay the same.
                text, unchanged = _TRAILING_COMMA.sub(lambda comma: comma[1] or " ", text), False
                continue
            where = error.pos if isinstance(error, json.JSONDecodeError) else offset
            why = error.msg if isinstance(error, json.JSONDecodeError) else "this is nested too deep"
            raise DocumentError(f"line {line_at(text, where)}: {why}") from error
        if not isinstance(document, dict):
            raise DocumentError(
                f"line {line_at(text, offset)}: an event must be an object, not {json.dumps(document)[:60]}"
            )
        yield document, offset
        offset = end


def from_python(text: str) -> Iterator[tuple[dict[Any, Any], int]]:
    """The dicts of a text that Python printed: in each line one dict, or a list of them. Raises DocumentError."""
    offset = 0
    for number, line in enumerate(text.split("\n"), 1):
        try:
            parsed = ast.literal_eval(line.strip() or "()")
        except (ValueError, SyntaxError, MemoryError, RecursionError) as error:
            why = "this line is not a Python dict with plain values: write events with json.dumps"
            raise DocumentError(f"line {number}: {why}") from error
        for item in parsed if isinstance(parsed, list | tuple) else [parsed]:
            if not isinstance(item, dict):
                raise DocumentError(f"line {number}: an event must be a dict, not {str(item)[:60]}")
            yield item, offset
        offset += len(line) + 1
