"""Signed requests in a PBFT cluster, since command version 13. Each replica has verified their signatures.

The request's key decides. A user's key has the permissions of the user's roles. A voter's key stands for its
organisation, and f + 1 of these change users and roles together.

Evidence: tests/database/access/test_signed_users.py. Design: docs/decisions/0052-users-are-keys.md.
"""

from __future__ import annotations

from typing import Any, Final, get_args

import msgspec

from ostraka.database import commands, error_messages, txn
from ostraka.database.access.auth import ROOT
from ostraka.database.access.signed_commands import (
    CloseSession,
    CommandBatch,
    DescribeCluster,
    ListConsents,
    OpenSession,
    WithdrawConsent,
    is_read,
)
from ostraka.database.access.users import Caller, is_stored_key
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import Command, Failure, Reply, Txn, decode_command, encode
from ostraka.database.execution import cluster, consents, handlers, leases, users
from ostraka.database.execution.byzantine import MAX_RECORD_BYTES, signed_by_user, signed_by_voters
from ostraka.database.execution.context import Context
from ostraka.database.execution.declarations import DECLARATIONS
from ostraka.database.features import Feature
from ostraka.database.sessions import SWEEP_INTERVAL
from ostraka.model.ids import SECOND, Duration, NodeId
from ostraka.model.requests import KEY_BYTES, Request

MAX_BATCH_REPLY_BYTES: Final = 1 << 20
"""Size of a batch's replies after which its other commands are refused. Clients then send these one by one."""
USER_CONSENT_LIFETIME: Final[Duration] = 3600 * SECOND
MAX_MEMBER_SESSIONS = SWEEP_INTERVAL
"""Maximum number of sessions of one member's key. Without a limit, it could evict those of all users."""
MAX_MEMBER_REPLY_BYTES: Final = 256  # Larger replies to a member's key are sent, but not stored.

_SINCE_VERSION_14: Final = (DescribeCluster, ListConsents, WithdrawConsent)
_WITH_PERMISSIONS: Final = frozenset(
    [kind for kind in get_args(commands.ClientCommand) if DECLARATIONS[kind].pbft is signed_by_user]
)
_AUTH_COMMANDS: Final = frozenset([kind for kind in DECLARATIONS if DECLARATIONS[kind].pbft is signed_by_voters])
_encode: Final = encode
_decode: Final = msgspec.msgpack.Decoder(
    OpenSession | CloseSession | CommandBatch | DescribeCluster | ListConsents | WithdrawConsent
).decode


def decode_signed(payload: bytes) -> Command | None:
    """The command of a signed request, which no service has checked. None: the bytes are invalid."""
    try:
        command: Command = _decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return _decode_ordinary(payload)
    return command


def commands_in(command: Command | None) -> list[Command | None]:
    """The commands of a batch, or this single one."""
    return (
        [_decode_ordinary(payload) for payload in command.payloads] if isinstance(command, CommandBatch) else [command]
    )


def _decode_ordinary(payload: bytes) -> Command | None:
    try:
        command = decode_command(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
    return None if type(command) is Txn and txn.is_too_deep(command) else command


def execute_once(context: Context, request: Request) -> bytes:
    """Execute a signed request, or return the stored reply if its session has executed it before."""
    key, command = request.signature[:KEY_BYTES], decode_signed(request.payload)
    if type(command) in _SINCE_VERSION_14 and not context.lists_consents():
        command = None  # Version 13 could not decode it, and its logs must keep their replies.
    context.submitter = 0
    if not request.client:
        return _encode(_begin_session(context, key, command))
    earlier = context.sessions.earlier_reply(request, context.index, context.position)
    if earlier is not None:
        return earlier if isinstance(earlier, bytes) else _encode(earlier)
    if isinstance(command, CloseSession):
        context.sessions.close(request.client)
        return _encode(commands.Done())
    batch = commands_in(command)
    replies = _execute_all(context, key, batch)
    reply = _encode(commands.BatchDone(tuple(replies))) if isinstance(command, CommandBatch) else replies[0]
    is_too_large = len(reply) > MAX_MEMBER_REPLY_BYTES and _is_only_a_member(context, key)
    context.sessions.keep_signed_reply(request, None if is_too_large or all(is_read(part) for part in batch) else reply)
    return reply


def _is_only_a_member(context: Context, key: bytes) -> bool:
    """True for a key that may open sessions without being a user's. What it adds to the state needs a bound."""
    return context.lists_consents() and context.auth.enabled and not context.auth.caller_with(key).user


def _begin_session(context: Context, key: bytes, command: Command | None) -> Reply:
    sessions, auth = context.sessions, context.auth
    if isinstance(command, commands.RegisterSession):  # Stored logs have it from clients before 0.4.0, without a user.
        if auth.enabled:
            return error_messages.USER_EMPTY
        client = sessions.begin(command.nonce, context.index, context.position, key)
        return client if isinstance(client, Failure) else commands.SessionBegun(client)
    if not isinstance(command, OpenSession):
        return error_messages.SIGNED_WITHOUT_SESSION
    if not _voter_with(context, key) and (refusal := auth.identity_error(auth.caller_with(key))) is not None:
        return refusal
    # A member that could reopen a forgotten session could replay all its requests.
    if not sessions.forgotten_upto < command.index <= context.index:
        return commands.SessionOutdated(context.index)
    if _is_only_a_member(context, key) and not sessions.free_slot(key, MAX_MEMBER_SESSIONS, context.index):
        return error_messages.TOO_MANY_REQUESTS
    is_timed = context.state.knows(Feature.REPLY_EXPIRY)
    return commands.SessionBegun(sessions.open(key, _encode(command), context.index, context.position, is_timed))


def _execute_all(context: Context, key: bytes, batch: list[Command | None]) -> list[bytes]:
    budget = context.budget
    awaited, budget.awaited = budget.awaited, True  # Any member may be asked for the results.
    replies, size = [], 0
    for command in batch:
        is_full = size > MAX_BATCH_REPLY_BYTES
        reply = _encode(error_messages.TOO_MANY_REQUESTS if is_full else _execute(context, key, command))
        replies.append(reply)
        size += len(reply)
    budget.awaited = awaited
    return replies


def _execute(context: Context, key: bytes, command: Any) -> Reply:
    caller = context.auth.caller_with(key)
    context.user = caller.user
    if type(command) is commands.TtlLeaseGrant and not context.supports(Feature.TTL_LEASES):
        return error_messages.UNKNOWN_COMMAND  # In an older log, it was refused, and must have no effect now.
    if type(command) in _WITH_PERMISSIONS:
        return users.execute_for(caller, context, command)
    if type(command) is commands.LeaseRenew:
        return _renew(context, caller, command)
    if type(command) in _AUTH_COMMANDS:
        return _change_users(context, _voter_with(context, key), command)
    return _administer(context, key, command) if context.lists_consents() else error_messages.UNKNOWN_COMMAND


def _administer(context: Context, key: bytes, command: Command | None) -> Reply:
    auth, voter = context.auth, _voter_with(context, key)
    caller = auth.caller_with(key)
    if isinstance(command, DescribeCluster):
        return (None if voter else auth.identity_error(caller)) or cluster.describe(context)
    if isinstance(command, ListConsents):
        return (None if voter else auth.root_error(caller)) or consents.list_all(context)
    if isinstance(command, WithdrawConsent):
        return consents.withdraw(context, voter, command.id)
    if isinstance(command, commands.SetAlarm) and not command.check and command.kind in tuple(AlarmKind):
        # Without users, anybody could sign this, also a faulty member.
        refusal = auth.root_error(caller) if auth.enabled else error_messages.AUTH_NOT_ENABLED
        return refusal or _set_alarm(context, command)
    return error_messages.UNKNOWN_COMMAND


def _set_alarm(context: Context, command: commands.SetAlarm) -> Reply:
    context.consent.forget(_encode(command))  # With a leftover consent, a faulty member could repeat the change.
    reply = cluster.set_alarm(context, command)
    handlers.choose(context)
    return reply


def _renew(context: Context, caller: Caller, command: commands.LeaseRenew) -> Reply:
    """Renew leases. As in etcd, that needs the same permission as revoking them."""
    for lease in dict.fromkeys(command.ids):
        if (refusal := context.auth.command_error(caller, commands.LeaseRevoke(lease))) is not None:
            return refusal
    return leases.renew(context, command)


def _voter_with(context: Context, key: bytes) -> NodeId:
    members = context.consent.members
    return next((node for node, voter_key in members.keys if voter_key == key and node in members.voters), 0)


def _change_users(context: Context, voter: NodeId, command: Command) -> Reply:
    """Execute a command that f + 1 voters have signed.

    This also applies while users are disabled. Otherwise one member could add a user of its own in the last moment.
    """
    subject, consent = _encode(command), context.consent
    if not voter:
        return error_messages.NEEDS_MEMBER_KEY
    if len(subject) > MAX_RECORD_BYTES:
        return error_messages.USER_CHANGE_TOO_LARGE
    if isinstance(command, (commands.UserAdd, commands.UserChangePassword)) and command.password:
        if not is_stored_key(command.password):
            return error_messages.NO_PASSWORDS_WITH_PBFT
        if any(user.password == command.password and user.name != command.name for user in context.auth.users()):
            return error_messages.KEY_OF_ANOTHER_USER
    if consent.is_late(voter, subject, context.now, USER_CONSENT_LIFETIME):
        return error_messages.CONSENT_NOT_NEEDED
    absent = [other for other in consent.without_statement(subject) if other != voter]
    if not consents.give(context, voter, subject, USER_CONSENT_LIFETIME):
        return error_messages.CONSENT_RECORDED
    if isinstance(command, commands.AuthEnable):  # etcd's rules need this user. Without a key, nobody can act as it.
        for step in (commands.UserAdd(ROOT), commands.UserGrantRole(ROOT, ROOT)):
            context.client_handlers[type(step)](context, step)
    was_enabled = context.auth.enabled
    reply = context.client_handlers[type(command)](context, command)
    if context.auth.enabled and not was_enabled:
        consents.forget_anonymous(context)
    if not isinstance(reply, Failure):
        consent.expect_late(absent, subject, context.now)
    return reply
