"""`ostraka dashboard`: a local proxy that shows the dashboard to a browser without a certificate.

It listens on 127.0.0.1, and serves only paths that begin with a random secret. So other users of the machine and other
web pages can't use it. A cookie would not do, since browsers send it to all ports of a host. The browser gets no token.

Evidence: tests/dashboard/test_certificate_login.py.
"""

from __future__ import annotations

import argparse
import secrets
import sys
import tempfile
import threading
import webbrowser
from collections.abc import Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final

from ostraka.api import etcd
from ostraka.cli.connection import http_context, open_client
from ostraka.cli.printing import print_result
from ostraka.cli.request import DONE, NOT_DONE, call_when_ready, command_parser, integer, print_error
from ostraka.client import Client
from ostraka.errors import ConfigurationError, OstrakaError, Refused, Unauthenticated
from ostraka.transport.urls import endpoint

PLACEHOLDER: Final = "certificate"  # The page sends this in place of a token: see `gateway.js`.
MAX_REQUEST_BYTES: Final = 64 << 20
READ_TIMEOUT: Final = 60.0  # Seconds. The stream of events is never silent for so long.
_REQUEST_HEADERS: Final = ("accept", "authorization", "content-type", "grpc-", "ostraka-")
_HOP_HEADERS: Final = ("connection", "keep-alive", "transfer-encoding")


def dashboard(arguments: Sequence[str]) -> int:
    """Run `ostraka dashboard`. Returns the exit code."""
    parser = command_parser(
        "dashboard", "Open the dashboard in a browser, logged in by the administrator's certificate, until Ctrl-C."
    )
    parser.add_argument("--port", type=integer(0, 65535), default=0, help="port at 127.0.0.1; default: a free one")
    parser.add_argument("--no-browser", action="store_true", help="only print the URL")
    options = parser.parse_args(arguments)
    try:
        with open_client(options) as client, Proxy(options, client) as proxy, tempfile.TemporaryDirectory() as private:
            warning = "Keep this URL secret, since it has your rights. Ctrl-C ends it."
            print(warning, file=sys.stderr if options.output else sys.stdout)
            print_result(options.output, proxy.url, url=proxy.url)
            sys.stdout.flush()
            if not options.no_browser:  # Other users could read the URL in the browser's command line.
                page = Path(private, "dashboard.html")
                page.write_text(f'<meta http-equiv="refresh" content="0; url={proxy.url}">', encoding="utf-8")
                threading.Thread(target=webbrowser.open, args=(page.as_uri(),), daemon=True).start()
            with suppress(KeyboardInterrupt):
                proxy.serve_forever()
    except OstrakaError as error:
        return print_error(error)
    except OSError as error:
        print_error(ConfigurationError(f"the dashboard can't be served: {error}; check --port"))
        return NOT_DONE
    return DONE


class Proxy(ThreadingHTTPServer):
    """Passes the browser's requests to the first endpoint that accepts a connection."""

    def __init__(self, options: argparse.Namespace, client: Client) -> None:
        """Log in at the cluster. Raises OstrakaError, OSError."""
        self._options: Final = options
        self._client: Final = client
        self._tls: Final = http_context(options)
        self.secret: Final = secrets.token_urlsafe(24)
        self.token = ""
        call_when_ready(client, "/etcdserverpb.Auth/AuthStatus", etcd.AuthStatusRequest(), options.timeout)
        with suppress(Refused, Unauthenticated):  # Without root's certificate, the page asks for a password.
            self.log_in()
        super().__init__(("127.0.0.1", options.port), _Request)
        self.url: Final = (
            f"http://127.0.0.1:{self.server_port}/{self.secret}/ui/{f'?{PLACEHOLDER}' if self.token else ''}"
        )

    def log_in(self) -> None:
        self.token = self._client.call("/etcdserverpb.Auth/Authenticate", etcd.AuthenticateRequest()).token

    def connect(self) -> HTTPConnection:
        """Connect to the first endpoint that accepts. Raises OSError."""
        errors = []
        for url in self._options.endpoints:
            host, port = endpoint(url if "://" in url else f"http://{url}")
            if url.startswith("https://"):
                connection: HTTPConnection = HTTPSConnection(
                    host, port, timeout=self._options.timeout, context=self._tls
                )
            else:
                connection = HTTPConnection(host, port, timeout=self._options.timeout)
            try:
                connection.connect()
            except OSError as error:
                connection.close()
                errors.append(f"{url}: {error}")
            else:
                connection.sock.settimeout(READ_TIMEOUT)
                return connection
        raise ConnectionError("; ".join(errors))


class _Request(BaseHTTPRequestHandler):
    server: Proxy
    timeout = READ_TIMEOUT

    def do_GET(self) -> None:
        secret, _, path = self.path.removeprefix("/").partition("/")
        length = self.headers.get("content-length", "0")
        if not secrets.compare_digest(secret.encode(), self.server.secret.encode()):
            self.send_error(HTTPStatus.FORBIDDEN, explain="use the whole URL that `ostraka dashboard` has printed")
        elif not length.isdecimal() or int(length) > MAX_REQUEST_BYTES:
            self.send_error(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        else:
            try:
                self._pass_on(f"/{path}", self.rfile.read(int(length)))
            except (OSError, HTTPException, OstrakaError) as error:
                with suppress(OSError):
                    self.send_error(HTTPStatus.BAD_GATEWAY, explain=str(error))

    def do_POST(self) -> None:
        self.do_GET()

    def _pass_on(self, path: str, body: bytes, is_repeated: bool = False) -> None:
        headers = {
            name.lower(): text for name, text in self.headers.items() if name.lower().startswith(_REQUEST_HEADERS)
        }
        if uses_certificate := headers.get("authorization") == PLACEHOLDER:
            headers["authorization"] = self.server.token
        with closing(self.server.connect()) as connection:
            connection.request(self.command, path, body or None, headers)
            with connection.getresponse() as reply:
                # An expired token gives one of these statuses, and nothing is executed.
                if is_repeated or not uses_certificate or reply.status not in (400, 401):
                    self._answer(reply)
                    return
        self.server.log_in()
        self._pass_on(path, body, is_repeated=True)

    def _answer(self, reply: HTTPResponse) -> None:
        with suppress(OSError, HTTPException):  # One side has left. It is too late for an error page.
            self.send_response_only(reply.status)
            for name, text in (*reply.getheaders(), ("referrer-policy", "no-referrer")):
                if name.lower() not in _HOP_HEADERS:
                    self.send_header(name, text)
            self.end_headers()
            while data := reply.read1():
                self.wfile.write(data)

    def log_message(self, *arguments: object) -> None:
        """Log nothing, since each path has the secret."""
