"""The local server of `ostraka simulate --view`: it shows a run as a page, and runs the forks that the user asks for.

`/?with=lose:57,crash:2@0.412` is the run with these interventions. Runs are deterministic, so the URL alone determines
the page. `/scenario?with=…` is the same run as a file for `ostraka simulate FILE`.

Only programs on this machine can connect. Requests from other websites are refused. Otherwise, a page of another
origin could start runs, or read the replies by DNS rebinding.
"""

from __future__ import annotations

from collections import OrderedDict
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from threading import Lock
from typing import Final
from urllib.parse import parse_qsl, urlsplit

import msgspec

from ostraka.simulation.faults.interventions import parse_all
from ostraka.simulation.scenario import Scenario
from ostraka.simulation.tools import sweep
from ostraka.simulation.tools.sweep import Result
from ostraka.simulation.tools.trace_formats import html
from ostraka.simulation.trace import Event
from ostraka.system.http_server import LoopbackHttpServer, is_own_origin

MAX_PAGES: Final = 6
"""Number of the latest pages that are kept in memory."""

REQUEST_TIMEOUT: Final = 30  # Seconds in which a client must send its request.
HEADERS: Final = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; "
    "connect-src 'self'; img-src 'self'; frame-src 'self' blob:; frame-ancestors 'self'; base-uri 'none'; "
    "form-action 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


class LocalServer(LoopbackHttpServer):
    """Serves pages only to a browser on this machine. The labs use it, too."""

    def __init__(self, port: int = 0) -> None:
        super().__init__(_Handler, port)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}/"

    def answer(self, path: str, query: dict[str, str]) -> tuple[bytes, str] | None:
        """The body and its media type; None: there is no such page. Raises ValueError if the query is invalid."""
        raise NotImplementedError


class ViewServer(LocalServer):
    """Serves a scenario and its forks."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__()
        self._scenario: Final = scenario
        self._running: Final = Lock()  # One run at a time.
        self._pages: Final[OrderedDict[tuple[str, ...], tuple[Result, bytes]]] = OrderedDict()

    def fork(self, interventions: tuple[str, ...]) -> Scenario:
        """The scenario with these interventions. Raises ValueError if one is invalid."""
        parse_all(interventions)
        return msgspec.structs.replace(self._scenario, interventions=interventions)

    def answer(self, path: str, query: dict[str, str]) -> tuple[bytes, str] | None:
        chosen = tuple(filter(None, query["with"].split(","))) if "with" in query else self._scenario.interventions
        if path == "/":
            return self.page(chosen)[1], "text/html"
        return (msgspec.yaml.encode(self.fork(chosen)), "text/yaml") if path == "/scenario" else None

    def page(self, interventions: tuple[str, ...]) -> tuple[Result, bytes]:
        """Run the scenario with these interventions. Returns the result and the page."""
        scenario = self.fork(interventions)
        with self._running:
            cached = self._pages.get(interventions)
            if cached is None:
                events: list[Event] = []
                result = sweep.run(scenario, events.append)
                doubt = f"A check was not completed: {result.why}" if result.holds is None else ""
                cached = (result, html(events, {"command": scenario.command(), "doubt": doubt}).encode())
                self._pages[interventions] = cached
                if len(self._pages) > MAX_PAGES:
                    self._pages.popitem(last=False)
            self._pages.move_to_end(interventions)
            return cached


class _Handler(BaseHTTPRequestHandler):
    server: LocalServer
    timeout = REQUEST_TIMEOUT

    def handle(self) -> None:
        with suppress(ConnectionError):  # The user has left the page before it was ready.
            super().handle()

    def do_GET(self) -> None:
        """Answer a request of the browser."""
        if not self._is_own_request():
            self._respond(HTTPStatus.FORBIDDEN, b"This URL is refused. Open the one that `ostraka` has printed.\n")
            return
        url = urlsplit(self.path)
        try:
            if response := self.server.answer(url.path, dict(parse_qsl(url.query, keep_blank_values=True))):
                self._respond(HTTPStatus.OK, *response)
            else:
                self._respond(HTTPStatus.NOT_FOUND, b"There is no such page.\n")
        except ValueError as error:
            self._respond(HTTPStatus.BAD_REQUEST, f"{error}\n".encode())

    def _is_own_request(self) -> bool:
        """False if a page of another origin has sent the request, or reaches this server under another name."""
        return is_own_origin(self.headers) and self.headers.get("Sec-Fetch-Site", "none") in ("none", "same-origin")

    def _respond(self, status: HTTPStatus, body: bytes, kind: str = "text/plain") -> None:
        self.send_response(status)
        for name, value in HEADERS.items():
            self.send_header(name, value)
        self.send_header("Content-Type", f"{kind}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments: object) -> None:
        """Write nothing: the terminal shows only the result of the run."""
