"""TLS of a client: the `ssl` context of its connections, and the causes of failed handshakes.

Renewed files are read at the next connection.
Evidence: tests/client/connections/test_tls.py.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable
from typing import Final

StrPath = str | os.PathLike[str]


class Tls:
    """The TLS settings of a client."""

    def __init__(
        self,
        ca_cert: StrPath | None = None,
        cert: StrPath | None = None,
        cert_key: StrPath | None = None,
        server_name: str = "",
        verify: bool | ssl.SSLContext = True,
    ) -> None:
        """See `AsyncClient`. Raises ConfigurationError, ValueError."""
        self.server_name: Final = server_name
        if isinstance(verify, ssl.SSLContext):
            if (ca_cert, cert, cert_key) != (None, None, None):
                raise ValueError("give either an ssl.SSLContext, or ca_cert, cert and cert_key")
            self.context: Callable[[], ssl.SSLContext] = lambda: verify
            return
        if cert_key is not None and cert is None:
            raise ValueError("cert_key needs cert, the certificate that belongs to this key")
        # Only clients with TLS import the library for certificates.
        from ostraka.client.connections.credentials import client_credentials

        self.context = client_credentials(ca_cert, cert, cert_key or cert, verify).client_context


class TlsFault(ConnectionError):
    """A connection failed because of a certificate or a wrong URL scheme. A retry would fail, too."""


REQUIRES_TLS: Final = "the server requires TLS: write https:// before the endpoint instead of http://"
"""The cause if a server answers an unencrypted connection with a TLS alert."""
CLOSED_IN_HANDSHAKE: Final = "the server closed the connection during the TLS handshake"
_NO_TLS: Final = "the server does not use TLS on this port: write http:// before the endpoint instead of https://"
_UNKNOWN_CA: Final = (
    "the server's certificate is not from a trusted CA: give the certificate of its CA (ca_cert, or --cacert)"
)
_INVALID_CERTIFICATES: Final = {
    9: "the server's certificate is not valid yet: compare the clocks of server and client",
    10: "the server's certificate has expired: renew it, or correct this machine's clock",
    18: f"{_UNKNOWN_CA}; if it has the same subject as its CA, issue one with another subject",
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    26: "the server's certificate or its CA lacks a usage: issue one with digitalSignature and serverAuth (not any)",
}
"""Causes by OpenSSL's code for an invalid certificate."""
_WRONG_HOST: Final = (62, 64)  # The codes for a wrong name and a wrong address.
_ALERTS: Final = {
    "CERTIFICATE_REQUIRED": "the server requires a client certificate: give one with its key (cert and cert_key, or "
    "--cert and --key)",
    "UNKNOWN_CA": "the server does not trust the CA of the client's certificate: give another one, or add its CA to "
    "the server's --trusted-ca-file",
    "CERTIFICATE_EXPIRED": "the client's certificate has expired: renew it",
    "UNSUPPORTED_CERTIFICATE": "the client's certificate or its CA lacks a usage: issue one with digitalSignature and "
    "clientAuth (not any)",
    "BAD_CERTIFICATE": "the server refuses the client certificate, or requires one (cert and cert_key, or --cert and "
    "--key); its log has the reason",
    "PROTOCOL_VERSION": "the server does not support this client's versions of TLS: see its flags --tls-min-version "
    "and --tls-max-version",
    "HANDSHAKE_FAILURE": "server and client have no common cipher suite: see the server's flag --cipher-suites",
}
"""Causes by the end of OpenSSL's name for an alert that the server has sent."""


def tls_fault(error: BaseException | None, in_handshake: bool = False) -> TlsFault | None:
    """The cause of a failed connection with TLS, and the next step. None if the next attempt may succeed."""
    match error:
        case TlsFault():
            return error
        case ssl.SSLCertVerificationError():
            cause = f"the server's certificate is refused: {error.verify_message.rstrip('.')}"
            if error.verify_code in _WRONG_HOST:
                cause += ": use a name from its subject alternative names in the endpoint, or give it as server_name"
            return TlsFault(_INVALID_CERTIFICATES.get(error.verify_code, cause))
        case ssl.SSLError():
            reason = error.reason or str(error)
            explanation = next((text for alert, text in _ALERTS.items() if reason.endswith(alert)), None)
            return TlsFault(explanation or (f"{_NO_TLS} ({reason})" if in_handshake else f"TLS failed: {reason}"))
        case ConnectionResetError() if in_handshake:
            return TlsFault(f"{CLOSED_IN_HANDSHAKE}. It is stopping or has too many connections, or {_NO_TLS}")
    return None
