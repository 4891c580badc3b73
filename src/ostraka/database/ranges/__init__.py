"""Range reads, for both kinds of keyspace.

`pages` reads a bounded part of a range from one table, and `indexes` save it from reading keys only to count, sort or
skip them. `listing` chooses the next page, and combines the pages to a result. A keyspace only fetches the pages.

Reasons: docs/decisions/0050-ranges-are-read-in-pages.md.
"""
