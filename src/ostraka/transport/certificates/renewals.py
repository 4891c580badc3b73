"""Finds renewed TLS files that a node can't load, or that its callers will refuse.

The node makes handshakes with itself in memory, so OpenSSL judges the CA, hosts, period and usages. It can't
know which CAs and names its callers use. So a failed handshake counts only if it has succeeded with earlier files.

Evidence: tests/server/monitoring/test_checks.py.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from typing import Final

from ostraka.errors import ConfigurationError
from ostraka.transport.certificates.revoked_keys import read_revoked
from ostraka.transport.tls import Credentials, uses_tls
from ostraka.transport.urls import server_name

ROUND_TRIPS: Final = 3  # Enough for a handshake of each version of TLS.


class Renewals:
    """Checks the files of one port."""

    def __init__(self, credentials: Credentials, urls: Sequence[str]) -> None:
        """`urls`: the port's advertised URLs."""
        self.credentials: Final = credentials
        self._hosts: Final = [server_name(url) for url in urls if uses_tls(url)]
        self._has_worked: Final[set[str]] = set()  # Keys of `_handshakes`.
        self._accepted: ssl.SSLContext | None = None  # These certificates need no further check.
        self.refusal()

    def load_errors(self) -> dict[str, str]:
        """The errors that would stop the next start, by the kind of file."""
        config, errors = self.credentials.config, self.credentials.load_errors()
        if config.trusted_ca_file is not None and not config.is_peer:
            try:
                read_revoked(config.trusted_ca_file.parent)
            except (ConfigurationError, OSError) as error:
                errors["revoked keys"] = str(error)
        return errors

    def refusal(self) -> str:
        """The reason why callers that accepted an earlier certificate refuse the current one; "" if they don't."""
        server = self.credentials.certificates()
        if server is None or server is self._accepted or self.credentials.config.auto:
            return ""
        results = self._handshakes(server)
        self._has_worked.update(key for key, reason in results.items() if not reason)
        reason = next((reason for key, reason in results.items() if reason and key in self._has_worked), "")
        self._accepted = None if reason else server
        return reason

    def _handshakes(self, server: ssl.SSLContext) -> dict[str, str]:
        """The reason of each handshake's failure, or "": one for each host, and one for the CA under the key ""."""
        credentials = self.credentials
        trusts_certificate = self._trusting("cert-file")
        results = {host: _handshake(trusts_certificate, server, host) for host in self._hosts}
        if credentials.config.trusted_ca_file is not None and self._hosts:
            caller = credentials.client_context() if credentials.config.is_peer else self._trusting("trusted-ca-file")
            results[""] = _handshake(caller, server, min(self._hosts, key=results.__getitem__))
        return results

    def _trusting(self, flag: str) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.hostname_checks_common_name = False
        context.load_verify_locations(cadata=self.credentials.in_use(flag))
        return context


def _handshake(client: ssl.SSLContext, server: ssl.SSLContext, host: str) -> str:
    """The reason why one side refuses the other's certificate; "" if none does."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        calling = client.wrap_bio(to_client, to_server, server_hostname=host)
    except ValueError as error:  # No certificate can have this name.
        return str(error)
    for side in (calling, server.wrap_bio(to_server, to_client, server_side=True)) * ROUND_TRIPS:
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
        except ssl.SSLCertVerificationError as error:
            return error.verify_message.rstrip(".")
        except ssl.SSLError:  # The server misses a client's certificate, after the client has accepted the server's.
            break
    return ""
