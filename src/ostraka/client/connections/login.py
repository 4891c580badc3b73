"""The login of a client: the token that each call carries, and new logins when it is no longer valid.

Follows:  etcd's Go client. The token is sent as metadata, and a call that is refused because of its token was not
          executed, and is repeated with a new token.
Departs:  the first call logs in, not the creation of the client. Parallel calls share one login.
Evidence: tests/client/connections/test_login.py.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final

from ostraka.api import etcd
from ostraka.client.connections import forks
from ostraka.client.connections.outcomes import is_from_server
from ostraka.errors import NotExecuted, OstrakaError, PermissionDenied, Unauthenticated, Unavailable
from ostraka.model import refusal_texts

if TYPE_CHECKING:
    from ostraka.client.connections.calls import Calls
    from ostraka.client.connections.channel import Metadata

AUTHENTICATE: Final = "/etcdserverpb.Auth/Authenticate"


class Login:
    """The login of a client: its user and the current token. A client with a given token never logs in."""

    def __init__(self, user: str = "", password: str = "", token: str = "") -> None:
        """Raises ValueError if neither a user nor a token is given, or both, or if they can't be sent."""
        if bool(user) == bool(token) or (token and password):
            raise ValueError("give either user and password, or a token")
        if not token.isascii() or not token.isprintable():
            raise ValueError("the token contains invalid characters: check for a line break at its end")
        if any("\ud800" <= character <= "\udfff" for character in user + password):
            raise ValueError("the user or the password contains invalid characters: give them in UTF-8")
        self.user: Final = user
        self._password: Final = password
        self._token: str | None = token or None  # None: log in before the next call. Empty: no login is needed.
        self._running: asyncio.Task[None] | None = None
        forks.register(self)

    def _after_fork(self) -> None:
        self._running = None

    def __repr__(self) -> str:
        return f"Login({self.user!r})"  # Without the password and the token.

    def copy(self) -> Login:
        """A login that begins with the current token, and from then on logs in automatically."""
        if not self.user:
            return self  # It never logs in.
        other = Login(self.user, self._password)
        other._token = self._token
        return other

    async def token(self, calls: Calls, deadline: float) -> str:
        """The current token, after a login if necessary; "" if the cluster requires no login.

        `deadline`: by the loop's clock. Raises Unauthenticated if the login is refused, or NotExecuted.
        """
        earlier = self._running
        while self._token is None:
            if self._running is None:
                self._running = calls.in_background(self._log_in(calls))
                self._running.add_done_callback(self._ended)
            running = self._running
            await asyncio.wait([running], timeout=max(deadline - calls.loop.time(), 0))
            if not running.done():
                if not any(endpoint.connected for endpoint in calls.endpoints.each):
                    raise calls.endpoints.unavailable()
                raise NotExecuted(f"the login of the user {self.user!r} got no answer in time; nothing else was sent")
            if running.cancelled():
                raise NotExecuted("this client is closed")
            # A login from before this call may have failed in an outage that is over.
            if running is not earlier or isinstance(running.exception(), Unauthenticated):
                running.result()
        return self._token

    def renews(self, refused: str, before: str | None) -> bool:
        """Return True if a call can be repeated with a new token, after the server has refused the token `refused`.

        `before`: the token that was refused before, in the same call.
        """
        if not self.user or refused == before:
            return False
        if self._token == refused:
            self._token = None
        return True

    async def _log_in(self, calls: Calls) -> None:
        failure = None
        try:  # The request is in no variable, since error reports may contain variables, and it has the password.
            reply = await calls.unary(
                AUTHENTICATE, etcd.AuthenticateRequest(name=self.user, password=self._password), repeatable=True
            )
            self._token = reply.token
        except OstrakaError as error:
            if refusal_texts.AUTH_NOT_ENABLED in str(error):
                self._token = ""
                return
            failure = error
        if failure is not None:  # Raise a new error, because the traceback of this one refers to the request.
            if isinstance(failure, Unavailable):
                raise type(failure)(str(failure))
            kind = Unauthenticated if isinstance(failure, Unauthenticated) else NotExecuted
            raise kind(f"the login of the user {self.user!r} failed: {failure}")

    def _ended(self, login: asyncio.Task[None]) -> None:
        self._running = None
        if not login.cancelled():
            login.exception()  # Marks it as retrieved: the waiting calls may have been cancelled.


class Tokens:
    """The tokens of one call or watch, which gets a new one if the server refuses the last: see `Login`."""

    def __init__(self, calls: Calls, path: str) -> None:
        self._calls: Final = calls
        self._login: Final = None if path == AUTHENTICATE else calls.login
        self._token = ""
        self._refused: str | None = None  # The last token that was refused.

    async def next(self, deadline: float) -> Metadata:
        """The metadata for the next attempt, with the token. `deadline`, errors: as in `Login.token`."""
        if self._login is None:
            return self._calls.metadata
        return self._use(await self._login.token(self._calls, deadline))

    def next_inline(self) -> Metadata | None:
        """The result of `next`. None: it needs a login."""
        token = "" if self._login is None else self._login._token
        return None if token is None else self._use(token)

    def _use(self, token: str) -> Metadata:
        self._token = token
        return (*self._calls.metadata, ("token", token)) if token else self._calls.metadata

    def renew(self, error: OstrakaError) -> bool:
        """Return True if the server has refused the token, and the next attempt will have a new one."""
        if self._login is None or not isinstance(error, Unauthenticated):
            return False
        if self._token and refusal_texts.USER_EMPTY in str(error):  # The request should name a user, and does not.
            return False
        before, self._refused = self._refused, self._token
        return self._login.renews(self._token, before)

    def renew_once(self, error: OstrakaError) -> bool:
        """As `renew`, for a watch. For it, etcd 3.4 and 3.5 answer "permission denied" to an old token. (etcd#12385)"""
        if self._refused is None and isinstance(error, PermissionDenied):
            error = Unauthenticated()
        return self.renew(error)

    def accepted(self) -> None:
        """Record that the last token was accepted."""
        self._refused = None


def explain(error: OstrakaError, login: Login | None, path: str, request: Any, keyspace: str = "") -> OstrakaError:
    """Add the cause and the next step to an error about a missing permission or login. Other errors stay as they are.

    `path`, `request`, `keyspace`: the call that was refused.
    """
    # Only etcd's texts lack the cause.
    if isinstance(error, PermissionDenied) and is_from_server(error) and refusal_texts.PREFIX not in str(error):
        from ostraka.client.connections.denials import describe_denial  # Most programs start faster without it.

        user = f"the user {login.user!r}" if login is not None and login.user else "this client's user"
        call, step = describe_denial(path, request, keyspace)
        return PermissionDenied(f"{error}: {user} has no permission for {call}, so nothing was done; {step}")
    if isinstance(error, Unauthenticated) and path != AUTHENTICATE:
        if login is None:
            return Unauthenticated(
                f"{error}: nothing was done; the cluster requires a login: give a user (--user) and a password; "
                "with PBFT, the key of a user (--user-key)"
            )
        if not login.user:
            return Unauthenticated(f"{error}: nothing was done; the token is no longer valid: give a new one")
    return error
