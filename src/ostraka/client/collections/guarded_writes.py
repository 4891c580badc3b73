"""The write of one row without a transaction: at most one read, and one guarded `Txn`.

The schema hardly ever changes, and a row's new unique values are nearly always unused, as is the key of an insert. So
a write assumes that instead of reading it, and sends a `Txn` that compares each key which a transaction would have
read. If the cluster refuses it, nothing has happened, and the same change runs again in an ordinary transaction.

A database that replaces another one may have another schema at the same revision. But it knows none of the earlier
sessions. So only the first write of each session compares the schema's value, which would double the size of the log.

This code runs inline: see `connections.inline`. All that it keeps between calls are hints.

Only the ordinary transaction can raise `AlreadyExists`. A hot row takes one at once, to wait for its reservation.

Evidence: tests/client/collections/test_collection_requests.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from ostraka.api import etcd
from ostraka.client import outside_writes
from ostraka.client.collections.entries import Changes
from ostraka.client.collections.schema import SchemaPairs
from ostraka.client.collections.steps import TXN_OPERATIONS
from ostraka.client.kv import TXN
from ostraka.client.layers import LayerClient, calls_of, commit_sessions_of
from ostraka.client.results import KeyValue
from ostraka.client.transactions import Result
from ostraka.errors import Conflict, OutcomeUnknown, Refused


class _Assumptions:
    """Implements `Changes` without a request. All keys are missing, except for those of the schema, and one row."""

    def __init__(self, schema: SchemaPairs, row: KeyValue | None) -> None:
        self.schema: Final = schema
        self._pairs: Final = schema if row is None else {**schema, row.key: row}
        self.reads: Final[dict[bytes, KeyValue | None]] = {}
        self.writes: Final[dict[bytes, bytes | None]] = {}

    async def value(self, key: bytes) -> bytes | None:
        assert not self.writes, "a change of one row reads before it writes"
        pair = self.reads[key] = self._pairs.get(key)
        return None if pair is None else pair.value

    def revision_of(self, key: bytes) -> int:
        return 0 if (pair := self.reads[key]) is None else pair.mod_revision

    def set(self, key: bytes, value: bytes | None) -> None:
        self.writes[key] = value

    def request(self, with_schema_values: bool) -> etcd.TxnRequest:
        """A request that makes the writes, and succeeds only if all values that were read are right."""
        request = etcd.TxnRequest()
        for key, pair in self.reads.items():
            request.compare.add(key=key, target="MOD", mod_revision=0 if pair is None else pair.mod_revision)
        for key, pair in self.schema.items() if with_schema_values else ():
            request.compare.add(key=key, target="VALUE", value=pair.value)
        for key, value in self.writes.items():
            if value is None:
                request.success.add().request_delete_range.key = key
            else:
                put = request.success.add().request_put
                put.key = key
                put.value = value
        return request


class GuardedWrites:
    """The writes of single rows in one collection, outside of the program's transactions."""

    def __init__(self, client: LayerClient) -> None:
        self._client: Final = client
        self._calls: Final = calls_of(client)
        self._sessions: Final = commit_sessions_of(client)
        self.assumed: SchemaPairs | None = None
        """The schema of the last successful write. A failure clears it, so repeated failures cost no extra request."""
        self._compared: Final[dict[int, SchemaPairs]] = {}  # For each session, the schema whose values it has found.
        self._running: Final[set[bytes]] = set()  # The keys of the pending attempts.

    async def attempt(
        self, change: Callable[[Changes], Awaitable[Result]], key: bytes, is_new: bool
    ) -> tuple[Result] | None:
        """Run a change of the row with this key, and return its result. None: only a transaction can decide.

        Then nothing was written, and never will be by this call. `is_new`: assume that the row is missing.
        """
        # The writers of a contended row wait in order, which needs the reservation of a transaction.
        if (schema := self.assumed) is None or key in self._running or key in self._sessions.hot_keys:
            return None
        try:
            self._running.add(key)
            return await self._run(change, _Assumptions(schema, None if is_new else await self._client.get(key)))
        finally:
            self._running.discard(key)

    async def _run(
        self, change: Callable[[Changes], Awaitable[Result]], assumptions: _Assumptions
    ) -> tuple[Result] | None:
        try:
            result = await change(assumptions)
        except Exception:
            if await self._are_right(assumptions):  # For example, the index that refuses this row may be gone.
                raise
        else:
            if max(len(assumptions.reads), len(assumptions.writes)) > TXN_OPERATIONS:
                return None  # A long list. Only a transaction has no such limit.
            if await (self._commit(assumptions) if assumptions.writes else self._are_right(assumptions)):
                return (result,)
        self.assumed = None
        self._compared.clear()
        return None

    async def _are_right(self, assumptions: _Assumptions) -> bool:
        """Check the assumptions of a change that writes nothing."""
        assert not assumptions.writes
        try:
            reply = await self._calls.unary(TXN, assumptions.request(with_schema_values=True), writes=False)
        except (Refused, Conflict):
            return False
        return bool(reply.succeeded)

    async def _commit(self, assumptions: _Assumptions) -> bool:
        sessions: list[int] = []

        def request_in(session: int) -> etcd.TxnRequest:
            sessions.append(session)
            return assumptions.request(not session or self._compared.get(session) != assumptions.schema)

        try:
            reply = await self._sessions.txn(request_in)
        except (Refused, Conflict) as error:
            if isinstance(error.__cause__, OutcomeUnknown):
                # An earlier attempt may have changed the row. A transaction would take that for another caller's work.
                raise error.__cause__ from None
            return False
        if reply.succeeded:
            self._compared[sessions[-1]] = assumptions.schema
            outside_writes.record(self._calls, assumptions.writes, reply.header.revision)
        return bool(reply.succeeded)
