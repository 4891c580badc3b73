"""The commands that call replicated objects, and change their code."""

from __future__ import annotations

from ostraka.database import commands, error_messages, object_code, object_methods
from ostraka.database.access.users import Caller
from ostraka.database.call_journal import CHECKSUM, OBJECT_ROWS, SAVE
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
    if context.byzantine:
        return _call_with_pbft(context, command.payload)
    return commands.CallsDone(_application(context).execute(command.payload))


def _call_with_pbft(context: Context, calls: bytes) -> Reply:
    """A faulty member may have sent these calls, so all correct ones must execute them, or none."""
    if calls == SAVE or context.application is None:
        return error_messages.UNKNOWN_COMMAND
    members, liars = object_methods.certified(context.table), context.consent.max_faulty()
    doubtful = frozenset() if object_methods.are_same(members) else object_methods.signatures_in(calls)
    if any(object_methods.is_missing(members, each, liars) for each in doubtful):
        return error_messages.UNKNOWN_COMMAND
    try:
        return commands.CallsDone(context.application.execute(calls))
    except object_methods.UnknownMethods as error:
        members = object_methods.announced(context.table)
        if error.signatures and all(object_methods.owners(members, each) > liars for each in error.signatures):
            raise  # Correct members execute them. A refusal would change this member's certified state for ever.
        return error_messages.UNKNOWN_COMMAND


def announce_methods(context: Context, command: commands.AnnounceMethods) -> Reply:
    is_early = not context.supports(Feature.COMMON_METHODS)
    reply: Reply = commands.Done()
    if context.byzantine and not (context.submitter and context.submitter == command.member):
        reply = error_messages.NOT_THE_MEMBER_ITSELF
    elif len(commands.encode(command)) > object_methods.MAX_ANNOUNCEMENT_BYTES:
        reply = error_messages.RECORD_TOO_LARGE
    else:
        object_methods.announce(context.tracked, command, is_early)
    return error_messages.UNKNOWN_COMMAND if is_early else reply


def compare(context: Context, command: commands.Command) -> Reply:
    assert isinstance(command, (commands.CompareObjects, commands.ReportObjects))
    reply: Reply = error_messages.NOT_THE_MEMBER_ITSELF
    if not context.byzantine or (context.submitter and context.submitter == command.member):
        reply = context.notify(command)
    return reply if context.supports(Feature.COMMON_METHODS) else error_messages.UNKNOWN_COMMAND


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
    if command.is_unstorable and object_code.share_journal(context.table) and context.application is not None:
        context.application.load()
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
    if context.byzantine:
        has_objects = context.table.get(CHECKSUM) is not None
    else:
        has_objects = object_code.active_code(context.table) is not None
    if context.application is not None and has_objects:
        context.application.execute(SAVE)
    return context.notify(command)


def relay(context: Context, command: commands.Command) -> Reply:
    return context.notify(command)
