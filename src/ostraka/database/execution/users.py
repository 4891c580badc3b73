"""Commands about callers: their permissions, tokens, caps and sessions."""

from __future__ import annotations

from typing import Final

from ostraka.database import commands
from ostraka.database.access import revocations
from ostraka.database.access.users import Caller
from ostraka.database.cluster import caps, keyspaces
from ostraka.database.commands import AuthCommand, ClientCommand, Done, Failure, ForServer, ForUser, Reply
from ostraka.database.execution.context import Context
from ostraka.database.features import Feature

# Compiled code reads a constant of its own module much faster than an imported name.
_Caller: Final = Caller


def execute_for_user(context: Context, command: ForUser) -> Reply:
    context.user = user = command.user
    return execute_for(_Caller(user, command.auth_revision), context, command.command)


def execute_for_server(context: Context, command: ForServer) -> Reply:
    return context.client_handlers[type(command.command)](context, command.command)


def execute_for(caller: Caller, context: Context, command: ClientCommand) -> Reply:
    """Execute a command if the caller has all permissions that it needs now."""
    return context.auth.command_error(caller, command) or context.client_handlers[type(command)](context, command)


def change_auth(context: Context, command: AuthCommand) -> Reply:
    if isinstance(command, commands.UserChangePassword) and context.state.knows(Feature.LATE_PASSWORDS):
        context.auth.allow_password(command.name)
    revokes = isinstance(command, commands.RoleAdd) and bool(revocations.in_roles([command.name]))
    before = context.auth.revocation_marks() if revokes and context.state.knows(Feature.KEY_ROTATION) else None
    refused = context.auth.execute(command)
    if before is not None:
        context.auth.end_revoked_tokens(before)
    return refused or _auth_changed(context, command)


def _auth_changed(context: Context, command: AuthCommand) -> Reply:
    context.notices.append(command)
    return commands.AuthDone(context.state.revision)


def change_permissions_in_keyspace(context: Context, command: commands.InKeyspace) -> Reply:
    if not keyspaces.exists(context.table, command.keyspace):
        return keyspaces.unknown(command.keyspace)
    return context.auth.execute_in(command.keyspace, command.command) or _auth_changed(context, command.command)


def create_token(context: Context, command: commands.TokenCreate, limit: int = 0) -> Reply:
    refused = context.auth.create_token(command, context.index, context.now, limit)
    return refused or commands.TokenCreated(context.state.revision, context.index)


def create_token_up_to(context: Context, command: commands.TokenCreateUpTo) -> Reply:
    return create_token(context, command.create, command.limit)


def renew_tokens(context: Context, command: commands.TokenRenew) -> Reply:
    context.auth.tokens.renew(command.digests, context.now)
    return Done()


def expire_tokens(context: Context, command: commands.TokenExpire) -> Reply:
    context.auth.tokens.expire(command.digests, context.now)
    return Done()


def cap_caller(context: Context, command: commands.CapCaller) -> Reply:
    return caps.change(context.tracked, command)


def register_session(context: Context, command: commands.RegisterSession) -> Reply:
    is_timed = context.state.knows(Feature.REPLY_EXPIRY)
    client = context.sessions.begin(command.nonce, context.index, context.position, is_timed=is_timed)
    return client if isinstance(client, Failure) else commands.SessionBegun(client)


def drop_replies(context: Context, command: commands.DropReplies) -> Reply:
    return context.sessions.drop_replies(command)
