"""The versions that intents become. A reader who knows their outcome sees them before their `Resolve`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from ostraka.database import mvcc
from ostraka.database.commands import KeyValue
from ostraka.model.machine import TableView
from ostraka.sharding.commands import MAX_PART_KEYS, BatchCommitted, Leased, Timestamp, Write
from ostraka.sharding.groups.execution import revision_after
from ostraka.sharding.groups.leased_keys import leased_version
from ostraka.sharding.groups.overlay import NoRows, Overlay

MAX_KEYS_WITH_INTENTS = 16
MAX_INTENTS = 256
"""Maximum numbers of keys and of intents in a range that is read like this. A reader of more waits for the versions."""


def executed_writes(writes: Sequence[Write], outcome: Timestamp | BatchCommitted) -> list[tuple[Write, Timestamp]]:
    """The writes that a commit has executed, each with its timestamp."""
    if isinstance(outcome, int):
        return [(write, outcome) for write in writes]
    idle, unused = {*outcome.skipped, *outcome.unchanged}, set(outcome.unused)
    return [
        (write, revision_after(outcome, write.sub // MAX_PART_KEYS))
        for write in writes
        if write.sub // MAX_PART_KEYS not in idle and write.sub not in unused
    ]


def table_with(stored: Iterable[KeyValue], writes: Iterable[tuple[Write, Timestamp]], at: Timestamp) -> TableView:
    """A table with only these pairs, after the writes up to a timestamp."""
    pairs = {pair.key: pair for pair in stored}
    for (key, value, _), timestamp in writes:
        old = pairs.get(key)
        leased = value if isinstance(value, Leased) else Leased(value, old.lease if old and value is None else 0)
        pair = leased_version(key, old, leased, timestamp)
        if pair is not None and pair.mod_revision <= at:
            if pair.version:
                pairs[key] = pair
            else:
                pairs.pop(key, None)
    table = Overlay(NoRows())
    for pair in pairs.values():
        mvcc.append_change(table, pair, 0)
    return table
