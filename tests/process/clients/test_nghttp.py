"""Independent HTTP/2 clients work with a real member: nghttp and h2load, of the Debian package nghttp2-client."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.harness.cluster import Cluster
from ostraka.transport.http2.frames import PREFIX

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(
        not (shutil.which("h2load") and shutil.which("nghttp")), reason="nghttp and h2load are not installed"
    ),
]
HEADERS = ("-H", "content-type: application/grpc", "-H", "te: trailers")


@pytest.fixture
def body(tmp_path: Path) -> Path:
    """A put as the body of a gRPC request."""
    message = etcd.PutRequest(key=b"nghttp", value=b"v" * 100).SerializeToString()
    path = tmp_path / "body"
    path.write_bytes(PREFIX.pack(0, len(message)) + message)
    return path


def said(*command: object) -> str:
    done = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, errors="replace", timeout=60, check=False
    )
    return done.stdout + done.stderr


def test_nghttp_gets_a_reply_without_protocol_errors(three: Cluster, body: Path) -> None:
    url = f"{three.nodes[0].client_url}/etcdserverpb.KV/Put"
    shown = said("nghttp", "-v", "-d", body, *HEADERS, url)
    shown = re.sub(r"\x1b\[[0-9;]*m", "", shown)
    assert ":status: 200" in shown and "grpc-status: 0" in shown, shown
    assert "recv GOAWAY" not in shown and "[ERROR]" not in shown and "INVALID" not in shown, shown


@pytest.mark.slow
@pytest.mark.parametrize("window", [16, 30], ids=["small windows", "large windows"])
def test_all_requests_of_h2load_are_answered(three: Cluster, body: Path, window: int) -> None:
    url = f"{three.nodes[0].client_url}/etcdserverpb.KV/Put"
    load = ("-n", 2000, "-c", 10, "-m", 20, "-w", window, "-W", window)
    shown = said("h2load", *load, "-d", body, *HEADERS, url)
    assert "2000 succeeded, 0 failed, 0 errored, 0 timeout" in shown, shown
    assert "status codes: 2000 2xx" in shown, shown
