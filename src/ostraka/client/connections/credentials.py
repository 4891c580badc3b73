"""The certificates of a client. They are read in the same way as those of a server."""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Final

from ostraka.transport.tls import Credentials, TlsConfig

_NAMES: Final = {
    "trusted-ca-file": "the CA certificate",
    "client-cert-file": "the client certificate",
    "client-key-file": "the key of the client certificate",
}


class _ClientConfig(TlsConfig, frozen=True, kw_only=True):
    """The TLS settings of a client. Its error messages name arguments instead of a server's flags."""

    def flag(self, name: str) -> str:
        """The name of a setting in error messages."""
        return _NAMES.get(name, name)


class _ClientCredentials(Credentials):
    def client_context(self) -> ssl.SSLContext:
        context = super().client_context()
        context.set_alpn_protocols(["h2"])
        return context


def client_credentials(
    ca_cert: str | os.PathLike[str] | None,
    cert: str | os.PathLike[str] | None,
    cert_key: str | os.PathLike[str] | None,
    verify: bool,
) -> Credentials:
    """Read the certificates of a client. Raises ConfigurationError."""
    config = _ClientConfig(
        is_peer=True,  # Like a member that connects to others: the files are read now.
        trusted_ca_file=None if ca_cert is None else Path(ca_cert),
        client_cert_file=None if cert is None else Path(cert),
        client_key_file=None if cert_key is None else Path(cert_key),
        auto=not verify,
    )
    return _ClientCredentials(config)
