"""The choice of each command's handler, from its declaration and the cluster's alarms, users, version and engine."""

from __future__ import annotations

from functools import partial

from ostraka.database import error_messages
from ostraka.database.access.users import NOBODY
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import ClientCommand, Command, Failure, Reply
from ostraka.database.execution import rules, users
from ostraka.database.execution.context import Context, Handler
from ostraka.database.execution.declarations import DECLARATIONS, Affects
from ostraka.database.features import Feature, Pbft
from ostraka.database.mirror.steps import FENCED
from ostraka.database.state import USES_TRANSACTIONS_KEY


def choose(context: Context) -> None:
    """Wrap each command's handler in the checks that the current state needs, so that a put usually passes none.

    A command meets the last wrapper first.
    """
    is_full = context.is_full()
    is_corrupt = context.alarms.has(AlarmKind.CORRUPT)
    context.auth.unavailable = None if context.state.knows(Feature.USERS) else error_messages.NO_USERS_YET
    for kind, declared in DECLARATIONS.items():
        execute = declared.handler
        is_known = _is_known(context, declared.feature)
        if Affects.HANDLERS in declared.affects:
            execute = partial(_then_choose, execute)
        if not is_known and declared.feature is Feature.TRANSACTIONS:
            # PBFT may have transactions before their version, so the first one has to find that out.
            is_known = True
            if context.table.get(USES_TRANSACTIONS_KEY) is None:
                execute = _first_transaction
        if is_full:
            execute = _with_rule(declared.rules.no_space, error_messages.NO_SPACE, execute)
        if is_corrupt:
            execute = _with_rule(declared.rules.corrupt, error_messages.CORRUPT, execute)
        if context.mirror.fences:
            execute = _with_rule(declared.rules.fence, FENCED, execute)
        if issubclass(kind, ClientCommand):
            context.client_handlers[kind] = execute
            if context.auth.enabled:  # Without an envelope, the command has no user.
                execute = partial(users.execute_for, NOBODY)
        if context.mirror.is_closed:
            execute = _with_rule(declared.rules.mirror, context.mirror.write_refusal, execute)
        if context.byzantine:
            execute = declared.pbft(context, execute)
        # In a stored log, a later command was refused as unknown. It must have no effect now, and the same reply.
        context.handlers[kind] = execute if is_known else _refuse_unknown


def _is_known(context: Context, feature: Feature | None) -> bool:
    """True if the log's version has the commands of a feature. If PBFT lacks it, their rule for PBFT refuses them."""
    if feature is None:
        return True
    return context.supports(feature) if isinstance(feature.pbft, Pbft) else context.state.knows(feature)


def _with_rule(is_refused: rules.Rule, refusal: Failure, execute: Handler) -> Handler:
    return lambda context, command: refusal if is_refused(context, command) else execute(context, command)


def _then_choose(execute: Handler, context: Context, command: Command) -> Reply:
    """Execute a command that changes the choice of handlers."""
    reply = execute(context, command)
    choose(context)
    return reply


def _first_transaction(context: Context, command: Command) -> Reply:
    """Refuse a commit or a reservation as the log's release did, until all members have announced version 12."""
    if not context.has_transactions():
        return error_messages.UNKNOWN_COMMAND
    context.tracked.put(USES_TRANSACTIONS_KEY, b"")
    choose(context)
    return context.client_handlers[type(command)](context, command)


def _refuse_unknown(context: Context, command: Command) -> Reply:
    return error_messages.UNKNOWN_COMMAND
