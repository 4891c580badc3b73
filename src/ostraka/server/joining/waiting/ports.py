"""The ports for clients and metrics while a node has no data. They tell what it waits for, and take a `Consent`.

A node reports why it waits at `GET /waiting`. An operator's command first sends `PUT /waiting`, which with
`--require-users` needs root's certificate.

Evidence: tests/server/joining/test_waiting.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from ostraka.api.monitoring import Finding
from ostraka.api.waiting import CONSENT_LIFETIME, Consent, waits_for
from ostraka.server.basics.config import ServerConfig
from ostraka.server.connections.ports import Ports
from ostraka.server.joining import bootstrap
from ostraka.system.loops import serve_socket
from ostraka.text import escaping_logger, printable
from ostraka.transport.tls import Credentials
from ostraka.transport.tls_acceptor import TlsAcceptor

if TYPE_CHECKING:
    from ostraka.server.joining.waiting.connection import WaitingConnection

WARNING_DELAY = 1.0  # Seconds for which a reason must last. An ordinary start passes through several.
WARNING_INTERVAL: Final = 60.0  # Seconds after which the same warning is repeated.

log = escaping_logger("ostraka.server")


class WaitingPorts:
    """The ports open with the first finding, so a node that need not wait never has them."""

    def __init__(self, config: ServerConfig) -> None:
        self.config: Final = config
        self.finding = waits_for("its start", "wait")
        self.credentials: Credentials | None = None
        self.connections: Final[set[WaitingConnection]] = set()
        self._loop: Final = asyncio.get_running_loop()
        self._closers: Final[list[Callable[[], object]]] = []
        self._warning: asyncio.TimerHandle | None = None
        self._consent = Consent()
        self._consent_ends = float("-inf")

    @property
    def consent(self) -> Consent | None:
        """The consent of an operator's command that still runs."""
        return self._consent if self._loop.time() < self._consent_ends else None

    def take_consent(self, consent: Consent) -> None:
        self._consent = consent
        self._consent_ends = self._loop.time() + CONSENT_LIFETIME

    async def show(self, finding: Finding, warns: bool = True) -> None:
        """Answer with this finding from now on. Raises ConfigurationError."""
        finding = msgspec.structs.replace(finding, what=printable(finding.what), advice=printable(finding.advice))
        if finding != self.finding:
            if self.finding.outage and not finding.outage:  # Clients must now turn to the other members.
                self._disconnect()
            self.finding = finding
            self._cancel_warning()
            if warns:
                self._warning = self._loop.call_later(WARNING_DELAY, self._warn)
        if not self._closers:
            await self._open()

    def close(self) -> None:
        """Free the ports for the server."""
        self._cancel_warning()
        while self._closers:
            self._closers.pop()()
        self._disconnect()

    def _disconnect(self) -> None:
        for connection in list(self.connections):
            connection.close()

    def _warn(self) -> None:
        log.warning("clients are not served yet: %s; %s", self.finding.what, self.finding.advice)
        self._warning = self._loop.call_later(WARNING_INTERVAL, self._warn)

    def _cancel_warning(self) -> None:
        if self._warning is not None:
            self._warning.cancel()

    async def _open(self) -> None:
        # Only a node that waits needs its libraries.
        from ostraka.server.joining.waiting.connection import WaitingConnection

        ports = Ports(msgspec.structs.replace(self.config, listen_peer_urls=()), False, self._closers)
        self.credentials = bootstrap.load_client_credentials(self.config)
        for sock in (*ports.clients, *ports.keyspaces, *ports.metrics):
            serve = partial(WaitingConnection, self, sock in ports.metrics)
            if self.credentials is not None and sock in ports.with_tls:
                plain = partial(serve, lacks_tls=sock not in ports.plain)
                acceptor = TlsAcceptor(self._loop, sock, self.credentials, serve, plain, partial(log.debug, "%s: %s"))
                self._closers.append(acceptor.close)
            else:
                self._closers.append((await serve_socket(self._loop, serve, sock)).close)
