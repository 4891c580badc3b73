"""Finds the account that pays for a call: that of its user, or else that of its address."""

from __future__ import annotations

from typing import Any, Final

from ostraka.database.access.users import Caller
from ostraka.node.scheduling.accounts import ADDRESS, USER, Accounts, Flow
from ostraka.server.auth.access import AccessControl, token_of
from ostraka.transport.http2.server import ServerCall, ServerConnection

MAX_FLOWS: Final = 64  # The tokens that are remembered for one connection. Only a proxy uses several.


class Flows:
    """The flows of one connection."""

    def __init__(self, accounts: Accounts, address: str) -> None:
        self.anonymous: Final = Flow(accounts.of(ADDRESS, address.removeprefix("::ffff:")), address)
        self.last = self.anonymous  # That of the last call. It pays for reading the connection's input.
        self._accounts: Final = accounts
        self._by_token: Final[dict[str | None, Flow]] = {}

    def of(self, call: Any, access: AccessControl) -> Flow:
        """The flow of a new call: a `ServerCall`, or the simulator's replacement for one."""
        self.last = self._of_user(call, access) if access.enabled else self.anonymous
        return self.last

    def _of_user(self, call: ServerCall, access: AccessControl) -> Flow:
        if access.signed is not None:  # The signature is not checked yet, so the call could name any user.
            return self.anonymous
        token = token_of(call.head)
        flow = self._by_token.get(token)
        if flow is None or flow.account.is_closed:
            caller = access.identify(call)
            if not isinstance(caller, Caller) or not caller.user:
                return self.anonymous
            if len(self._by_token) >= MAX_FLOWS:
                self._by_token.clear()
            flow = self._by_token[token] = Flow(self._accounts.of(USER, caller.user), self.anonymous.address)
        # An address's cap also binds the users there. The lower cap counts.
        return self.anonymous if 0 < self.anonymous.account.cap < (flow.account.cap or 1.0) else flow


def flows_of(connection: ServerConnection, accounts: Accounts) -> Flows:
    """The flows of a connection. The JSON gateway uses one connection for one address after the other."""
    flows: Flows | None = connection.flows
    if flows is None or flows.anonymous.account.is_closed or flows.anonymous.address != connection.client_address:
        flows = Flows(accounts, connection.client_address)
        connection.flows = flows
    return flows
