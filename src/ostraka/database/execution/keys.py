"""Commands that read and write keys: puts, deletions, ranges, transactions and commits."""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.database import commands, commits, error_messages, mvcc, txn
from ostraka.database.access.users import Caller
from ostraka.database.commands import DeleteRange, Deleting, Failure, Put, Range, Reply, Txn, TxnDone
from ostraka.database.deletions.events import MIN_KEYS_FOR_EVENT, KeysDeleted
from ostraka.database.execution.context import Context
from ostraka.database.features import Feature
from ostraka.database.results import ROWS_PER_PUT, Cost, ResultBudget
from ostraka.model.machine import Change

# Compiled code reads a constant of its own module much faster than an imported name.
_Change: Final = Change
_PutDone: Final = commands.PutDone


def put(context: Context, command: Put) -> Reply:
    state, wants_previous = context.state, command.prev_kv
    if context.deletions.pending:
        context.deletions.prepare_put(command.key)
    with_results: Failure | bool = True
    if wants_previous or command.ignore_value:
        cost = Cost(context.budget.strict)
        cost.add(context.table, (command,), state.revision)
        if not isinstance(with_results := context.budget.admit(cost), bool):
            return with_results
    revision = state.revision + 1
    done = mvcc.put(context.deletions.table, command, revision, 0)
    if not isinstance(done, tuple):  # Much faster than `isinstance(done, Failure)`.
        return done
    old, new = done
    state.revision = revision
    context.changes.append(_Change(revision, command.key, mvcc.kept(old, len(command.value)), new))
    return _PutDone(revision, old if wants_previous else None) if with_results else error_messages.RESULTS_OMITTED


def delete_range(context: Context, command: DeleteRange) -> Reply:
    return _execute_alone(context, command)


def read_range(context: Context, command: Range) -> Reply:
    # Unlike a transaction, a single read ignores a negative revision.
    return _execute_alone(context, command if command.revision >= 0 else msgspec.structs.replace(command, revision=0))


def _execute_alone(context: Context, operation: DeleteRange | Range) -> Reply:
    """Execute an operation that may have large results, as the only one of a transaction."""
    done = transact(context, Txn((), (operation,)))
    if isinstance(done, Deleting) and isinstance(done.partial, TxnDone):
        return Deleting(done.revision, done.partial.responses[0], done.numbers)
    return done.responses[0] if isinstance(done, TxnDone) else done


def transact(context: Context, command: Txn) -> Reply:
    return execute_txn(context, command, context.budget)


def execute_txn(context: Context, command: Txn, budget: ResultBudget) -> Reply:
    state = context.state
    if refused := txn.txn_error(command):
        return refused.failure
    deletions = context.deletions
    earlier, hiding = len(deletions.begun), deletions if context.may_hide_keys() else None
    cost = Cost(budget.strict)
    cost.count_keys = context.count_keys
    done, changes = txn.execute(
        deletions.table, command, state.revision, state.compact_revision, budget, hiding, len(context.changes), cost
    )
    context.add_effort(len(changes) - 1 + cost.rows_read // ROWS_PER_PUT)
    if changes:
        state.revision += 1
        context.changes += changes
    if len(changes) >= MIN_KEYS_FOR_EVENT or len(deletions.begun) > earlier:
        count = len([change for change in changes if change.new is None])
        if count:
            context.notices.append(KeysDeleted(state.revision, count, context.user if context.auth.enabled else ""))
    if len(deletions.begun) > earlier and isinstance(done, TxnDone):
        return Deleting(done.revision, done, tuple([deletion.number for deletion in deletions.begun[earlier:]]))
    return done


def commit(context: Context, command: commands.CommitTransaction) -> Reply:
    oldest = max(context.state.compact_revision, context.first_revision)
    uses_history = context.state.knows(Feature.HISTORY_VALIDATION) and not context.deletions.pending
    writes = commits.validate(context.deletions.table, command, context.state.revision, oldest, uses_history)
    # The handler of `Txn` knows the alarms.
    done = writes if isinstance(writes, Failure) else context.client_handlers[Txn](context, writes)
    if command.reservation and not (isinstance(done, Failure) and done.code == commands.Code.ABORTED):
        context.notices.append(command)
    return commands.CommitDone(done.revision) if isinstance(done, (TxnDone, Deleting)) else done


def reserve(context: Context, command: commands.ReserveKeys) -> Reply:
    """Announce a reservation. A user can delay other writers only where it may write itself."""
    if context.auth.enabled:
        caller = Caller(context.user, context.auth.revision)
        reads = [(key, end) for key, end in command.reads if context.auth.write_error(caller, key, end) is None]
        command = msgspec.structs.replace(command, reads=tuple(reads))
    return context.notify(command) if command.reads or command.writes else commands.Done()
