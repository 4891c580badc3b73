"""TLS of the client, with servers of Ostraka and etcd. Each wrong setting has an error with its cause."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.client.connections import direct
from ostraka.client.connections.channel import Channel
from ostraka.client.connections.endpoints import Endpoint, parse_endpoint
from ostraka.client.connections.tls import Tls
from ostraka.errors import ConfigurationError, NotExecuted, TlsError
from ostraka.harness.cluster import HOST, Cluster, free_ports
from tests.certificates import DAY, Authority
from tests.client.conftest import ALONE, COMMANDS
from tests.client.scripted import Connection, Server, put_done
from tests.conftest import CONSENSUS

from .direct_calls import eager_connections, until_direct


class Secured(NamedTuple):
    """A server that requires client certificates on one port, and has another port without TLS."""

    ca: Authority
    https: str
    http: str
    is_etcd: bool

    def files(self, name: str) -> dict[str, Path]:
        """The arguments of a client with the certificate `name`."""
        directory = self.ca.directory
        return {"ca_cert": self.ca.ca_file, "cert": directory / f"{name}.crt", "cert_key": directory / f"{name}.key"}


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """A CA with certificates for a server and for clients, and a second CA that the server does not trust."""
    directory = tmp_path_factory.mktemp("certificates")
    authority = Authority(directory)
    authority.issue("server", [HOST])
    authority.issue("client")
    authority.issue("expired", [HOST], -DAY)
    authority.issue("elsewhere", ["db.example.com"])
    Authority(directory, "other-ca").issue("stranger")
    return authority


@pytest.fixture(scope="module", params=COMMANDS)
def secured(
    request: pytest.FixtureRequest, ca: Authority, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Secured]:
    """A running server, once of Ostraka and once of etcd."""
    engine = CONSENSUS if request.param == "ostraka" else "raft"
    directory = tmp_path_factory.mktemp(f"secured-{request.param}")
    with Cluster(directory, 1, consensus=engine, command=COMMANDS[request.param], flags=ALONE) as cluster:
        [node], [port] = cluster.nodes, free_ports(1)
        https = f"https://{HOST}:{port}"
        files = ("--cert-file", f"{ca.directory}/server.crt", "--key-file", f"{ca.directory}/server.key")
        urls = ("--listen-client-urls", f"{node.client_url},{https}", "--advertise-client-urls", https)
        cluster.launch(node, (*urls, *files, "--trusted-ca-file", str(ca.ca_file), "--client-cert-auth"))
        cluster.await_ready()
        yield Secured(ca, https, node.client_url, request.param == "etcd")


@pytest.mark.real("TLS with etcd's server and ours")
def test_direct_calls_use_tls(secured: Secured) -> None:
    with eager_connections(), Client(secured.https, **secured.files("client")) as client:
        until_direct(lambda: client.put("k", bytes(60_000)))
        assert client.get("k").value == bytes(60_000)
        with mock.patch.object(direct, "MAX_WAIT", 0):  # The loop takes over.
            assert client.get("k").value == bytes(60_000)


@pytest.mark.real("TLS with etcd's server and ours")
def test_calls_and_watches_use_tls(secured: Secured) -> None:
    for endpoint in (secured.https, secured.https.removeprefix("https://")):
        with Client([endpoint], **secured.files("client")) as client, client.watch("k") as watch:
            client.put("k", bytes(300_000))
            assert len(next(watch).value) == 300_000
            client.sync()
            assert client.endpoints == [secured.https]


@pytest.mark.parametrize(
    ("files", "changed", "reason"),
    [
        ("client", {"ca_cert": None}, "not from a trusted CA: give the certificate of its CA"),
        ("client", {"ca_cert": "other-ca.crt"}, "not from a trusted CA"),
        ("client", {"cert": None, "cert_key": None}, "requires a client certificate: give one with its key"),
        ("stranger", {}, "does not trust the CA of the client's certificate"),
        ("expired", {}, "the client's certificate has expired: renew it"),
    ],
)
@pytest.mark.real("TLS with etcd's server and ours")
def test_a_wrong_certificate_is_named(secured: Secured, files: str, changed: dict[str, Any], reason: str) -> None:
    arguments = secured.files(files) | {name: value and secured.ca.directory / value for name, value in changed.items()}
    if secured.is_etcd and "ca_cert" not in changed:
        reason += "|refuses the client certificate, or requires one"  # Go 1.16 has only one alert for these errors.
    with Client([secured.https], **arguments) as client, pytest.raises(TlsError, match=reason):
        client.put("k")


@pytest.mark.real("TLS with etcd's server and ours")
def test_a_wrong_scheme_is_named(secured: Secured) -> None:
    files = secured.files("client")
    encrypted = Client([secured.http.replace("http:", "https:")], **files)
    with encrypted as client, pytest.raises(TlsError, match="does not use TLS on this port: write http://"):
        client.put("k")
    plain = Client([secured.https.replace("https:", "http:")])
    with plain as client, pytest.raises(NotExecuted, match=r"requires TLS.* https://"):
        client.put("k")


class SecureServer(Server):
    """A scripted server with TLS."""

    def __init__(self, ca: Authority, name: str) -> None:
        super().__init__(put=put_done)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(ca.directory / f"{name}.crt", ca.directory / f"{name}.key")

    async def __aenter__(self) -> SecureServer:
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: Connection(self), HOST, 0, ssl=self.context)
        self.port = self._server.sockets[0].getsockname()[1]
        return self


async def test_a_certificate_of_the_server_that_is_not_valid_is_named(ca: Authority) -> None:
    async with SecureServer(ca, "expired") as server, AsyncClient([server.endpoint], ca_cert=ca.ca_file) as client:
        with pytest.raises(TlsError, match="the server's certificate has expired: renew it"):
            await client.put("k")
    async with SecureServer(ca, "elsewhere") as server:
        async with AsyncClient([server.endpoint], ca_cert=ca.ca_file) as client:
            with pytest.raises(TlsError, match=rf"not valid for '{HOST}': use a name .* or give it as server_name"):
                await client.put("k")
        async with AsyncClient([server.endpoint], ca_cert=ca.ca_file, server_name="db.example.com") as client:
            await client.put("k")
        async with AsyncClient([server.endpoint], verify=False) as client:
            await client.put("k")
        context = ssl.create_default_context(cafile=ca.ca_file)
        context.check_hostname = False
        async with AsyncClient([server.endpoint], verify=context) as client:
            await client.put("k")


async def test_a_client_that_is_closed_at_the_end_of_a_handshake_closes_the_connection(
    ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection_made, channels = Channel.connection_made, []

    def made(channel: Channel, transport: asyncio.BaseTransport) -> None:
        connection_made(channel, transport)
        channels.append(channel)
        assert endpoint.connecting is not None
        endpoint.connecting.cancel()  # `close` cancels the task in the same way.

    monkeypatch.setattr(Channel, "connection_made", made)
    async with SecureServer(ca, "server") as server:
        endpoint = Endpoint(parse_endpoint(f"https://{server.endpoint}"), Tls(ca.ca_file))
        endpoint.connect(asyncio.get_running_loop())
        assert endpoint.connecting is not None
        await asyncio.wait([endpoint.connecting])
        assert [channel.gone.done() for channel in channels] == [True]


async def test_sync_adds_no_endpoint_without_tls(ca: Authority) -> None:
    urls = ["http://127.0.0.1:1", "https://127.0.0.1:2"]
    members = etcd.MemberListResponse(members=[etcd.Member(ID=1, clientURLs=urls)]).SerializeToString()
    async with SecureServer(ca, "server") as server, AsyncClient([server.endpoint], ca_cert=ca.ca_file) as client:
        server.members = lambda call, message: call.reply(members)
        await client.sync()
        assert client.endpoints == ["https://127.0.0.1:2", f"https://{server.endpoint}"]


async def test_renewed_files_are_read_at_the_next_connection(ca: Authority, tmp_path: Path) -> None:
    trusted = tmp_path / "ca.crt"
    trusted.write_bytes((ca.directory / "other-ca.crt").read_bytes())
    async with SecureServer(ca, "server") as server, AsyncClient([server.endpoint], ca_cert=trusted) as client:
        with pytest.raises(TlsError, match="not from a trusted CA"):
            await client.put("k")
        trusted.write_bytes(ca.ca_file.read_bytes() + b"\n")
        await client.put("k")


@pytest.mark.parametrize(
    ("cert", "key", "reason"),
    [
        ("missing.crt", "client.key", r"the client certificate: .*missing.crt can't be read: No such file"),
        ("client.crt", "server.key", r"no certificate in .*client.crt belongs to the private key in .*server.key"),
        ("client.crt", "client.crt", "has no private key"),
    ],
)
def test_files_are_checked_when_the_client_is_created(ca: Authority, cert: str, key: str, reason: str) -> None:
    with pytest.raises(ConfigurationError, match=reason):
        Client(["h:1"], cert=ca.directory / cert, cert_key=ca.directory / key)


@pytest.mark.medium
def test_a_key_needs_its_certificate(ca: Authority) -> None:
    with pytest.raises(ValueError, match="cert_key needs cert"):
        AsyncClient(["h:1"], cert_key=ca.directory / "client.key")
    with pytest.raises(ValueError, match="either an ssl"):
        AsyncClient(["h:1"], ca_cert=ca.ca_file, verify=ssl.create_default_context())
