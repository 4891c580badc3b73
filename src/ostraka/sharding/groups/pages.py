"""One page of a range in a data group. `sharding.reads` combines the pages of all groups."""

from __future__ import annotations

from msgspec.structs import replace

from ostraka.database import mvcc
from ostraka.database.commands import KeyValue
from ostraka.database.etcd_enums import SortTarget
from ostraka.model.machine import TableView
from ostraka.sharding.commands import FoundAt, FoundBackwards, KeyRange, ReadAt, Timestamp


def scan_page(table: TableView, ask: ReadAt, newest: Timestamp, max_rows: int) -> FoundAt:
    """The answer without its `holders`. `newest`: the table has no later version."""
    query, is_past = ask.query, ask.timestamp < newest
    scan = mvcc.last_changes if is_past else mvcc.current_rows
    is_in_order = mvcc.ends_at_limit(query) and ask.backwards == mvcc.wants_last_keys(query)
    wanted = query.limit + 1 if is_in_order else mvcc.UNLIMITED_ROWS
    is_filtered, omits_values = mvcc.is_filtered(query), query.keys_only and query.sort_target != SortTarget.VALUE
    pairs: list[KeyValue] = []
    count, unread = 0, b""
    for row in scan(table, query.key, query.range_end, ask.backwards):
        if max_rows <= 0 or len(pairs) == wanted:
            unread = mvcc.decode_pair(row).key
            break
        pair = mvcc.pair_at_revision(table, row, ask.timestamp) if is_past else mvcc.decode_pair(row)
        max_rows -= 1 + max(len(row), 0 if pair is None else len(pair.value)) // mvcc.BYTES_PER_ROW_COST
        if pair is not None:
            count += 1
            if not is_filtered or mvcc.matches_filters(query, pair):
                pairs.append(replace(pair, value=b"") if omits_values else pair)
    if query.limit > 0 and not is_in_order:
        mvcc.keep_candidates(query, pairs)
    if unread and ask.backwards:
        return FoundBackwards(tuple(pairs), count, (), unread + b"\0")
    return FoundAt(tuple(pairs), count, (), unread)


def read_and_unread(keys: KeyRange, found: FoundAt) -> tuple[KeyRange, KeyRange | None]:
    """The part of a range that a page covers, and the rest, if any."""
    if not found.next:
        return keys, None
    lower, upper = KeyRange(keys.start, found.next), KeyRange(found.next, keys.end)
    return (upper, lower) if isinstance(found, FoundBackwards) else (lower, upper)
