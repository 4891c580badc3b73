"""The server of the labs, the demo and `ostraka dashboard`."""

import socket
import subprocess
import threading
from email.message import Message
from http.server import BaseHTTPRequestHandler
from urllib.request import ProxyHandler, build_opener

import pytest

from ostraka.harness.cluster import SERVE
from ostraka.system.http_server import LoopbackHttpServer, is_own_origin

pytestmark = pytest.mark.real("sockets")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(204)
        self.end_headers()


def test_a_page_is_served_without_a_reverse_lookup(monkeypatch):
    lookups = []
    for name in ("getfqdn", "gethostbyaddr", "getnameinfo"):
        monkeypatch.setattr(socket, name, lambda *arguments: lookups.append(arguments))
    with LoopbackHttpServer(Handler) as server:
        thread = threading.Thread(target=server.handle_request)
        thread.start()
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{server.server_port}/") as response:
            assert response.status == 204
        thread.join()
    assert not lookups


def test_a_second_server_does_not_take_the_port():
    with LoopbackHttpServer(Handler) as server, pytest.raises(OSError, match="choose another --port"):
        LoopbackHttpServer(Handler, server.server_port)


@pytest.mark.parametrize(
    ("host", "origin", "is_own"),
    [
        ("localhost:9000", "http://localhost:9000", True),
        ("127.0.0.1", None, True),
        ("[::1]:9000", None, True),
        ("localhost:9000", "http://localhost:9001", False),
        ("localhost:9000", "null", False),
        ("localhost.example.com:9000", None, False),
        ("", None, False),
    ],
)
def test_a_tunnel_may_change_the_port_but_not_the_name(host, origin, is_own):
    headers = Message()
    headers["Host"] = host
    if origin:
        headers["Origin"] = origin
    assert is_own_origin(headers) == is_own


@pytest.mark.medium
def test_the_course_takes_the_chosen_port_or_none(tmp_path):
    with LoopbackHttpServer(Handler) as server:
        command = [*SERVE[:-1], "learn", f"--port={server.server_port}"]
        ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.returncode == 1 and f"can't listen at 127.0.0.1:{server.server_port}" in ended.stderr
