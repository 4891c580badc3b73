"""Output of the commands: plain lines, a table, JSON or YAML."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Sequence
from typing import Any

from ostraka.text import printable

FORMATS = ("table", "json", "yaml")
"""The values of `-o`. Without it, plain lines are printed."""

Cell = object
"""The content of a line or a table cell: a number, text, the bytes of a key or value, or a tuple of these to join."""

Rows = Sequence[Sequence[Cell]]

INDENT = "\t"  # The only control character that is a part of a line's layout.


class Exact(bytes):
    """Bytes that plain lines show unchanged, for a program. In all other cells, control characters are escaped."""


def key_cell(key: bytes) -> bytes:
    """The cell of a key beside its value: exact for a program, but escaped for a terminal."""
    return key if sys.stdout.isatty() else Exact(key)


def print_as(
    output_format: str | None,
    lines: Sequence[Cell],
    columns: Sequence[str],
    rows: Rows,
    document: Any,
    in_hex: bool = False,
) -> None:
    """Print a result in one format: `lines` if no format is given, `rows` for a table, `document` for JSON and YAML.

    Plain lines are UTF-8, whatever the terminal's encoding is. `in_hex`: lines and tables show the bytes of keys and
    values as hexadecimal digits.
    """
    match output_format:
        case "table":
            print_table(columns, [[text_of(cell, hexadecimal if in_hex else readable) for cell in row] for row in rows])
        case "json":
            print(json.dumps(document))
        case "yaml":
            from msgspec import yaml

            _write(yaml.encode(document))
        case _:
            texts = [text_of(line, hexadecimal if in_hex else _plain) for line in lines]
            _write("".join(text + "\n" for text in texts).encode("utf-8", "surrogateescape"))


def print_result(output_format: str | None, line: str, **fields: object) -> None:
    """Print a result that is one plain line, or else one row with these fields."""
    print_as(output_format, [line], tuple(fields), [tuple(fields.values())], fields)


def print_table(columns: Sequence[str], rows: Rows) -> None:
    """Print a table. Each column is as wide as its longest cell."""
    texts = [tuple(columns), *(tuple(printable(str(cell)) for cell in row) for row in rows)]
    widths = [max(map(len, column)) for column in zip(*texts, strict=True)]
    for row in texts:
        print("  ".join(text.ljust(width) for text, width in zip(row, widths, strict=True)).rstrip())


def text_of(cell: Cell, decode: Callable[[bytes], str]) -> str:
    """The text of a cell. `decode` converts the bytes of keys and values."""
    if isinstance(cell, bytes):
        return decode(cell)
    if isinstance(cell, tuple):
        return "".join(text_of(part, decode) for part in cell)
    return INDENT if cell == INDENT else printable(str(cell))


def readable(data: bytes) -> str:
    r"""A key or value as text; bytes that are not UTF-8 become `\xff`."""
    return data.decode("utf-8", "backslashreplace")


def hexadecimal(data: bytes) -> str:
    r"""Bytes as hexadecimal digits in the notation of `etcdctl --hex`, which `printf %b` reads: \x6b\x65\x79."""
    return "".join(f"\\x{byte:02x}" for byte in data)


def _plain(data: bytes) -> str:
    """Bytes in a plain line. `print_as` encodes those that are not UTF-8 to the same bytes again."""
    text = data.decode("utf-8", "surrogateescape")
    return text if isinstance(data, Exact) else printable(text)


def _write(data: bytes) -> None:
    sys.stdout.flush()
    sys.stdout.buffer.write(data)


def as_dict(reply: Any) -> Any:
    """A message as in etcd's JSON API: bytes in base64, 64-bit numbers as strings."""
    from google.protobuf.json_format import MessageToDict

    return MessageToDict(reply, preserving_proto_field_name=True)
