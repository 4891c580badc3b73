"""etcd's Auth service: users, roles and permissions, and the login that gives a client its token.

Departs:  a new user with an empty password can't log in with it; in etcd, anybody can. A password can't be changed to
          an empty one.
Evidence: tests/server/test_auth.py; tests/differential/test_auth_against_etcd.py.
"""

from __future__ import annotations

import logging
from base64 import b64decode, b64encode
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.api.services import KEYSPACE, METHODS
from ostraka.database import commands, error_messages
from ostraka.database.auth import ROOT, ROOT_PERMISSION, AuthState
from ostraka.database.commands import AuthDone, Command, DatabaseStatus, Failure, Permission, ReadStatus, encode
from ostraka.database.tokens import token_digest
from ostraka.database.users import Caller
from ostraka.errors import OstrakaError
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.node.group import Answer
from ostraka.server.auth.access import refusal_of
from ostraka.server.auth.passwords import MAX_PASSWORD_BYTES, MAX_SUPPLIED_COST
from ostraka.server.auth.simple_tokens import SimpleTokens, new_letters
from ostraka.server.rpc.calls import (
    PendingCall,
    command_handler,
    finish,
    linearizable_handler,
    local_handler,
    parse_request,
    refuse,
    when_available,
)
from ostraka.server.rpc.keyspace_calls import DEFAULT
from ostraka.server.rpc.member import Member
from ostraka.translation.refusals import SERVER_STOPPED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router, ServerCall, UnaryHandler

log = logging.getLogger("ostraka.auth")

PATH: Final = "/etcdserverpb.Auth/"
LOGIN_FAILED: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "etcdserver: authentication failed, invalid user ID or password",
)
NO_PASSWORD_USER: Final[Refusal] = (
    Status.UNKNOWN,
    "auth: authentication failed, password was given for no password user",
)
NO_SIGNING_KEY: Final[Refusal] = (Status.UNKNOWN, "auth: token signing attempted with verify-only key")
PASSWORD_TOO_LONG: Final[Refusal] = (
    Status.UNKNOWN,
    f"bcrypt: password length exceeds {MAX_PASSWORD_BYTES} bytes",
)
PASSWORD_MISSING: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: the password is empty; nothing was done; give a password",
)
INVALID_HASH: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: hashedPassword is not base64; nothing was done",
)
COST_TOO_HIGH: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: the cost of hashedPassword is above {MAX_SUPPLIED_COST} and above --bcrypt-cost; nothing was done; give "
    "a hash with a lower cost, or the password",
)


class Auth:
    """The Auth service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.tally: Final = member.tally(f"{PATH}Authenticate")  # The counts of Authenticate.

    def register(self, router: Router) -> None:
        member = self.member
        router.unary(
            f"{PATH}AuthStatus", local_handler(member, f"{PATH}AuthStatus", etcd.AuthStatusRequest, self.status)
        )
        router.unary(self.tally.path, self.authenticate)
        for name, command_of in _COMMANDS.items():
            path = PATH + name
            handler: UnaryHandler = partial(self._change, path, command_of)
            if "password" in METHODS[path].request.DESCRIPTOR.fields_by_name:
                handler = self._hashing(path, handler)
            router.unary(path, self._when_available(handler))
        for name, answer in (
            ("UserGet", _get_user),
            ("UserList", _list_users),
            ("RoleGet", _get_role),
            ("RoleList", _list_roles),
        ):
            path = PATH + name
            handler = linearizable_handler(member, path, METHODS[path].request, partial(self._read, answer))
            router.unary(path, self._when_available(handler))

    def status(self, ask: Any) -> bytes | Refusal:
        """Return the status of authentication and the auth revision."""
        state = self.member.access.state
        return self._pack(etcd.AuthStatusResponse(enabled=state.enabled, authRevision=state.revision))

    def _when_available(self, handler: UnaryHandler) -> UnaryHandler:
        access = self.member.access
        return when_available(self.member, lambda: access.state.unavailable == error_messages.NO_USERS_YET, handler)

    # Changes of users and roles.

    def _change(
        self, path: str, command_of: Callable[[Any], Command | Refusal], call: ServerCall, message: bytes
    ) -> None:
        """Change users or roles. The client gets the answer when no sharded keyspace accepts older permissions."""
        make = partial(self._command, command_of, keyspace_named_by(call))
        handler = command_handler(self.member, path, METHODS[path].request, make, _done, acknowledge=self._acknowledge)
        handler(call, message)

    def _command(self, command_of: Callable[[Any], Command | Refusal], keyspace: str, ask: Any) -> Command | Refusal:
        state = self.member.access.state
        if state.unavailable is not None:
            return refusal_of(state.unavailable)
        command = command_of(ask)
        is_too_costly = self.member.access.passwords.is_too_costly
        if isinstance(command, commands.UserAdd | commands.UserChangePassword) and is_too_costly(command.password):
            return COST_TOO_HIGH
        if not keyspace or not isinstance(command, commands.RoleGrantPermission | commands.RoleRevokePermission):
            return command
        return commands.InKeyspace(keyspace, command)

    def _acknowledge(self, answer: Answer, reply: bytes | None, error: OstrakaError | None) -> None:
        keyspaces = self.member.keyspaces
        if reply is None or keyspaces is None:
            answer(reply, error)
        else:
            keyspaces.end_old_permissions(partial(answer, reply, error))

    def _hashing(self, path: str, handler: UnaryHandler) -> UnaryHandler:
        """A handler that replaces the password in the request by its hash, and passes the request to `handler`."""
        kind, tally = METHODS[path].request, self.member.tally(path)

        def handle(call: ServerCall, message: bytes) -> None:
            try:
                ask = kind.FromString(message)
            except DecodeError:
                handler(call, message)  # `handler` refuses the malformed request.
                return

            def hashed(digest: bytes) -> None:
                ask.password, ask.hashedPassword = "", b64encode(digest).decode()
                handler(call, ask.SerializeToString())

            if not ask.password:
                handler(call, message)
                return
            access = self.member.access
            refusal = PASSWORD_TOO_LONG if len(ask.password.encode()) > MAX_PASSWORD_BYTES else None
            if refusal is not None or not access.passwords.hash(ask.password, call.guarded(hashed)):
                tally.started += 1
                refuse(call, tally, refusal or TOO_MANY_REQUESTS)

        return handle

    # Reading users and roles.

    def _read(
        self, answer: Callable[[AuthState, Caller, Any, str], Any], call: ServerCall, ask: Any
    ) -> bytes | Refusal:
        access = self.member.access
        if access.state.unavailable is not None:
            return refusal_of(access.state.unavailable)
        caller = access.identify(call) if access.enabled else Caller()
        if not isinstance(caller, Caller):
            return caller
        found = answer(access.state, caller, ask, keyspace_named_by(call))
        return refusal_of(found) if isinstance(found, Failure) else self._pack(found)

    def _pack(self, response: Any) -> bytes | Refusal:
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        if overview is None:
            return SERVER_STOPPED
        return self.member.packer.header(overview.revision) + bytes(response.SerializeToString())

    # Logins.

    def authenticate(self, call: ServerCall, message: bytes) -> None:
        """Check a user's password, and answer with a new token."""
        ask = parse_request(self.member, self.tally, call, etcd.AuthenticateRequest, message)
        if ask is not None:
            self.member.group.read_index(_Login(self, call, ask).ready)

    def check_password(self, call: ServerCall, ask: Any) -> None:
        """Check the password after a read index, so that this member's users are up to date."""
        access = self.member.access
        state, user = access.state, access.state.user(ask.name)
        if not state.enabled:
            refuse(call, self.tally, refusal_of(error_messages.AUTH_NOT_ENABLED))
        elif user is not None and not user.password:
            refuse(call, self.tally, NO_PASSWORD_USER)
        else:
            stored, checked = None if user is None else user.password, partial(self._checked, call, ask, state.revision)
            access.passwords.check(ask.name, stored, ask.password, call.client_address, call.guarded(checked))

    def _checked(self, call: ServerCall, ask: Any, revision: int, is_correct: bool | None) -> None:
        """Handle the result of the password check. `revision`: the auth revision when the check began."""
        access, tally = self.member.access, self.tally
        if is_correct is False:
            log.warning("a login as %.200r from %s failed: wrong name or password", ask.name, call.client_address)
        if not is_correct:
            refuse(call, tally, TOO_MANY_REQUESTS if is_correct is None else LOGIN_FAILED)
        elif access.state.revision != revision:
            self.check_password(call, ask)  # The user may have another password now.
        elif isinstance(access.tokens, SimpleTokens):
            letters = new_letters()
            command = commands.TokenCreate(ask.name, token_digest(letters), access.tokens.lifetime // SECOND, revision)
            self.member.group.propose(Request(encode(command)), _TokenCreation(self, call, ask, letters).answered)
        elif access.tokens.can_sign:
            self.answer_login(call, access.tokens.sign(ask.name, revision))
        else:
            refuse(call, tally, NO_SIGNING_KEY)

    def answer_login(self, call: ServerCall, token: str) -> None:
        """Answer a successful login."""
        reply = self._pack(etcd.AuthenticateResponse(token=token))
        if isinstance(reply, bytes):
            finish(call, self.tally, reply)
        else:
            refuse(call, self.tally, reply)


class _Login(PendingCall):
    """A login that waits for a read index."""

    __slots__ = ("ask", "service")

    def __init__(self, service: Auth, call: ServerCall, ask: Any) -> None:
        super().__init__(service.member, service.tally, call)
        self.service = service
        self.ask = ask

    def read(self) -> None:
        self.service.check_password(self.call, self.ask)


class _TokenCreation(_Login):
    """A login that waits until its token is in the log."""

    __slots__ = ("letters",)

    def __init__(self, service: Auth, call: ServerCall, ask: Any, letters: str) -> None:
        super().__init__(service, call, ask)
        self.letters = letters

    def replied(self, done: Any) -> None:
        if done == error_messages.AUTH_OLD_REVISION:
            self.service.check_password(self.call, self.ask)
        elif isinstance(done, Failure):
            self.refuse(refusal_of(done))
        else:
            tokens, token = self.member.access.tokens, f"{self.letters}.{done.index}"
            assert isinstance(tokens, SimpleTokens), "only simple tokens are created in the log"
            tokens.created(token)
            self.service.answer_login(self.call, token)


def keyspace_named_by(call: ServerCall) -> str:
    """The sharded keyspace that the call names; "": the default one."""
    name = call.head.metadata.get(KEYSPACE, DEFAULT)
    return "" if name == DEFAULT else name


def _add_user(ask: Any) -> Command | Refusal:
    if ask.options.no_password or not ask.hashedPassword:  # Without the option, the user can get a password later.
        return commands.UserAdd(ask.name, b"", ask.options.no_password)
    stored = _stored_hash(ask)
    return commands.UserAdd(ask.name, stored) if isinstance(stored, bytes) else stored


def _change_password(ask: Any) -> Command | Refusal:
    stored = _stored_hash(ask)
    return commands.UserChangePassword(ask.name, stored) if isinstance(stored, bytes) else stored


def _stored_hash(ask: Any) -> bytes | Refusal:
    """The hash of the password in a request. As in etcd, a client may send the hash itself."""
    if not ask.hashedPassword:
        return PASSWORD_MISSING
    try:
        return b64decode(ask.hashedPassword, validate=True)
    except ValueError:
        return INVALID_HASH


def _grant_permission(ask: Any) -> Command:
    given = Permission(ask.perm.key, ask.perm.range_end, ask.perm.permType) if ask.HasField("perm") else None
    return commands.RoleGrantPermission(ask.name, given)


_COMMANDS: Final[dict[str, Callable[[Any], Command | Refusal]]] = {
    "AuthEnable": lambda ask: commands.AuthEnable(),
    "AuthDisable": lambda ask: commands.AuthDisable(),
    "UserAdd": _add_user,
    "UserDelete": lambda ask: commands.UserDelete(ask.name),
    "UserChangePassword": _change_password,
    "UserGrantRole": lambda ask: commands.UserGrantRole(ask.user, ask.role),
    "UserRevokeRole": lambda ask: commands.UserRevokeRole(ask.name, ask.role),
    "RoleAdd": lambda ask: commands.RoleAdd(ask.name),
    "RoleDelete": lambda ask: commands.RoleDelete(ask.role),
    "RoleGrantPermission": _grant_permission,
    "RoleRevokePermission": lambda ask: commands.RoleRevokePermission(ask.role, ask.key, ask.range_end),
}
"""The methods that change users and roles, with the command for each request."""


def _done(packer: Packer, done: AuthDone, command: Command) -> bytes:
    return packer.header(done.revision)


def _get_user(state: AuthState, caller: Caller, ask: Any, _keyspace: str) -> Any:
    """The roles of a user. Every user may read its own roles."""
    if (error := state.root_error(caller)) and (not caller.revision or caller.user != ask.name):
        return error
    user = state.user(ask.name)
    return error_messages.USER_NOT_FOUND if user is None else etcd.AuthUserGetResponse(roles=user.roles)


def _list_users(state: AuthState, caller: Caller, _ask: Any, _keyspace: str) -> Any:
    return state.root_error(caller) or etcd.AuthUserListResponse(users=[user.name for user in state.users()])


def _get_role(state: AuthState, caller: Caller, ask: Any, keyspace: str) -> Any:
    """The permissions of a role for a keyspace. Every user may read those of its own roles."""
    user = state.user(caller.user)
    if (error := state.root_error(caller)) and (user is None or ask.role not in user.roles):
        return error
    role = state.role(ask.role)
    if role is None:
        return error_messages.ROLE_NOT_FOUND
    permissions = [ROOT_PERMISSION] if role.name == ROOT else role.permissions_in(keyspace)
    perm = [etcd.Permission(permType=each.kind, key=each.key, range_end=each.range_end) for each in permissions]
    return etcd.AuthRoleGetResponse(perm=perm)


def _list_roles(state: AuthState, caller: Caller, _ask: Any, _keyspace: str) -> Any:
    return state.root_error(caller) or etcd.AuthRoleListResponse(roles=[role.name for role in state.roles()])
