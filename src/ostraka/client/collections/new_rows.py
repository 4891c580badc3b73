"""`insert` with one request.

The schema hardly ever changes, and a new row's key and unique values are nearly always unused. So an insert assumes
that instead of reading it, and sends a `Txn` that compares each key which a transaction would have read. If the cluster
refuses it, nothing has happened, and an ordinary transaction finds the reason.

A database that replaces another one may have another schema at the same revision. But it knows none of the earlier
sessions. So only the first insert of each session compares the schema's value, which would double the size of the log.

Evidence: tests/client/collections/test_collection_requests.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ostraka.api import etcd
from ostraka.client import outside_writes
from ostraka.client.collections.indexes import TXN_OPERATIONS, CheckedSchema, Indexes
from ostraka.errors import Conflict, OutcomeUnknown, Refused

if TYPE_CHECKING:
    from ostraka.client.asynchronous import AsyncClient


class _Assumptions:
    """Implements `Values` without a request. All keys are missing, except for those of the schema."""

    def __init__(self, checked: CheckedSchema) -> None:
        self._pairs: Final = checked.pairs
        self._read: Final[dict[bytes, None]] = {}

    async def _value(self, key: bytes) -> bytes | None:
        self._read[key] = None
        return self._pairs[key].value if key in self._pairs else None

    def add_comparisons(self, request: etcd.TxnRequest, with_values: bool) -> None:
        """Let a request succeed only if all values that were read are right."""
        for key in self._read:
            pair = self._pairs.get(key)
            request.compare.add(key=key, target="MOD", mod_revision=0 if pair is None else pair.mod_revision)
            if pair is not None and with_values:
                request.compare.add(key=key, target="VALUE", value=pair.value)


class NewRows:
    """The inserts of one collection, outside of the program's transactions."""

    def __init__(self, client: AsyncClient, indexes: Indexes) -> None:
        self._client: Final = client
        self._indexes: Final = indexes
        self.assumed: CheckedSchema | None = None
        """The schema of the last successful insert. A failure clears it, so repeated failures cost no extra request."""
        self._compared: Final[dict[int, CheckedSchema]] = {}  # For each session, the schema whose values it has found.

    async def try_insert(self, key: bytes, row: bytes) -> bool:
        """Add a row with one request. False: it was not added, and never will be by this call."""
        if (checked := self.assumed) is None:
            return False
        is_added = False
        try:
            is_added = await self._insert(checked, key, row)
        except (Refused, Conflict) as error:
            if isinstance(error.__cause__, OutcomeUnknown):
                # An earlier attempt may have added the row. A transaction would take it for that of another caller.
                raise error.__cause__ from None
        finally:
            if not is_added:
                self.assumed = None
                self._compared.clear()
        return is_added

    async def _insert(self, checked: CheckedSchema, key: bytes, row: bytes) -> bool:
        assumptions = _Assumptions(checked)
        await assumptions._value(self._indexes.row_prefix + key)  # The row must be missing, also without an index.
        try:
            writes = await self._indexes.writes_of(assumptions, checked.schema, key, row)
        except ValueError:  # The index that refuses this row may be gone.
            return False
        if len(writes) > TXN_OPERATIONS:  # A long list. Only a transaction has no such limit.
            return False
        sessions: list[int] = []

        def request_in(session: int) -> etcd.TxnRequest:
            sessions.append(session)
            request = etcd.TxnRequest()
            assumptions.add_comparisons(request, with_values=not session or self._compared.get(session) is not checked)
            for name, value in writes.items():
                assert value is not None, "a new row replaces no entries"
                put = request.success.add().request_put
                put.key = name
                put.value = value
            return request

        reply = await self._client._commit_sessions.txn(request_in)
        if reply.succeeded:
            self._compared[sessions[-1]] = checked
            outside_writes.record(self._client._calls, writes, reply.header.revision)
        return bool(reply.succeeded)
