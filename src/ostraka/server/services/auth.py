"""etcd's Auth service: users, roles and permissions, and the login that gives a client its token.

Departs:  a new user with an empty password can't log in with it; in etcd, anybody can. A password can't be changed to
          an empty one. A user that was added without a password can get one; etcd ignores that change. An
          administrator gets a token for its certificate, by a login without a name.
Evidence: tests/server/auth/test_auth.py; tests/differential/test_auth_against_etcd.py.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.api import etcd
from ostraka.database import commands, error_messages
from ostraka.database.access.auth import ROOT, ROOT_PERMISSION, AuthState
from ostraka.database.access.tokens import token_digest
from ostraka.database.access.users import Caller, is_stored_key
from ostraka.database.commands import Command, Failure, ReadStatus, TokenCreated
from ostraka.database.features import Feature
from ostraka.model import refusal_texts
from ostraka.model.ids import SECOND
from ostraka.server.auth.access import refusal_of
from ostraka.server.auth.passwords import MAX_PASSWORD_BYTES, MAX_SUPPLIED_COST
from ostraka.server.auth.simple_tokens import SimpleTokens, tokens_allowed
from ostraka.server.monitoring.actors import Actor, user_change
from ostraka.server.monitoring.call_texts import login_name
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import execute, feature_refusal, wait_for_version
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.options import keyspace_named_by
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Propose, ReadIndex, Result, Steps, Wait
from ostraka.text import escaping_logger
from ostraka.translation.refusals import TOO_MANY_REQUESTS, Refusal
from ostraka.translation.users import COMMANDS
from ostraka.transport.http2.errors import Status

log = escaping_logger("ostraka.auth")

PATH: Final = "/etcdserverpb.Auth/"
MAX_NAME_BYTES: Final = 32768  # In a backup, each name is a key of bbolt, which allows no longer ones.
MAX_ROLE_BYTES: Final = 4 << 20  # Keys in the permissions of a role. Each change writes all of them again.
LOGIN_FAILED: Final[Refusal] = (Status.INVALID_ARGUMENT, refusal_texts.AUTH_FAILED)
NO_PASSWORD_USER: Final[Refusal] = (Status.UNKNOWN, refusal_texts.USER_HAS_NO_PASSWORD)
NO_SIGNING_KEY: Final[Refusal] = (Status.UNKNOWN, "auth: token signing attempted with verify-only key")
PASSWORD_TOO_LONG: Final[Refusal] = (
    Status.UNKNOWN,
    f"bcrypt: password length exceeds {MAX_PASSWORD_BYTES} bytes",
)
COST_TOO_HIGH: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: the cost of hashedPassword is above {MAX_SUPPLIED_COST} and above --bcrypt-cost; nothing was done; give "
    "a hash with a lower cost, or the password",
)
KEYS_NEED_PBFT: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: users have public keys only with PBFT: give a password, or use a client certificate; nothing was done",
)
USERS_REQUIRED: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "ostraka: users stay enabled; to disable them, first restart all members without --require-users",
)
NAME_TOO_LONG: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: the name of a user or role may have at most {MAX_NAME_BYTES} bytes; nothing was done",
)
ROLE_TOO_LARGE: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: the keys in the permissions of a role may have at most {MAX_ROLE_BYTES >> 20} MiB; nothing was done; "
    "grant a prefix, or use another role",
)


class Auth:
    """The Auth service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary(f"{PATH}AuthStatus", self.status)
        methods.unary(f"{PATH}Authenticate", self.authenticate)
        for name, command_of in COMMANDS.items():
            methods.unary(PATH + name, partial(self._change, command_of))
        reads = {"UserGet": _get_user, "UserList": _list_users, "RoleGet": _get_role, "RoleList": _list_roles}
        for name, respond in reads.items():
            methods.unary(PATH + name, partial(self._read, respond))

    def status(self, rpc: Rpc, request: etcd.AuthStatusRequest) -> Steps[Result]:
        """Return the status of authentication and the auth revision. `--require-users` gets time to enable it."""
        yield from wait_for_version(rpc, lambda: self.member.access.is_required and not self.member.access.enabled)
        state = self.member.access.state
        return self._pack(etcd.AuthStatusResponse(enabled=state.enabled, authRevision=state.revision))

    def _is_too_early(self) -> bool:
        return self.member.access.state.unavailable == error_messages.NO_USERS_YET

    def _pack(self, response: Any) -> bytes:
        return self.member.packer.header(self.member.read(ReadStatus()).revision) + bytes(response.SerializeToString())

    # Users and roles.

    def _change(self, command_of: Callable[[Any], Command | Refusal], rpc: Rpc, request: Any) -> Steps[Result]:
        """Change users or roles. The client gets the response when no sharded keyspace accepts older permissions."""
        if self.member.group.byzantine:
            return error_messages.NEEDS_MEMBER_KEY
        yield from wait_for_version(rpc, self._is_too_early)
        if self.member.access.is_required and isinstance(request, etcd.AuthDisableRequest):
            return USERS_REQUIRED
        if isinstance(request, etcd.AuthUserAddRequest | etcd.AuthUserChangePasswordRequest) and request.password:
            if len(request.password.encode()) > MAX_PASSWORD_BYTES:
                return PASSWORD_TOO_LONG
            hash_password = partial(self.member.access.passwords.hash, request.password)
            digest: bytes | None = yield Wait(lambda done: hash_password(done) or done(None), has_timeout=False)
            if digest is None:
                return TOO_MANY_REQUESTS
            request.hashedPassword = b64encode(digest).decode()
        actor = Actor(rpc)
        command = self._command(command_of, keyspace_named_by(rpc.call) or "", request)
        done: commands.AuthDone | Failure = yield from execute(rpc, command)
        if isinstance(command, Command) and not isinstance(done, Failure):
            actor.record("user", user_change(command))
        if self.member.keyspaces is not None:
            yield Wait(self.member.keyspaces.end_old_permissions)
        return done if isinstance(done, Failure) else self.member.packer.header(done.revision)

    def _command(
        self, command_of: Callable[[Any], Command | Refusal], keyspace: str, request: Any
    ) -> Command | Refusal:
        state = self.member.access.state
        if state.unavailable is not None:
            return refusal_of(state.unavailable)
        command = command_of(request)
        if isinstance(command, commands.UserAdd | commands.UserChangePassword):
            if is_stored_key(command.password) and not self.member.group.byzantine:
                return KEYS_NEED_PBFT
            if self.member.access.passwords.is_too_costly(command.password):
                return COST_TOO_HIGH
        user = state.user(command.name) if isinstance(command, commands.UserChangePassword) else None
        if user and user.no_password and (refused := feature_refusal(self.member, Feature.LATE_PASSWORDS)):
            return refusal_of(refused)
        if isinstance(command, commands.UserAdd | commands.RoleAdd) and len(command.name.encode()) > MAX_NAME_BYTES:
            return NAME_TOO_LONG
        if isinstance(command, commands.RoleGrantPermission) and _role_size_after(state, command) > MAX_ROLE_BYTES:
            return ROLE_TOO_LARGE
        if not keyspace or not isinstance(command, commands.RoleGrantPermission | commands.RoleRevokePermission):
            return command
        return commands.InKeyspace(keyspace, command)

    def _read(self, respond: Callable[[AuthState, Caller, Any, str], Any], rpc: Rpc, request: Any) -> Steps[Result]:
        yield from wait_for_version(rpc, self._is_too_early)
        yield ReadIndex()
        access = self.member.access
        if access.state.unavailable is not None:
            return access.state.unavailable
        caller = access.identify(rpc.call) if access.enabled else Caller()
        if not isinstance(caller, Caller):
            return caller
        response = respond(access.state, caller, request, keyspace_named_by(rpc.call) or "")
        return response if isinstance(response, Failure) else self._pack(response)

    # Logins.

    def authenticate(self, rpc: Rpc, request: etcd.AuthenticateRequest) -> Steps[Result]:
        """Check a user's password or an administrator's certificate, and answer with a new token."""
        if self.member.group.byzantine and self.member.access.enabled:
            return error_messages.NO_PASSWORDS_WITH_PBFT
        yield ReadIndex()
        token = ""
        while not token:  # After each change of users or roles, the user may have another password.
            state, name = self.member.access.state, rpc.call.client_name
            revision = state.revision
            # A token outlasts an expired key. Only an administrator gets one, since it could set a password anyway.
            if request.name or request.password or not state.enabled or state.root_error(Caller(name, revision)):
                name = request.name
                yield from self._check_password(name, request.password, rpc.call.client_address)
            if revision == self.member.access.state.revision:
                token = yield from self._new_token(name, revision)
        return self._pack(etcd.AuthenticateResponse(token=token))

    def _check_password(self, name: str, password: str, address: str) -> Steps[None]:
        access = self.member.access
        user = access.state.user(name)
        if not access.state.enabled:
            raise CallRefused(error_messages.AUTH_NOT_ENABLED)
        if user is not None and not user.password:
            raise CallRefused(NO_PASSWORD_USER)
        stored = None if user is None else user.password
        is_correct: bool | None = yield Wait(
            partial(access.passwords.check, name, stored, password, address), has_timeout=False
        )
        if is_correct is None:
            raise CallRefused(TOO_MANY_REQUESTS)
        if not is_correct:
            login = login_name(access.state, name)
            who = repr(login) if login else "an unknown user"
            log.warning("a login as %.200s from %s failed: wrong name or password", who, address)
            raise CallRefused(LOGIN_FAILED)

    def _new_token(self, name: str, revision: int) -> Steps[str]:
        """A token for this user; "" if the auth revision has changed meanwhile."""
        tokens = self.member.access.tokens
        if not isinstance(tokens, SimpleTokens):
            if not tokens.can_sign:
                raise CallRefused(NO_SIGNING_KEY)
            return tokens.sign(name, revision)
        letters = tokens.new_letters()
        create = commands.TokenCreate(name, token_digest(letters), tokens.lifetime // SECOND, revision)
        if self.member.read(ReadStatus()).knows(Feature.MANY_TOKENS):
            done: TokenCreated | Failure = yield Propose(
                commands.TokenCreateUpTo(create, tokens_allowed(tokens.memory, name))
            )
        else:
            done = yield Propose(create)
        if done == error_messages.AUTH_OLD_REVISION:
            return ""
        if isinstance(done, Failure):
            raise CallRefused(done)
        token = f"{letters}.{done.index}"
        tokens.created(token)
        return token


def _role_size_after(state: AuthState, grant: commands.RoleGrantPermission) -> int:
    """The bytes of the keys in a role's permissions for all keyspaces, with this new one; 0 if the grant is invalid."""
    role = state.role(grant.role)
    if role is None or grant.permission is None:
        return 0
    others = [permission for _, permissions in role.in_keyspaces for permission in permissions]
    return sum(
        [
            len(permission.key) + len(permission.range_end)
            for permission in (grant.permission, *role.permissions, *others)
        ]
    )


def _get_user(state: AuthState, caller: Caller, request: etcd.AuthUserGetRequest, _keyspace: str) -> Any:
    """The roles of a user. Every user may read its own roles."""
    if (error := state.root_error(caller)) and (not caller.revision or caller.user != request.name):
        return error
    user = state.user(request.name)
    return error_messages.USER_NOT_FOUND if user is None else etcd.AuthUserGetResponse(roles=user.roles)


def _list_users(state: AuthState, caller: Caller, _ask: Any, _keyspace: str) -> Any:
    return state.root_error(caller) or etcd.AuthUserListResponse(users=[user.name for user in state.users()])


def _get_role(state: AuthState, caller: Caller, request: etcd.AuthRoleGetRequest, keyspace: str) -> Any:
    """The permissions of a role for a keyspace. Every user may read those of its own roles."""
    user = state.user(caller.user)
    if (error := state.root_error(caller)) and (user is None or request.role not in user.roles):
        return error
    role = state.role(request.role)
    if role is None:
        return error_messages.ROLE_NOT_FOUND
    permissions = [ROOT_PERMISSION] if role.name == ROOT else role.permissions_in(keyspace)
    perm = [
        etcd.Permission(permType=permission.kind, key=permission.key, range_end=permission.range_end)
        for permission in permissions
    ]
    return etcd.AuthRoleGetResponse(perm=perm)


def _list_roles(state: AuthState, caller: Caller, _ask: Any, _keyspace: str) -> Any:
    return state.root_error(caller) or etcd.AuthRoleListResponse(roles=[role.name for role in state.roles()])
