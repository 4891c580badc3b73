"""The commands that call replicated objects, and change their code."""

from __future__ import annotations

from ostraka.database import commands, error_messages, object_code
from ostraka.database.access.users import Caller
from ostraka.database.call_journal import OBJECT_ROWS, SAVE
from ostraka.database.commands import Reply
from ostraka.database.execution.context import Context
from ostraka.database.features import Feature
from ostraka.errors import NewerFormat
from ostraka.model.machine import Application


def call(context: Context, command: commands.Calls) -> Reply:
    """Execute calls of replicated objects. Raises NewerFormat if this member's program lacks them."""
    # It was on its way during the upgrade, or the objects come from the backup of an upgraded cluster.
    if context.supports(Feature.OBJECT_DEPLOYS) or object_code.active_code(context.table) is not None:
        return error_messages.CODE_CHANGES
    try:
        return commands.CallsDone(_application(context).execute(command.payload))
    except NewerFormat:
        if context.byzantine:  # A faulty member or client may have sent it, so it must not stop the others.
            return error_messages.UNKNOWN_COMMAND
        raise


def _application(context: Context) -> Application:
    if context.application is None:
        raise NewerFormat(
            "another member calls replicated objects, and this one has none: start it in the same program as "
            "the others, with ostraka.Node; nothing was changed"
        )
    return context.application


def add_calls(context: Context, command: commands.CallObjects) -> Reply:
    """Add calls to the journal. Members with the active code execute them, and keep the results."""
    context.user = command.user
    if command.key:
        caller, auth = Caller(command.user, command.auth_revision), context.auth
        if refused := auth.write_error(caller, command.key, b"") or auth.read_error(caller, command.key, b""):
            return refused
    application = _application(context)
    active = object_code.active_code(context.table)
    if active is None:
        active = object_code.begin(context.table, command.code)
        application.load()
    if active.next_code:
        return error_messages.CODE_CHANGES
    active.position += 1
    object_code.save(context.table, active)
    application.execute(command.payload)
    return commands.Done()


def announce(context: Context, command: commands.AnnounceCode) -> Reply:
    object_code.announce(context.tracked, command)
    code = object_code.majority_code(context.table)
    if code and object_code.active_code(context.table) is None and any(context.table.scan(*OBJECT_ROWS)):
        # An earlier release has written these objects, and has not recorded their code.
        object_code.begin(context.table, code)
        if context.application is not None:
            context.application.load()
        save(context, commands.SaveObjects())
    return context.notify(command)


def offer(context: Context, command: commands.OfferObjects) -> Reply:
    object_code.offer(context.table, command)
    return context.notify(command)


def adopt(context: Context, command: commands.AdoptObjects) -> Reply:
    active = object_code.active_code(context.table)
    if active is not None and active.offer and active.change == command.change:
        object_code.adopt(context.table, active)
        if context.application is not None:
            context.application.load()
    return context.notify(command)


def save(context: Context, command: commands.SaveObjects) -> Reply:
    if context.application is not None and object_code.active_code(context.table) is not None:
        context.application.execute(SAVE)
    return context.notify(command)


def relay(context: Context, command: commands.Command) -> Reply:
    return context.notify(command)
