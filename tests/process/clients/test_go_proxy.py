"""A reverse proxy in Go, such as Traefik or Caddy, sends gRPC calls and other requests on one HTTP/2 connection."""

from __future__ import annotations

import json
import shutil
import subprocess
import urllib.request
from pathlib import Path

import pytest

from ostraka.client import Client
from ostraka.harness.cluster import Address, Cluster, MemberProcess, free_ports
from tests.certificates import Authority
from tests.conftest import size
from tests.process.conftest import COMMAND
from tests.process.recorder import until
from tests.process.security.tls_settings import context, etcdctl, flags

pytestmark = pytest.mark.slow


@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
def test_calls_watches_and_pages_pass_through_the_proxy(tmp_path: Path) -> None:
    program = tmp_path / "proxy"
    subprocess.run(["go", "build", "-o", program, Path(__file__).with_name("reverse_proxy.go")], check=True)
    authority = Authority(tmp_path)
    files = authority.issue("server", ["127.0.0.1"])
    authority.issue("alice")
    tls = context(authority)
    with Cluster(tmp_path / "cluster", size(1), command=COMMAND, flags=flags(authority), tls=tls) as cluster:
        cluster.start()
        proxy = MemberProcess("proxy", Address(*free_ports(2)), tmp_path, tls)
        proxy.launch(list(map(str, (program, proxy.endpoint, cluster.nodes[0].client_url, authority.ca_file, *files))))
        try:
            until(proxy.healthy, "the proxy passes on a health check")
            with Client([proxy.client_url], ca_cert=authority.ca_file) as client, client.watch("k") as watch:
                assert etcdctl(authority, proxy.client_url, "put", "k", "v") == "OK\n"
                assert next(watch).value == b"v"
            url = f"{proxy.client_url}/v3/kv/range"
            with urllib.request.urlopen(url, b'{"key": "aw=="}', timeout=30, context=tls) as reply:
                assert json.load(reply)["kvs"][0]["value"] == "dg=="
            assert "etcd_server_has_leader 1" in proxy.fetch("/metrics")[1]
        finally:
            proxy.kill()
