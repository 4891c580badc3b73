"""The check that a bound and the rows agree in having a time zone.

Keys treat a time without a zone as UTC, but `datetime.now()` gives local time. So a comparison of both kinds may be
wrong by hours. Python refuses it, too.

Evidence: tests/client/collections/test_purge_slips.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import msgspec

from ostraka.client.collections.keys import field_values, has_zone
from ostraka.client.collections.ranges import Ranges
from ostraka.client.collections.search_fields import SearchField
from ostraka.client.layers import LayerClient
from ostraka.client.results import Order


class ZoneMismatch(ValueError):
    """Only one of a bound and a row's time has a zone."""


class TimeBound(NamedTuple):
    """A time that bounds a range."""

    field: SearchField
    has_zone: bool
    prefix: bytes  # The keys whose time is compared with it continue with this, after their fixed values.


def require_zone(field: SearchField, bound_has_zone: bool, times: Iterable[Any]) -> None:
    """Raise ZoneMismatch if only one of the bound and a JSON value of its field has a zone."""
    if (not bound_has_zone) not in map(has_zone, times):
        return
    if bound_has_zone:
        raise ZoneMismatch(
            f"the bound for {field.name} has a time zone, but stored rows have none: "
            "give a bound without one, or add the zone to the rows with rewrite()"
        )
    raise ZoneMismatch(
        f"{field.name} has a time zone in stored rows, but its bound has none: "
        "give the bound a zone, as with datetime.now(UTC), or for a date with datetime.combine(day, time(), zone)"
    )


class ZoneCheck:
    """Compares bounds with the earliest and the latest time of their field, once for each kind of bound.

    The selected rows would not do: a count reads none, and a wrong bound may select none.
    """

    def __init__(self, client: LayerClient, row_prefix: bytes) -> None:
        self._client: Final = client
        self._row_prefix: Final = row_prefix
        self._passed: Final[set[tuple[str, bool]]] = set()  # The name of a field, and `TimeBound.has_zone`.

    async def check(self, ranges: Ranges) -> None:
        """Raise ZoneMismatch. It reads outside of the program's transaction, where it would cause conflicts."""
        for bound in ranges.bound.times if ranges.bound else ():
            kind = (bound.field.name, bound.has_zone)
            for start in ranges.starts:
                if kind in self._passed:
                    break
                if rows := await self._outer_rows(start + bound.prefix):
                    for row in rows:
                        require_zone(bound.field, bound.has_zone, _times_in(row, bound.field))
                    self._passed.add(kind)

    async def _outer_rows(self, prefix: bytes) -> list[bytes]:
        """The first and the last row with this prefix of rows or of index entries."""
        rows = []
        for order in (Order.ASCEND, Order.DESCEND):
            pairs = (await self._client.get_prefix(prefix, limit=1, order=order)).kvs
            if not pairs:
                break
            if prefix.startswith(self._row_prefix):
                rows.append(pairs[0].value)
            elif (row := await self._client.get(self._row_prefix + pairs[0].value)) is not None:
                rows.append(row.value)
        return rows


def _times_in(row: bytes, field: SearchField) -> list[Any]:
    try:
        return field_values(field.stored, msgspec.json.decode(row, type=dict))
    except (ValueError, msgspec.DecodeError):  # A plain put has replaced the row.
        return []
