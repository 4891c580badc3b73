"""Finds defects in a program's own certificates, for a warning at its start.

Go accepts some certificates that OpenSSL refuses. They work with etcd, and OpenSSL's errors don't name their defect.
The program still starts with them, because etcd's clients still accept them.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ostraka.transport.certificates.pem import Certificate

_REFUSED: Final = "so Ostraka's members and other programs with OpenSSL refuse it, although Go accepts it"

Extension = TypeVar("Extension", bound=x509.ExtensionType)


def find_defects(chain: Sequence[Certificate], as_server: bool) -> Iterator[str]:
    """The defects of a certificate and its issuers, each with the next step."""
    own = chain[0].fields
    if own.not_valid_after_utc < datetime.now(UTC):
        yield f"expired on {own.not_valid_after_utc}, so others refuse it: renew it"
    if as_server and _extension(own, x509.SubjectAlternativeName) is None:
        yield "has no subject alternative name, so clients refuse it: issue one with the hosts of this server"
    if _seems_self_signed(chain[0]):
        yield f"has the same subject as its CA and no key identifiers, {_REFUSED}: issue one with another subject"
    usage = _extension(own, x509.KeyUsage)
    if usage and not (usage.digital_signature or usage.key_agreement or (as_server and usage.key_encipherment)):
        yield f"lacks the key usage digitalSignature, {_REFUSED}: issue one with this usage"
    yield from find_usage_defects(chain, as_server)


def find_usage_defects(certificates: Sequence[Certificate], as_server: bool) -> Iterator[str]:
    """The certificates that rely on the extended key usage `any`, which OpenSSL ignores. This includes CAs."""
    needed = ExtendedKeyUsageOID.SERVER_AUTH if as_server else ExtendedKeyUsageOID.CLIENT_AUTH
    for certificate in certificates:
        usages = list(_extension(certificate.fields, x509.ExtendedKeyUsage) or ())
        if ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE in usages and needed not in usages:
            yield (
                f'has the extended key usage "any" for {certificate.fields.subject.rfc4514_string()}, {_REFUSED}: '
                f"issue one with {'serverAuth' if as_server else 'clientAuth'}"
            )


def find_validity(chains: Mapping[str, Sequence[Certificate]], ca_flag: str) -> dict[str, tuple[float, float]]:
    """For the flag of each file, the end and the beginning of the first needed certificate that expires.

    A renewed CA counts with its last certificate. A file of CAs may have unused ones, so only the issuers of the
    program's own certificates count there, or else the CA that expires last.
    """

    def period(certificate: Certificate) -> tuple[float, float]:
        return certificate.fields.not_valid_after_utc.timestamp(), certificate.fields.not_valid_before_utc.timestamp()

    issuers = {certificate.fields.issuer for flag in chains if flag != ca_flag for certificate in chains[flag]}
    last = {
        certificate.fields.subject: period(certificate)
        for certificate in sorted(itertools.chain(*chains.values()), key=period)
    }
    return {
        flag: min(
            [max(map(period, chain)) if flag == ca_flag else period(chain[0])]
            + [last[certificate.fields.subject] for certificate in chain if certificate.fields.subject in issuers]
        )
        for flag, chain in chains.items()
    }


def names_of(certificate: Certificate) -> dict[str, Any]:
    """The CommonName and the hosts of a certificate, in the form of `SSLObject.getpeercert`."""
    fields = certificate.fields
    names = _extension(fields, x509.SubjectAlternativeName)
    kinds: dict[type, str] = {x509.DNSName: "DNS", x509.IPAddress: "IP Address"}
    hosts = [(kinds[type(name)], str(name.value)) for name in names or () if type(name) in kinds]
    subject = [
        [("commonName", attribute.value)] for attribute in fields.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    ]
    return {"subject": subject, "subjectAltName": hosts}


def _seems_self_signed(certificate: Certificate) -> bool:
    """True if OpenSSL takes the certificate for a self-signed one, although a CA of the same name has signed it."""
    fields = certificate.fields
    if _extension(fields, x509.AuthorityKeyIdentifier) and _extension(fields, x509.SubjectKeyIdentifier):
        return False
    try:
        fields.verify_directly_issued_by(fields)
    except InvalidSignature:
        return certificate.serial_number == fields.serial_number  # Otherwise, `fields` has an altered content.
    except (ValueError, TypeError, UnsupportedAlgorithm):  # The CA has another name, or another type of key.
        return False
    return False


def _extension(certificate: x509.Certificate, kind: type[Extension]) -> Extension | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except (x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError):
        return None
