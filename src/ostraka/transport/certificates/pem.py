"""Reads certificates, private keys and revocation lists from PEM files.

A file may have a byte order mark, any line ends, indented lines and comments. Certificates may have any order, and may
be in the same file as their key. OpenSSL and Go refuse some of these files, or use the wrong certificate.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import ssl
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from ostraka.errors import ConfigurationError
from ostraka.text import NotText, decode_text

_KEY: Final = re.compile(rb"-----BEGIN ([A-Z ]*PRIVATE KEY)-----.*?-----END \1-----", re.DOTALL)
_SEQUENCE: Final = rb"\x30(?:[\x00-\x7f]|\x81.|\x82..|\x83...|\x84....)"  # The tag and the length, in DER format.
_BEFORE_SERIAL_NUMBER: Final = re.compile(2 * _SEQUENCE + rb"(?:\xa0\x03\x02\x01.)?\x02([\x01-\x7f])", re.DOTALL)
"""The beginning of a certificate. Its last byte is the length of the serial number. (RFC 5280 §4.1)"""
_DER_LIST: Final = re.compile(2 * _SEQUENCE, re.DOTALL)  # The beginning of a revocation list. (RFC 5280 §5.1)
_SHARED_MEMORY: Final = "/dev/shm"

CertificateId = tuple[str, int]
"""The name of the issuer and the serial number, which identify a certificate only together. (RFC 5280 §4.1.2.2)"""


class Certificate(NamedTuple):
    """A certificate: its DER format, and its content."""

    data: bytes
    serial_number: int
    fields: x509.Certificate  # All fields except the serial number: see `parse_certificate`.

    @property
    def id(self) -> CertificateId:
        return _name_key(self.fields.issuer), self.serial_number


def parse_certificate(data: bytes) -> Certificate:
    """Parse a certificate in DER format. Raises ValueError.

    kubeadm has made CAs with the serial number 0, which Go and OpenSSL accept. `cryptography` announces that it will
    refuse numbers below 1. So it gets a copy with a positive number.
    """
    match = _BEFORE_SERIAL_NUMBER.match(data)
    if match is None:
        raise ValueError("the content is not a certificate")
    start = match.end()
    serial_number = int.from_bytes(data[start : start + match[1][0]], signed=True)
    accepted = data if serial_number > 0 else data[:start] + b"\x01" + data[start + 1 :]
    return Certificate(data, serial_number, x509.load_der_x509_certificate(accepted))


def key_name(certificate: x509.Certificate) -> str:
    """The name under which a node's key is revoked: see `database.access.revocations`. A renewal keeps it."""
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return f"key-{hashlib.sha256(key).hexdigest()[:32]}@peers"


def _name_key(name: x509.Name) -> str:
    """A text that is equal for equal names. Case and repeated spaces don't count. (RFC 5280 §7.1)"""
    return " ".join(name.rfc4514_string().casefold().split())


def _read(flag: str, path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise ConfigurationError(f"{flag}: {path} can't be read: {error.strerror}") from error


def _plain_lines(data: bytes) -> bytes:
    """The lines of a file, without byte order marks and indentation. Raises NotText."""
    text = decode_text(data, "ignore").replace("\ufeff", "")  # Joined files have a mark in each part.
    return "".join(line.strip() + "\n" for line in text.splitlines()).encode()


def _blocks(data: bytes, label: bytes) -> list[bytes]:
    """The contents of all PEM blocks whose label matches this pattern. Raises ValueError for a damaged block."""
    blocks = re.findall(rb"-----BEGIN (?:%b)-----([^-]*)(-----END)?" % label, _plain_lines(data))
    if not all(end for _, end in blocks):
        raise ValueError("a block has no end")
    return [base64.b64decode(content) for content, _ in blocks]


def read_certificates(flag: str, path: Path) -> list[Certificate]:
    """All certificates in a PEM file. Raises ConfigurationError."""
    try:
        return parse_certificates(_read(flag, path))
    except ValueError as error:
        raise ConfigurationError(
            f"{flag}: {path} has no valid certificate in PEM format ({error}): it must contain a block that begins "
            "with -----BEGIN CERTIFICATE-----"
        ) from error


def parse_certificates(text: bytes) -> list[Certificate]:
    """All certificates in PEM format; there is at least one. Raises ValueError."""
    if not (blocks := _blocks(text, b"CERTIFICATE|X509 CERTIFICATE")):
        raise ValueError("there is none")
    return list(map(parse_certificate, blocks))


def read_private_key(flag: str, path: Path) -> CertificateIssuerPrivateKeyTypes:
    """The private key in a PEM file. Raises ConfigurationError."""
    try:
        match = _KEY.search(_plain_lines(_read(flag, path)))
    except NotText as error:
        raise ConfigurationError(f"{flag}: {path} has no private key in PEM format ({error})") from None
    if match is None:
        raise ConfigurationError(
            f"{flag}: {path} has no private key in PEM format: it must contain a block that begins with "
            "-----BEGIN PRIVATE KEY-----"
        )
    try:
        # The validation would take up to a second. The key is compared with its certificate anyway.
        key = load_pem_private_key(match[0], password=None, unsafe_skip_rsa_key_validation=True)
    except TypeError as error:
        raise ConfigurationError(
            f"{flag}: the private key in {path} is encrypted with a password, which the server doesn't have: "
            f"write an unencrypted copy with `openssl pkey -in {path} -out NEW`"
        ) from error
    except ValueError as error:
        raise ConfigurationError(f"{flag}: the private key in {path} is damaged: {error}") from error
    return key  # type: ignore[return-value]


def chain_of(key: CertificateIssuerPrivateKeyTypes, certificates: Sequence[Certificate]) -> list[Certificate]:
    """The key's certificate and then its issuers, as TLS sends them. Empty if no certificate belongs to the key.

    A CA that was renewed or cross-signed has several certificates. All are sent, since only the other side knows which
    one it can use.
    """
    public = key.public_key()
    chain = [certificate for certificate in certificates if certificate.fields.public_key() == public][:1]
    for issued in chain:  # The list grows meanwhile.
        for certificate in certificates:
            if _name_key(certificate.fields.subject) == _name_key(issued.fields.issuer) and certificate not in chain:
                chain.append(certificate)
    return chain


def with_root(chain: Sequence[Certificate], trusted: Sequence[Certificate]) -> list[Certificate]:
    """The chain to give to OpenSSL. If it has only one certificate, add the trusted root CA that has signed it.

    OpenSSL sends that root anyway. But if the chain lacks it, OpenSSL looks for it in each handshake and verifies the
    signature, which is a tenth of its work for the handshake. If several trusted CAs have the issuer's name, as after a
    renewal, the right one depends on the time of the handshake. So that choice is left to OpenSSL.
    """
    own = chain[0]
    issuers = [certificate for certificate in trusted if certificate.fields.subject == own.fields.issuer]
    if len(chain) > 1 or len(issuers) != 1:
        return list(chain)
    issuer = issuers[0]
    is_root = issuer.fields.issuer == issuer.fields.subject
    return [own, issuer] if is_root and issuer.data != own.data and _has_signed(issuer, own) else [own]


def _has_signed(issuer: Certificate, certificate: Certificate) -> bool:
    try:
        certificate.fields.verify_directly_issued_by(issuer.fields)
    except (InvalidSignature, UnsupportedAlgorithm, TypeError, ValueError):
        return False
    return True


def load_key_pair(
    context: ssl.SSLContext, cert_flag: str, cert: Path, key_flag: str, key: Path, trusted: Sequence[Certificate] = ()
) -> list[Certificate]:
    """Load a certificate and its private key into `context`. `trusted`: the CAs that `context` trusts.

    Returns the certificate and its issuers in the file. Raises ConfigurationError.
    """
    private_key = read_private_key(key_flag, key)
    chain = chain_of(private_key, read_certificates(cert_flag, cert))
    if not chain:
        raise ConfigurationError(
            f"{cert_flag}: no certificate in {cert} belongs to the private key in {key}: give the certificate "
            "that was issued for this key"
        )
    data = private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    data += "".join(ssl.DER_cert_to_PEM_cert(certificate.data) for certificate in with_root(chain, trusted)).encode()
    try:
        with _private_file() as path:
            path.write_bytes(data)
            context.load_cert_chain(path)
    except ssl.SSLError as error:
        raise ConfigurationError(f"{cert_flag}: OpenSSL refuses the certificate in {cert}: {error.reason}") from error
    except OSError as error:
        raise ConfigurationError(
            f"{key_flag}: the key can't be passed to OpenSSL in a temporary file: {error.strerror}; set TMPDIR to a "
            "directory that this user may write to"
        ) from error
    return chain


@contextmanager
def _private_file() -> Iterator[Path]:
    """The path of a temporary file that only this user can read, because `ssl` reads keys only from files.

    On Linux it is in memory, so that the key is never written to another disk. Raises OSError.
    """
    with ExitStack() as stack:
        if hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):  # conda's Python lacks the function.
            file = stack.enter_context(open(os.memfd_create("tls"), "rb"))
            yield Path(f"/proc/self/fd/{file.fileno()}")
        else:
            # On Windows the path lacks a drive, and any user could create such a directory.
            is_usable = Path(_SHARED_MEMORY).is_absolute() and os.access(_SHARED_MEMORY, os.W_OK)
            parent = _SHARED_MEMORY if is_usable else None
            yield Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)), "key.pem")


def read_revoked(flag: str, path: Path) -> frozenset[CertificateId]:
    """The certificates in a file of revocation lists: one in DER format, or any number in PEM format."""
    data = _read(flag, path)
    revoked = set()
    try:
        blocks = [] if _DER_LIST.match(data) else _blocks(data, b"X509 CRL")
        for crl in map(x509.load_der_x509_crl, blocks or [data]):
            issuer = _name_key(crl.issuer)
            revoked |= {(issuer, entry.serial_number) for entry in crl}
    except (ValueError, x509.InvalidVersion) as error:
        raise ConfigurationError(
            f"{flag}: {path} is not a certificate revocation list in DER or PEM format ({error}): make one with "
            "`openssl ca -gencrl`"
        ) from error
    return frozenset(revoked)
