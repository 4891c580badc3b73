"""The client's sort, for an order that no range has."""

from __future__ import annotations

from typing import Final

from ostraka.client.collections.conditions import sort_key
from ostraka.client.collections.filtering import RowFilter
from ostraka.client.collections.scanning import Found, Scanner
from ostraka.errors import Refused

MAX_SORTED_ROWS: Final = 500_000  # Rows that the client sorts. It keeps their keys and the values of the order.


class TooManyToSort(Refused):
    """A selection has more rows than the client sorts."""


async def sorted_rows(scanner: Scanner, rows: RowFilter, after: bytes | None, count: int | None) -> list[Found]:
    """The first rows after a position. `count` None: all. Only a short page keeps their JSON, to bound memory."""
    plan, reverse = scanner.plan, scanner.plan.query.reverse
    count = min(count or MAX_SORTED_ROWS + 1, MAX_SORTED_ROWS + 1)
    may_be_too_many = count > MAX_SORTED_ROWS
    if may_be_too_many and after is None and not plan.is_filtered:
        _require_sortable(scanner, await scanner.count())
    # A transaction's own writes may still change.
    keeps_json = count <= scanner.batch_rows + 1 and not scanner.is_in_transaction
    places: list[Found] = []
    async for found in rows.matches():
        for row in found:
            values = await rows.values(row, plan.sorted_by)
            position = b"".join(sort_key(field, value) for field in plan.sorted_by for value in values[field])
            if after is None or (position < after if reverse else position > after):
                places.append(Found(position, row.key, row.data if keeps_json else None))
        if may_be_too_many:
            _require_sortable(scanner, len(places))
        elif len(places) >= 2 * count:
            places = sorted(places, reverse=reverse)[:count]
    return sorted(places, reverse=reverse)[:count]


def _require_sortable(scanner: Scanner, count: int) -> None:
    if count > MAX_SORTED_ROWS:
        raise TooManyToSort(
            f"no index of {scanner.name} has the order ({', '.join(field.name for field in scanner.plan.sorted_by)}), "
            f"and the client sorts at most {MAX_SORTED_ROWS:,} rows: add such an index, or read pages with a cursor"
        )
