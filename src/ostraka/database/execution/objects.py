"""The commands that call replicated objects, and change their code."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import msgspec

from ostraka.database import commands, error_messages
from ostraka.database.access.users import Caller
from ostraka.database.call_journal import ENVELOPE, SAVE, CallRecorder
from ostraka.database.commands import Reply
from ostraka.database.execution import byzantine
from ostraka.database.execution.context import Context, Handler
from ostraka.database.features import Feature
from ostraka.database.objects import methods
from ostraka.database.objects.code import ActiveCode, Codes
from ostraka.database.sessions import MAX_SESSIONS
from ostraka.errors import NewerFormat
from ostraka.model.machine import Application

MAX_STATEMENT_BYTES: Final = 4 << 20  # Of what PBFT stores on one member's word: 20,000 definitions, or 30 GB of state.
MAX_UNSIGNED_SESSIONS = MAX_SESSIONS // 2  # Without a limit, a faulty member could evict the sessions of all users.


def from_its_member(context: Context, trusting: Handler) -> Handler:
    """PBFT's rule for a command that is the word of its `member`."""
    return partial(_execute_if_own, trusting)


def also_for_programs(context: Context, trusting: Handler) -> Handler:
    """PBFT's rule for `RegisterSession`. The members' programs need sessions for their calls, but are no users."""
    if context.auth.enabled and context.supports(Feature.OBJECT_DEPLOYS):
        return partial(_register_program, trusting)
    return byzantine.signed_by_user(context, trusting)


def _register_program(execute: Handler, context: Context, command: commands.Command) -> Reply:
    if not context.submitter or not _codes(context).choice().has_objects():
        return error_messages.USER_EMPTY
    if not context.sessions.free_slot(b"", MAX_UNSIGNED_SESSIONS, context.index):
        return error_messages.TOO_MANY_REQUESTS
    return execute(context, command)


def _execute_if_own(execute: Handler, context: Context, command: Any) -> Reply:
    return _refusal(context, command) or execute(context, command)


def _refusal(context: Context, command: Any) -> Reply | None:
    if context.byzantine and not (context.submitter and context.submitter == command.member):
        return error_messages.NOT_THE_MEMBER_ITSELF
    if isinstance(command, commands.AnnounceCode) and not context.supports(Feature.VALUES_AS_CODE):
        own = command.fingerprint  # In a log of version 15, only these fields count for the limit.
        command = msgspec.structs.replace(command, fingerprint=(own.name, own.parts, own.methods))
    if not isinstance(command, commands.AnswerObjects) and len(commands.encode(command)) > MAX_STATEMENT_BYTES:
        return error_messages.RECORD_TOO_LARGE
    return None


def _codes(context: Context) -> Codes:
    return Codes(context.tracked, context.byzantine)


def _application(context: Context) -> Application:
    if context.application is None:
        if not context.byzantine:
            raise NewerFormat(
                "another member calls replicated objects, and this one has none: start it in the same program as "
                "the others, with ostraka.Node; nothing was changed"
            )
        context.application = CallRecorder(context.tracked, True)  # A faulty member's call must stop nobody.
    return context.application


def _reload(context: Context) -> None:
    if context.application is not None:
        context.application.load()


# Commands that also work before `Feature.OBJECT_DEPLOYS`. Stored logs have them, so their replies must stay.


def call(context: Context, command: commands.Calls) -> Reply:
    """Execute calls of replicated objects. Raises NewerFormat if this member's program lacks them."""
    # It was on its way during the upgrade, or the objects come from the backup of an upgraded cluster.
    if context.supports(Feature.OBJECT_DEPLOYS) or _codes(context).active() is not None:
        return error_messages.CODE_CHANGES
    if context.byzantine:
        return _call_with_pbft(context, command.payload)
    return commands.CallsDone(_application(context).execute(command.payload))


def _call_with_pbft(context: Context, calls: bytes) -> Reply:
    """A faulty member may have sent these calls, so all correct ones must execute them, or none."""
    if calls == SAVE or context.application is None:
        return error_messages.UNKNOWN_COMMAND
    try:
        return commands.CallsDone(context.application.execute(calls))
    except methods.UnknownMethods as error:
        members, max_faulty = methods.announced(context.table), context.consent.max_faulty()
        if error.signatures and all(methods.owners(members, signature) > max_faulty for signature in error.signatures):
            raise  # Correct members execute them. A refusal would change this member's certified state for ever.
        return error_messages.UNKNOWN_COMMAND


def announce_methods(context: Context, command: commands.AnnounceMethods) -> Reply:
    if _refusal(context, command) is None:
        methods.announce(context.table, command)
    return error_messages.UNKNOWN_COMMAND


def compare(context: Context, command: commands.Command) -> Reply:
    reply = _refusal(context, command) or context.notify(command)
    return reply if context.supports(Feature.OBJECT_DEPLOYS) else error_messages.UNKNOWN_COMMAND


# Commands that need it.


def add_calls(context: Context, command: commands.CallObjects) -> Reply:
    """Add calls to the journal. Members with the active code execute them, and keep the results."""
    context.user = command.user
    if command.key:
        caller, auth = Caller(command.user, command.auth_revision), context.auth
        if refused := auth.write_error(caller, command.key, b"") or auth.read_error(caller, command.key, b""):
            return refused
    if not command.payload.startswith(ENVELOPE):
        return error_messages.UNKNOWN_COMMAND
    codes = _codes(context)
    active = codes.active() or _begin(context, codes)
    if active is None or active.next_code is not None:
        return error_messages.CODE_CHANGES
    application = _application(context)
    active.position += 1
    codes.save(active)
    application.execute(command.payload)
    return commands.Done()


def _begin(context: Context, codes: Codes) -> ActiveCode | None:
    """Choose the first active code. Correct members wait for a quorum themselves: see `Deploys.knows_codes`."""
    code = codes.choice().first()
    if code is None or (context.byzantine and not codes.has_quorum()):
        return None
    active = codes.begin(code)
    _reload(context)
    return active


def announce(context: Context, command: commands.AnnounceCode) -> Reply:
    codes = _codes(context)
    if codes.announce(command, context.supports(Feature.VALUES_AS_CODE)):
        _reload(context)
    if codes.active() is None and codes.rows.exist() and _has_majority(codes):
        # An earlier release has written these objects, and has not recorded their code.
        active = _begin(context, codes)
        if active is not None and active.next_code is None:
            _begin_checkpoint(context, codes, active)
    return context.notify(command)


def _has_majority(codes: Codes) -> bool:
    choice = codes.choice()
    code = choice.first()
    return code is not None and choice.has_majority(code)


def transfer(context: Context, command: commands.Command) -> Reply:
    assert isinstance(command, (commands.OfferObjects, commands.SendObjects))
    codes = _codes(context)
    active = codes.active()
    if active is not None and active.step == command.step:
        current = codes.transfer(active)
        if isinstance(command, commands.OfferObjects):
            current.add_offer(command)
        else:
            current.add_part(command.part)
        if active.is_saving and (offer := current.complete_offer()) is not None:
            codes.end_checkpoint(active, current.parts(offer))
            if offer.hashes:
                _application(context).note_checkpoint()
    return context.notify(command)


def adopt(context: Context, command: commands.AdoptObjects) -> Reply:
    codes = _codes(context)
    active = codes.active()
    if active is not None and active.next_code is not None and active.step == command.step:
        current = codes.transfer(active)
        if (offer := current.complete_offer()) is not None and current.vote(command.member):
            codes.adopt(active, current.parts(offer))
            _reload(context)
    return context.notify(command)


def save(context: Context, command: commands.SaveObjects) -> Reply:
    codes = _codes(context)
    active = codes.active()
    is_open = active is not None and active.next_code is None and active.step == command.step
    if active is not None and is_open and codes.transfer(active).vote(command.member):
        _begin_checkpoint(context, codes, active)
    return commands.Done()


def _begin_checkpoint(context: Context, codes: Codes, active: ActiveCode) -> None:
    context.notify(commands.SaveObjects(0, active.step))
    codes.begin_checkpoint(active)
    if context.application is not None or context.byzantine:
        _application(context).execute(SAVE)


def relay(context: Context, command: commands.Command) -> Reply:
    return context.notify(command)
