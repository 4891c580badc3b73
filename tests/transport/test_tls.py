"""TLS settings, and the certificate files of users."""

from __future__ import annotations

import ctypes
import errno
import logging
import shutil
import ssl
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID
from tests.certificates import Authority

from ostraka.client.connections.tls import Tls, tls_fault
from ostraka.errors import ConfigurationError
from ostraka.transport.certificates import pem
from ostraka.transport.certificates.self_signed import with_generated_certificate
from ostraka.transport.tls import Credentials, TlsConfig, check, is_valid_for, openssl_name
from ostraka.transport.tls_acceptor import explain

HTTPS, HTTP = ["https://127.0.0.1:2379"], ["http://127.0.0.1:2379"]
FILE = Path("x.pem")


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


def server(files: tuple[Path, Path], **options: Any) -> TlsConfig:
    return TlsConfig(cert_file=files[0], key_file=files[1], **options)


def handshake(server: ssl.SSLContext, client: ssl.SSLContext, host: str = "localhost") -> dict[str, Any]:
    """The server's certificate after a handshake without a network. Raises SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        client.wrap_bio(to_client, to_server, server_hostname=host),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(4):
        for side in sides:
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    return sides[0].getpeercert() or {}


def trusting(authority: Authority) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=str(authority.ca_file))


def as_windows_saves_it(data: bytes) -> bytes:
    return b"\xef\xbb\xbf" + data.replace(b"\n", b"\r\n")


@pytest.mark.parametrize(
    "saved",
    [
        lambda cert, key, ca: (cert, key),
        lambda cert, key, ca: (as_windows_saves_it(cert), as_windows_saves_it(key)),
        lambda cert, key, ca: (b"# M\xfcller\n" + cert, b"# M\xfcller\n" + key),
        lambda cert, key, ca: (b"the server's:\n" + cert + b"\nand its CA:\n" + ca, b"# secret\n" + key),
        lambda cert, key, ca: (ca + cert, key),
        lambda cert, key, ca: (key + cert, cert + key),
        lambda cert, key, ca: (cert.replace(b"\n", b"\n    "), key),
    ],
    ids=["plain", "Windows", "Latin-1", "comments", "CA first", "one file for both", "indented"],
)
def test_certificate_files_are_read_as_people_save_them(authority: Authority, tmp_path: Path, saved: Any) -> None:
    cert, key = (path.read_bytes() for path in authority.issue("server", ["localhost"]))
    files = tmp_path / "cert.pem", tmp_path / "key.pem"
    for path, data in zip(files, saved(cert, key, authority.ca_file.read_bytes()), strict=True):
        path.write_bytes(data)
    shown = handshake(Credentials(server(files)).server_context(), trusting(authority))
    assert shown["subjectAltName"] == (("DNS", "localhost"),)


def test_the_certificate_of_an_intermediate_ca_is_sent_too(authority: Authority, tmp_path: Path) -> None:
    middle = Authority(tmp_path, "middle", issuer=authority)
    cert, key = middle.issue("server", ["localhost"])
    cert.write_bytes(middle.ca_file.read_bytes() + cert.read_bytes())
    assert handshake(Credentials(server((cert, key))).server_context(), trusting(authority))


def test_all_certificates_of_a_cross_signed_ca_are_sent(authority: Authority, tmp_path: Path) -> None:
    other_root = Authority(tmp_path, "other root")
    middle = Authority(tmp_path, "middle", issuer=authority)
    crossed = Authority(tmp_path, "crossed", issuer=other_root, renews=middle)
    cert, key = middle.issue("server", ["localhost"])
    own = cert.read_bytes()
    unrelated = authority.issue("unrelated")[0].read_bytes()
    cert.write_bytes(middle.ca_file.read_bytes() + unrelated + own + crossed.ca_file.read_bytes())
    chain = pem.chain_of(pem.read_private_key("", key), pem.read_certificates("", cert))
    expected = [own, middle.ca_file.read_bytes(), crossed.ca_file.read_bytes()]
    assert [ssl.DER_cert_to_PEM_cert(each.data).encode() for each in chain] == expected


@pytest.mark.parametrize(
    ("in_file", "trusted", "given"),
    [
        ("by root", "other, root", "by root, root"),
        ("by root", "other", "by root"),
        ("by root", "same name", "by root"),
        ("by root", "root, renewed", "by root"),
        ("by root, root", "root", "by root, root"),
        ("by middle", "middle, root", "by middle"),
        ("by middle, middle", "root", "by middle, middle"),
        ("root", "root", "root"),
    ],
)
def test_a_lone_certificate_gets_its_root_only_if_openssl_has_no_choice(tmp_path, in_file, trusted, given):
    root = Authority(tmp_path, "root")
    middle = Authority(tmp_path, "middle", issuer=root)
    files = {
        "root": root.ca_file,
        "middle": middle.ca_file,
        "other": Authority(tmp_path, "other").ca_file,
        "same name": Authority(tmp_path / "stranger", "root").ca_file,
        "renewed": Authority(tmp_path, "renewed", renews=root).ca_file,
        "by root": root.issue("first")[0],
        "by middle": middle.issue("second")[0],
    }

    def read(names):
        return [pem.read_certificates("", files[name])[0] for name in names.split(", ")]

    assert pem.with_root(read(in_file), read(trusted)) == read(given)


def test_openssl_gets_the_root_with_the_certificate(authority, monkeypatch):
    """This context trusts no CA, so OpenSSL can't find the root by itself."""
    monkeypatch.setattr(ssl.SSLContext, "load_verify_locations", lambda *_, **__: None)
    files = authority.issue("server", ["localhost"])
    credentials = Credentials(server(files, trusted_ca_file=authority.ca_file))
    monkeypatch.undo()
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trusting(authority).wrap_bio(to_client, to_server, server_hostname="localhost")
    for side in (client, credentials.server_context().wrap_bio(to_server, to_client, server_side=True)):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    sent = [each.public_bytes() for each in client._sslobj.get_unverified_chain()]
    assert sent == [files[0].read_text(), authority.ca_file.read_text()]
    assert credentials.in_use("cert-file") == sent[0]


def test_clients_find_the_renewed_intermediate_ca(authority: Authority, tmp_path: Path) -> None:
    """The former one has the same name, but another key."""
    former, renewed = (Authority(tmp_path / name, "middle", issuer=authority) for name in ("former", "renewed"))
    cert, key = renewed.issue("server", ["localhost"])
    cert.write_bytes(cert.read_bytes() + former.ca_file.read_bytes() + renewed.ca_file.read_bytes())
    assert handshake(Credentials(server((cert, key))).server_context(), trusting(authority))


@pytest.mark.parametrize("shared_memory", ["/dev/shm", "/none"])
def test_keys_are_loaded_without_memfd_create(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, shared_memory: str
) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr(pem, "_SHARED_MEMORY", shared_memory, raising=False)
    credentials = Credentials(server(authority.issue("server", ["localhost"])))
    assert handshake(credentials.server_context(), trusting(authority))


def test_the_common_name_is_no_host_name(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    calling = Credentials(TlsConfig(is_peer=True, trusted_ca_file=authority.ca_file)).client_context()
    for context in (calling, Tls(authority.ca_file).context()):
        for hosts in ([], ["127.0.0.1"]):
            with pytest.raises(ssl.SSLCertVerificationError) as error:
                handshake(Credentials(server(authority.issue("localhost", hosts))).server_context(), context)
            assert "subject alternative names" in str(tls_fault(error.value))
            assert "subject alternative names" in explain(error.value)
    assert "localhost.crt has no subject alternative name" in caplog.text


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "extensions", "said", "hint"),
    [
        ("ca", [], "has the same subject as its CA", "another subject"),
        ("a", [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE])], 'key usage "any"', "(not any)"),
        ("a", [x509.KeyUsage(False, True, *[False] * 7)], "lacks the key usage digitalSignature", "digitalSignature"),
    ],
)
def test_a_certificate_that_only_go_accepts_is_named_at_the_start(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, name: str, extensions: list[Any], said: str, hint: str
) -> None:
    authority = Authority(tmp_path)
    client = Tls(authority.ca_file).context()
    Credentials(server(authority.issue(name, ["localhost"]), is_peer=True))
    assert not caplog.messages
    credentials = Credentials(server(authority.issue(name, ["localhost"], extensions=extensions)))
    assert said in caplog.text
    with pytest.raises(ssl.SSLCertVerificationError) as error:
        handshake(credentials.server_context(), client)
    assert hint in explain(error.value) and hint in str(tls_fault(error.value))


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
@pytest.mark.parametrize("serial", [0, -5])
def test_a_ca_may_have_a_serial_number_below_1(tmp_path: Path, serial: int, caplog: pytest.LogCaptureFixture) -> None:
    """`cryptography` warns of it before it will refuse it, and warnings are errors in tests."""
    cert, key = tmp_path / "ca.crt", tmp_path / "ca.key"
    new = (
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -addext subjectAltName=DNS:localhost"
    )
    command = ["openssl", *new.split(), "-set_serial", str(serial), "-keyout", key, "-out", cert]
    subprocess.run(command, check=True, capture_output=True)
    credentials = Credentials(server((cert, key), is_peer=True, trusted_ca_file=cert))
    assert handshake(credentials.server_context(), credentials.client_context())
    assert [each.id for each in pem.read_certificates("", cert)] == [("cn=ca", serial)] and not caplog.messages


def test_unusable_files_are_errors_with_the_next_step(authority: Authority, tmp_path: Path) -> None:
    cert, key = authority.issue("mine")
    other_cert, _ = authority.issue("other")
    secret = tmp_path / "secret.key"
    protected = BestAvailableEncryption(b"secret")
    private = load_pem_private_key(key.read_bytes(), None)
    secret.write_bytes(private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, protected))
    for files, said in (
        ((cert, secret), "encrypted with a password.*openssl pkey"),
        ((other_cert, key), "no certificate in .* belongs to the private key"),
        ((key, key), "--cert-file: .* has no valid certificate"),
        ((cert, cert), "--key-file: .* has no private key"),
        ((tmp_path / "none", key), "--cert-file: .*none can't be read: No such file"),
    ):
        with pytest.raises(ConfigurationError, match=said):
            Credentials(server(files))


@pytest.mark.parametrize(
    ("config", "urls", "said"),
    [
        (TlsConfig(), HTTPS, "--listen-client-urls: https://127.0.0.1:2379 needs a certificate: give --cert-file"),
        (TlsConfig(is_peer=True), HTTPS, "--peer-cert-file and --peer-key-file, or --peer-auto-tls"),
        (TlsConfig(cert_file=FILE), HTTPS, "--cert-file is given without --key-file"),
        (TlsConfig(client_key_file=FILE), HTTP, "--client-key-file is given without --client-cert-file"),
        (server((FILE, FILE)), HTTP, "--cert-file is given, but no URL of --listen-client-urls uses TLS"),
        (TlsConfig(client_cert_auth=True), HTTP, "--client-cert-auth is given, but no URL"),
        (server((FILE, FILE), client_cert_auth=True), HTTPS, "--client-cert-auth is given without --trusted-ca-file"),
        (server((FILE, FILE), is_peer=True, client_cert_auth=True), HTTPS, "without --peer-trusted-ca-file"),
        (server((FILE, FILE), crl_file=FILE), HTTPS, "--client-crl-file works only if"),
        (server((FILE, FILE), allowed_hostnames=("a",)), HTTPS, "--client-cert-allowed-hostname works only"),
        (server((FILE, FILE), is_peer=True, allowed_cns=("a",)), HTTPS, "--peer-cert-allowed-cn works only"),
        (server((FILE, FILE), allowed_cns=("a",), allowed_hostnames=("a",)), HTTPS, "exclude each other"),
        (TlsConfig(is_peer=True, auto=True, client_cert_auth=True), HTTPS, "can't check them"),
        (TlsConfig(min_version="TLS1.1"), HTTP, 'invalid value "TLS1.1" for --tls-min-version'),
        (TlsConfig(min_version="TLS1.3", max_version="TLS1.2"), HTTP, "is higher than --tls-max-version"),
        (TlsConfig(min_version="TLS1.3", cipher_suites=("AES",)), HTTP, "--cipher-suites has no effect"),
        (TlsConfig(cipher_suites=("TLS_RSA_WITH_RC4_128_SHA",)), HTTP, "TLS_RSA_WITH_RC4_128_SHA is unknown"),
    ],
)
def test_settings_that_can_not_work_are_errors(config: TlsConfig, urls: list[str], said: str) -> None:
    with pytest.raises(ConfigurationError) as error:
        check(config, urls)
    assert said in str(error.value)


def test_go_s_names_of_cipher_suites_are_known() -> None:
    suites = {
        "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": "ECDHE-ECDSA-AES256-GCM-SHA384",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": "ECDHE-RSA-CHACHA20-POLY1305",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305": "ECDHE-RSA-CHACHA20-POLY1305",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": "ECDHE-ECDSA-AES128-SHA256",
        "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": "ECDHE-RSA-AES128-SHA",
        "TLS_RSA_WITH_AES_128_GCM_SHA256": "AES128-GCM-SHA256",
        "ECDHE-RSA-AES128-GCM-SHA256": "ECDHE-RSA-AES128-GCM-SHA256",
    }
    assert {suite: openssl_name(suite) for suite in suites} == suites
    check(TlsConfig(cipher_suites=(*suites, "TLS_AES_128_GCM_SHA256")), HTTP)


def test_versions_and_cipher_suites_are_those_of_the_flags(authority: Authority) -> None:
    files = authority.issue("server", ["localhost"])
    suite = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"
    context = Credentials(server(files, max_version="TLS1.2", cipher_suites=(suite,))).server_context()
    client = trusting(authority)
    assert handshake(context, client)
    client.set_ciphers("ECDHE-ECDSA-AES128-GCM-SHA256")
    with pytest.raises(ssl.SSLError):
        handshake(context, client)
    client = trusting(authority)
    client.minimum_version = ssl.TLSVersion.TLSv1_3
    with pytest.raises(ssl.SSLError):
        handshake(context, client)


def test_a_renewed_certificate_is_used_and_a_broken_one_is_not(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    files = authority.issue("renewed", ["localhost"])
    credentials = Credentials(server(files))
    client = trusting(authority)
    first = handshake(credentials.server_context(), client)
    assert handshake(credentials.server_context(), client) == first and not caplog.messages

    authority.issue("renewed", ["localhost"])
    second = handshake(credentials.server_context(), client)
    assert second["serialNumber"] != first["serialNumber"]

    files[0].write_text("only half of the new certif")
    assert handshake(credentials.server_context(), client) == second
    assert "previous certificates stay in use: --cert-file: " in caplog.messages[-1]
    files[0].unlink()
    assert handshake(credentials.server_context(), client) == second

    authority.issue("renewed", ["localhost"])
    assert handshake(credentials.server_context(), client)["serialNumber"] != second["serialNumber"]


def test_a_renewed_key_is_used_when_it_becomes_readable(
    authority: Authority, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def deny(path: Path) -> bytes:
        raise PermissionError(errno.EACCES, "Permission denied")

    credentials, client = Credentials(server(authority.issue("renewed", ["localhost"]))), trusting(authority)
    first = handshake(credentials.server_context(), client)
    authority.issue("renewed", ["localhost"])
    with monkeypatch.context() as patched:
        patched.setattr(Path, "read_bytes", deny)
        for _ in range(2):
            assert handshake(credentials.server_context(), client) == first
    assert len(caplog.messages) == 1
    assert handshake(credentials.server_context(), client) != first


def test_an_expired_certificate_is_logged(authority: Authority, caplog: pytest.LogCaptureFixture) -> None:
    Credentials(server(authority.issue("old", lifetime=-timedelta(hours=1))))
    assert "old.crt expired on" in caplog.text


@pytest.mark.parametrize("encoding", [Encoding.DER, Encoding.PEM])
def test_revocation_lists_are_read(authority: Authority, encoding: Encoding) -> None:
    cert, _ = authority.issue("bad")
    revoked = pem.read_revoked("--client-crl-file", authority.revoke(cert, encoding=encoding))
    assert len(revoked) == 1
    with pytest.raises(ConfigurationError, match="is not a certificate revocation list"):
        pem.read_revoked("--client-crl-file", cert)


def test_a_revocation_list_that_is_cut_off_is_an_error(authority: Authority) -> None:
    path = authority.revoke(encoding=Encoding.PEM)
    path.write_bytes(path.read_bytes() + path.read_bytes()[:90])
    with pytest.raises(ConfigurationError, match="a block has no end"):
        pem.read_revoked("--client-crl-file", path)


def test_host_names_match_as_in_the_rfc() -> None:
    names = (
        ("DNS", "Etcd.example.org"),
        ("DNS", "*.wild.org"),
        ("IP Address", "10.0.0.1"),
        ("IP Address", "0:0:0:0:0:0:0:1"),
    )
    certificate = {"subjectAltName": names}
    for host in ("etcd.example.org", "etcd.example.org.", "a.wild.org", "10.0.0.1", "::1"):
        assert is_valid_for(certificate, host), host
    for host in ("example.org", "a.b.wild.org", "wild.org", "10.0.0.2", "::2", ""):
        assert not is_valid_for(certificate, host), host


def test_a_generated_certificate_is_used_until_it_expires(tmp_path: Path) -> None:
    config = with_generated_certificate(TlsConfig(auto=True), tmp_path / "made", ["localhost", "127.0.0.1"])
    assert config.cert_file is not None and config.key_file is not None
    made = config.cert_file.read_bytes()
    assert config.key_file.stat().st_mode & 0o077 == 0 or sys.platform == "win32"
    client = ssl.create_default_context(cadata=made.decode())
    assert handshake(Credentials(config).server_context(), client)
    with_generated_certificate(TlsConfig(auto=True), tmp_path / "made", ["other"])
    assert config.cert_file.read_bytes() == made

    expired = msgspec.structs.replace(config, validity_years=0)
    config.cert_file.write_text("")
    with_generated_certificate(expired, tmp_path / "made", [])
    with_generated_certificate(config, tmp_path / "made", ["localhost"])
    renewed = ssl.create_default_context(cadata=config.cert_file.read_text())
    assert handshake(Credentials(config).server_context(), renewed)


def test_certificates_are_loaded_after_an_earlier_error_of_openssl(authority: Authority) -> None:
    """OpenSSL has one queue of errors for each thread, and Python does not always clear it."""
    library = ctypes.CDLL(getattr(ssl._ssl, "__file__", None))
    if not hasattr(library, "BIO_new_file"):
        pytest.skip("this Python hides the functions of OpenSSL")
    settings = server(
        authority.issue("server", ["localhost"]), trusted_ca_file=authority.ca_file, client_cert_auth=True
    )
    assert not library.BIO_new_file(bytes(authority.directory / "missing"), b"r")
    assert Credentials(settings).in_use("trusted-ca-file") == authority.ca_file.read_text()
