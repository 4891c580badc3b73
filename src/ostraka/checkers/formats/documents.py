"""Readers for files with recorded histories: JSON and printed Python dicts, which may be compressed.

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

from ostraka.text import NotText, decode_text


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
        return decode_text(data)
    except NotText as error:
        raise DocumentError(str(error)) from None


def line_at(text: str, offset: int) -> int:
    """The number of the line at this offset, from 1 on."""
    return text.count("\n", 0, offset) + 1


_SPACE: Final = re.compile(r"[\s\x1e]*")  # RFC 7464 puts \x1e before each document.
_BEFORE_ITEM: Final = re.compile(r"\s*[\[,]\s*")


def _number(text: str) -> int | float:
    """A number in JSON. JSON has only one kind of number, so 1.0 is read as 1."""
    number = float(text)
    return int(number) if number.is_integer() and abs(number) < 1 << 53 else number


def from_json(text: str) -> Iterator[tuple[dict[str, Any], int]]:
    """The objects of a JSON text: JSON Lines, arrays, or objects one after another. Raises DocumentError."""
    for document, offset in _json_values(text):
        if not isinstance(document, dict):
            raise DocumentError(
                f"line {line_at(text, offset)}: an event must be an object, not {json.dumps(document)[:60]}"
            )
        yield document, offset


def _json_values(text: str) -> Iterator[tuple[Any, int]]:
    """The documents of a JSON text, and in place of an array its items. Raises DocumentError."""
    read = json.JSONDecoder(parse_float=_number).raw_decode
    end = 0
    while (offset := _skip(_SPACE, text, end)) < len(text):
        try:
            document, end = read(text, offset)
        except json.JSONDecodeError as error:
            raise DocumentError(f"line {error.lineno}: {error.msg}") from error
        except RecursionError as error:
            raise DocumentError(f"line {line_at(text, offset)}: this is nested too deep") from error
        if not isinstance(document, list):
            yield document, offset
            continue
        for item in document:
            offset = _skip(_BEFORE_ITEM, text, offset)
            yield item, offset
            _, offset = read(text, offset)  # Only reading an item again tells where it ends.


def _skip(pattern: re.Pattern[str], text: str, offset: int) -> int:
    match = pattern.match(text, offset)
    return match.end() if match else offset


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
