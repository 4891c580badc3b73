"""Applies the revocations of a port to its connections: at their handshake, and for as long as they are open.

Evidence: tests/server/connections/test_tls_clients.py, tests/transport/peers/test_tls_between_members.py.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from typing import TYPE_CHECKING, Final, Generic, TypeVar, cast

from ostraka.text import escaping_logger

if TYPE_CHECKING:
    import asyncio

CHECK_INTERVAL = 1.0  # Seconds between two checks of the open connections.

log = escaping_logger("ostraka.tls")

Id = TypeVar("Id")  # Identifies a certificate, or a key.


class Revocations(Generic[Id]):
    """The open connections of one port, with the certificates that they rely on."""

    def __init__(self, revoked: Callable[[], Container[Id]], reason: Callable[[Id], str]) -> None:
        """`revoked` returns the ids that are revoked now. `reason` returns the refusal of one of them."""
        self._revoked: Final = revoked
        self._reason: Final = reason
        self._chains: Final[dict[asyncio.Transport, Sequence[Id]]] = {}  # A timer runs while it has any.

    def admit(self, transport: asyncio.BaseTransport, chain: Sequence[Id]) -> str:
        """The reason to refuse a connection with this chain of certificates; "" if it may stay until a revocation."""
        reason = self._find_revoked(chain, self._revoked())
        if not reason:
            if not self._chains:
                self._check_later()
            self._chains[cast("asyncio.Transport", transport)] = chain
        return reason

    def _check_later(self) -> None:
        import asyncio  # Imported late, so that `ostraka serve --help` starts fast.

        asyncio.get_running_loop().call_later(CHECK_INTERVAL, self._check)

    def _check(self) -> None:
        revoked = self._revoked()
        reasons = set()
        for transport, chain in list(self._chains.items()):
            if transport.is_closing():
                del self._chains[transport]
            elif reason := self._find_revoked(chain, revoked):
                reasons.add(reason)
                del self._chains[transport]
                transport.abort()  # `close` would still send the data that waits.
        for reason in sorted(reasons):
            log.warning("%s, so its connections are closed", reason)
        if self._chains:
            self._check_later()

    def _find_revoked(self, chain: Sequence[Id], revoked: Container[Id]) -> str:
        return next((self._reason(certificate) for certificate in chain if certificate in revoked), "")
