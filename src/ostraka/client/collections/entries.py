"""The entries of indexes. They follow from a row's JSON and the schema, without the row's class."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from itertools import product
from typing import Any, Final, Protocol

import msgspec

from ostraka.client.collections.keys import encode_key, field_values, is_incomplete, key_as_text
from ostraka.client.collections.schema import IndexSchema
from ostraka.client.collections.steps import read_all
from ostraka.client.row_transaction import RowTransaction
from ostraka.errors import AlreadyExists
from ostraka.model import key_layouts

MAX_ROW_ENTRIES: Final = 5000  # Entries of one row in one index. A transaction must be able to replace them all.
MAX_ROW_ENTRY_BYTES: Final = 512 << 10  # Their total size.
MAX_DELETION_BYTES: Final = 1500 << 10  # The deletion of a row's entries in all indexes. It must fit in a request.


class Values(Protocol):
    """The stored values on which the writes of a row depend. Usually, a transaction reads them."""

    async def value(self, key: bytes) -> bytes | None: ...


class Changes(Values, Protocol):
    """The reads and writes of a change of rows: a transaction, or the assumptions of a guarded write."""

    def revision_of(self, key: bytes) -> int: ...
    def set(self, key: bytes, value: bytes | None) -> None: ...


class IndexEntries:
    """The entries that the rows of one collection need."""

    def __init__(self, name: str, field_names: Mapping[str, str] = {}) -> None:
        """`field_names`: for messages, the names that a class has for the names in JSON."""
        self.name: Final = name
        self._field_names: Final = field_names
        self.row_prefix: Final = name.encode() + key_layouts.ROWS

    def prefix_of(self, index: IndexSchema) -> bytes:
        """The common prefix of an index's entries."""
        return self.name.encode() + key_layouts.INDEX_ENTRIES + index.name.encode() + b"/"

    def marks_of(self, index: IndexSchema) -> bytes:
        """The common prefix of the marks for rows that were written without a field of this index: see `reading`."""
        return self.name.encode() + key_layouts.INDEX_MARKS + index.name.encode() + b"/"

    async def changed_entries(
        self, t: Values, indexes: Sequence[IndexSchema], key: bytes, row: bytes | None
    ) -> dict[bytes, bytes | None]:
        """The writes that change a row's entries and marks. Raises AlreadyExists or ValueError."""
        writes: dict[bytes, bytes | None] = {}
        if not indexes:
            return writes
        document = None if row is None else self._document(key, row)
        before = None
        # A row that can't be in an index stops its build, so it must be possible to replace it.
        if (stored := await t.value(self.row_prefix + key)) is not None:
            with suppress(ValueError):
                before = self._document(key, stored)
        all_new: list[bytes] = []
        all_old: list[bytes] = []
        for index in indexes:
            new = set() if document is None else self._entries(index, key, document)
            try:
                old = set() if before is None else self._entries(index, key, before)
            except ValueError:
                old = set()
            all_new += new
            all_old += old
            if document is not None and is_incomplete(document, index.fields):
                writes[self.marks_of(index) + key] = key
            elif before is not None and is_incomplete(before, index.fields):
                writes[self.marks_of(index) + key] = None
            if old != new:
                writes |= await self._replaced_entries(t, index, key, sorted(old - new), sorted(new - old))
        self.require_deletable(key, all_new, all_old)
        return writes

    def require_deletable(self, key: bytes, entries: Collection[bytes], replaced: Collection[bytes] = ()) -> None:
        """Raise ValueError if one transaction can't delete these entries. A larger row of 0.13.0 may still shrink."""
        if (size := deletion_size(entries)) > MAX_DELETION_BYTES and size > deletion_size(replaced):
            raise ValueError(
                f"the row {self.row_prefix + key!r}: its entries in all indexes take {size >> 10} KiB, but the limit "
                f"is {MAX_DELETION_BYTES >> 10} KiB: store the items of its lists as the rows of another collection"
            )

    async def _replaced_entries(
        self, t: Values, index: IndexSchema, key: bytes, removed: list[bytes], added: list[bytes]
    ) -> dict[bytes, bytes | None]:
        writes: dict[bytes, bytes | None] = {}
        if (len(removed) > 1 or len(added) > 1) and isinstance(t, RowTransaction):
            await read_all(t, [*(() if index.state == "ready" else removed), *(added if index.unique else ())])
        for entry in removed:
            # In an incomplete unique index, the entry may belong to another row with the same values.
            if index.state == "ready" or await t.value(entry) == key:
                writes[entry] = None
        for entry in added:
            if index.unique:
                await self.require_unused(t, index, entry, key)
            writes[entry] = key
        return writes

    def entries(self, index: IndexSchema, key: bytes, row: bytes) -> set[bytes]:
        """The keys of a row's entries: one, or one for each distinct value in a list. Their value is the row's key.

        Raises ValueError if the row can't be in the index.
        """
        return self._entries(index, key, self._document(key, row))

    def _document(self, key: bytes, row: bytes) -> dict[str, Any]:
        try:
            return msgspec.json.decode(row, type=dict)
        except (ValueError, msgspec.DecodeError) as error:
            raise ValueError(f"the row {self.row_prefix + key!r}: {error}") from None

    def _entries(self, index: IndexSchema, key: bytes, document: Mapping[str, Any]) -> set[bytes]:
        prefix = self.prefix_of(index)
        entries = set()
        try:
            for values in product(*[field_values(field, document) for field in index.fields]):
                suffix = b"" if index.unique and None not in values else key
                entries.add(prefix + encode_key(index.fields, values) + suffix)
            if len(entries) > 1 and (
                len(entries) > MAX_ROW_ENTRIES or entries_size(entries, key) > MAX_ROW_ENTRY_BYTES
            ):
                raise ValueError(
                    f"it has {len(entries)} values for the index {index.name}, whose entries take "
                    f"{entries_size(entries, key) >> 10} KiB, but the limits are {MAX_ROW_ENTRIES} and "
                    f"{MAX_ROW_ENTRY_BYTES >> 10} KiB: store the items as the rows of another collection"
                )
        except ValueError as error:
            raise ValueError(f"the row {self.row_prefix + key!r}: {error}") from None
        return entries

    async def require_unused(self, t: Values, index: IndexSchema, entry: bytes, key: bytes) -> None:
        if (owner := await t.value(entry)) is not None and owner != key:
            fields = " and ".join(self._field_names.get(field.name, field.name) for field in index.fields)
            raise AlreadyExists(
                f"the rows {key_as_text(owner)} and {key_as_text(key)} of {self.name} can't have the same {fields}"
            )


def deletion_size(keys: Collection[bytes]) -> int:
    """The bytes that a commit needs to delete these keys."""
    return len(b"".join(keys)) + 8 * len(keys)


def entries_size(entries: set[bytes], key: bytes) -> int:
    """The bytes of a row's entries, with their values."""
    return sum(map(len, entries)) + len(entries) * len(key)
