"""Pages of a selection, and their cursors.

A cursor is the position of a page's last row, with a checksum of that position and of the plan. The checksum reveals
accidents. It is no signature, and need not be one: no position leads out of the selection.
"""

from __future__ import annotations

from contextlib import aclosing, suppress
from typing import Final
from zlib import crc32

from ostraka.client.collections.filtering import RowFilter
from ostraka.client.collections.keys import MAX_KEY_BYTES
from ostraka.client.collections.merging import merge_position
from ostraka.client.collections.planner import Plan
from ostraka.client.collections.scanning import Found, Scanner
from ostraka.client.collections.search_fields import shown
from ostraka.client.collections.sorting import sorted_rows
from ostraka.errors import InvalidCursor

SKIPPED_KEYS: Final = 1000  # Keys that are read at a time for the offset of a page.


def cursor_at(plan: Plan, position: bytes) -> str:
    return f"{position.hex()}-{crc32(position, plan.identity):08x}"


def position_of(plan: Plan, cursor: str | None) -> bytes | None:
    """The reverse of `cursor_at`. None: the beginning. Raises InvalidCursor."""
    if cursor in (None, ""):
        return None
    # An entry has its values and its row's key. Only values that the client sorts may have any length.
    longest = 2 * (len(plan.ranges.base) + 2 * MAX_KEY_BYTES) + len("-01234567")
    if isinstance(cursor, str) and (plan.sorted_by or len(cursor) <= longest):
        with suppress(ValueError):
            position = bytes.fromhex(cursor.partition("-")[0])
            if cursor == cursor_at(plan, position):
                return position or None
    raise InvalidCursor(
        f"{shown(cursor)} is not the cursor of a page with these conditions, this order and these indexes: "
        "begin again without a cursor"
    )


class Pager:
    """Finds the rows of one page."""

    def __init__(self, scanner: Scanner, rows: RowFilter) -> None:
        self._scanner: Final = scanner
        self._rows: Final = rows
        self._plan: Final = scanner.plan

    async def page(self, limit: int, cursor: str | None, offset: int) -> tuple[list[Found], str | None]:
        """Some rows, and the cursor after them."""
        for name, number in (("limit", limit), ("offset", offset)):
            if not isinstance(number, int) or number < 0:
                raise ValueError(f"the {name} of a page is at least 0, not {number!r:.80}")
        if offset and not limit:  # Its cursor is that of the last skipped row.
            return [], (await self.page(1, cursor, offset - 1))[1]
        after = position_of(self._plan, cursor)
        found = await self._complete_page(after, offset, limit)
        if len(found) <= limit:
            return found, None
        position = found[limit - 1].position if limit else after or b""
        if limit and self._plan.merged_by:
            position = merge_position(self._plan, position, found[limit - 1].key.removeprefix(self._scanner.row_prefix))
        return found[:limit], cursor_at(self._plan, position)

    async def _complete_page(self, after: bytes | None, offset: int, limit: int) -> list[Found]:
        """As `_read`. It looks for incomplete rows only in the ranges that it has reached, or pages were quadratic."""
        plan, scanner = self._plan, self._scanner
        if plan.index is not None and len(plan.ranges.starts) > 1 and not (plan.sorted_by or plan.merged_by):
            scanner.defers_completion = True
            found = await self._read(after, offset, limit)
            scanner.defers_completion = False
            last = found[limit].position if len(found) > limit else None
            reached = plan.ranges.between(last, after) if plan.query.reverse else plan.ranges.between(after, last)
            if not await scanner.has_missed_rows(reached):
                return found
        return await self._read(after, offset, limit)

    async def _read(self, after: bytes | None, offset: int, limit: int) -> list[Found]:
        """`limit` rows, and the position of one more, which shows that there is a next page."""
        if self._plan.sorted_by:
            found = (await sorted_rows(self._scanner, self._rows, after, offset + limit + 1))[offset:]
            if found and found[0].data is None:
                found[:limit] = await self._scanner.fetch(found[:limit])
            return found
        if self._plan.is_filtered and not (offset and self._plan.is_counted_by_keys):
            return await self._first_matches(after, offset, limit + 1)
        return await self._skipping_keys(after, offset, limit)

    async def _skipping_keys(self, after: bytes | None, offset: int, limit: int) -> list[Found]:
        """The rows of an index's other entries are not fetched."""
        scanner = self._scanner
        if offset:
            keys = SKIPPED_KEYS if self._plan.index else scanner.batch_rows
            scan = await scanner.open_checked(after, min(offset + limit, keys) + 1)
        else:
            scan = await scanner.open(after, min(limit, scanner.batch_rows) + 1)
        while offset and (skipped := await scan.take(min(offset, SKIPPED_KEYS))):
            offset -= len(skipped)
        if self._plan.is_filtered:
            found: list[Found] = []
            while len(found) <= limit and (pairs := await scan.take(limit + 1)):
                found += await self._rows.matching(await scanner.read(pairs))
            return found
        pairs = await scan.take(limit + 1)
        return await scanner.read(pairs[:limit]) + scanner.places(pairs[limit:])

    async def _first_matches(self, after: bytes | None, offset: int, count: int) -> list[Found]:
        found: list[Found] = []
        async with aclosing(self._rows.matches(after)) as batches:
            async for matching in batches:
                found += matching[offset:]
                offset = max(0, offset - len(matching))
                if len(found) >= count:
                    break
        return found
