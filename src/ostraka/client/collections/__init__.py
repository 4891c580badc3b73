"""Collections: typed rows with indexes, built on transactions. docs/reference/collection-format.md has their keys.

- `asynchronous`  the methods of a collection, for asyncio; `blocking` has them for threads;
- `core`          the state of a collection, for the modules below; `operations` prepares the calls of both clients;
- `indexes`       the writes of rows, by the stored `schema`, with the `entries` of their indexes;
- `index_builds`  the building and removal of indexes; `steps` reads the rows for each step of such long changes;
- `reading`       rows that another version of their class has written;
- `guarded_writes`  the write of one row without a transaction;
- `bulk`          writes, deletions and rewrites of many rows;
- `row_deletion`  the deletion of a row that is too large for one transaction;
- `many_keys`     reads of many rows by their keys;
- `watches`       the changes of rows; `following` puts the existing rows first; `blocking_watches`: for threads;
- `drop`          the removal of a collection;
- `rewrite`       the online rewrite of all rows;
- `conditions`    the conditions of `where`; `planner` maps them onto an index; `lookup` reads, filters and sorts;
- `ranges`        the keys that a selection covers; `search_fields` converts its values;
- `slips`         selections that look like mistakes; `zones` compares the time zones of bounds and rows;
- `row_types`     dataclasses, msgspec's Structs and pydantic's models as JSON;
- `keys`          an encoding of values that keeps their order.
"""
