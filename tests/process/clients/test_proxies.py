"""gRPC calls through real HTTP/2 proxies in front of the members: nginx (`grpc_pass`) and HAProxy (`proto h2`)."""

from __future__ import annotations

import queue
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.harness.cluster import HOST, Cluster, free_ports

pytestmark = pytest.mark.medium


NGINX = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    upstream members {{
        {servers}
        keepalive 4;
    }}
    server {{
        listen {host}:{port} http2;
        location / {{ grpc_pass grpc://members; }}
    }}
}}
"""

HAPROXY = """
defaults
    mode http
    timeout connect 10s
    timeout client 60s
    timeout server 60s
frontend clients
    bind {host}:{port} proto h2
    default_backend members
backend members
    {servers}
"""

PROXIES = {
    "nginx": (NGINX, "server {};", ("-p", ".", "-c")),
    "haproxy": (HAPROXY, "server {0} {0} proto h2", ("-f",)),
}


@pytest.fixture(scope="module", params=list(PROXIES))
def proxied(request: pytest.FixtureRequest, three: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A channel to a proxy in front of all members."""
    program = shutil.which(request.param, path="/usr/sbin:/usr/local/sbin:/usr/bin:/usr/local/bin")
    if program is None:
        pytest.skip(f"{request.param} is not installed")
    template, server, flags = PROXIES[request.param]
    directory, port = tmp_path_factory.mktemp(request.param), free_ports(1)[0]
    servers = "\n    ".join(server.format(endpoint) for endpoint in three.endpoints)
    config: Path = directory / "config"
    config.write_text(template.format(host=HOST, port=port, servers=servers))
    process = subprocess.Popen([program, *flags, str(config)], cwd=directory)
    try:
        with grpc.insecure_channel(f"{HOST}:{port}") as channel:
            grpc.channel_ready_future(channel).result(30)
            yield channel
    finally:
        process.terminate()
        process.wait(30)


def call(channel: grpc.Channel, name: str, request: Any) -> Any:
    """The reply of a unary call, which must succeed."""
    method = METHODS[f"/etcdserverpb.{name}"]
    ask = channel.unary_unary(method.path, method.request.SerializeToString, method.response.FromString)
    return ask(request, timeout=30, metadata=[("client", "test")])


def stream(channel: grpc.Channel, name: str, requests: Iterator[Any]) -> Any:
    method = METHODS[f"/etcdserverpb.{name}"]
    return channel.stream_stream(method.path, method.request.SerializeToString, method.response.FromString)(
        requests, timeout=60
    )


def test_sequential_and_parallel_calls_pass_a_proxy(proxied: grpc.Channel) -> None:
    def writes(caller: int) -> Sequence[int]:
        found = []
        for number in range(20):
            key, value = b"proxied/%d" % caller, b"%d" % number
            call(proxied, "KV/Put", etcd.PutRequest(key=key, value=value))
            found.append(int(call(proxied, "KV/Range", etcd.RangeRequest(key=key)).kvs[0].value))
        return found

    assert list(writes(0)) == list(range(20))
    with ThreadPoolExecutor(8) as callers:
        assert [list(each) for each in callers.map(writes, range(8))] == [list(range(20))] * 8


def test_watches_and_lease_renewals_pass_a_proxy(proxied: grpc.Channel) -> None:
    lease = call(proxied, "Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=60)).ID
    asked: queue.SimpleQueue[Any] = queue.SimpleQueue()
    watch = stream(proxied, "Watch/Watch", iter(asked.get, None))
    asked.put(etcd.WatchRequest(create_request=etcd.WatchCreateRequest(key=b"watched")))
    assert next(watch).created
    renewed: queue.SimpleQueue[Any] = queue.SimpleQueue()
    renewals = stream(proxied, "Lease/LeaseKeepAlive", iter(renewed.get, None))
    for number in range(5):
        renewed.put(etcd.LeaseKeepAliveRequest(ID=lease))
        assert next(renewals).TTL == 60
        call(proxied, "KV/Put", etcd.PutRequest(key=b"watched", value=b"%d" % number, lease=lease))
        assert [event.kv.value for event in next(watch).events] == [b"%d" % number]
    renewed.put(None)
    assert list(renewals) == []
    call(proxied, "Lease/LeaseRevoke", etcd.LeaseRevokeRequest(ID=lease))
    assert next(watch).events[0].type == etcd.Event.DELETE
    watch.cancel()
    asked.put(None)
