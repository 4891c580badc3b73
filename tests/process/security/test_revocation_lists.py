"""A changed `--client-crl-file` ends the open connections of revoked certificates, and no others."""

import http.client
import json
from contextlib import ExitStack, closing

import grpc
import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import Cluster
from tests.certificates import Authority
from tests.process.conftest import COMMAND
from tests.process.recorder import until
from tests.process.security.tls_settings import context, flags
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow

CONNECTIONS = 8  # Of each user, so that both processes get some.


def next_result(stream):
    return json.loads(stream.readline())["result"]


@pytest.mark.parametrize("processes", [1, 2])
def test_only_the_revoked_client_loses_its_connections(tmp_path, processes):
    authority = Authority(tmp_path / "certificates")
    authority.issue("server", ["127.0.0.1"])
    authority.issue("alice")
    revoked, _ = authority.issue("bob")
    more = f"--client-crl-file={authority.revoke()}", f"--processes={processes}"
    cluster = Cluster(tmp_path, 1, command=COMMAND, flags=flags(authority, *more), tls=context(authority))
    with cluster, ExitStack() as stack:
        cluster.start()
        [node] = cluster.nodes

        def client(name):
            url = f"https://{node.endpoint}"
            return stack.enter_context(Client(url, verify=context(authority, name), timeout=WHILE_STARTING))

        def gateway(name, path, body):
            made = http.client.HTTPSConnection(node.endpoint, context=context(authority, name), timeout=WHILE_STARTING)
            stack.enter_context(closing(made)).request("POST", path, json.dumps(body))
            return made, stack.enter_context(made.getresponse())

        def gateway_watches(name):
            streams = [gateway(name, "/v3/watch", {"create_request": {"key": "aw=="}})[1] for _ in range(CONNECTIONS)]
            assert all(next_result(stream)["created"] for stream in streams)
            return streams

        def grpc_watch(name):
            files = authority.ca_file, authority.directory / f"{name}.key", authority.directory / f"{name}.crt"
            credentials = grpc.ssl_channel_credentials(*[path.read_bytes() for path in files])
            channel = stack.enter_context(grpc.secure_channel(node.endpoint, credentials))
            request = etcd.WatchRequest(create_request=etcd.WatchCreateRequest(key=b"k")).SerializeToString()
            call = channel.stream_stream(
                "/etcdserverpb.Watch/Watch", response_deserializer=etcd.WatchResponse.FromString
            )
            stream = call(iter([request]), timeout=WHILE_STARTING)
            assert next(stream).created
            return stream

        alice, bob = client("alice"), client("bob")
        alice.put("k", "before")
        assert bob.get("k").value == b"before"
        kept_watch, ended_watch = grpc_watch("alice"), grpc_watch("bob")
        kept, ended = gateway_watches("alice"), gateway_watches("bob")
        idle, reply = gateway("bob", "/v3/kv/range", {"key": "aw=="})
        assert b"kvs" in reply.read()

        authority.revoke(revoked)
        for stream in ended:
            with pytest.raises((http.client.IncompleteRead, ConnectionError)):
                stream.read()
        assert idle.sock.recv(1) == b""
        with pytest.raises(grpc.RpcError, match="UNAVAILABLE"):
            next(ended_watch)
        alice.put("k", "after")
        assert all(next_result(stream)["events"] for stream in kept) and next(kept_watch).events
        with pytest.raises(OstrakaError, match="was revoked"):
            # Each process has its own timer, and this connection may be the only one of Bob at its process.
            until(lambda: bob.get("k") is None, "Bob is refused")
