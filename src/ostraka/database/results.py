"""Limits on the results of commands, which are checked before a command writes or builds anything.

A short transaction can ask for the same large value thousands of times, and every member executes it. So `Cost` first
adds up the results without keeping them, and `ResultBudget` decides. Both depend only on the table and the log.

Evidence: tests/database/test_results.py. Reasons: docs/decisions/0024-results-are-measured-first.md.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable
from typing import Final

from ostraka.database import error_messages, mvcc
from ostraka.database.commands import DeleteRange, Failure, Put, Range
from ostraka.model.machine import TableView

MAX_RESULT_BYTES = 64 << 20  # Keys and values in the results of one command.
MAX_ENTRY_RESULT_BYTES = 128 << 20  # The same for all commands of one log entry.
MAX_READ_ROWS = 4_000_000  # Rows that the comparisons and ranges of one command go through. A large row counts more.
MAX_STORED_RESULT_BYTES = 4 << 20  # A session stores no reply with larger results.
SMALL_RESULT_BYTES: Final = 64 << 10  # Results up to this size are built on all members, so that they can be compared.
MAX_DELETED_BYTES = 16 << 20  # Long keys that one log entry deletes. That takes 13 times as much memory.
SHORT_KEY_BYTES: Final = 256  # Only a key's bytes beyond this length count for that limit.
PAIR_BYTES: Final = mvcc.PAIR_BYTES
ROWS_PER_PUT: Final = 4  # Reading this number of rows takes about as long as a put.

CountKeys = Callable[[Range, int], int | None]
"""Counts a range without reading it: see `Context.count_keys`."""


class Cost:
    """The estimated cost of a command's operations. Counting ends as soon as a limit is exceeded.

    Each operation is counted as if it saw the keys before the command, and also all earlier puts of the command.
    """

    def __init__(self, strict: bool = True) -> None:
        """`strict`: see `ResultBudget`. Without it, the limits are twice as high."""
        self.strict: Final = strict
        self.result_bytes = 0
        self.copied_bytes = 0  # Values that puts with `ignore_value` write again.
        self.deleted_bytes = 0  # See `MAX_DELETED_BYTES`.
        self.limits: dict[DeleteRange, int] | None = None  # See `Deletions.limits`. Hidden keys cost nothing.
        self.rows_read = 0
        self.count_keys: CountKeys | None = None
        self.counts: dict[Range, int] | None = None  # The results of `count_keys`, from before the command.
        self._max_bytes: Final = MAX_RESULT_BYTES if strict else 2 * MAX_RESULT_BYTES
        self._rows_left = MAX_READ_ROWS if strict else 2 * MAX_READ_ROWS
        self._puts: Final[list[tuple[bytes, int]]] = []  # Keys with the sizes of their values, sorted.

    @property
    def refusal(self) -> Failure | None:
        """The error if a limit is exceeded."""
        if self.result_bytes + self.copied_bytes > self._max_bytes:
            return error_messages.RESULTS_TOO_LARGE
        if self.deleted_bytes > MAX_DELETED_BYTES:
            return error_messages.DELETES_TOO_MUCH
        return error_messages.READS_TOO_MANY if self._rows_left < 0 else None

    def count_row(self, row: bytes) -> bool:
        """Count a row that is read. Returns False if there are too many."""
        self._rows_left -= mvcc.row_cost(row)
        self.rows_read += 1
        return self._rows_left >= 0

    def count_deletion(self, key: bytes) -> bool:
        """Count a key that is deleted. Returns False if the limit is exceeded."""
        if self.strict and len(key) > SHORT_KEY_BYTES:
            self.deleted_bytes += len(key) - SHORT_KEY_BYTES
        return self.deleted_bytes <= MAX_DELETED_BYTES

    def add(self, table: TableView, operations: Iterable[object], revision: int) -> None:
        """Count valid operations. `revision`: the store's current one."""
        puts: list[tuple[bytes, int]] = []  # The puts since the last read. Most commands have no read after them.
        for operation in operations:
            if type(operation) is Put:
                size = len(operation.value)
                if operation.prev_kv or operation.ignore_value:
                    size = self._add_put(table, operation)
                puts.append((operation.key, size))
            elif type(operation) is Range:
                while puts:
                    insort(self._puts, puts.pop())
                if not self._add_count(operation):
                    self._add_read(table, operation, revision)
            elif type(operation) is DeleteRange and (operation.prev_kv or operation.range_end):
                deleted = Range(operation.key, operation.range_end, count_only=not operation.prev_kv)
                self._add_read(table, deleted, revision, bool(operation.range_end), self.limit_of(operation))

    def limit_of(self, deletion: DeleteRange) -> int:
        """The rows that a deletion removes at once."""
        return mvcc.UNLIMITED_ROWS if self.limits is None else self.limits.get(deletion, mvcc.UNLIMITED_ROWS)

    def _add_count(self, query: Range) -> bool:
        """Count a read by `count_keys`. Returns False if that is not possible."""
        if self.count_keys is None or not (query.count_only and query.range_end) or query.revision:
            return False
        count = self.count_keys(query, self._rows_left) if self.refusal is None else None
        if count is None:
            return False
        self._rows_left -= count  # A replica without the index has just read them all.
        self.counts = self.counts or {}
        self.counts[query] = count
        return True

    def _add_put(self, table: TableView, put: Put) -> int:
        """Count a put that reads its key. Returns the size of the new value."""
        old = mvcc.current(table, put.key) if self.refusal is None else None
        if old is None:
            return len(put.value)
        if put.prev_kv:
            self.result_bytes += PAIR_BYTES + len(old.key) + len(old.value)
        if not put.ignore_value:
            return len(put.value)
        if self.strict:
            self.copied_bytes += len(old.value)
        return len(old.value)

    def _add_read(
        self, table: TableView, query: Range, revision: int, deletes: bool = False, limit: int = mvcc.UNLIMITED_ROWS
    ) -> None:
        if self.refusal is not None:
            return
        has_values = mvcc.needs_values(query)
        if not has_values:
            table = mvcc.without_values(table)
        if 0 < query.revision < revision:
            rows = mvcc.rows_at_revision(table, query.key, query.range_end, query.revision)
        else:
            rows = mvcc.current_rows(table, query.key, query.range_end)
        remaining = query.limit if mvcc.is_limited_before_sorting(query) else mvcc.UNLIMITED_ROWS
        bytes_left = self._max_bytes - self.result_bytes
        total = largest = 0
        for row in rows:
            if limit <= 0 or not self.count_row(row) or (total > bytes_left and query.limit <= 0):
                break
            limit -= mvcc.row_cost(row)
            if deletes and len(row) > SHORT_KEY_BYTES and not self.count_deletion(mvcc.key_of(row)):
                break
            if (
                remaining > 0
                and not query.count_only
                and mvcc.matches_filters(query, pair := mvcc.decode_metadata(row))
            ):
                size = PAIR_BYTES + len(pair.key) + (len(pair.value) if has_values else 0)
                total, largest, remaining = total + size, max(largest, size), remaining - 1
        for key, value_bytes in self._puts_in(query):
            self._rows_left -= 1
            size = 0 if query.count_only else PAIR_BYTES + len(key) + (value_bytes if has_values else 0)
            total, largest = total + size, max(largest, size)
        self.result_bytes += total if query.limit <= 0 else min(total, query.limit * largest)

    def _puts_in(self, query: Range) -> list[tuple[bytes, int]]:
        puts, end = self._puts, query.range_end or query.key + b"\0"
        stop = len(puts) if end == mvcc.OPEN_END else bisect_left(puts, (end, 0))
        return puts[bisect_left(puts, (query.key, 0)) : stop]


class ResultBudget:
    """The result limits of one log entry. Decides if each command is executed, and if its results are built."""

    def __init__(self, strict: bool = True) -> None:
        """`strict`: commands above the limits are refused.

        Otherwise the entry is older than `Feature.RESULT_LIMITS`, and its release has executed every command. So such a
        command is executed, and only its reply is replaced by `RESULTS_OMITTED`.
        """
        self.strict: Final = strict
        self.awaited = True  # True if a caller of this member waits for the reply to the current command.
        self.in_session = False  # True if a session stores that reply.
        self.result_bytes = 0  # The results of the last admitted command.
        self._bytes_left = MAX_ENTRY_RESULT_BYTES if strict else 2 * MAX_ENTRY_RESULT_BYTES
        self._deleted_bytes = 0

    @property
    def is_storable(self) -> bool:
        """True if a session stores the reply to the last admitted command."""
        return not self.strict or self.result_bytes <= MAX_STORED_RESULT_BYTES

    def admit(self, cost: Cost) -> Failure | bool:
        """The refusal of a command; or True to execute it, or False to execute it without building its results."""
        size, refusal = cost.result_bytes + cost.copied_bytes, cost.refusal
        if refusal is None and (
            size > self._bytes_left or self._deleted_bytes + cost.deleted_bytes > MAX_DELETED_BYTES
        ):
            refusal = error_messages.TOO_MANY_REQUESTS
        if refusal is not None and self.strict:
            return refusal
        self.result_bytes = cost.result_bytes
        if refusal is not None:
            return False
        self._bytes_left -= size
        self._deleted_bytes += cost.deleted_bytes
        return self.awaited or cost.result_bytes <= SMALL_RESULT_BYTES or (self.in_session and self.is_storable)
