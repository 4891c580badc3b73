"""Applies the revocation lists of a port to its connections: at their handshake, and for as long as they are open.

Evidence: tests/server/connections/test_tls_clients.py, tests/transport/peers/test_tls_between_members.py.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, cast

if TYPE_CHECKING:
    import asyncio

    from ostraka.transport.certificates.pem import CertificateId

CHECK_INTERVAL = 1.0  # Seconds between two checks of the open connections.

log = logging.getLogger("ostraka.tls")


class Revocations:
    """The open connections of one port, with the certificates that they rely on."""

    def __init__(self, flag: str, revoked: Callable[[], frozenset[CertificateId]]) -> None:
        """`revoked` returns the certificates in the current file of this flag."""
        self._flag: Final = flag
        self._revoked: Final = revoked
        self._chains: Final[dict[asyncio.Transport, Sequence[CertificateId]]] = {}  # A timer runs while it has any.

    def admit(self, transport: asyncio.BaseTransport, chain: Sequence[CertificateId]) -> str:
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
            elif not revoked.isdisjoint(chain):
                reasons.add(self._find_revoked(chain, revoked))
                del self._chains[transport]
                transport.abort()  # `close` would still send the data that waits.
        for reason in sorted(reasons):
            log.warning("%s, so its connections are closed", reason)
        if self._chains:
            self._check_later()

    def _find_revoked(self, chain: Sequence[CertificateId], revoked: frozenset[CertificateId]) -> str:
        for issuer, serial in chain:
            if (issuer, serial) in revoked:
                return f"the certificate with the serial number {serial:x} was revoked ({self._flag})"
        return ""
