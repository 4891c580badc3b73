"""TLS with real servers, and with etcdctl, grpcio and raw sockets as clients."""

from __future__ import annotations

import json
import socket
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.client.diagnosis import fetch
from ostraka.harness.cluster import SERVE, Address, Cluster, MemberProcess, free_ports
from tests.certificates import Authority
from tests.conftest import size
from tests.process.conftest import COMMAND
from tests.process.recorder import until
from tests.process.security.tls_settings import context, etcdctl, flags

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    made = Authority(tmp_path_factory.mktemp("certificates"))
    made.issue("server", ["127.0.0.1"])
    made.issue("alice")
    return made


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[MemberProcess]:
    """A server that requires client certificates, and has a second port without TLS."""
    directory = tmp_path_factory.mktemp("one")
    (port,) = free_ports(1)
    with Cluster(directory, size(1), command=COMMAND, flags=flags(authority), tls=context(authority)) as cluster:
        node = cluster.nodes[0]
        plain = f"http://127.0.0.1:{port}"
        cluster.flags += ("--listen-metrics-urls", plain)  # type: ignore[misc]
        cluster.start()
        yield node


def test_grpcio_and_http_clients_use_the_same_port(one: MemberProcess, authority: Authority) -> None:
    here = authority.directory
    files = (authority.ca_file, here / "alice.key", here / "alice.crt")
    with grpc.secure_channel(
        one.endpoint, grpc.ssl_channel_credentials(*(path.read_bytes() for path in files))
    ) as used:
        put = used.unary_unary("/etcdserverpb.KV/Put", etcd.PutRequest.SerializeToString, etcd.PutResponse.FromString)
        assert put(etcd.PutRequest(key=b"k", value=b"v" * 300_000), timeout=20).header.revision > 1
    assert one.fetch("/health", 30) == (200, '{"health":"true","reason":""}')


def test_calls_without_tls_get_an_error_that_names_the_mistake(one: MemberProcess) -> None:
    with socket.create_connection((one.address.host, one.address.client)) as connection:
        connection.sendall(b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n")
        reply = connection.makefile("rb").read().decode()
    assert reply.startswith("HTTP/1.1 400 ") and "this port requires TLS: use https://" in reply, reply
    with grpc.insecure_channel(one.endpoint) as channel, pytest.raises(grpc.RpcError) as error:
        channel.unary_unary("/etcdserverpb.KV/Put")(b"", timeout=20)
    assert "this port requires TLS: use https://" in error.value.details()


def test_a_call_with_tls_to_a_plain_port_is_answered_and_logged(one: MemberProcess) -> None:
    port = int(one.process.args[-1].rpartition(":")[2])  # type: ignore[union-attr, index]
    with (
        pytest.raises(ssl.SSLError, match="WRONG_VERSION_NUMBER"),
        socket.create_connection(("127.0.0.1", port)) as connection,
    ):
        ssl.create_default_context().wrap_socket(connection, server_hostname="127.0.0.1")
    until(lambda: "127.0.0.1: this port has no TLS: use http://" in one.output(), "the server logs the mistake")


def test_a_client_without_a_certificate_is_told_that_it_needs_one(one: MemberProcess, authority: Authority) -> None:
    anonymous = ssl.create_default_context(cafile=str(authority.ca_file))
    with (
        socket.create_connection((one.address.host, one.address.client)) as connection,
        anonymous.wrap_socket(connection, server_hostname="127.0.0.1") as secured,
        pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"),
    ):
        secured.recv(1)  # With TLS 1.3, the server's refusal comes after the handshake.
    until(lambda: "the caller sent no certificate" in one.output(), "the server logs the reason")


def test_one_port_serves_clients_with_and_without_tls(authority: Authority, tmp_path: Path) -> None:
    """The member also has a Unix socket for other members."""
    with Cluster(tmp_path, size(1), command=COMMAND, flags=flags(authority), tls=context(authority)) as cluster:
        for node in cluster.nodes[1:]:
            cluster.launch(node)
        node = cluster.nodes[0]
        urls = ("--listen-client-urls", f"http://{node.endpoint},{node.client_url}")
        peers = ("--listen-peer-urls", f"{node.peer_url},unix://{tmp_path}/s")
        cluster.launch(node, (*urls, *peers))
        cluster.await_ready()
        assert etcdctl(authority, node.client_url, "put", "k", "v") == "OK\n"
        with Client([f"http://{node.endpoint}"]) as client:
            assert client.get("k").value == b"v"
        assert "etcdserver" in fetch(node.endpoint, "/version", 30)
        assert (tmp_path / "s").is_socket()


def test_a_url_for_one_address_does_not_open_all_addresses_without_tls(tmp_path: Path) -> None:
    [port] = free_ports(1)
    urls = f"http://127.0.0.1:{port},https://0.0.0.0:{port}"
    command = [*SERVE, "--auto-tls", "--listen-client-urls", urls, "--advertise-client-urls", urls]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1 and "has the port of a URL for all addresses, but another scheme" in done.stderr


def use_buckets(authority: Authority, cluster: Cluster) -> None:
    """All owners must answer, so the members need TLS for their own messages, too."""
    here = authority.directory
    files = ["--cacert", str(authority.ca_file), "--cert", f"{here}/alice.crt", "--key", f"{here}/alice.key"]
    quorums = ["--read", "3", "--write", "3", "--durable-write", "3"]
    assert main(["bucket", "create", "hits", *quorums, "--endpoints", cluster.nodes[0].client_url, *files]) == 0
    for number, node in enumerate(cluster.nodes):
        at = ["--endpoints", node.client_url, *files]
        assert main(["bucket", "assign", "hits", f"key{number}", "value", *at]) == 0
        assert main(["bucket", "get", "hits", "key0", *at]) == 0


@pytest.mark.slow
def test_members_survive_a_crash_and_a_renewal_and_a_new_member_joins(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "certificates")
    authority.issue("server", ["127.0.0.1"])
    authority.issue("alice")
    with Cluster(
        tmp_path / "cluster", size(3), command=COMMAND, flags=flags(authority), tls=context(authority)
    ) as cluster:
        cluster.start()
        endpoints = ",".join(node.client_url for node in cluster.nodes)
        assert etcdctl(authority, endpoints, "put", "k", "before") == "OK\n"
        if COMMAND == SERVE and not cluster.keys:
            use_buckets(authority, cluster)
        cluster.nodes[0].kill()
        authority.issue("server", ["127.0.0.1"])  # The other members have the former certificate in memory.
        cluster.launch(cluster.nodes[0])
        cluster.await_ready()
        assert etcdctl(authority, endpoints, "put", "k", "after") == "OK\n"
        assert all("renewed certificates are in use" in node.output() for node in cluster.nodes[1:])
        if cluster.keys:  # The join of a PBFT member needs a key, too: see test_pbft_members.py.
            return
        new = MemberProcess("n4", Address(*free_ports(2)), cluster.directory, cluster.tls)
        etcdctl(authority, endpoints, "member", "add", "n4", f"--peer-urls={new.peer_url}")
        cluster.nodes.append(new)
        cluster.launch(new, ["--initial-cluster-state", "existing"])
        cluster.await_ready()
        # The new member may still be a learner, which answers only serializable reads.
        assert etcdctl(authority, new.client_url, "get", "k", "--consistency=s") == "k\nafter\n"
        listed = json.loads(etcdctl(authority, endpoints, "member", "list", "-w", "json"))["members"]
        assert len(listed) == len(cluster.nodes)
