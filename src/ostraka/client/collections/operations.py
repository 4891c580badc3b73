"""The lookups, bulk changes and rewrites that both clients prepare alike, and then run in their own ways."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Final, Generic

from ostraka.client.collections.bulk import BulkDelete, BulkRewrite, BulkWrite
from ostraka.client.collections.core import CollectionCore
from ostraka.client.collections.decoding import Projection
from ostraka.client.collections.filtering import Wrap
from ostraka.client.collections.keywords import RangeKeywords
from ostraka.client.collections.lookup import Lookup
from ostraka.client.collections.planner import Plan, Query
from ostraka.client.collections.rewrite import Converter
from ostraka.client.collections.row_types import Row
from ostraka.model import key_layouts


def bulk_write(core: CollectionCore[Row], replaces: bool) -> BulkWrite[Row]:
    core.refuse_bypass()
    return BulkWrite(core.row_type, core.indexes, core.change, commits=core.transaction is None, replaces=replaces)


def range_deletion(core: CollectionCore[Row], keywords: RangeKeywords) -> BulkDelete[Row]:
    core.refuse_bypass()
    return BulkDelete(core, Lookup(core, core.planner.plan_range(keywords, deletes=True)))


def range_lookup(core: CollectionCore[Row], keywords: RangeKeywords) -> Lookup[Row]:
    return Lookup(core, core.planner.plan_range(keywords))


async def rewrite_rows(
    core: CollectionCore[Row],
    name: str,
    function: Callable[[Any], Row | Awaitable[Row]] | None,
    old_class: type | None,
    remove: Sequence[str],
    progress: Callable[[int], object] | None,
    converter: Converter | None = None,
) -> int:
    if not isinstance(name, str) or not name:
        raise TypeError('a rewrite needs a name, under which its progress is stored: rewrite("add-tax", function)')
    rewrite = core.new_rewrite(function, old_class, remove, converter)
    return await rewrite.run(core.client, core.name.encode() + key_layouts.REWRITES + name.encode(), progress)


class SelectionCore(Generic[Row]):
    """A query with its collection. Users get an `AsyncSelection`, which hides it."""

    def __init__(self, collection: CollectionCore[Row], query: Query) -> None:
        self.collection: Final = collection
        self.query: Final = query
        self._plan: Plan | None = None  # It is kept, since the work for a `one_of` would be repeated for each page.

    def values(self, fields: Sequence[str], wrap: Wrap | None = None) -> AsyncIterator[list[tuple[Any, ...]]]:
        projection = Projection(self.collection.row_type, fields)
        wanted = projection.indexable if self.collection.transaction is None else ()
        return Lookup(self.collection, self.collection.planner.plan(self.query, wanted=wanted), wrap).values(projection)

    def bulk_rewrite(
        self, function: Callable[[Row], Any] | None, wrap: Wrap | None = None, converter: Converter | None = None
    ) -> BulkRewrite[Row]:
        if not (self.query.tests or self.query.functions):
            raise ValueError("the selection has no condition: to change all rows, call the collection's rewrite()")
        rewrite = self.collection.new_rewrite(function, None, (), converter)
        return BulkRewrite(self.collection, self.lookup(wrap, is_ordered=False), rewrite)

    def bulk_delete(self, wrap: Wrap | None = None) -> BulkDelete[Row]:
        if not (self.query.tests or self.query.functions):
            raise ValueError("nothing was deleted, since the selection has no condition: to remove all, call drop()")
        self.collection.refuse_bypass()
        return BulkDelete(self.collection, self.lookup(wrap, is_ordered=False))

    def lookup(self, wrap: Wrap | None = None, is_ordered: bool = True) -> Lookup[Row]:
        if not is_ordered:
            unordered = Query(self.query.tests, self.query.functions)
            return Lookup(self.collection, self.collection.planner.plan(unordered), wrap)
        self._plan = self._plan or self.collection.planner.plan(self.query)
        return Lookup(self.collection, self._plan, wrap)
