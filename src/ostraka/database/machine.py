"""The database as a state machine: it applies log entries to a table, and returns replies and changes.

All state is in the table. Its `Context` caches sessions, leases, users, the row `z` and the digest's sums. It is
loaded again when the database gets another table. `layout` declares all kinds of rows.

An entry is applied by the rules of its command version, so that a stored log keeps its meaning: see `features`.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from typing import Final

import msgspec

from ostraka.database import error_messages, mvcc
from ostraka.database.cluster import lineage, members
from ostraka.database.commands import (
    COMMAND_VERSION,
    CallObjects,
    Failure,
    ForUser,
    RegisterSession,
    SessionBegun,
    decode_command,
    decode_strictly,
    encode,
)
from ostraka.database.execution import cluster, consents, handlers, leases, queries, revisions, signed
from ostraka.database.execution.context import Context
from ostraka.database.execution.context import MakeApplication as MakeApplication
from ostraka.database.execution.declarations import Affects, affecting
from ostraka.database.features import Feature
from ostraka.database.results import ResultBudget
from ostraka.database.sessions import reply_and_user
from ostraka.database.state import STATE_KEY
from ostraka.model.machine import Outcome, Query, QueryResult, Table
from ostraka.model.pieces import digest_of_pieces
from ostraka.model.requests import KEY_BYTES, Entry, Kind, Members, Request, unpack

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeDecodeError)
_UNKNOWN_COMMAND: Final = encode(error_messages.UNKNOWN_COMMAND)
REPEATED_AFTER_LOGIN: Final = {encode(error_messages.USER_EMPTY), encode(error_messages.AUTH_OLD_REVISION)}
"""Refusals after which the member or the client repeats the request under its old number. So a session keeps none."""
_NOT_KEPT: Final = {*REPEATED_AFTER_LOGIN, encode(error_messages.CODE_CHANGES)}
_REPLY_DISCARDED: Final = encode(error_messages.REPLY_DISCARDED)
_RESULTS_OMITTED: Final = encode(error_messages.RESULTS_OMITTED)
_REPLY_OF_ANOTHER_USER: Final = encode(error_messages.REPLY_OF_ANOTHER_USER)
_IN_LINEAGE: Final = affecting(Affects.LINEAGE)
# Compiled code reads a constant of its own module much faster than an imported name.
_decode_strictly: Final = decode_strictly
_encode: Final = encode


class Database:
    """A `model.machine.Machine` with etcd's semantics. Raises NewerFormat if the cluster's version is newer."""

    version = COMMAND_VERSION

    def __init__(self, table: Table, byzantine: bool = False, make_application: MakeApplication | None = None) -> None:
        """Load the state from this table, which may be empty. Raises `msgspec.DecodeError` if its rows are damaged.

        `byzantine`: members may lie (PBFT): see `execution.byzantine`.
        `make_application`: None if no program embeds this member.
        """
        self._byzantine = byzantine
        self._make_application = make_application
        self.load(table)

    def load(self, table: Table) -> None:
        """Replace everything in memory by the state in this table."""
        self._context = Context(table, self.version, self._byzantine, self._make_application)
        self._tracked = self._context.tracked
        handlers.choose(self._context)

    def _context_of(self, table: Table) -> Context:
        if table is not self._context.table:
            self.load(table)
        return self._context

    def apply(self, entry: Entry, table: Table, awaited: Container[int] | None = None) -> Outcome:
        """Execute the entry. Errors in a client's request are replies, never exceptions.

        A batch that can't be decoded has no replies. This is the same on all replicas.
        """
        context = self._context_of(table)
        if entry.members is not None:
            self._take_members(entry.members, entry.kind is Kind.MEMBERS)
        before = encode(context.state)
        context.index, context.position, context.changes, context.now = entry.index, 0, [], entry.stamp
        context.notices, context.epoch = [], entry.epoch
        context.leases.clock.epoch = entry.epoch
        context.sessions.now = context.sessions.time_at(entry.stamp)
        context.indexed_changes = 0
        context.take_efforts()
        context.budget = budget = ResultBudget(context.state.knows(Feature.RESULT_LIMITS))
        replies: list[list[bytes]] = []
        for batch in entry.batches:
            try:
                requests = unpack(batch.requests)
            except UNDECODABLE:
                requests = ()
            context.origin, budget.awaited = batch.origin, awaited is None or len(replies) in awaited
            replies.append([self._execute_once(request) for request in requests])
        if context.needs_consent():
            context.consent.save_members()
            context.sessions.sweep(entry.index)
        context.sessions.save()
        if context.notices or context.members_changed:
            lineage.extend(
                context.tracked, entry, [notice for notice in context.notices if type(notice) in _IN_LINEAGE]
            )
        if context.application is not None:
            context.application.end_entry(entry.index, context.state.cluster_version)
        if context.state.sweep_from is not None:
            revisions.sweep(context, revisions.SWEEP_CHANGES_PER_ENTRY)
        leases.follow_keys(context)
        if (after := encode(context.state)) != before:
            context.tracked.put(STATE_KEY, after)
        moved, context.members_changed = context.members_changed, False
        changes, context.changes = context.changes, []  # Freeing them is faster while they are in the CPU's cache.
        deletions = context.deletions
        if context.indexes is not None:
            context.indexes.note_changes(changes[context.indexed_changes :])
            context.indexes.note_removed(deletions.removed, context.state.revision)
        if not (deletions.begun or deletions.removed):
            return Outcome(replies, changes, moved, context.notices, (), (), context.take_efforts())
        outcome = Outcome(
            replies, changes, moved, context.notices, deletions.begun, deletions.removed, context.take_efforts()
        )
        deletions.begun, deletions.removed, deletions.removed_from = [], [], []
        return outcome

    def _take_members(self, current: Members, are_new: bool) -> None:
        context = self._context
        context.consent.members = current
        if are_new:
            members.apply_configuration(context.tracked, current)
            context.members_changed = True
            cluster.remove_alarms_of_former_members(context, current.everyone())
            if context.lists_consents():
                consents.after_new_members(context)
            if context.state.knows(Feature.PROMPT_ALARM_ENDS):  # Older logs store it with the next change.
                context.tracked.put(STATE_KEY, encode(context.state))
            handlers.choose(context)

    def read(self, query: Query[QueryResult], table: Table) -> QueryResult:
        """Answer a query from the applied state: see `queries.answer`."""
        result: QueryResult = queries.answer(self._context_of(table), query)
        return result

    def digest(self, table: Table) -> bytes:
        """The digest of all replicated state: 32 bytes."""
        return digest_of_pieces(self.pieces(table))

    def pieces(self, table: Table) -> bytes:
        """The pieces of the replicated state, with their digests: see `database.digest`."""
        return self._context_of(table).digest.pieces()

    def update_pieces(self, table: Table) -> Iterator[None]:
        """Prepare the next call of `pieces` in steps."""
        return self._context_of(table).digest.update()

    def rebuild_indexes(self, table: Table) -> Iterator[None]:
        """Rebuild the rows that the digest leaves out."""
        yield from mvcc.rebuild_indexes(table)
        self.load(table)
        yield from self._context.deletions.rebuild_copies()

    def _execute_once(self, request: Request) -> bytes:
        """Execute a request, or return the stored reply if its session has executed it before."""
        context = self._context
        context.position += 1
        is_signed = len(request.signature) > 0
        if is_signed and context.needs_consent():
            return signed.execute_once(context, request)
        if request.client == 0:
            context.submitter = context.origin
            return self._begin_signed_session(request) if is_signed else self._execute(request.payload)
        earlier = context.sessions.earlier_reply(request, context.index, context.position)
        if earlier is None:
            return self._execute_in_session(request)
        if isinstance(earlier, Failure):
            return encode(earlier)
        reply, user = reply_and_user(earlier)
        if context.auth.enabled and (not user or user != _user_of(request.payload)):
            return _REPLY_OF_ANOTHER_USER
        return reply

    def _execute_in_session(self, request: Request) -> bytes:
        """Execute a session's new request, and store its reply."""
        context = self._context
        budget = context.budget
        context.submitter, context.user, budget.result_bytes, budget.in_session = 0, "", 0, True
        reply = self._execute(request.payload)
        budget.in_session = False
        if not budget.is_storable:
            context.sessions.keep_reply(request, _REPLY_DISCARDED, context.user)
        elif reply == _RESULTS_OMITTED:  # In an old log, the results were stored, and have displaced other replies.
            context.sessions.keep_reply(request, reply, context.user, budget.result_bytes)
        elif reply not in _NOT_KEPT:
            context.sessions.keep_reply(request, reply, context.user)
        return reply

    def _execute(self, payload: bytes) -> bytes:
        try:
            command = _decode_strictly(payload)  # This saves an uncompiled call.
        except (*UNDECODABLE, RecursionError):
            try:
                command = decode_command(payload)
            except (*UNDECODABLE, RecursionError):
                return _UNKNOWN_COMMAND
        context = self._context
        return _encode(context.handlers[type(command)](context, command))

    def _begin_signed_session(self, request: Request) -> bytes:
        """Begin a session for the key that signed this request, as in a log before command version 13."""
        try:
            command = decode_command(request.payload)
        except (*UNDECODABLE, RecursionError):
            return _UNKNOWN_COMMAND
        if not isinstance(command, RegisterSession):
            return encode(error_messages.SIGNED_WITHOUT_SESSION)
        key = request.signature[:KEY_BYTES]
        context = self._context
        client = context.sessions.begin(command.nonce, context.index, context.position, key)
        return encode(client if isinstance(client, Failure) else SessionBegun(client))


def _user_of(payload: bytes) -> str:
    """The user that a client's command belongs to; "": none."""
    try:
        command = decode_command(payload)
    except (*UNDECODABLE, RecursionError):
        return ""
    return command.user if isinstance(command, (ForUser, CallObjects)) else ""
