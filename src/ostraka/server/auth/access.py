"""Access control: identifies the user of each call, and checks the user's permissions.

Follows:  etcd's `server/auth/store.go`: a call has the user of its token, or else of the client's certificate.
Departs:  a member may lag behind, and not know a new token yet. So a call with an unknown token first waits for a read
          index, where etcd waits for the log index in the token. A read is checked and executed in one callback of the
          event loop, so permissions can't change between the two.
Evidence: tests/server/auth/test_access.py; tests/differential/test_auth_against_etcd.py.

Writes carry the caller's name and auth revision in the log (`ForUser`), and every member checks the permissions when it
executes them. While authentication is disabled, no call is identified or checked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from hmac import compare_digest
from typing import TYPE_CHECKING, Final

import msgspec

from ostraka.database import error_messages
from ostraka.database.access import revocations
from ostraka.database.access.auth import ROOT, AuthState
from ostraka.database.access.users import NOBODY, Caller, ReadAuth
from ostraka.database.commands import (
    ClientCommand,
    Command,
    Failure,
    ForServer,
    ForUser,
    LeaseId,
    LeaseTimeToLive,
    decode_command,
    encode,
)
from ostraka.database.machine import REPEATED_AFTER_LOGIN
from ostraka.errors import OstrakaError, StorageError
from ostraka.model import refusal_texts
from ostraka.model.machine import Outcome
from ostraka.model.requesters import Requester
from ostraka.model.requests import Entry, Request
from ostraka.node.group import Group
from ostraka.node.group_parts.open_requests import ReplyCallback
from ostraka.node.host import Host
from ostraka.server.auth.passwords import Passwords
from ostraka.server.auth.simple_tokens import SimpleTokens
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import ServerCall

if TYPE_CHECKING:
    from ostraka.model.certificates import ClientCertificate
    from ostraka.server.auth.jwt_tokens import JwtTokens
    from ostraka.server.auth.signed_calls import SignedCalls

INVALID_TOKEN: Final[Refusal] = (Status.UNAUTHENTICATED, refusal_texts.INVALID_TOKEN)
USERS_NOT_ENABLED: Final[Refusal] = (
    Status.UNAVAILABLE,
    "ostraka: this member requires users, which are not enabled yet: start all members, without --hold-command-version "
    "in a new cluster; nothing was done",
)
_OLD_TOKEN: Final[Refusal] = (error_messages.AUTH_OLD_REVISION.code, error_messages.AUTH_OLD_REVISION.message)


class AccessControl:
    """Identifies the callers of one member, and checks their permissions."""

    def __init__(self, host: Host, group: Group) -> None:
        self.state: AuthState = group.query(ReadAuth())  # Users, roles and tokens.
        self.enabled = self.state.enabled  # True while authentication is enabled, as far as this member knows.
        self.tokens: SimpleTokens | JwtTokens = SimpleTokens(host, group)  # The kind that `--auth-token` selects.
        self.is_required = False  # True with `--require-users`.
        self.revoked: revocations.Minimums = {}  # All revocations that this node has met.
        self.save_revoked: Callable[[revocations.Minimums], None] = lambda minimums: None
        self.backup_token = ""  # The secret of this member's own process, while that saves a scheduled backup.
        self.signed: SignedCalls | None = None  # With PBFT, it replaces passwords, tokens and certificates.
        self.passwords: Final = Passwords(host.clock)
        self.on_change: Final[list[Callable[[], None]]] = []  # Called after users, roles or permissions have changed.
        self._host: Final = host
        self._group: Final = group
        self._version = self.current_version()  # The one that `on_change` has seen.
        group.observers.append(self._applied)
        group.on_installed.append(self._installed)

    # Identification.

    def identify(self, call: ServerCall) -> Caller | Refusal:
        """The caller of this call. `NOBODY` if the call has neither a token nor a certificate."""
        return self._identify(call.head, call.client_name)

    def is_own_backup(self, head: RequestHead) -> bool:
        if not self.backup_token:
            return False
        return compare_digest((token_of(head) or "").encode(errors="replace"), self.backup_token.encode())

    def is_revoked(self, certificate: ClientCertificate) -> bool:
        """True if a client's key is revoked. This node also learns the minimum that the key names."""
        owner = revocations.owner(certificate.user, certificate.issuer)
        minimum = self.revoked.get(owner, 0)
        if certificate.minimum > minimum and self.merge_revocations([f"{owner}={certificate.minimum}"]):
            self._host.clock.call_soon(self._changed)
        return certificate.generation < minimum

    def is_superseded(self, certificate: ClientCertificate) -> bool:
        """True if the end of a rotation revokes this key."""
        owner = revocations.owner(certificate.user, certificate.issuer)
        return certificate.generation < self.revoked.get(revocations.newest(owner), 0)

    def merge_revocations(self, records: Iterable[str] = ()) -> bool:
        """Take over these revocations, and those in the roles. Returns True if one of them is new."""
        in_roles = revocations.in_roles(role.name for role in self.state.roles())
        before, self.revoked = self.revoked, revocations.merged(self.revoked, [*records, *in_roles])
        if self.revoked != before:
            self.save_revoked(self.revoked)
        return self.revoked != before

    def _identify(self, head: RequestHead, name: str) -> Caller | Refusal:
        if self.is_own_backup(head):
            return Caller(ROOT, self.state.revision)
        if self.signed is not None:
            return self.signed.caller(head, self.state)
        text = token_of(head)
        if text is not None:
            return self.identify_token(text)
        return Caller(name, self.state.revision) if name else NOBODY

    def identify_token(self, text: str) -> Caller | Refusal:
        """The caller with this token. A JSON Web Token ends with each change of users or roles, even for root."""
        token = text.partition(",")[0].removeprefix("Bearer ")  # Several values are joined by commas.
        caller = self.tokens.caller(token, self.state)
        if caller is None:
            return INVALID_TOKEN
        return _OLD_TOKEN if self.enabled and caller.revision < self.state.revision else caller

    def identify_for_long(self, head: RequestHead, client_name: str) -> Caller | Refusal:
        """The caller of a long call: a watch, or the wait for a lock.

        `read_refusal_now` checks its permissions repeatedly, and does not compare the auth revision. A call with a
        token ends when the password of its user changes, or a key of its user is revoked.
        """
        caller = self._identify(head, client_name)
        if not self.enabled:  # It may be enabled while the call lasts.
            return caller if isinstance(caller, Caller) else NOBODY
        if not isinstance(caller, Caller):
            return caller
        if not caller.revision:
            return refusal_of(error_messages.USER_EMPTY)
        user = self.state.user(caller.user)
        if user is None or token_of(head) is None:
            return caller
        # A connection with the user's own key is closed if that key is revoked. Otherwise its calls outlast a rotation.
        mark = None if client_name == user.name else self.state.revocation_marks().get(user.name, 0)
        return Caller(user.name, caller.revision, user.password, mark)

    def current(self, caller: Caller) -> Caller:
        """The same user, with the current auth revision."""
        return Caller(caller.user, self.state.revision) if caller.revision else NOBODY

    # Checks. They return None if the call is permitted.

    def early_refusal(self, call: ServerCall) -> Refusal | None:
        """Require root's certificate while users are required but not enabled. Each caller would have all rights."""
        if self.is_required and call.client_name != ROOT and not self.is_own_backup(call.head):
            return USERS_NOT_ENABLED
        return None

    def read_refusal(self, call: ServerCall, key: bytes, range_end: bytes = b"") -> Refusal | None:
        """Require the permission to read all keys in a range, given as in `Range`."""
        if not self.enabled:
            return None
        caller = self.identify(call)
        if not isinstance(caller, Caller):
            return caller
        return _refusal(self.state.read_error(caller, key, range_end))

    def read_refusal_now(
        self, caller: Caller, key: bytes, range_end: bytes = b"", keyspace: str = ""
    ) -> Refusal | None:
        """As `read_refusal`, for a caller that was identified before. `keyspace`: see `database.access.auth`."""
        user = self.state.user(caller.user) if self.enabled and caller.password is not None else None
        if user is not None and user.password != caller.password:
            return INVALID_TOKEN
        mark = caller.revocation_mark
        if user is not None and mark is not None and mark < self.state.revocation_marks().get(user.name, 0):
            return INVALID_TOKEN
        return _refusal(self.state.read_error(self.current(caller), key, range_end, keyspace))

    def keyspace_refusal(self, call: ServerCall, keyspace: str) -> Refusal | None:
        """Require any permission for a sharded keyspace, or the role `root`."""
        caller = self.identify(call)
        return _refusal(self.state.keyspace_error(caller, keyspace)) if isinstance(caller, Caller) else caller

    def command_refusal(self, call: ServerCall, command: Command, keyspace: str = "") -> Refusal | None:
        """Require all permissions that a command needs, by the state of this member. `keyspace`: see above."""
        if not self.enabled:
            return None
        caller = self.identify(call)
        if not isinstance(caller, Caller):
            return caller
        assert isinstance(command, ClientCommand), f"{command} is not a client's"
        return _refusal(self.state.command_error(caller, command, keyspace))

    def leases_refusal(self, call: ServerCall, leases: Iterable[LeaseId]) -> Refusal | None:
        """Require the permission to read the keys of all these leases, or the role `root`."""
        caller = self.identify(call)
        if not isinstance(caller, Caller):
            return caller
        state = self.state
        if state.root_error(caller) is None:
            return None
        errors = (state.command_error(caller, LeaseTimeToLive(lease, keys=True)) for lease in leases)
        return _refusal(state.identity_error(caller) or next(filter(None, errors), None))

    def identity_refusal(self, call: ServerCall) -> Refusal | None:
        """Require that the call has a user."""
        caller = self.identify(call)
        return _refusal(self.state.identity_error(caller)) if isinstance(caller, Caller) else caller

    def root_refusal(self, call: ServerCall) -> Refusal | None:
        """Require a user with the role `root`."""
        caller = self.identify(call)
        refusal = _refusal(self.state.root_error(caller)) if isinstance(caller, Caller) else caller
        return refusal or (self.signed.root_refusal(call.head) if self.signed and self.enabled else None)

    # Commands for the log.

    def for_caller(self, call: ServerCall, command: Command) -> Command | Refusal:
        """Add the name of the caller to a command for the log. The call is refused if it has no user."""
        if not self.enabled:
            return command
        caller = self.identify(call)
        if not isinstance(caller, Caller):
            return caller
        if not caller.revision:
            return refusal_of(error_messages.USER_EMPTY)
        return _wrap(caller, command)

    def repeating(
        self, call: ServerCall, request: Request, on_reply: ReplyCallback, requester: Requester | None = None
    ) -> ReplyCallback:
        """Repeat a write that was refused because users or roles have changed since its caller was identified.

        Such a write was not executed. etcd returns an error for it, also if authentication was enabled meanwhile. A
        write with a JSON Web Token is not repeated: the token has the old auth revision, so the client logs in again.
        """

        def answered(reply: bytes | None, error: OstrakaError | None) -> None:
            if reply in REPEATED_AFTER_LOGIN:
                refused = decode_command(request.payload)
                before, command = (
                    (refused.auth_revision, refused.command) if isinstance(refused, ForUser) else (0, refused)
                )
                again = self.for_caller(call, command)
                if isinstance(again, ForUser) and again.auth_revision > before:
                    repeated = msgspec.structs.replace(request, payload=encode(again))
                    self._group.propose(repeated, self.repeating(call, repeated, on_reply, requester), requester)
                    return
            on_reply(reply, error)

        return call.guarded(answered)

    def for_user(self, caller: Caller, command: Command) -> Command:
        """Add the name of a user who was identified before to a command for the log."""
        return _wrap(self.current(caller), command) if self.enabled else command

    def for_server(self, command: Command) -> Command:
        """Mark a command for the log as the member's own, which needs no permission."""
        if not self.enabled:
            return command
        assert isinstance(command, ClientCommand), f"{command} needs no permission"
        return ForServer(command)

    # Changes of the state.

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if self.current_version() != self._version:
            # After a crash, buckets and eventual reads use the permissions of the last flush.
            self._host.flusher.flush_soon()
            self._changed()

    def _installed(self) -> None:
        try:
            self.state = self._group.query(ReadAuth())
        except StorageError as failure:
            self._host.fail(failure)
        else:
            self._changed()

    def _changed(self) -> None:
        self.enabled, self._version = self.state.enabled, self.current_version()
        self.merge_revocations()
        for look in self.on_change:
            look()

    def current_version(self) -> tuple[int, bool]:
        """A value that changes with each change of users, roles or permissions."""
        return self.state.revision, self.state.enabled


def refusal_of(failure: Failure) -> Refusal:
    """The refusal with the code and the text of a database error."""
    return failure.code, failure.message


def token_of(head: RequestHead) -> str | None:
    metadata = head.metadata
    return metadata["token"] if "token" in metadata else metadata.get("authorization")


def _wrap(caller: Caller, command: Command) -> ForUser:
    assert isinstance(command, ClientCommand), f"{command} is not a client's"
    return ForUser(caller.user, caller.revision, command)


def _refusal(failure: Failure | None) -> Refusal | None:
    return None if failure is None else refusal_of(failure)
