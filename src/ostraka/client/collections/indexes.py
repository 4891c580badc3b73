"""The indexes of a collection: their stored schema, their entries, and the steps that build and remove them.

Each transaction that writes a row reads the schema, and updates all indexes in it from the row's JSON. So a program
also updates indexes that it has not declared, and a write that has missed a new index has a conflict.

Follows:  Chrysafis et al., SIGMOD '19, "FoundationDB Record Layer", §6, for building an index online.
Evidence: tests/client/collections/test_collections.py, tests/simulation/programs/transaction_programs.py.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import product
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from ostraka.client.collections.keys import KeyField, encode_key, field_values, is_incomplete, key_as_text, lacks_field
from ostraka.client.collections.ranges import PairScan
from ostraka.client.collections.row_types import RowType
from ostraka.client.collections.search_fields import Unsearchable
from ostraka.client.results import KeyValue
from ostraka.client.transactions import UNCOMMITTED, AsyncTransaction
from ostraka.errors import AlreadyExists, Refused
from ostraka.model import key_layouts

if TYPE_CHECKING:
    from ostraka.client.asynchronous import AsyncClient

STEP_ROWS = 100  # Rows whose entries one transaction adds to a new index, or removes.
SAMPLE_ROWS: Final = 10  # Rows with which a program compares the serializers of its class.
STEP_BYTES: Final = 256 << 10  # Bytes after which such a transaction takes no further rows.
MAX_ROW_ENTRIES: Final = 5000  # Entries of one row in one index. A transaction must be able to replace them all.
MAX_ROW_ENTRY_BYTES: Final = 512 << 10  # Their total size.
TXN_OPERATIONS: Final = 128  # Keys in one `Txn`: the default of --max-txn-ops.


class IndexSchema(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An index. Writes update it unless it is dropping, and reads use it only if it is ready."""

    fields: tuple[KeyField, ...]
    unique: bool
    state: Literal["building", "ready", "dropping"] = "building"

    @property
    def name(self) -> str:
        return ",".join([field.name for field in self.fields]) + (":unique" if self.unique else "")

    @property
    def has_path(self) -> bool:
        """True if each incomplete row has a mark, since all clients that know paths write them."""
        return any(field.path for field in self.fields)


class Schema(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The stored description of a collection."""

    key: tuple[KeyField, ...]
    indexes: Mapping[str, IndexSchema] = {}

    @property
    def indexed(self) -> list[KeyField]:
        """The fields of all indexes that are in use, with the defaults that they had when they were added."""
        return [field for index in self.indexes.values() if index.state != "dropping" for field in index.fields]


SchemaPairs = Mapping[bytes, KeyValue]
"""The stored pairs that describe a collection. A class may write rows as long as they are unchanged."""


class Unrepairable(NamedTuple):
    """The number of entries with a prefix at a revision, if no lookup can move any of them to a default."""

    entries: int = 0
    revision: int = 0


class Values(Protocol):
    """The stored values on which the writes of a row depend. Usually, a transaction reads them."""

    async def _value(self, key: bytes) -> bytes | None: ...


class Changes(Values, Protocol):
    """The reads and writes of a change of rows: a transaction, or the assumptions of a guarded write."""

    def _revision_of(self, key: bytes) -> int: ...
    def _set(self, key: bytes, value: bytes | None) -> None: ...


class IndexEntries:
    """The entries that the rows of one collection need. They follow from a row's JSON, without its class."""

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
        if (stored := await t._value(self.row_prefix + key)) is not None:
            with suppress(ValueError):
                before = self._document(key, stored)
        for index in indexes:
            new = set() if document is None else self._entries(index, key, document)
            try:
                old = set() if before is None else self._entries(index, key, before)
            except ValueError:
                old = set()
            if document is not None and is_incomplete(document, index.fields):
                writes[self.marks_of(index) + key] = key
            elif before is not None and is_incomplete(before, index.fields):
                writes[self.marks_of(index) + key] = None
            if old != new:
                writes |= await self._replaced_entries(t, index, key, sorted(old - new), sorted(new - old))
        return writes

    async def _replaced_entries(
        self, t: Values, index: IndexSchema, key: bytes, removed: list[bytes], added: list[bytes]
    ) -> dict[bytes, bytes | None]:
        writes: dict[bytes, bytes | None] = {}
        if (len(removed) > 1 or len(added) > 1) and isinstance(t, AsyncTransaction):
            await read_all(t, [*(() if index.state == "ready" else removed), *(added if index.unique else ())])
        for entry in removed:
            # In an incomplete unique index, the entry may belong to another row with the same values.
            if index.state == "ready" or await t._value(entry) == key:
                writes[entry] = None
        for entry in added:
            if index.unique:
                await self._require_unused(t, index, entry, key)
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
            if len(entries) > 1 and (len(entries) > MAX_ROW_ENTRIES or _size(entries, key) > MAX_ROW_ENTRY_BYTES):
                raise ValueError(
                    f"it has {len(entries)} values for the index {index.name}, whose entries take "
                    f"{_size(entries, key) >> 10} KiB, but the limits are {MAX_ROW_ENTRIES} and "
                    f"{MAX_ROW_ENTRY_BYTES >> 10} KiB: store the items as the rows of another collection"
                )
        except ValueError as error:
            raise ValueError(f"the row {self.row_prefix + key!r}: {error}") from None
        return entries

    async def _require_unused(self, t: Values, index: IndexSchema, entry: bytes, key: bytes) -> None:
        if (owner := await t._value(entry)) is not None and owner != key:
            fields = " and ".join(self._field_names.get(field.name, field.name) for field in index.fields)
            raise AlreadyExists(
                f"the rows {key_as_text(owner)} and {key_as_text(key)} of {self.name} can't have the same {fields}"
            )


class Indexes(IndexEntries):
    """The indexes of one collection. `declared`: those that this program uses."""

    def __init__(self, client: AsyncClient, name: str, row_type: RowType[Any], declared: Sequence[IndexSchema]) -> None:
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
        self.declared: Final = declared
        self.unrepairable: Final[dict[object, Unrepairable]] = {}  # See `RowReader.complete_index`.

    def _progress_key(self, index: IndexSchema) -> bytes:
        """The key with the last row that a build has reached. In the schema, each step would abort all writers."""
        return self.name.encode() + key_layouts.INDEX_PROGRESS + index.name.encode()

    # ---- The schema --------------------------------------------------------------------------------------------------

    async def schema(self, t: Values) -> Schema:
        """The stored schema. Raises Refused if it has another key."""
        data = await t._value(self._schema_key)
        known_data, known = self._parsed
        if data == known_data:
            return known
        try:
            schema = Schema(self.key) if data is None else msgspec.json.decode(data, type=Schema)
        except msgspec.DecodeError as error:
            raise Refused(f"{self.name}/@schema is damaged, or needs a newer client: {error}") from None
        if _signature(schema.key) != _signature(self.key):
            raise Refused(
                f"the collection {self.name} has the key {_signature(schema.key)}, not {_signature(self.key)}: "
                "to change it, copy the rows to a collection with another name"
            )
        self._parsed = data, schema
        return schema

    async def schema_revision(self, t: Changes) -> int:
        """The revision of the schema's last change."""
        await t._value(self._schema_key)
        return t._revision_of(self._schema_key)

    @property
    def is_key_checked(self) -> bool:
        """True if the key is known to have its stored form, which never changes."""
        return all(field.name in self._checked and field.name not in self._unsearchable for field in self.key)

    async def check_forms(self, t: Changes, fields: Sequence[KeyField] = ()) -> None:
        """Raise Refused if the class serializes the key or these fields in another way than the first rows."""
        await self.schema(t)
        revision = t._revision_of(self._schema_key)
        names = self._unchecked(t, fields)
        if names and revision:
            # In the program's transaction, this read would cause conflicts.
            async with self._client.transaction() as own:
                pairs, is_last = await next_step(own, self.row_prefix, None, SAMPLE_ROWS)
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
        revision = t._revision_of(self._schema_key)  # A new serializer needs a new index, and so a new schema.
        return [field.name for field in (*self.key, *fields) if self._checked.get(field.name) != revision]

    async def is_validated(self, revision: int) -> bool:
        """True if a row of this revision was validated before it was stored. All clients that do so create `@forms`."""
        if not self._first_validated and self._last_unvalidated < revision < UNCOMMITTED:
            listing = await self._client.get_prefix(self._forms_key)
            self._first_validated = listing.kvs[0].create_revision if listing.kvs else 0
            self._last_unvalidated = listing.revision
        return revision >= (self._first_validated or UNCOMMITTED)

    async def stored(self, t: AsyncTransaction, declared: IndexSchema) -> IndexSchema:
        """An index as the schema has it, or else as it is declared."""
        return (await self.schema(t)).indexes.get(declared.name, declared)

    async def _store(self, t: AsyncTransaction, name: str, index: IndexSchema | None) -> None:
        """Replace an index in the schema. None removes it."""
        schema = await self.schema(t)
        indexes = dict(schema.indexes)
        if index is None:
            del indexes[name]
        else:
            indexes[name] = index
        t._set(self._schema_key, msgspec.json.encode(replace(schema, indexes=indexes)))

    async def is_ready(self, t: AsyncTransaction, index: IndexSchema) -> bool:
        """True if a declared index is complete."""
        stored = await self.stored(t, index)
        is_comparable = stored.state != "dropping" and stored.fields != index.fields
        if is_comparable and _signature(stored.fields) != _signature(index.fields):
            raise Refused(
                f"{self.name} has an index of {_signature(stored.fields)}, not of {_signature(index.fields)}: "
                "remove it with drop_index() first"
            )
        return stored.state == "ready"

    async def is_needless(self, t: AsyncTransaction, index: IndexSchema) -> bool:
        """True if an index is not complete, but there are no rows to find.

        A reader must not build it then. After a lost disk, its write would make the empty database refuse a restore.
        """
        return not await self.is_ready(t, index) and not (await next_step(t, self.row_prefix, None, 1))[0]

    # ---- Writes of rows ----------------------------------------------------------------------------------------------

    async def load_for_write(self, t: AsyncTransaction, rows: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Fetch all that `write_row` probably reads for these keys and rows, except for a transaction's later `put`."""
        if self._forms_key in t._pairs and len(rows) == 1:
            return
        keys = [self._schema_key, self._forms_key]
        for key, row in rows:
            keys.append(self.row_prefix + key)
            for index in self.declared:
                if index.unique and row is not None:
                    with suppress(ValueError):  # `write_row` raises it.
                        keys += sorted(self.entries(index, key, row))
        keys = [key for key in keys if key not in t._pairs and key not in t._writes]
        for first in range(0, len(keys), TXN_OPERATIONS):
            await t._load(keys[first : first + TXN_OPERATIONS])

    async def load_for_lookup(self, t: AsyncTransaction, entries: PairScan, count: int) -> None:
        """Fetch the first entries, their rows and the schema: with one request if the server maps ranges, or two."""
        t._load_with_first_read(self.row_prefix, self._schema_key)
        first = await entries.peek(count)
        await t._load([self._schema_key, *(self.row_prefix + pair.value for pair in first)])

    async def checked_schema(self, t: Changes) -> Schema:
        """The stored schema. Raises Refused unless this class may write rows for it."""
        schema = await self.schema(t)
        await self.check_forms(t, schema.indexed)
        return schema

    async def lasting(self, t: AsyncTransaction) -> SchemaPairs | None:
        """The schema that later writes may assume. None: it is new, or they must build an index or check its forms."""
        pairs = {}
        for key in (self._schema_key, self._forms_key):
            if key in t._writes or (pair := t._pairs.get(key)) is None:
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
        writes = await self.writes_of(t, schema or await self.checked_schema(t), key, row)
        for name, value in writes.items():
            t._set(name, value)

    async def writes_of(self, t: Values, schema: Schema, key: bytes, row: bytes | None) -> dict[bytes, bytes | None]:
        """The writes that put or delete (None) a row. Raises AlreadyExists or ValueError."""
        writes = {self.row_prefix + key: row}
        if await t._value(self._forms_key) is None:
            writes[self._forms_key] = b"{}"
        if await t._value(self._schema_key) is None:
            writes[self._schema_key] = msgspec.json.encode(schema)
        in_use = [index for index in schema.indexes.values() if index.state != "dropping"]
        return writes | await self.changed_entries(t, in_use, key, row)

    async def decode(self, t: Values, key: bytes, data: bytes) -> tuple[Any, bytes]:
        """See `RowType.decode`."""
        return self._type.decode(key, data, (await self.schema(t)).indexed)

    async def complete_row(self, t: AsyncTransaction, key: bytes, chosen: Mapping[bytes, bytes] = {}) -> bytes | None:
        """Store the computed defaults that a row lacks. Returns its JSON; None if it is missing or does not fit.

        `chosen`: the result for the JSON that a reader has seen.
        """
        if (data := await t._value(key)) is None:
            return None
        try:
            completed = chosen.get(data) or (await self.decode(t, key, data))[1]
        except ValueError:
            return None
        if completed != data:
            await self.write_row(t, key.removeprefix(self.row_prefix), completed)
        return completed

    # ---- Building and removing ---------------------------------------------------------------------------------------

    async def build_step(self, t: AsyncTransaction, declared: IndexSchema) -> bool:
        """Do the next step for an index that is not complete. Returns True if it is complete now."""
        if await self.is_ready(t, declared):
            return True
        if not await self.drop_step(t, declared.name):
            return False
        index = (await self.schema(t)).indexes.get(declared.name)
        await self.check_forms(t, declared.fields)
        if index is None:
            await self._store(t, declared.name, index := declared)
        progress = self._progress_key(index)
        rows, is_complete = await next_step(t, self.row_prefix, await t._value(progress))
        try:
            count = await self._add_entries(t, index, rows)
        except (AlreadyExists, ValueError) as error:
            raise Refused(
                f"the index {index.name} can't be built: {error}; correct this through a collection that does not "
                "declare the index, or remove the index with drop_index()"
            ) from None
        is_complete = is_complete and count == len(rows)
        t._set(progress, None if is_complete else rows[count - 1].key)
        if is_complete:
            await self._store(t, index.name, replace(index, state="ready"))
        return is_complete

    async def _add_entries(self, t: AsyncTransaction, index: IndexSchema, rows: Sequence[KeyValue]) -> int:
        """Add the entries of the first rows, as many as fit one step. Returns the number of these rows."""
        added: list[tuple[bytes, bytes]] = []
        count = size = 0
        for row in rows:
            key, data = row.key.removeprefix(self.row_prefix), row.value
            if lacks_field(data, index.fields):
                data = await self.complete_row(t, row.key) or data
                if index.has_path and lacks_field(data, index.fields):
                    t._set(self.marks_of(index) + key, key)
            entries = self.entries(index, key, data)
            size += _size(entries, key)
            if count and size > STEP_BYTES:
                break
            added += [(entry, key) for entry in sorted(entries)]
            count += 1
        if index.unique:
            await read_all(t, [entry for entry, _ in added])
        for entry, key in added:
            if index.unique:
                await self._require_unused(t, index, entry, key)
            t._set(entry, key)
        return count

    async def begin_drop(self, t: AsyncTransaction, name: str) -> None:
        """End the use and the updates of an index, if it exists."""
        if (index := (await self.schema(t)).indexes.get(name)) is not None:
            await self._store(t, name, replace(index, state="dropping"))
            t._set(self._progress_key(index), None)

    async def drop_step(self, t: AsyncTransaction, name: str) -> bool:
        """Remove some entries of an index that is dropping. Returns True if nothing is left to remove."""
        index = (await self.schema(t)).indexes.get(name)
        if index is None or index.state != "dropping":
            return True
        progress = self._progress_key(index)
        after = await t._value(progress)
        for prefix in (self.marks_of(index), self.prefix_of(index)):  # In the order of their keys.
            pairs, is_last = await next_step(t, prefix, after)
            for pair in pairs:
                t._set(pair.key, None)
            if not is_last:
                t._set(progress, pairs[-1].key)
                return False
        t._set(progress, None)
        await self._store(t, name, None)
        return True


async def next_step(
    t: AsyncTransaction, prefix: bytes, after: bytes | None, count: int = 0
) -> tuple[list[KeyValue], bool]:
    """The pairs for one step of a long change, and True if it is the last step. `count`: by default `STEP_ROWS`."""
    count, size = count or STEP_ROWS, 0
    pairs: list[KeyValue] = []
    async for pair in t.scan(prefix=prefix, after=after, page=count):
        if pair.key not in t._writes:
            t._pairs[pair.key] = pair  # It need not be read again.
        pairs.append(pair)
        size += len(pair.value)
        if len(pairs) == count or size >= STEP_BYTES:
            return pairs, False
    return pairs, True


async def read_all(t: AsyncTransaction, keys: Sequence[bytes]) -> None:
    """Read keys with few requests, for later calls of `_value`."""
    keys = [key for key in dict.fromkeys(keys) if key not in t._pairs and key not in t._writes]
    for first in range(0, len(keys), TXN_OPERATIONS):
        some = keys[first : first + TXN_OPERATIONS]
        t._pairs.update(zip(some, await t._get_all(some), strict=True))


def _size(entries: set[bytes], key: bytes) -> int:
    """The bytes of a row's entries, with their values."""
    return sum(map(len, entries)) + len(entries) * len(key)


def _signature(fields: Sequence[KeyField]) -> str:
    return ", ".join(f"{_path_as_text(field) if field.path else field.name} ({field.kind})" for field in fields)


def _path_as_text(field: KeyField) -> str:
    """Such as `lines[].sku`, or `labels["color"]` for an optional step."""
    steps = ((f'["{step.name}"]' if step.optional else f".{step.name}") + "[]" * step.lists for step in field.path)
    return "".join(steps).removeprefix(".")
