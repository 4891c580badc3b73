"""`ostraka rows`: lists collections, and prints their rows as JSON Lines. It needs only their stored schemas.

Follows:  docs/reference/collection-format.md.
Evidence: tests/cli/test_rows.py.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from itertools import product
from typing import Final

import msgspec

from ostraka.cli.connection import client_arguments
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.printing import print_as, readable
from ostraka.client import AsyncClient, KeyValue
from ostraka.client.collections.entries import IndexEntries
from ostraka.client.collections.keys import KeyField, encode_key
from ostraka.client.collections.schema import Schema
from ostraka.client.operations import span
from ostraka.errors import ConfigurationError, OstrakaError, PermissionDenied, Refused
from ostraka.model.key_layouts import COLLECTION, ROWS, SCHEMA
from ostraka.text import printable_json
from ostraka.values.typed_json.corrections import without_corrections

PAGE = 100  # Maximum number of keys in one request, and of concurrent requests for rows.

_decode_row: Final = msgspec.json.Decoder(dict, float_hook=msgspec.Raw).decode  # A number keeps all its digits.


def rows(arguments: Sequence[str]) -> int:
    """Run `ostraka rows [COLLECTION [KEY ...]]`. Returns the exit code."""
    parser = command_parser("rows", "List the collections, or print rows as JSON Lines, all at the same revision.")
    parser.add_argument("collection", nargs="?", help="default: list the collections")
    parser.add_argument(
        "key", nargs="*", help="the values of the key's fields, or of its first ones; default: all rows"
    )
    text = "select by an indexed field; repeat it for an index with several fields"
    parser.add_argument("--where", action="append", default=[], metavar="FIELD=VALUE", help=text)
    parser.add_argument("--prefix", default="", help="list only the collections whose names begin with this")
    add_keyspace_option(parser)
    options = parser.parse_intermixed_args(arguments)
    options.values = dict(condition.split("=", 1) for condition in options.where if "=" in condition)
    if len(options.values) < len(options.where):
        parser.error("--where takes FIELD=VALUE, once for each field")
    if options.where and (options.key or options.collection is None):
        parser.error("--where needs a collection, and no key")
    if options.collection is not None and (options.prefix or options.hex or options.output not in (None, "json")):
        parser.error("rows are always JSON Lines: --prefix, -o and --hex are for the list of collections")
    try:
        return asyncio.run(_run(options))
    except OstrakaError as error:
        code = print_error(error)
        if isinstance(error, PermissionDenied) and options.collection is None:
            print("ostraka: or name a collection, or give a --prefix that this user may read", file=sys.stderr)
    if "=" in "".join(options.key):
        print("ostraka: to select by an indexed field, give --where FIELD=VALUE", file=sys.stderr)
    return code


async def _run(options: argparse.Namespace) -> int:
    async with AsyncClient(options.endpoints, **client_arguments(options)) as client:
        if options.collection is not None:
            return await _print_rows(client, options)
        names = sorted([name async for name in _collections(client, os.fsencode(options.prefix))])
    document = [{"name": readable(name)} for name in names]
    print_as(options.output, names, ("name",), [(name,) for name in names], document, options.hex)
    return DONE


async def _collections(client: AsyncClient, prefix: bytes) -> AsyncIterator[bytes]:
    """The names of the collections. This reads at most one page of the rows and entries of each."""
    start, end = span(None, None, prefix)
    scan = client.scan(start, end, page=PAGE, keys_only=True)
    while pairs := await scan._next_pairs():
        for pair in pairs:
            name = pair.key.partition(COLLECTION)[0]
            if pair.key == name + SCHEMA and name and b"@" not in name:
                yield name
        if name + COLLECTION <= pair.key < name + SCHEMA:
            scan._continue_after(name + SCHEMA[:-1])


async def _print_rows(client: AsyncClient, options: argparse.Namespace) -> int:
    name = os.fsencode(options.collection)
    stored = await client.range(name + SCHEMA)
    if not stored.kvs:
        raise Refused(f"there is no collection {options.collection!r}: `ostraka rows` lists them")
    try:
        schema = msgspec.json.decode(stored.kvs[0].value, type=Schema)
    except msgspec.DecodeError as error:
        raise Refused(f"{options.collection}/@schema is damaged, or needs a newer client: {error}") from None
    code, is_empty = DONE, True
    prefixes, has_list = _prefixes(schema, options)
    printed: set[bytes] = set()
    for prefix in prefixes:
        async for row in _rows_below(client, name + ROWS, prefix, stored.revision):
            is_empty = False
            if row.key in printed:
                continue
            if has_list and prefix != prefixes[-1]:  # A list may have both the text "1" and the number 1.
                printed.add(row.key)
            try:
                line = msgspec.json.encode(without_corrections(_decode_row(row.value))).decode()
            except (ValueError, msgspec.DecodeError):
                code = print_error(Refused(f"the row {readable(row.key)!r} is no JSON object, and is left out"))
            else:
                sys.stdout.buffer.write(printable_json(line).encode() + b"\n")
    if is_empty and (options.key or options.where):
        raise Refused(f"{options.collection} has no such row")
    return code


def _prefixes(schema: Schema, options: argparse.Namespace) -> tuple[list[bytes], bool]:
    """The prefixes of the selected rows, or of their entries in an index; and True if that is an index of a list."""
    entries = IndexEntries(options.collection)
    if len(options.key) > len(schema.key):
        raise ConfigurationError(f"the key of {entries.name} has only the fields {_names(schema.key)}")
    values = options.values or {field.name: text for field, text in zip(schema.key, options.key, strict=False)}
    orders = {entries.row_prefix: schema.key}
    orders |= {entries.prefix_of(index): index.fields for index in schema.indexes.values() if index.state == "ready"}
    for prefix, fields in orders.items():
        first = fields[: len(values)]
        has_later_list = any(field.is_multi for field in fields[len(values) :])  # Rows with an empty one have no entry.
        if {field.name for field in first} == values.keys() and not has_later_list:
            readings = [_encodings(field, values[field.name]) for field in first]
            return [prefix + b"".join(parts) for parts in product(*readings)], any(field.is_multi for field in first)
    raise Refused(
        f"{entries.name} has no ready index for ({', '.join(values)}): give the fields of one of "
        f"{', '.join(map(_names, orders.values()))}"
    )


def _names(fields: Sequence[KeyField]) -> str:
    return f"({', '.join(field.name for field in fields)})"


def _encodings(field: KeyField, text: str) -> list[bytes]:
    """The encodings of an argument. The kind `json` has text, bools and the numbers of enums, so it may have two."""
    readings = [text]
    if field.kind == "json" or text == "null":
        with suppress(ValueError, msgspec.DecodeError):
            readings.append(msgspec.json.decode(text))
    encodings, reasons = set(), []
    for value in readings:
        try:
            encodings.add(encode_key([field], [value]))
        except ValueError as error:
            reasons.append(error)
    if not encodings:
        raise ConfigurationError(f"{text!r} is not valid: {reasons[0]}")
    return sorted(encodings)


async def _rows_below(client: AsyncClient, row_prefix: bytes, prefix: bytes, revision: int) -> AsyncIterator[KeyValue]:
    """The rows with a prefix, or those of the index entries with it."""
    scan = client.scan(prefix=prefix, revision=revision, page=PAGE)
    while pairs := await scan._next_pairs():
        if not prefix.startswith(row_prefix):
            found = await asyncio.gather(*(client.get(row_prefix + entry.value, revision=revision) for entry in pairs))
            pairs = [row for row in found if row is not None]  # A plain deletion leaves the entries of its row.
        for row in pairs:
            yield row
