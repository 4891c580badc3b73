"""A cluster's certificate authorities, and the certificates that they issue and renew."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes, CertificatePublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ostraka.errors import ConfigurationError
from ostraka.transport.certificates import pem
from ostraka.transport.certificates.self_signed import CLOCK_TOLERANCE, general_name

AUTHORITY_DAYS: Final = 3650
SERVER: Final = ExtendedKeyUsageOID.SERVER_AUTH
CLIENT: Final = ExtendedKeyUsageOID.CLIENT_AUTH

Files = dict[str, bytes]
"""The contents of files, by their names."""


class Authority(NamedTuple):
    """A certificate authority (CA) with its private key."""

    certificate: x509.Certificate
    key: CertificateIssuerPrivateKeyTypes

    @classmethod
    def create(cls, name: str) -> Self:
        key, subject = _new_key(), _subject(name)
        only_signs = x509.KeyUsage(
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=True,
            crl_sign=True,
            encipher_only=False,
            decipher_only=False,
        )
        draft = (
            _draft(subject, subject, key.public_key(), AUTHORITY_DAYS)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(only_signs, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        )
        return cls(draft.sign(key, hashes.SHA256()), key)

    @classmethod
    def read(cls, folder: Path, stem: str) -> Self:
        """Read the files `stem`.crt and `stem`.key. Raises ConfigurationError."""
        return cls(*read_pair(folder, stem))

    @property
    def name(self) -> str:
        """The CommonName of the certificate's subject."""
        return name_of(self.certificate)

    def files(self, stem: str) -> Files:
        return _pair(stem, self.certificate, self.key)

    def issue(
        self,
        stem: str,
        name: str,
        days: int,
        *usages: x509.ObjectIdentifier,
        hosts: Sequence[str] = (),
        generation: int = 0,
        minimum: int | None = None,
    ) -> Files:
        """A new key, and its certificate with this CommonName.

        `generation` and `minimum`, which by default are equal: see `database.access.revocations`.
        """
        key = _new_key()
        draft = (
            _draft(_subject(name, generation, minimum), self.certificate.subject, key.public_key(), days)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key()), critical=False)
        )
        if hosts:
            draft = draft.add_extension(x509.SubjectAlternativeName(map(general_name, hosts)), critical=False)
        return _pair(stem, draft.sign(self.key, hashes.SHA256()), key)

    def renew(self, old: x509.Certificate, days: int, host: str = "") -> bytes:
        """The same certificate with a new period, also for `host`. Raises ValueError or InvalidSignature if it has
        another issuer.

        The key stays, so a running server never finds a certificate beside the wrong key.
        """
        old.verify_directly_issued_by(self.certificate)
        draft = _draft(old.subject, old.issuer, old.public_key(), AUTHORITY_DAYS if old.subject == old.issuer else days)
        for extension in old.extensions:
            value = extension.value
            if host and isinstance(value, x509.SubjectAlternativeName) and general_name(host) not in value:
                value = x509.SubjectAlternativeName([*value, general_name(host)])
            draft = draft.add_extension(value, extension.critical)
        return as_pem(draft.sign(self.key, hashes.SHA256()))


def read_certificate(path: Path) -> x509.Certificate:
    """Read the certificate in a file. Raises ConfigurationError unless it has exactly one."""
    first, *others = pem.read_certificates("the certificate", path)
    if others:
        raise ConfigurationError(f"{path} has several certificates: keep your own additions in another file")
    return first.fields


def read_pair(folder: Path, stem: str) -> tuple[x509.Certificate, CertificateIssuerPrivateKeyTypes]:
    """Read the files `stem`.crt and `stem`.key. Raises ConfigurationError, also if they don't belong together."""
    certificate = read_certificate(folder / f"{stem}.crt")
    key = pem.read_private_key("the key", folder / f"{stem}.key")
    if certificate.public_key() != key.public_key():
        raise ConfigurationError(f"{folder / stem}.key does not belong to {stem}.crt: put the original files back")
    return certificate, key


def name_of(certificate: x509.Certificate) -> str:
    """The CommonName of the certificate's subject."""
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else ""


def hosts_of(certificate: x509.Certificate) -> list[str]:
    """The names and addresses for which a certificate is valid."""
    alternatives = [
        extension.value
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
    ]
    return [str(name.value) for names in alternatives for name in names]


def generation_of(certificate: x509.Certificate) -> int:
    attributes = certificate.subject.get_attributes_for_oid(NameOID.GENERATION_QUALIFIER)
    return int(attributes[-1].value) if attributes and str(attributes[-1].value).isdecimal() else 0


def as_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(Encoding.PEM)


def _new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def _subject(name: str, generation: int = 0, minimum: int | None = None) -> x509.Name:
    additional = [x509.NameAttribute(NameOID.GENERATION_QUALIFIER, str(generation))] if generation else []
    if minimum not in (None, generation):
        additional.append(x509.NameAttribute(NameOID.DN_QUALIFIER, str(minimum)))
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name), *additional])


def _draft(subject: x509.Name, issuer: x509.Name, key: CertificatePublicKeyTypes, days: int) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    draft = x509.CertificateBuilder(issuer, subject, key, x509.random_serial_number())
    return draft.not_valid_before(now - CLOCK_TOLERANCE).not_valid_after(now + timedelta(days=days))


def _pair(stem: str, certificate: x509.Certificate, key: CertificateIssuerPrivateKeyTypes) -> Files:
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return {f"{stem}.crt": as_pem(certificate), f"{stem}.key": private}
