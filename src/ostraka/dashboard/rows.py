"""Collections and their rows, a page at a time. They are decoded by the code of `ostraka rows`."""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.client.collections.keys import key_as_text
from ostraka.client.collections.schema import decode_schema
from ostraka.client.collections.untyped import collection_names, last_skipped, row_as_json, selected_prefixes
from ostraka.client.operations import LAST_KEY, prefix_end
from ostraka.dashboard.tree import Tree
from ostraka.errors import ConfigurationError, Refused
from ostraka.model.key_layouts import ROWS, SCHEMA

SEARCH_KEYS: Final = 500  # Keys in one read of the search for collections.
MAX_SEARCH_READS: Final = 100  # Its reads for one page.
MAX_ROWS: Final = 50  # Rows of a page.
MAX_PAGE_BYTES: Final = 256 << 10  # Bytes after which a page takes no further rows.
MAX_SEARCHED_FIELDS: Final = 8  # Values of a search. Each may be a text or a number, which doubles the reads.
READ_ROWS: Final = 5  # Rows in one read. Their size is not known before.


class CollectionsRequest(msgspec.Struct):
    """The request for the collections. `start`: the key at which the search begins."""

    start: bytes = b""


class Collections(msgspec.Struct):
    """The collections that a part of the search has found."""

    names: list[bytes]
    next: bytes  # The start of the next request; empty: the search has ended.
    ranges: list[tuple[bytes, bytes]]  # All keys that the user may read.


class RowsRequest(msgspec.Struct):
    """The request for rows of a collection."""

    name: bytes
    key: list[str] = []  # The values of the first fields of the key, as the user typed them.
    start: bytes = b""  # The stored key at which the page begins.


class ShownRow(msgspec.Struct):
    """A row as the page shows it."""

    stored_key: bytes
    key: str  # As a program would give it to `get`.
    json: str | None  # None: the row is no JSON object.


class Rows(msgspec.Struct):
    """A page of rows, in the order of their keys."""

    fields: list[str]  # The fields of the key.
    rows: list[ShownRow] = []
    next: bytes = b""  # The start of the next request; empty: there are no more rows.
    error: str = ""  # The reason why no search was possible.


async def list_collections(tree: Tree, request: CollectionsRequest) -> Collections:
    """Search the keys that the user may read for schemas. Raises `tree.Refused`."""
    reply = Collections([], b"", tree.readable(b""))
    reads = 0
    for start, end in reply.ranges:
        position = max(request.start, start)
        while position < end or end == LAST_KEY:
            if reads == MAX_SEARCH_READS:
                reply.next = position
                return reply
            reads += 1
            keys = [pair.key for pair in await tree.read(position, end, SEARCH_KEYS)]
            reply.names += collection_names(keys)
            if len(keys) < SEARCH_KEYS:
                break
            position = last_skipped(keys[-1]) + b"\0"
    return reply


async def list_rows(tree: Tree, request: RowsRequest) -> Rows:
    """Read the rows whose keys begin with the request's values. Raises `tree.Refused`."""
    name = request.name.decode(errors="replace")
    stored = await tree.read(name.encode() + SCHEMA, b"", 1, keys_only=False)
    if not stored:
        return Rows([], error="there is no collection with this name")
    reply = Rows([])
    try:
        schema = decode_schema(name, stored[0].value)
        reply.fields = [field.name for field in schema.key]
        if len(request.key) > MAX_SEARCHED_FIELDS:
            raise Refused(f"a search may have at most {MAX_SEARCHED_FIELDS} values: leave the last fields empty")
        prefixes, _ = selected_prefixes(name, schema, request.key, {})
    except (ConfigurationError, Refused) as error:
        reply.error = str(error)
        return reply
    size = 0
    for prefix in prefixes:
        position, end = max(request.start, prefix), prefix_end(prefix)
        while position < end and (pairs := await tree.read(position, end, READ_ROWS, keys_only=False)):
            for pair in pairs:
                if len(reply.rows) == MAX_ROWS or size >= MAX_PAGE_BYTES:
                    reply.next = pair.key
                    return reply
                key = key_as_text(pair.key.removeprefix(name.encode() + ROWS))
                reply.rows.append(ShownRow(pair.key, key, row_as_json(pair.value)))
                size += len(pair.value)
            position = pairs[-1].key + b"\0"
    return reply
