"""The query for the indexes of ranges. It is not in `commands`, because clients import that, and need no storage."""

from __future__ import annotations

import msgspec

from ostraka.database.commands import Range
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.model.machine import Query


class GetIndexes(msgspec.Struct, Query[RangeIndexes | None], frozen=True, gc=False):
    """Get the `RangeIndexes` for a read at this revision. Result: None if they are useless or invalid for its range."""

    query: Range
    revision: int
    is_cached: bool = False  # True if the read uses the cache of pages.
