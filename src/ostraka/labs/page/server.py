"""The server of `ostraka lab --view`: the page of one lab, and the results of its actions."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Final

from ostraka.labs.page.document import html
from ostraka.labs.page.live_run import LiveRun
from ostraka.simulation.tools.view_server import LocalServer


class LabServer(LocalServer):
    """Serves one lab."""

    def __init__(self, name: str, first: str = "") -> None:
        self._name: Final = name
        self._page: Final = html(name, first, has_server=True).encode()
        self._live_run: Final = LiveRun()
        self._runner: Final = ThreadPoolExecutor(1)  # The thread of the live run.
        super().__init__()

    def answer(self, path: str, query: dict[str, str]) -> tuple[bytes, str] | None:
        if path == "/act":
            return self._runner.submit(self._live_run.act, self._name, query).result(), "application/json"
        return (self._page, "text/html") if path == "/" else None

    def server_close(self) -> None:
        super().server_close()
        self._runner.submit(self._live_run.end).result()
        self._runner.shutdown()
