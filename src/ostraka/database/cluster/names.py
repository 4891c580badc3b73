"""Names of keyspaces and buckets. Each name is used only once in a cluster.

Replies are stored and compared between members, so the text of an error must not change.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.database.commands import Code, Failure
from ostraka.model import refusal_texts
from ostraka.model.machine import Table

KEYSPACE_ROWS: Final[tuple[bytes, bytes]] = layout.span(layout.KEYSPACES)
BUCKET_ROWS: Final[tuple[bytes, bytes]] = layout.span(layout.BUCKETS)
"""The rows with the documents of keyspaces and buckets. The first field of each document is its name."""

_NAME: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}")
_DEFAULT: Final = "default"
"""The name of the keyspace that is not sharded, which exists in each cluster."""


def is_valid_name(name: str) -> bool:
    """True if a sharded keyspace or a bucket can have this name."""
    return bool(_NAME.fullmatch(name)) and name != _DEFAULT


def name_error(table: Table, kind: str, name: str) -> Failure | None:
    """The reason why a new keyspace or bucket can't have this name, or None. `kind`: "keyspace" or "bucket"."""
    if not _NAME.fullmatch(name):
        return Failure(
            Code.INVALID_ARGUMENT,
            f"ostraka: the {kind} name {name[:80]!r} is invalid: use 1 to 63 lower-case letters, digits, '.', '_' and "
            "'-', beginning with a letter or digit; nothing was done",
        )
    for other, taken in _current_names(table):
        if taken == name:
            return Failure(
                Code.FAILED_PRECONDITION,
                f"ostraka: the {other} {name!r} {refusal_texts.NAME_TAKEN}: choose another name; nothing was done",
            )
    return None


def _current_names(table: Table) -> Iterator[tuple[str, str]]:
    """The kind and name of each keyspace and bucket."""
    yield "keyspace", _DEFAULT
    for kind, rows in (("keyspace", KEYSPACE_ROWS), ("bucket", BUCKET_ROWS)):
        for _, row in table.scan(*rows):
            yield kind, msgspec.msgpack.decode(row)[0]
