"""The server of `ostraka lab raft --view`. The reader's code runs in a `RaftProcess`."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final

from ostraka.labs.page.live_run import parse_actions
from ostraka.labs.raft.file import read_source
from ostraka.labs.raft.grader.rules import Mistake
from ostraka.labs.raft.process import RaftProcess, show
from ostraka.labs.raft.view import RELOAD, first_page, mistake_page, steps_after
from ostraka.simulation.tools.view_server import LocalServer


class Viewer:
    """The page of the reader's file, and the results of its actions. Any thread may call it."""

    def __init__(self, file: Path) -> None:
        self._file: Final = file
        self._turn: Final = Lock()
        self._source: bytes | None = None  # The file at the last load of the page.
        self._process: RaftProcess | None = None

    def page(self) -> tuple[bytes, str]:
        """Read the file again. A new process also reads its helper modules again."""
        with self._turn:
            self.close()
            self._source = read_source(self._file)
            try:
                page = self._open().run(partial(first_page, self._file, self._source))
            except Mistake as mistake:
                page = mistake_page(self._file, mistake)
        return page.encode(), "text/html"

    def act(self, query: dict[str, str]) -> tuple[bytes, str]:
        step, actions = parse_actions(query)
        with self._turn:
            if self._source is None:
                raise ValueError(f"Your file is not loaded. {RELOAD}")
            job = partial(steps_after, self._file, self._source, query.get("version", ""), step, actions)
            try:
                return self._open().run(job), "application/json"
            except Mistake as mistake:
                raise ValueError(f"{mistake.what}\n{mistake.rule}") from mistake

    def close(self) -> None:
        """End the process, also in the middle of a job."""
        if self._process is not None:
            self._process.close()

    def _open(self) -> RaftProcess:
        if self._process is None or self._process.is_closed:
            self._process = RaftProcess(_print, _print)
        return self._process


def _print(text: str) -> None:
    with suppress(OSError):  # The page does not need the terminal.
        show(text)


class RaftServer(LocalServer):
    """Serves the reader's file."""

    def __init__(self, file: Path) -> None:
        self._viewer: Final = Viewer(file)
        super().__init__()

    def answer(self, path: str, query: dict[str, str]) -> tuple[bytes, str] | None:
        if path == "/act":
            return self._viewer.act(query)
        return self._viewer.page() if path == "/" else None

    def server_close(self) -> None:
        super().server_close()
        self._viewer.close()
