"""Certificates for tests of TLS, made in the test's own directory."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

DAY = timedelta(days=1)


class Authority:
    """A CA. Its certificate is in `ca_file`, and each new certificate in `NAME.crt`, with its key in `NAME.key`."""

    def __init__(
        self, directory: Path, name: str = "ca", issuer: Authority | None = None, renews: Authority | None = None
    ) -> None:
        """`issuer`: the CA of this CA, if it is an intermediate one. `renews`: a CA whose name and key it takes."""
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.ca_file = directory / f"{name}.crt"
        self.subject = renews.subject if renews else _name(name)
        self.key = renews.key if renews else ec.generate_private_key(ec.SECP256R1())
        signer = issuer or self
        usage = x509.KeyUsage(True, False, False, False, False, True, True, False, False)
        certificate = (
            _certificate(self.subject, self.key, signer, DAY)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(usage, critical=True)
            .sign(signer.key, hashes.SHA256())
        )
        self.ca_file.write_bytes(certificate.public_bytes(Encoding.PEM))

    def issue(
        self,
        name: str,
        hosts: Iterable[str] = (),
        lifetime: timedelta = DAY,
        serial: int | None = None,
        extensions: Iterable[x509.ExtensionType] | None = None,
        organization: str = "",
    ) -> tuple[Path, Path]:
        """Write a certificate with this CommonName, for these names and addresses. Returns its file and the key's.

        `extensions` replace the key identifiers.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        builder = _certificate(_name(name, organization), key, self, lifetime, serial, extensions)
        if names := [_general_name(host) for host in hosts]:
            builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
        cert_file, key_file = self.directory / f"{name}.crt", self.directory / f"{name}.key"
        cert_file.write_bytes(builder.sign(self.key, hashes.SHA256()).public_bytes(Encoding.PEM))
        key_file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return cert_file, key_file

    def revoke(self, *cert_files: Path, encoding: Encoding = Encoding.DER) -> Path:
        """Write a revocation list with these certificates. Returns its file."""
        now = datetime.now(UTC)
        crl = x509.CertificateRevocationListBuilder().issuer_name(self.subject).last_update(now).next_update(now + DAY)
        for cert_file in cert_files:
            serial = x509.load_pem_x509_certificate(cert_file.read_bytes()).serial_number
            revoked = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now).build()
            crl = crl.add_revoked_certificate(revoked)
        path = self.directory / "revoked.crl"
        path.write_bytes(crl.sign(self.key, hashes.SHA256()).public_bytes(encoding))
        return path


def _certificate(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    issuer: Authority,
    lifetime: timedelta,
    serial: int | None = None,
    extensions: Iterable[x509.ExtensionType] | None = None,
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.subject)
        .public_key(key.public_key())
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(now - 2 * DAY)
        .not_valid_after(now + lifetime)
    )
    identifiers = (
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()),
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
    )
    for extension in identifiers if extensions is None else extensions:
        builder = builder.add_extension(extension, critical=False)
    return builder


def _name(text: str, organization: str = "") -> x509.Name:
    groups = [x509.NameAttribute(NameOID.ORGANIZATION_NAME, organization)] if organization else []
    return x509.Name([*groups, x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)
