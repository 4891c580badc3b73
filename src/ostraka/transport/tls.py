"""TLS of one port: its settings and certificates, and the verification of the other side's certificate.

Follows:  etcd's flags and rules, with OpenSSL in place of Go's TLS.
Departs:  a member's certificate must be valid for the host in the member's own peer URL. etcd compares it with the
          source address of the connection, and needs DNS for that. The CA's certificates are also reloaded when their
          file changes. A certificate may have any position in its file. Callers are never checked against the CAs of
          the system. A revocation also ends open connections.
Evidence: tests/transport/test_tls.py, tests/process/security/test_tls.py
"""

from __future__ import annotations

import ipaddress
import ssl
from collections.abc import Callable, Container, Iterable, Sequence
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ostraka.errors import ConfigurationError
from ostraka.model.certificates import ClientCertificate
from ostraka.text import escaping_logger
from ostraka.transport.reloading import Reloading
from ostraka.transport.revocations import Revocations

if TYPE_CHECKING:  # Not imported at run time, so that `ostraka serve --help` starts fast.
    import asyncio

    from ostraka.transport.certificates import pem

VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
TLS13_SUITES: Final = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
"""Cipher suites of TLS 1.3, which are always allowed, as in Go."""
ALPN: Final = ("h2", "http/1.1")
"""Protocols of the clients' port, in order of preference. A reverse proxy offers both, and needs `h2` for gRPC."""
_REVOKED: Final = "was revoked"
_REVOKED_KEY: Final = f"the key of the certificate {_REVOKED} (ostraka init --revoke)"

# `pem` is imported where files are read, since its library takes longer to load than the rest of TLS.

log = escaping_logger("ostraka.tls")


class TlsConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The TLS settings of the clients' port, or of the port for members. `flag` has the names of its flags."""

    is_peer: bool = False  # True for the port for members.
    cert_file: Path | None = None
    key_file: Path | None = None
    trusted_ca_file: Path | None = None
    client_cert_auth: bool = False
    crl_file: Path | None = None
    allowed_cns: tuple[str, ...] = ()
    allowed_hostnames: tuple[str, ...] = ()
    client_cert_file: Path | None = None  # The certificate that this member presents as a client. Default: `cert_file`.
    client_key_file: Path | None = None
    skip_san_verification: bool = False  # Accept a member's certificate for other hosts than that in its URL.
    auto: bool = False  # Generate a certificate. Members then don't check one another's certificates.
    validity_years: int = 1  # The validity of a generated certificate.
    min_version: str = "TLS1.2"
    max_version: str = "TLS1.3"
    cipher_suites: tuple[str, ...] = ()

    def flag(self, name: str) -> str:
        """The name of this port's flag: `--peer-` and a name, or `--` for clients."""
        if self.is_peer:
            return f"--peer-{name}"
        return f"--client-{name}" if name in ("crl-file", "cert-allowed-cn", "cert-allowed-hostname") else f"--{name}"

    @property
    def requires_client_certs(self) -> bool:
        """True if all callers must present a certificate. As in etcd, either of the two flags requires this."""
        return self.client_cert_auth or self.trusted_ca_file is not None

    @property
    def files(self) -> list[Path]:
        """The files of certificates and keys."""
        named = (self.cert_file, self.key_file, self.trusted_ca_file, self.client_cert_file, self.client_key_file)
        return [path for path in named if path is not None]


def check(config: TlsConfig, urls: Sequence[str]) -> None:
    """Raise ConfigurationError if these settings contradict each other. `urls`: the URLs that the server listens on."""
    flag = config.flag
    for cert, key, name in (
        (config.cert_file, config.key_file, ""),
        (config.client_cert_file, config.client_key_file, "client-"),
    ):
        if (cert is None) != (key is None):
            given, missing = flag(f"{name}cert-file"), flag(f"{name}key-file")
            given, missing = (given, missing) if key is None else (missing, given)
            raise ConfigurationError(f"{given} is given without {missing}: TLS needs both")
    if config.allowed_cns and config.allowed_hostnames:
        raise ConfigurationError(
            f"{flag('cert-allowed-cn')} and {flag('cert-allowed-hostname')} exclude each other: give only one of them"
        )
    if not config.requires_client_certs:
        for name, value in (
            ("crl-file", config.crl_file),
            ("cert-allowed-cn", config.allowed_cns),
            ("cert-allowed-hostname", config.allowed_hostnames),
        ):
            if value:
                raise ConfigurationError(
                    f"{flag(name)} works only if callers must present certificates: also give "
                    f"{flag('client-cert-auth')} and {flag('trusted-ca-file')}"
                )
    if config.is_peer and config.auto and config.cert_file is None and config.requires_client_certs:
        raise ConfigurationError(
            "--peer-auto-tls generates certificates that no CA has signed, so members can't check them: leave out "
            "--peer-client-cert-auth and --peer-trusted-ca-file, or give --peer-cert-file and --peer-key-file"
        )
    _check_urls(config, urls)
    if config.client_cert_auth and config.trusted_ca_file is None:
        raise ConfigurationError(
            f"{flag('client-cert-auth')} is given without {flag('trusted-ca-file')}: give the file of the CA that "
            "issues the callers' certificates"
        )
    _check_versions(config)


def _check_urls(config: TlsConfig, urls: Sequence[str]) -> None:
    flag = config.flag
    listen = "--listen-peer-urls" if config.is_peer else "--listen-client-urls"
    secured = [url for url in urls if uses_tls(url)]
    if secured and config.cert_file is None and not config.auto:
        raise ConfigurationError(
            f"{listen}: {secured[0]} needs a certificate: give {flag('cert-file')} and {flag('key-file')}, or "
            f"{flag('auto-tls')} for a generated one"
        )
    given: dict[str, object] = {"client-cert-auth": config.client_cert_auth}
    if not config.is_peer:  # A member without TLS uses these flags for connections to members with TLS.
        given |= {"cert-file": config.cert_file, "trusted-ca-file": config.trusted_ca_file, "auto-tls": config.auto}
    if not secured and any(given.values()):
        name = next(name for name, value in given.items() if value)
        raise ConfigurationError(
            f"{flag(name)} is given, but no URL of {listen} uses TLS ({', '.join(urls)}): begin the URLs with "
            "https://, or leave out the flags for TLS"
        )


def _check_versions(config: TlsConfig) -> None:
    for flag, version in (("--tls-min-version", config.min_version), ("--tls-max-version", config.max_version)):
        if version not in VERSIONS:
            raise ConfigurationError(f'invalid value "{version}" for {flag}: give {" or ".join(VERSIONS)}')
    if config.min_version > config.max_version:
        raise ConfigurationError(
            f"--tls-min-version {config.min_version} is higher than --tls-max-version {config.max_version}: swap them"
        )
    if config.cipher_suites and config.min_version == "TLS1.3":
        raise ConfigurationError(
            "--cipher-suites has no effect with --tls-min-version TLS1.3, because it selects only suites of TLS 1.2: "
            "leave out one of the two"
        )
    _set_cipher_suites(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), config.cipher_suites)


def uses_tls(url: str) -> bool:
    """True if connections to this URL use TLS."""
    return url.startswith(("https://", "unixs://"))


send_alert: ContextVar[Callable[[bytes], None]] = ContextVar("send_alert", default=lambda alert: None)
"""Sends the TLS alert of a failed handshake to the caller."""


class _ServerConnection(ssl.SSLObject):
    """The server's side of a connection. If its handshake fails, it calls `send_alert`.

    Event loops close the connection without this TLS alert. So the client would not get the reason.
    """

    outgoing: ssl.MemoryBIO
    send: Callable[[bytes], None]

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise
        except ssl.SSLError:
            self.send(self.outgoing.read())
            raise


class _ServerContext(ssl.SSLContext):
    """A context that makes a `_ServerConnection` for each connection.

    A resumed session has no chain of certificates, so it would not show that one has expired or was revoked. In TLS
    1.2, OpenSSL keeps the sessions in the context, and Python can't turn that off. So a context is replaced once it has
    a session. That is quick, because it takes the certificates from another context.
    """

    sslobject_class = _ServerConnection
    certificates: ssl.SSLContext

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *rest: Any, **options: Any) -> ssl.SSLObject:
        connection = super().wrap_bio(incoming, outgoing, *rest, **options)
        assert isinstance(connection, _ServerConnection), "see `sslobject_class`"
        connection.outgoing, connection.send = outgoing, send_alert.get()
        connection.context = self.certificates
        return connection


class Credentials:
    """The certificates of one port. They are reloaded before a handshake if their files have changed."""

    def __init__(self, config: TlsConfig) -> None:
        """Raises ConfigurationError if a file can't be used."""
        self.config: Final = config
        self._loaded: Final[dict[str, Any]] = {}  # The certificates of the last attempt to load, by their flags.
        self._in_use: dict[str, Any] = {}  # The certificates of the last attempt that has succeeded.
        self._validity: dict[str, tuple[float, float]] = {}
        self._contexts: Final = Reloading("certificates", config.files, self._make_contexts)
        # The lists are reloaded on their own: a broken renewal of a certificate must not delay a revocation.
        lists = [config.crl_file] if config.crl_file else []
        self._revoked: Final = Reloading("revocation lists", lists, self._read_revoked)
        self._revocations: Final = Revocations(self._revoked.current, self._listed_as_revoked)
        # Returns the revocations of `ostraka init`. They apply to peers: a client's key is checked with its user.
        self.revoked_keys: Callable[[], Container[str]] = frozenset
        self._key_revocations: Final = Revocations[str](self._current_revoked_keys, lambda _: _REVOKED_KEY)
        self._default_client: ssl.SSLContext | None = None  # Made only on demand, since the system's CAs load slowly.
        self._server: _ServerContext | None = None
        self._unverifying: ssl.SSLContext | None = None

    def certificates(self) -> ssl.SSLContext | None:
        """A context with the server's certificates, if it has any. Each renewal makes a new one."""
        return self._contexts.current()[0]

    def in_use(self, flag: str) -> str:
        """The loaded certificates of a flag such as `cert-file`, in PEM format."""
        return _as_pem(self._in_use[self.config.flag(flag)])

    def load_errors(self) -> dict[str, str]:
        """The reasons why changed files are not in use, by the kind of file."""
        return {files.subject: error for files in (self._contexts, self._revoked) if (error := files.error())}

    def server_context(self) -> ssl.SSLContext:
        """The context for the next connection to this port."""
        certificates = self.certificates()
        assert certificates is not None, "a port with TLS has a certificate"
        if self._server is None or self._server.session_stats()["number"]:
            self._server = _ServerContext(ssl.PROTOCOL_TLS_SERVER)
            self._configure_server(self._server)
        self._server.certificates = certificates
        return self._server

    def client_context(self) -> ssl.SSLContext:
        """The context for the next connection to another member."""
        _, client = self._contexts.current()
        if client is None:
            client = self._default_client = self._default_client or self._make_client_context()
        return client

    def unverifying_context(self) -> ssl.SSLContext:
        """A context that shows this member's certificate to anyone. Send nothing with it. Raises ConfigurationError."""
        if self._unverifying is None:
            self._unverifying = context = self._make_client_context()
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return self._unverifying

    def validity(self) -> dict[str, tuple[float, float]]:
        """`find_validity` of the certificates in use. Generated ones are left out, since no CA vouches for them."""
        self._contexts.current()
        return self._validity

    def rejection_reason(self, transport: asyncio.BaseTransport) -> str:
        """The reason to refuse the other side's certificate although a trusted CA has signed it; "" if it is accepted.

        The rules apply to callers, and to members that this one calls. If an accepted certificate is revoked later, its
        connection is aborted.
        """
        config, connection = self.config, transport.get_extra_info("ssl_object")
        if connection is None:
            return ""
        if connection.session_reused and config.requires_client_certs:  # Rare: see `_ServerContext`.
            return "the TLS session was resumed, so its certificates can't be checked: connect again"
        if config.crl_file and (reason := self._revocations.admit(transport, _verified_chain(connection))):
            return reason
        checks_key = config.is_peer and config.requires_client_certs
        if checks_key and (reason := self._key_revocations.admit(transport, _key_names(connection))):
            return reason
        return self._find_wrong_name(transport.get_extra_info("peercert"))

    def _current_revoked_keys(self) -> Container[str]:
        return self.revoked_keys()

    def _listed_as_revoked(self, certificate: pem.CertificateId) -> str:
        _, serial = certificate
        return f"the certificate with the serial number {serial:x} {_REVOKED} ({self.config.flag('crl-file')})"

    def _find_wrong_name(self, certificate: Certificate | None) -> str:
        config = self.config
        if config.allowed_cns and common_name(certificate) not in config.allowed_cns:
            return (
                f'the CommonName "{common_name(certificate)}" of the certificate is not one of '
                f"{config.flag('cert-allowed-cn')}"
            )
        if config.allowed_hostnames and not any(is_valid_for(certificate, host) for host in config.allowed_hostnames):
            return f"the certificate is valid for none of {config.flag('cert-allowed-hostname')}"
        return ""

    def find_wrong_host(self, transport: asyncio.BaseTransport, host: str) -> str:
        """The reason why the certificate of a calling member is not valid for its host; "" if it is valid.

        `host`: the host in the member's peer URL.

        As in etcd, a certificate without any addresses and names is accepted.
        """
        certificate = transport.get_extra_info("peercert")
        if not certificate or self.config.skip_san_verification or is_valid_for(certificate, host):
            return ""
        names = ", ".join(value for kind, value in certificate.get("subjectAltName", ()) if kind in _HOST_KINDS)
        return names and f"its certificate is for {names}, and its peer URL has the host {host}"

    def client_of(self, transport: asyncio.BaseTransport) -> ClientCertificate | None:
        """The caller's certificate; None without one, or without --client-cert-auth."""
        certificate = transport.get_extra_info("peercert") if self.config.client_cert_auth else None
        if not certificate:
            return None
        issuer, qualifier = (
            _attribute(certificate, "commonName", "issuer"),
            _attribute(certificate, "generationQualifier"),
        )
        begin, end = (ssl.cert_time_to_seconds(certificate[name]) for name in ("notBefore", "notAfter"))
        generation, named = int(qualifier) if qualifier.isdecimal() else 0, _attribute(certificate, "dnQualifier")
        minimum = min(int(named), generation) if named.isdecimal() else generation
        return ClientCertificate(common_name(certificate), issuer, generation, begin, end, minimum)

    def _make_contexts(self) -> tuple[ssl.SSLContext | None, ssl.SSLContext | None]:
        """The contexts for incoming and outgoing connections. None: there are no files for it."""
        config = self.config
        server, own = (None, None) if config.cert_file is None else self._make_server_context()
        is_client = (config.is_peer and config.files) or config.client_cert_file
        client = self._make_client_context(own if config.is_peer else None) if is_client else None
        if self._loaded and not config.auto:
            from ostraka.transport.certificates.certificate_flaws import find_validity

            self._validity = find_validity(self._loaded, config.flag("trusted-ca-file"))
        self._in_use = dict(self._loaded)
        return server, client

    def _read_revoked(self) -> frozenset[tuple[str, int]]:
        if self.config.crl_file is None:
            return frozenset()
        from ostraka.transport.certificates import pem

        return pem.read_revoked(self.config.flag("crl-file"), self.config.crl_file)

    def _make_server_context(self) -> tuple[ssl.SSLContext, Certificate]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        trusted = self._trust_cas(context, ssl.Purpose.CLIENT_AUTH) if self.config.requires_client_certs else []
        own = self._load_key_pair(context, "", self.config.cert_file, self.config.key_file, trusted)
        self._configure_server(context)
        return context, own

    def _configure_server(self, context: ssl.SSLContext) -> None:
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        context.num_tickets = 0
        if self.config.requires_client_certs:
            context.verify_mode = ssl.CERT_REQUIRED
        if not self.config.is_peer:
            context.set_alpn_protocols(ALPN)
        self._restrict(context)

    def _make_client_context(self, own: Certificate | None = None) -> ssl.SSLContext:
        """`own`: the certificate of this member's port for other members."""
        config = self.config
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # As in Go, only alternative names count (RFC 9525 §2). But earlier releases accepted the CommonName, and their
        # clusters must survive an upgrade. So a member without such names accepts others' CommonName.
        context.hostname_checks_common_name = own is not None and not own["subjectAltName"]
        if config.client_cert_file is not None:
            calling = self._load_key_pair(context, "client-", config.client_cert_file, config.client_key_file)
            if own and (reason := self._find_wrong_name(own)) and not self._find_wrong_name(calling):
                log.warning(
                    "--peer-cert-file: members with these flags can't call this one, because %s: allow the names of "
                    "both its certificates",
                    reason,
                )
        elif config.cert_file is not None:
            self._load_key_pair(context, "", config.cert_file, config.key_file)
        if config.auto:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        else:
            self._trust_cas(context, ssl.Purpose.SERVER_AUTH)
        self._restrict(context)
        return context

    def _trust_cas(self, context: ssl.SSLContext, purpose: ssl.Purpose) -> list[pem.Certificate]:
        """Trust the given CAs, and return them. If none are given, trust those of the system."""
        path = self.config.trusted_ca_file
        if path is None:
            context.load_default_certs(purpose)
            return []
        from ostraka.transport.certificates import certificate_flaws, pem

        flag = self.config.flag("trusted-ca-file")
        certificates = pem.read_certificates(flag, path)
        self._loaded[flag] = certificates
        context.load_verify_locations(cadata=_as_pem(certificates))
        _log_defects(flag, path, certificate_flaws.find_usage_defects(certificates, purpose is ssl.Purpose.SERVER_AUTH))
        return certificates

    def _load_key_pair(
        self,
        context: ssl.SSLContext,
        prefix: str,
        cert_file: Path | None,
        key_file: Path | None,
        trusted: Sequence[pem.Certificate] = (),
    ) -> Certificate:
        """Load a certificate with its key, and return its names. `trusted`: the CAs that `context` trusts."""
        from ostraka.transport.certificates import certificate_flaws, pem

        assert cert_file is not None and key_file is not None, "`check` requires both"
        cert_flag, key_flag = self.config.flag(f"{prefix}cert-file"), self.config.flag(f"{prefix}key-file")
        chain = self._loaded[cert_flag] = pem.load_key_pair(context, cert_flag, cert_file, key_flag, key_file, trusted)
        as_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        _log_defects(cert_flag, cert_file, certificate_flaws.find_defects(chain, as_server))
        return certificate_flaws.names_of(chain[0])

    def _restrict(self, context: ssl.SSLContext) -> None:
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # Like Go, also accept an intermediate CA as a root.
        context.minimum_version = VERSIONS[self.config.min_version]
        context.maximum_version = VERSIONS[self.config.max_version]
        _set_cipher_suites(context, self.config.cipher_suites)


def _log_defects(flag: str, path: Path, defects: Iterable[str]) -> None:
    for defect in defects:
        log.warning("%s: the certificate in %s %s", flag, path, defect)


def _set_cipher_suites(context: ssl.SSLContext, suites: Sequence[str]) -> None:
    """Allow only these cipher suites, named as in Go or OpenSSL. Raises ConfigurationError for an unknown one."""
    chosen = [suite for suite in suites if suite not in TLS13_SUITES]
    for suite in chosen:
        try:
            context.set_ciphers(openssl_name(suite))
        except ssl.SSLError:
            names = ", ".join(cipher["name"] for cipher in ssl.create_default_context().get_ciphers())
            raise ConfigurationError(
                f"--cipher-suites: {suite} is unknown, or this machine's OpenSSL no longer has it: choose from {names}"
            ) from None
    if chosen:
        context.set_ciphers(":".join(map(openssl_name, chosen)))
    elif suites:
        context.minimum_version = ssl.TLSVersion.TLSv1_3


def openssl_name(suite: str) -> str:
    """OpenSSL's name of a cipher suite: `TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256` is `ECDHE-RSA-AES128-GCM-SHA256`."""
    if not suite.startswith("TLS_"):
        return suite
    exchange, _, cipher = suite.removeprefix("TLS_").partition("_WITH_")
    for go, openssl in (("AES_", "AES"), ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"), ("_CBC_SHA", "_SHA")):
        cipher = cipher.replace(go, openssl)
    return f"{exchange}-{cipher}".removeprefix("RSA-").replace("_", "-")


Certificate = dict[str, Any]
"""A certificate in the form of `SSLObject.getpeercert`."""

_HOST_KINDS: Final = ("DNS", "IP Address")


def common_name(certificate: Certificate | None) -> str:
    """The CommonName of the certificate's subject; "" if it has none. As in Go, the last one is used."""
    return _attribute(certificate, "commonName")


def _attribute(certificate: Certificate | None, name: str, field: str = "subject") -> str:
    parts = certificate.get(field, ()) if certificate else ()
    return next((value for part in reversed(parts) for key, value in reversed(part) if key == name), "")


def is_valid_for(certificate: Certificate | None, host: str) -> bool:
    """True if the certificate is valid for this DNS name or IP address. (RFC 6125 §6.4)"""
    names = certificate.get("subjectAltName", ()) if certificate else ()
    if (address := _address(host)) is not None:
        return any(kind == "IP Address" and _address(value) == address for kind, value in names)
    name = host.rstrip(".").lower()
    wildcard = "*." + name.partition(".")[2]
    return any(kind == "DNS" and value.rstrip(".").lower() in (name, wildcard) for kind, value in names)


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """The IP address in a text; None if there is none."""
    try:
        return ipaddress.ip_address(text.strip())
    except ValueError:
        return None


def _as_pem(certificates: Sequence[pem.Certificate]) -> str:
    """Encode certificates for `load_verify_locations`.

    It would take DER, too. But then it raises any error that an earlier handshake has left in OpenSSL's queue, so a
    node could fail to reload its valid certificates.
    """
    return "".join(ssl.DER_cert_to_PEM_cert(certificate.data) for certificate in certificates)


def is_revocation(reason: str) -> bool:
    """True if this result of `Credentials.rejection_reason` is about a revoked key or certificate."""
    return _REVOKED in reason


def _key_names(connection: Any) -> list[str]:
    """The name of the other side's key. A certificate that only OpenSSL can read is not from `ostraka init`."""
    from cryptography.exceptions import UnsupportedAlgorithm

    from ostraka.transport.certificates import pem

    try:
        return [pem.key_name(pem.parse_certificate(connection.getpeercert(binary_form=True) or b"").fields)]
    except (ValueError, UnsupportedAlgorithm):
        return []


def _verified_chain(connection: Any) -> list[tuple[str, int]]:
    """Issuer and serial number of each certificate between the other side and its CA."""
    from ostraka.transport.certificates import pem

    source = connection if hasattr(connection, "get_verified_chain") else connection._sslobj  # Before Python 3.13.
    chain = source.get_verified_chain() or ()
    data = [
        certificate if isinstance(certificate, bytes) else ssl.PEM_cert_to_DER_cert(certificate.public_bytes())
        for certificate in chain
    ]
    return [pem.parse_certificate(der).id for der in data]
