"""Self-signed certificates for `--auto-tls` and `--peer-auto-tls`: connections are encrypted, but not authenticated."""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ostraka.errors import ConfigurationError
from ostraka.system.files import open_file
from ostraka.system.users import make_private_directory
from ostraka.transport.certificates import pem
from ostraka.transport.tls import TlsConfig

CLOCK_TOLERANCE: Final = timedelta(hours=1)  # The validity begins earlier by this time, for clients with slow clocks.


def with_generated_certificate(config: TlsConfig, directory: Path, hosts: Iterable[str]) -> TlsConfig:
    """Return the settings with a certificate for `localhost` and these hosts, whose files are in `directory`.

    An existing certificate is used until it expires. Raises ConfigurationError.
    """
    cert_file, key_file = directory / "cert.pem", directory / "key.pem"
    try:
        if not _is_usable(config.flag("auto-tls"), cert_file, key_file):
            make_private_directory(directory, parents=True)
            _write(cert_file, key_file, sorted({"localhost", *hosts}), config.validity_years)
    except OSError as error:
        raise ConfigurationError(
            f"{config.flag('auto-tls')}: the certificate can't be written to {directory}: {error.strerror}"
        ) from error
    return msgspec.structs.replace(config, cert_file=cert_file, key_file=key_file)


def _is_usable(flag: str, cert_file: Path, key_file: Path) -> bool:
    if not cert_file.exists() or not key_file.exists():
        return False
    try:
        chain = pem.chain_of(pem.read_private_key(flag, key_file), pem.read_certificates(flag, cert_file))
    except ConfigurationError:  # A crash has left an incomplete file.
        return False
    return bool(chain) and chain[0].fields.not_valid_after_utc > datetime.now(UTC)


def _write(cert_file: Path, key_file: Path, hosts: list[str], years: int) -> None:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "ostraka")])
    now = datetime.now(UTC)
    usages = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_TOLERANCE)
        .not_valid_after(now + years * timedelta(days=365))
        .add_extension(x509.SubjectAlternativeName(list(map(general_name, hosts))), critical=False)
        .add_extension(usages, critical=False)
        .sign(key, hashes.SHA256())
    )
    key_file.unlink(missing_ok=True)
    with open(open_file(key_file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    cert_file.write_bytes(certificate.public_bytes(Encoding.PEM))


def general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
