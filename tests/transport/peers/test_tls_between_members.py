"""TLS between members, over real sockets on the loopback interface."""

from __future__ import annotations

import asyncio
import gc
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import uvloop
from msgspec.structs import replace
from tests.certificates import Authority
from tests.conftest import replaces_compiled_code
from tests.transport.peers.pairs import TIMEOUT, RecordingReceiver, hello, listening

from ostraka.server.connections.sockets import bind
from ostraka.transport.peers.join_query import ask_roster
from ostraka.transport.peers.network import Channel
from ostraka.transport.peers.peer_connection import PeerConnection
from ostraka.transport.peers.tcp import TcpNetwork
from ostraka.transport.peers.wire import Roster, RosterMember
from ostraka.transport.tls import Credentials, TlsConfig
from ostraka.transport.tls_acceptor import TlsAcceptor
from ostraka.transport.urls import endpoint

pytestmark = pytest.mark.real("TLS on real event loops")

Scene = Callable[[], Coroutine[None, None, None]]


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def run(request: pytest.FixtureRequest) -> Callable[[Scene], None]:
    """Runs a scene in an event loop of each kind, since both have their own TLS."""

    def runs(scene: Scene) -> None:
        with asyncio.Runner(loop_factory=request.param) as runner:
            runner.run(scene())

    return runs


def config(authority: Authority, files: tuple[Path, Path], **options: Any) -> TlsConfig:
    return TlsConfig(
        is_peer=True,
        cert_file=files[0],
        key_file=files[1],
        client_cert_auth=True,
        trusted_ca_file=authority.ca_file,
        **options,
    )


@asynccontextmanager
async def members(
    configs: Mapping[int, TlsConfig | None], host: str = "localhost"
) -> AsyncIterator[tuple[TcpNetwork, RecordingReceiver, TcpNetwork, RecordingReceiver]]:
    """Members 1 and 2, which don't use TLS if their configuration is None. Member 1 connects to member 2."""
    loop = asyncio.get_running_loop()
    sockets = {member: listening() for member in configs}
    urls = {
        member: f"http{'s' if configs[member] else ''}://{host}:{sock.getsockname()[1]}"
        for member, sock in sockets.items()
    }
    both: list[Any] = []
    for member, tls in configs.items():
        credentials = Credentials(tls or TlsConfig(is_peer=True))
        network = TcpNetwork(loop, hello(member), [sockets[member]], credentials=credentials)
        network.with_tls = {sockets[member]} if tls else ()
        both += [network, RecordingReceiver()]
    both[0].start(both[1])
    both[2].start(both[3])
    for network in (both[2], both[0]):
        network.connect(urls)
    try:
        yield tuple(both)  # type: ignore[misc]
    finally:
        for network in (both[0], both[2]):
            network.close()
        await asyncio.sleep(0.01)


async def until(caplog: pytest.LogCaptureFixture, *texts: str) -> None:
    """Wait until all these texts are in the log."""
    async with asyncio.timeout(TIMEOUT):
        while not all(text in caplog.text for text in texts):
            await asyncio.sleep(0.01)


@pytest.mark.medium
def test_members_with_certificates_exchange_frames(run: Callable[[Scene], None], authority: Authority) -> None:
    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        async with members({1: tls, 2: tls}) as (one, first, two, second):
            await first.until(lambda: first.up == {2})
            await second.until(lambda: second.up == {1})
            frames = [bytes([size % 251]) * size for size in (1, 100, 3_000_000, 5)]
            for frame in frames:
                one.send(2, frame)
                two.send(1, frame)
            await second.until(lambda: len(second.frames) == len(frames))
            await first.until(lambda: len(first.frames) == len(frames))
            assert [frame for _, frame in first.frames] == [frame for _, frame in second.frames] == frames

    run(scene)


def test_small_frames_are_encrypted_together(
    run: Callable[[Scene], None], authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each piece that is encrypted on its own costs time and space."""
    encrypted, write = [], ssl.SSLObject.write
    monkeypatch.setattr(ssl.SSLObject, "write", lambda self, data: encrypted.append(len(data)) or write(self, data))

    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        async with members({1: tls, 2: tls}) as (one, first, _, second):
            await first.until(lambda: first.up == {2})
            await second.until(lambda: second.up == {1})
            for _ in range(10):
                one.send(2, bytes(100))
            await second.until(lambda: len(second.frames) == 10)
            assert 1080 in encrypted

    run(scene)


def test_frames_for_a_member_whose_url_has_just_changed_are_dropped(
    run: Callable[[Scene], None], authority: Authority
) -> None:
    """The connection to the former URL takes some time to close."""

    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        async with members({1: tls, 2: tls}) as (one, first, _, _):
            await first.until(lambda: first.up == {2})
            one.connect({1: "", 2: "https://localhost:1"})
            while first.up:
                one.send(2, b"frame")
                await asyncio.sleep(0)

    run(scene)


@pytest.mark.medium
def test_a_member_with_the_certificate_of_another_host_is_refused(
    run: Callable[[Scene], None], authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    """In both directions: member 1 calls member 2, and then member 2 calls member 1."""

    async def scene() -> None:
        right = config(authority, authority.issue("right", ["localhost"]))
        wrong = config(authority, authority.issue("wrong", ["other.example.org"]))
        async with members({1: wrong, 2: right}):
            await until(caplog, "its certificate is for other.example.org, and its peer URL has the host localhost")
        async with members({1: right, 2: wrong}):
            await until(caplog, "certificate is refused: Hostname mismatch, certificate is not valid for 'localhost'")
        skipping = config(authority, authority.issue("right", ["localhost"]), skip_san_verification=True)
        async with members({1: wrong, 2: skipping}) as (_, first, _, _):
            await first.until(lambda: first.up == {2})

    run(scene)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (
            {"allowed_cns": ("right",)},
            'the CommonName "member" of the certificate is not one of',
        ),
        ({"allowed_hostnames": ("a.org",)}, "the certificate is valid for none of --peer-cert-allowed-hostname"),
        ({"crl_file": True}, "was revoked (--peer-crl-file)"),
    ],
    ids=["CommonName", "host name", "revoked"],
)
@pytest.mark.parametrize("strict", [1, 2], ids=["it is called", "it calls"])
def test_a_member_that_is_not_allowed_is_refused(
    run: Callable[[Scene], None],
    authority: Authority,
    caplog: pytest.LogCaptureFixture,
    options: dict[str, Any],
    said: str,
    strict: int,
) -> None:
    async def scene() -> None:
        files = authority.issue("member", ["localhost"])
        if "crl_file" in options:
            options["crl_file"] = authority.revoke(files[0])
        configs = {3 - strict: config(authority, files), strict: config(authority, files, **options)}
        async with members(dict(sorted(configs.items()))) as (_, first, _, second):
            await until(caplog, said, "the member refuses the connection: ")
            assert not first.up and not second.up

    run(scene)


@pytest.mark.medium
@pytest.mark.parametrize("strict", [1, 2], ids=["it is called", "it calls"])
def test_a_member_that_is_revoked_loses_its_links(
    run: Callable[[Scene], None], authority: Authority, monkeypatch: pytest.MonkeyPatch, strict: int
) -> None:
    monkeypatch.setattr("ostraka.transport.revocations.CHECK_INTERVAL", 0.01)

    async def scene() -> None:
        kept, revoked = authority.issue("kept", ["localhost"]), authority.issue("revoked", ["localhost"])
        configs = {3 - strict: config(authority, revoked), strict: config(authority, kept, crl_file=authority.revoke())}
        async with members(dict(sorted(configs.items()))) as (_, first, _, second):
            await first.until(lambda: first.up == {2})
            await second.until(lambda: second.up == {1})
            authority.revoke(revoked[0])
            await first.until(lambda: not first.up)
            await second.until(lambda: not second.up)

    run(scene)


def test_a_member_without_tls_is_not_called_by_one_that_requires_certificates(
    run: Callable[[Scene], None],
    authority: Authority,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """While a cluster switches to TLS, such a member has a certificate, and calls the other one."""
    monkeypatch.setattr("ostraka.transport.peers.tcp.CONNECT_BACK_DELAY", 0.05)

    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        async with members({1: tls, 2: None}) as (_, first, two, _):
            await until(caplog, "its peer URL has no TLS, and this member requires certificates")
            assert not first.up
            two.close()
            loop = asyncio.get_running_loop()
            switching = TcpNetwork(loop, hello(2), [], credentials=Credentials(tls))
            switching.start(RecordingReceiver())
            switching.connect(two.members)
            await first.until(lambda: first.up == {2})
            switching.close()

    run(scene)


@pytest.mark.parametrize("scheme", ["unix", "unixs"])
def test_members_connect_by_unix_sockets(
    run: Callable[[Scene], None], authority: Authority, scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        urls, networks = {1: f"{scheme}://localhost:1", 2: f"{scheme}://./two.sock"}, []
        for member, url in urls.items():
            sock = bind(*endpoint(url))
            networks.append(TcpNetwork(asyncio.get_running_loop(), hello(member), [sock], credentials=Credentials(tls)))
            networks[-1].with_tls = {sock} if scheme == "unixs" else ()
            networks[-1].start(receiver := RecordingReceiver())
            networks[-1].connect(urls)
        await receiver.until(lambda: receiver.up == {1})
        networks[0].send(2, b"frame")
        await receiver.until(lambda: receiver.frames)
        with pytest.raises(ConnectionRefusedError, match="there is no leader"):
            await ask_roster(urls[2], hello(0), Credentials(tls))
        assert not networks[0].round_trip_times()
        for network in networks:
            network.close()
        await asyncio.sleep(0.01)

    run(scene)


def test_a_member_of_another_ca_is_refused_and_both_know_why(
    run: Callable[[Scene], None], authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scene() -> None:
        other = Authority(tmp_path, "other")
        right = config(authority, authority.issue("member", ["localhost"]))
        wrong = config(authority, other.issue("member", ["localhost"]))
        async with members({1: wrong, 2: right}):
            await until(caplog, "the trusted CAs don't include its CA", "does not trust the CA of this side")

    run(scene)


def test_members_with_and_without_tls_log_the_mistake(
    run: Callable[[Scene], None], authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        async with members({1: None, 2: tls}) as (one, _, two, _):
            for network in (one, two):  # Member 1 calls by the wrong URL.
                network.connect({member: url.replace("https", "http") for member, url in network.members.items()})
            await until(
                caplog,
                "connection refused: this port requires TLS",
                "the member refuses the connection: this port requires TLS",
            )
        async with members({1: tls, 2: None}) as (one, _, two, _):
            one.connect({member: url.replace("http:", "https:") for member, url in one.members.items()})
            await until(caplog, "the caller uses TLS, and this port does not", "the other side does not use TLS")

    run(scene)


@pytest.mark.medium
def test_a_new_member_gets_the_list_of_members_by_tls(run: Callable[[Scene], None], authority: Authority) -> None:
    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        async with members({1: tls, 2: tls}) as (one, *_):
            roster = Roster((RosterMember(1, "n1", ("https://localhost:1",)),))
            one.tell_roster = lambda tell: tell(roster)
            port = one._sockets[0].getsockname()[1]
            url, own = f"https://localhost:{port}", Credentials(tls)
            assert (await ask_roster(url, hello(0), own))[1] == roster
            with pytest.raises(ConnectionRefusedError, match="this port requires TLS"):
                await ask_roster(f"http://localhost:{port}", hello(0), own)
            with pytest.raises(ConnectionRefusedError, match="certificate is refused"):
                await ask_roster(f"https://127.0.0.1:{port}", hello(0), own)
            with pytest.raises(OSError):
                await ask_roster(url, hello(0), Credentials(TlsConfig(is_peer=True, trusted_ca_file=authority.ca_file)))
            with pytest.raises(ConnectionRefusedError, match='the CommonName "member" of the certificate is not'):
                await ask_roster(url, hello(0), Credentials(replace(tls, allowed_cns=("other",))))

    run(scene)


@pytest.mark.medium
def test_unfinished_handshakes_are_limited(
    run: Callable[[Scene], None], authority: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A member can connect although many callers send nothing, or only half of a handshake."""
    monkeypatch.setattr("ostraka.transport.tls_acceptor.MIN_HANDSHAKE_TIME", 0.01)
    monkeypatch.setattr("ostraka.transport.peers.tcp.MAX_UNIDENTIFIED", 8)

    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"]))
        async with members({1: tls, 2: tls}) as (_, first, two, _):
            await first.until(lambda: first.up == {2})
            address = two._sockets[0].getsockname()
            silent = [socket.create_connection(address) for _ in range(20)]
            for sock in silent[::2]:
                sock.send(b"\x16\x03\x01")
            third = TcpNetwork(asyncio.get_running_loop(), hello(3), [], credentials=Credentials(tls))
            receiver = RecordingReceiver()
            third.start(receiver)
            urls = {2: f"https://localhost:{address[1]}", 3: "https://localhost:1"}
            two.connect({**two.members, 3: ""})
            third.hello = hello(1)
            third.connect(urls)
            await receiver.until(lambda: 2 in receiver.up)
            third.close()
            for sock in silent:
                sock.close()

    run(scene)


@pytest.mark.parametrize("with_tls", [False, True])
def test_a_network_can_be_closed_twice(run: Callable[[Scene], None], authority: Authority, with_tls: bool) -> None:
    async def scene() -> None:
        tls = config(authority, authority.issue("member", ["localhost"])) if with_tls else None
        async with members({1: tls, 2: tls}) as (one, first, _, _):
            await first.until(lambda: first.up == {2})
            one.close()  # `members` closes it again.

    run(scene)


@pytest.mark.medium
def test_a_port_that_closes_also_closes_new_connections(run: Callable[[Scene], None], authority: Authority) -> None:
    """The port may close at any time while it accepts a connection."""

    async def scene() -> None:
        loop = asyncio.get_running_loop()
        credentials = Credentials(config(authority, authority.issue("member", ["localhost"])))

        def report(caller: str, problem: str) -> None:
            raise AssertionError(f"{caller}: {problem}")

        for passes in range(6):
            port = listening()
            acceptor = TlsAcceptor(loop, port, credentials, asyncio.Protocol, asyncio.Protocol, report)
            await asyncio.sleep(0.001)
            with socket.create_connection(port.getsockname()):
                for _ in range(passes):
                    await asyncio.sleep(0)
                acceptor.close()
                await asyncio.sleep(0.001)

    run(scene)
    gc.collect()  # An open socket would now cause a warning.


@pytest.mark.parametrize("renewed", [(), (1,), (2,)], ids=["none", "the caller", "the other"])
def test_members_whose_certificates_have_only_a_common_name_stay_connected(
    run: Callable[[Scene], None], authority: Authority, renewed: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Earlier releases accepted such certificates. They can be replaced one after the other."""
    monkeypatch.setattr("ostraka.transport.peers.tcp.CONNECT_BACK_DELAY", 0.05)

    async def scene() -> None:
        old = config(authority, authority.issue("localhost"))
        new = config(authority, authority.issue("member", ["localhost"]))
        async with members({member: new if member in renewed else old for member in (1, 2)}) as (_, first, _, _):
            await first.until(lambda: first.up == {2})

    run(scene)


@pytest.mark.parametrize(("allowed", "is_warned"), [(("peer",), True), (("peer", "own"), False), (("other",), False)])
@pytest.mark.parametrize("rule", ["allowed_cns", "allowed_hostnames"])
def test_a_member_warns_if_only_its_certificate_for_calls_is_allowed(
    authority: Authority, rule: str, allowed: tuple[str, ...], is_warned: bool, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise an upgrade from a release that checked only callers would seem to work, until its last member."""
    cert, key = authority.issue("peer", ["peer"])
    own = authority.issue("own", ["own"])
    Credentials(config(authority, own, client_cert_file=cert, client_key_file=key, **{rule: allowed}))
    assert ("allow the names of both its certificates" in caplog.text) == is_warned


@pytest.mark.medium
@replaces_compiled_code
def test_a_dial_can_be_cancelled_just_after_its_connection_was_closed(run, authority, monkeypatch):
    """asyncio closes the transport again, and then it can't be aborted. At a timeout, that would end all dialing."""

    async def scene():
        tls, made = config(authority, authority.issue("member", ["127.0.0.1"])), PeerConnection.connection_made
        async with members({1: tls, 2: tls}, "127.0.0.1") as (one, _, _, _):
            dialer = one._connecting[2, Channel.CONSENSUS]

            def close_and_cancel(connection, transport):
                made(connection, transport)
                if connection.is_caller and connection.channel is Channel.CONSENSUS:
                    connection.close()
                    dialer.cancel()

            monkeypatch.setattr(PeerConnection, "connection_made", close_and_cancel)
            await asyncio.wait([dialer], timeout=TIMEOUT)
            assert dialer.cancelled()

    run(scene)
