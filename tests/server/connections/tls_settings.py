"""The TLS settings of a client port, and of a client with a certificate."""

from __future__ import annotations

import ssl

import msgspec

from ostraka.transport.tls import TlsConfig
from tests.certificates import Authority


def config(authority: Authority, **options: object) -> TlsConfig:
    here = authority.directory
    files = {"cert_file": here / "server.crt", "key_file": here / "server.key", "trusted_ca_file": authority.ca_file}
    return msgspec.structs.replace(TlsConfig(), **files, **options)


def alice(authority: Authority) -> ssl.SSLContext:
    made = ssl.create_default_context(cafile=str(authority.ca_file))
    made.load_cert_chain(authority.directory / "alice.crt", authority.directory / "alice.key")
    return made
