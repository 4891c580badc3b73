"""`ostraka dashboard`: a local proxy that shows the dashboard to a browser without a certificate.

It listens on 127.0.0.1, and serves only paths that begin with a random secret. So other users of the machine and other
web pages can't use it. A cookie would not do, since browsers send it to all ports of a host. The browser gets no token.

A token needs a majority. So findings, events and charts are read in gRPC, where the certificate is enough.

Evidence: tests/dashboard/test_certificate_login.py.
"""

from __future__ import annotations

import argparse
import secrets
import sys
import tempfile
import threading
import time
import webbrowser
from collections.abc import Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec
from cryptography.x509.oid import NameOID

from ostraka.api import etcd
from ostraka.api.findings import find
from ostraka.api.monitoring import CALLERS, EVENTS, LOADS, SAMPLES
from ostraka.cli.argument_types import integer
from ostraka.cli.connection import http_context, open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_result
from ostraka.cli.request import call_when_ready
from ostraka.client import Client
from ostraka.client.access import arguments_of
from ostraka.client.diagnosis import Access, ask_nodes
from ostraka.client.waiting import ask_waiting
from ostraka.errors import ConfigurationError, OstrakaError, Refused, Unavailable
from ostraka.system.http_server import LoopbackHttpServer
from ostraka.transport.certificates import pem
from ostraka.transport.urls import endpoint

PLACEHOLDER: Final = "certificate"  # The page sends this in place of a token: see `gateway.js`.
MAX_REQUEST_BYTES: Final = 64 << 20
READ_TIMEOUT: Final = 60.0  # Seconds. The stream of events is never silent for so long.
BRIEF_TIMEOUT: Final = 2.0  # Maximum seconds for a step that has an alternative.
CHOICE_LIFETIME: Final = 2.0  # Seconds after which the endpoint must show again that it answers.
_FINDINGS: Final = "/ui/findings"
_MONITORING: Final = {
    f"/v3/monitoring/{path.rpartition('/')[2].lower()}": path for path in (EVENTS, SAMPLES, LOADS, CALLERS)
}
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
        with (
            closing(Upstream(options)) as cluster,
            Proxy(options.port, cluster) as proxy,
            tempfile.TemporaryDirectory() as private,
        ):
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
        print_error(ConfigurationError(f"the dashboard can't be served: {error}"))
        return NOT_DONE
    return DONE


def _user_of(cert: Path, key: Path) -> str:
    """The user in the certificate of this key. Any user with the role `root` is an administrator."""
    own, *_ = pem.chain_of(pem.read_private_key("--key", key), pem.read_certificates("--cert", cert))
    names = own.fields.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else ""


class Upstream:
    """The cluster behind the proxy. One endpoint gets all requests while it answers, so that the page has one view."""

    def __init__(self, options: argparse.Namespace) -> None:
        """Raises ConfigurationError."""
        self.token = ""
        self._timeout: Final[float] = options.timeout
        self._brief_timeout: Final = min(self._timeout, BRIEF_TIMEOUT)
        self._tls: Final = http_context(options)
        self.user: Final = _user_of(Path(options.cert), Path(options.cert_key or options.cert)) if options.cert else ""
        self._client: Final = open_client(options)
        self._clients: Final[dict[str, Client]] = {url: open_client(options, [url]) for url in options.endpoints}
        self._chosen: str = options.endpoints[0]
        self._chosen_until = 0.0

    def close(self) -> None:
        for client in (self._client, *self._clients.values()):
            client.close()

    def is_administrator(self) -> bool:
        """True if the page needs no password. Raises OstrakaError if no node answers, or accepts the client."""
        try:
            self._client.call("/etcdserverpb.Auth/AuthStatus", etcd.AuthStatusRequest(), self._brief_timeout)
            self.log_in(self._brief_timeout)
        except Refused:
            raise
        except OstrakaError:  # There may be no majority.
            if ask_waiting(self._client):  # Such nodes can't tell. Their page needs no login.
                return bool(arguments_of(self._client)["cert"])
            return self._may_read_events()
        return bool(self.token)

    def _may_read_events(self) -> bool:
        try:
            call_when_ready(self._client, EVENTS, etcd.MonitoringRequest(), self._timeout)
        except Unavailable:
            raise
        except OstrakaError:
            return False
        return True

    def log_in(self, timeout: float | None = None) -> None:
        """Get a new token, if users are enabled, and the certificate is root's. Raises OstrakaError."""
        with suppress(Refused):
            self.token = self._client.call("/etcdserverpb.Auth/Authenticate", etcd.AuthenticateRequest(), timeout).token

    def monitor(self, path: str) -> object:
        """The response for `_FINDINGS`, or for a path in `_MONITORING`. Raises OSError, OstrakaError."""
        client = self._clients[self._choose()]
        if path == _FINDINGS:
            return find(ask_nodes(client, (), Access(lambda: self._tls, self._brief_timeout / 2)))
        return {"json": client.call(_MONITORING[path], etcd.MonitoringRequest()).json}

    def connect(self) -> HTTPConnection:
        """Connect to the chosen endpoint, or else to another one. Raises OSError."""
        if time.monotonic() < self._chosen_until:
            with suppress(OSError):
                return self._connect(self._chosen, self._brief_timeout, READ_TIMEOUT)
            self._chosen_until = 0.0
        return self._connect(self._choose(), self._timeout, READ_TIMEOUT)

    def _choose(self) -> str:
        """An endpoint that has just answered. A suspended process would still accept connections. Raises OSError."""
        if time.monotonic() < self._chosen_until:
            return self._chosen
        errors = {}
        for timeout in (self._brief_timeout, self._timeout):
            for url in dict.fromkeys([self._chosen, *self._clients]):
                try:
                    with closing(self._connect(url, timeout, timeout)) as connection:
                        connection.request("GET", "/livez")
                        connection.getresponse().close()
                except (OSError, HTTPException) as error:
                    errors[url] = f"{url}: {error}"
                else:
                    self._chosen = url
                    self._chosen_until = time.monotonic() + CHOICE_LIFETIME
                    return url
        raise ConnectionError("; ".join(errors.values()))

    def _connect(self, url: str, timeout: float, read_timeout: float) -> HTTPConnection:
        host, port = endpoint(url if "://" in url else f"http://{url}")
        if url.startswith("https://"):
            connection: HTTPConnection = HTTPSConnection(host, port, timeout=timeout, context=self._tls)
        else:
            connection = HTTPConnection(host, port, timeout=timeout)
        try:
            connection.connect()
        except OSError:
            connection.close()
            raise
        connection.sock.settimeout(read_timeout)
        return connection


class Proxy(LoopbackHttpServer):
    """Passes the browser's requests to the cluster."""

    def __init__(self, port: int, upstream: Upstream) -> None:
        """Log in at the cluster. Raises OstrakaError, OSError."""
        self.upstream: Final = upstream
        self.secret: Final = secrets.token_urlsafe(24)
        query = f"?{PLACEHOLDER}" if upstream.is_administrator() else ""
        super().__init__(_Request, port)
        self.url: Final = f"http://127.0.0.1:{self.server_port}/{self.secret}/ui/{query}"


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
                    self._send_json(HTTPStatus.BAD_GATEWAY, {"message": str(error)})

    def do_POST(self) -> None:
        self.do_GET()

    def _pass_on(self, path: str, body: bytes, is_repeated: bool = False) -> None:
        headers = {
            name.lower(): text for name, text in self.headers.items() if name.lower().startswith(_REQUEST_HEADERS)
        }
        upstream = self.server.upstream
        if uses_certificate := headers.get("authorization") == PLACEHOLDER:
            if path == _FINDINGS or path in _MONITORING:
                self._send_json(HTTPStatus.OK, upstream.monitor(path))
                return
            del headers["authorization"]
            if upstream.token:
                headers["authorization"] = upstream.token
        with closing(upstream.connect()) as connection:
            connection.request(self.command, path, body or None, headers)
            with connection.getresponse() as reply:
                # An expired token gives one of these statuses, and nothing is executed.
                if is_repeated or not uses_certificate or reply.status not in (400, 401):
                    self._answer(reply)
                    return
        upstream.log_in()
        self._pass_on(path, body, is_repeated=True)

    def _send_json(self, status: HTTPStatus, content: object) -> None:
        self.send_response_only(status)
        self.send_header("content-type", "application/json")
        self.send_header("cache-control", "no-store")
        self.send_header("ostraka-user", quote(self.server.upstream.user))  # For the page's header.
        self.end_headers()
        self.wfile.write(msgspec.json.encode(content))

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
