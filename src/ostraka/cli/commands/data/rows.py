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

from ostraka.cli.connection import client_arguments
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.printing import print_as, readable
from ostraka.client import AsyncClient, KeyValue
from ostraka.client.collections.schema import decode_schema
from ostraka.client.collections.untyped import collection_names, last_skipped, row_as_json, selected_prefixes
from ostraka.client.operations import span
from ostraka.errors import OstrakaError, PermissionDenied, Refused
from ostraka.model.key_layouts import ROWS, SCHEMA

PAGE = 100  # Maximum number of keys in one request, and of concurrent requests for rows.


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
        for name in collection_names([pair.key for pair in pairs]):
            yield name
        scan._continue_after(last_skipped(pairs[-1].key))


async def _print_rows(client: AsyncClient, options: argparse.Namespace) -> int:
    name = os.fsencode(options.collection)
    stored = await client.range(name + SCHEMA)
    if not stored.kvs:
        raise Refused(f"there is no collection {options.collection!r}: `ostraka rows` lists them")
    schema = decode_schema(options.collection, stored.kvs[0].value)
    code, is_empty = DONE, True
    prefixes, has_list = selected_prefixes(options.collection, schema, options.key, options.values)
    printed: set[bytes] = set()
    for prefix in prefixes:
        async for row in _rows_below(client, name + ROWS, prefix, stored.revision):
            is_empty = False
            if row.key in printed:
                continue
            if has_list and prefix != prefixes[-1]:  # A list may have both the text "1" and the number 1.
                printed.add(row.key)
            if (line := row_as_json(row.value)) is None:
                code = print_error(Refused(f"the row {readable(row.key)!r} is no JSON object, and is left out"))
            else:
                sys.stdout.buffer.write(line.encode() + b"\n")
    if is_empty and (options.key or options.where):
        raise Refused(f"{options.collection} has no such row")
    return code


async def _rows_below(client: AsyncClient, row_prefix: bytes, prefix: bytes, revision: int) -> AsyncIterator[KeyValue]:
    """The rows with a prefix, or those of the index entries with it."""
    scan = client.scan(prefix=prefix, revision=revision, page=PAGE)
    while pairs := await scan._next_pairs():
        if not prefix.startswith(row_prefix):
            found = await asyncio.gather(*(client.get(row_prefix + entry.value, revision=revision) for entry in pairs))
            pairs = [row for row in found if row is not None]  # A plain deletion leaves the entries of its row.
        for row in pairs:
            yield row
