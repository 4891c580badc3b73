"""The server of the labs, the demo and `ostraka dashboard`."""

import socket
import threading
from http.server import BaseHTTPRequestHandler
from urllib.request import ProxyHandler, build_opener

import pytest

from ostraka.system.http_server import LoopbackHttpServer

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
    with LoopbackHttpServer(Handler) as server, pytest.raises(OSError):
        LoopbackHttpServer(Handler, server.server_port)
