"""Collections: typed rows with indexes, built on transactions. docs/reference/collection-format.md has their keys.

- `asynchronous`  the methods of a collection, for asyncio; `blocking` has them for threads; `core` has its state;
- `indexes`       the writes of rows, by the stored `schema`, with the `entries` of their indexes;
- `index_builds`  the building and removal of indexes; `steps` reads the rows for each step of such long changes;
- `reading`       rows that another version of their class has written; `many_keys`: reads of many rows by their keys;
- `guarded_writes`  the write of one row without a transaction;
- `bulk`          writes, deletions and rewrites of many rows; `rewrite`: the online rewrite of all rows;
- `drop`          the removal of a collection; `row_deletion`: that of a row that is too large for one transaction;
- `watches`       the changes of rows; `following` puts the existing rows first; `blocking_watches`: for threads;
- `conditions`    the conditions of `where`; `keywords` makes them from `prefix=`, `start=` and `end=`;
- `planner`       maps conditions onto the `ranges` of an index; `zones` compares the time zones of bounds and rows;
- `lookup`        executes a plan, by `scanning`, `merging`, `filtering`, `sorting`, `paging` and `decoding`;
- `row_types`     dataclasses, msgspec's Structs and pydantic's models as JSON; `validation`: the row of an `update`;
- `search_fields` the fields and `paths` by which rows are selected; `constraints`: those that SQLModel declares;
- `keys`          an encoding of values that keeps their order.
"""
