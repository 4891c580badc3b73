"""The writes of rows with their entries, after the check that the rows' class fits the stored schema.

Each transaction that writes a row reads the schema, and updates all indexes in it from the row's JSON. So a program
also updates indexes that it has not declared, and a write that has missed a new index has a conflict.

Evidence: tests/client/collections/test_collections.py, tests/simulation/programs/transaction_programs.py.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ostraka.client.collections.constraints import require_enforced
from ostraka.client.collections.entries import Changes, IndexEntries, Values
from ostraka.client.collections.keys import KeyField
from ostraka.client.collections.ranges import PairScan
from ostraka.client.collections.row_types import RowType
from ostraka.client.collections.schema import IndexSchema, Schema, SchemaPairs, decode_schema, signature
from ostraka.client.collections.search_fields import Unsearchable
from ostraka.client.collections.steps import TXN_OPERATIONS, RowSteps, next_step
from ostraka.client.layers import LayerClient
from ostraka.client.row_transaction import UNCOMMITTED, RowTransaction, read_only
from ostraka.errors import Refused
from ostraka.model import key_layouts

SAMPLE_ROWS: Final = 10  # Rows with which a program compares the serializers of its class.


class Unrepairable(NamedTuple):
    """The number of entries with a prefix at a revision, if no lookup can move any of them to a default."""

    entries: int = 0
    revision: int = 0


class Indexes(IndexEntries):
    """The indexes of one collection. `declared`: those that this program uses."""

    def __init__(self, client: LayerClient, name: str, row_type: RowType[Any], declared: Sequence[IndexSchema]) -> None:
        super().__init__(name, {stored: field.name for stored, field in row_type.searched.items()})
        self._client: Final = client
        self._type: Final = row_type
        self.key: Final = row_type.key
        self._checked: Final[dict[str, int]] = {}  # Fields in the right form, with the revision of the schema then.
        self._unsearchable: Final[dict[str, str]] = {}  # Those of them that allow only writes, with the reason.
        self._forms_key: Final = name.encode() + key_layouts.FORMS
        self._first_validated = 0  # The revision at which that key was created; 0: it is not known to exist.
        self._last_unvalidated = 0  # A revision at which it was missing.
        self._schema_key: Final = name.encode() + key_layouts.SCHEMA
        self._parsed: tuple[bytes | None, Schema] = None, Schema(self.key)  # The last argument and result of `schema`.
        self._enforcing: Schema | None = None  # The last schema that has enforced the constraints of the class.
        self.declared: Final = declared
        self.rows: Final = RowSteps(self.row_prefix)
        self.unrepairable: Final[dict[object, Unrepairable]] = {}  # See `RowReader.complete_index`.

    # ---- The schema --------------------------------------------------------------------------------------------------

    async def schema(self, t: Values) -> Schema:
        """The stored schema. Raises Refused if it has another key."""
        data = await t.value(self._schema_key)
        known_data, known = self._parsed
        if data == known_data:
            return known
        schema = Schema(self.key) if data is None else decode_schema(self.name, data)
        if signature(schema.key) != signature(self.key):
            raise Refused(
                f"the collection {self.name} has the key {signature(schema.key)}, not {signature(self.key)}: "
                "to change it, copy the rows to a collection with another name"
            )
        self._parsed = data, schema
        return schema

    async def schema_revision(self, t: Changes) -> int:
        """The revision of the schema's last change."""
        await t.value(self._schema_key)
        return t.revision_of(self._schema_key)

    @property
    def is_key_checked(self) -> bool:
        """True if the key is known to have its stored form, which never changes."""
        return all(field.name in self._checked and field.name not in self._unsearchable for field in self.key)

    async def check_forms(self, t: Changes, fields: Sequence[KeyField] = ()) -> None:
        """Raise Refused if the class serializes the key or these fields in another way than the first rows."""
        await self.schema(t)
        revision = t.revision_of(self._schema_key)
        names = self._unchecked(t, fields)
        if names and revision:
            # In the program's transaction, this read would cause conflicts.
            pairs, is_last = await next_step(read_only(self._client), self.row_prefix, None, SAMPLE_ROWS)
            rows = [(pair.value, await self.is_validated(pair.mod_revision)) for pair in pairs]
            for name in names:
                try:
                    is_known = self._type.check_form(name, rows) or not is_last
                    self._unsearchable.pop(name, None)
                except Unsearchable as error:
                    is_known = True
                    self._unsearchable[name] = str(error)
                if is_known and revision != UNCOMMITTED:
                    self._checked[name] = revision

    async def check_lookup(self, t: Changes, fields: Sequence[KeyField] = ()) -> None:
        """As `check_forms`, but also raise Refused if a lookup by these fields, or else by the key, would miss rows."""
        names = [field.name for field in fields or self.key]
        for name in self._unsearchable.keys() & names:
            self._checked.pop(name, None)  # The rows may have been replaced meanwhile.
        await self.check_forms(t, fields)
        for name in names:
            if name in self._unsearchable:
                raise Refused(self._unsearchable[name])

    def _unchecked(self, t: Changes, fields: Sequence[KeyField]) -> list[str]:
        """The names of those among the key's fields and these whose form is not known to be right."""
        revision = t.revision_of(self._schema_key)  # A new serializer needs a new index, and so a new schema.
        return [field.name for field in (*self.key, *fields) if self._checked.get(field.name) != revision]

    async def is_validated(self, revision: int) -> bool:
        """True if a row of this revision was validated before it was stored. All clients that do so create `@forms`."""
        if not self._first_validated and self._last_unvalidated < revision < UNCOMMITTED:
            listing = await self._client.get_prefix(self._forms_key)
            self._first_validated = listing.kvs[0].create_revision if listing.kvs else 0
            self._last_unvalidated = listing.revision
        return revision >= (self._first_validated or UNCOMMITTED)

    async def stored(self, t: RowTransaction, declared: IndexSchema) -> IndexSchema:
        """An index as the schema has it, or else as it is declared."""
        return (await self.schema(t)).indexes.get(declared.name, declared)

    async def store(self, t: RowTransaction, name: str, index: IndexSchema | None) -> None:
        """Replace an index in the schema. None removes it."""
        schema = await self.schema(t)
        indexes = dict(schema.indexes)
        if index is None:
            del indexes[name]
        else:
            indexes[name] = index
        t.set(self._schema_key, msgspec.json.encode(replace(schema, indexes=indexes)))

    async def is_ready(self, t: RowTransaction, index: IndexSchema) -> bool:
        """True if a declared index is complete."""
        stored = await self.stored(t, index)
        is_comparable = stored.state != "dropping" and stored.fields != index.fields
        if is_comparable and signature(stored.fields) != signature(index.fields):
            raise Refused(
                f"{self.name} has an index of {signature(stored.fields)}, not of {signature(index.fields)}: "
                "remove it with drop_index() first"
            )
        return stored.state == "ready"

    async def is_needless(self, t: RowTransaction, index: IndexSchema) -> bool:
        """True if an index is not complete, but there are no rows to find.

        A reader must not build it then. After a lost disk, its write would make the empty database refuse a restore.
        """
        return not await self.is_ready(t, index) and not (await next_step(t, self.row_prefix, None, 1))[0]

    # ---- Writes of rows ----------------------------------------------------------------------------------------------

    async def load_for_write(self, t: RowTransaction, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Fetch all that `write_row` probably reads for these keys and rows, except for a transaction's later `put`."""
        if self._forms_key in t.pairs and len(rows) == 1:
            return
        keys = [self._schema_key, self._forms_key]
        for key, row in rows:
            keys.append(self.row_prefix + key)
            for index in self.declared:
                if index.unique and row is not None:
                    with suppress(ValueError):  # `write_row` raises it.
                        keys += sorted(self.entries(index, key, row))
        keys = [key for key in keys if key not in t.pairs and key not in t.writes]
        for first in range(0, len(keys), TXN_OPERATIONS):
            await t.load(keys[first : first + TXN_OPERATIONS])

    async def load_for_lookup(self, t: RowTransaction, entries: PairScan, count: int) -> None:
        """Fetch the first entries, their rows and the schema: with one request if the server maps ranges, or two."""
        t.load_with_first_read(self.row_prefix, self._schema_key)
        first = await entries.peek(count)
        await t.load([self._schema_key, *(self.row_prefix + pair.value for pair in first)])

    async def checked_schema(self, t: Changes) -> Schema:
        """The stored schema. Raises Refused unless this class may write rows for it."""
        schema = await self.schema(t)
        await self.check_forms(t, schema.indexed)
        return schema

    async def assumable_schema(self, t: RowTransaction) -> SchemaPairs | None:
        """The schema that later writes may assume. None: it is new, or they must build an index or check its forms."""
        pairs = {}
        for key in (self._schema_key, self._forms_key):
            if key in t.writes or (pair := t.pairs.get(key)) is None:
                return None
            pairs[key] = pair
        for index in self.declared:
            if not await self.is_ready(t, index):
                return None
        return None if self._unchecked(t, (await self.schema(t)).indexed) else pairs

    async def write_row(self, t: Changes, key: bytes, row: bytes | None, schema: Schema | None = None) -> None:
        """Put or delete (None) a row with its entries. After an error, the transaction has none of these writes.

        `schema`: the result of `checked_schema`, if the caller has it.
        """
        schema = schema or await self.checked_schema(t)
        if row is not None and schema is not self._enforcing:
            indexes = [*self.declared, *[index for index in schema.indexes.values() if index.state == "ready"]]
            require_enforced(self._type, [self.key, *[index.fields for index in indexes if index.unique]])
            self._enforcing = schema
        await self._write(t, schema, key, row)

    async def _write(self, t: Changes, schema: Schema, key: bytes, row: bytes | None) -> None:
        for name, value in (await self.writes_of(t, schema, key, row)).items():
            t.set(name, value)

    async def writes_of(self, t: Values, schema: Schema, key: bytes, row: bytes | None) -> dict[bytes, bytes | None]:
        """The writes that put or delete (None) a row. Raises AlreadyExists or ValueError."""
        writes = {self.row_prefix + key: row}
        if await t.value(self._forms_key) is None:
            writes[self._forms_key] = b"{}"
        if await t.value(self._schema_key) is None:
            writes[self._schema_key] = msgspec.json.encode(schema)
        return writes | await self.changed_entries(t, schema.in_use, key, row)

    async def decode(self, t: Values, key: bytes, data: bytes) -> tuple[Any, bytes]:
        """See `RowType.decode`."""
        return self._type.decode(key, data, (await self.schema(t)).indexed)

    async def complete_row(self, t: RowTransaction, key: bytes, chosen: Mapping[bytes, bytes] = {}) -> bytes | None:
        """Store the computed defaults that a row lacks. Returns its JSON; None if it is missing or does not fit.

        `chosen`: the result for the JSON that a reader has seen.
        """
        if (data := await t.value(key)) is None:
            return None
        try:
            completed = chosen.get(data) or (await self.decode(t, key, data))[1]
        except ValueError:
            return None
        if completed != data:
            await self._write(t, await self.checked_schema(t), key.removeprefix(self.row_prefix), completed)
        return completed
