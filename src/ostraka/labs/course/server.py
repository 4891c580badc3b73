"""The server of `ostraka learn`: the manual, with a live lab at each place where a lesson names one.

Only addresses below `/SECRET/` run code or create a file. Another site can't read a lesson, so it can't learn the
secret. This also protects a browser that does not tell `LocalServer` which site has sent a request.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from html import escape
from pathlib import Path
from queue import Empty, SimpleQueue
from threading import Lock, Thread
from typing import Final
from zlib import crc32

import msgspec

from ostraka.errors import OstrakaError
from ostraka.labs import NAMES
from ostraka.labs.course.grading import Grading
from ostraka.labs.course.manual import LESSONS, Manual
from ostraka.labs.page.document import html
from ostraka.labs.page.live_run import LiveRun
from ostraka.labs.raft.file import create_skeleton
from ostraka.labs.raft.server import Viewer
from ostraka.simulation.tools.view_server import LocalServer

PORTS: Final = range(20_000, 30_000)  # Below those that a system gives to outgoing connections.
POLL_INTERVAL: Final = 0.02  # Seconds between two looks of the serving thread for a job.


class CourseServer(LocalServer):
    """Serves the manual, all labs, and the reader's Raft in this file."""

    def __init__(self, file: Path, port: int = 0) -> None:
        """`port`: 0 takes that of the file's folder. Raises OSError."""
        self.file: Final = file
        self.manual: Final = Manual(self._place_lab)
        self._secret: Final = secrets.token_hex(16)
        self._grading: Final = Grading(file)
        self._viewer: Final = Viewer(file)
        self._live_run: Final = LiveRun()
        self._lab_pages: Final[dict[str, bytes]] = {}
        self._jobs: Final[SimpleQueue[tuple[Callable[[], bytes], Future[bytes]]]] = SimpleQueue()
        self._creating: Final = Lock()  # The grader and the lab ask at once, and neither may read half a file.
        self._has_had_file = os.path.exists(file)
        self._note = ""  # For the next report of the grader.
        super().__init__(port)

    def server_bind(self) -> None:
        """Take the port of this folder, so that open pages and bookmarks outlast a restart. If it is in use, any."""
        host, chosen = self.server_address[:2]
        if chosen:
            super().server_bind()
            return
        self.server_address = (host, PORTS[crc32(os.fsencode(self.file.absolute())) % len(PORTS)])
        try:
            super().server_bind()
        except OSError:
            self.server_address = (host, 0)
            super().server_bind()

    def _place_lab(self, arguments: str) -> str:
        name, *options = arguments.split()
        if "--grade" in options:
            caption = f"Your file is <code>{escape(str(self.file.absolute()))}</code>. Each reload grades it."
            caption += " For <code>breakpoint()</code>, run the grader in a terminal."
            content = f'<pre id="grader" data-address="/{self._secret}/grader"></pre>'
            content += '<pre id="prints" tabindex="0" aria-label="Your code has printed" hidden></pre>'
        else:
            exercise = options[options.index("--break") + 1] if "--break" in options else ""
            caption = f"<code>ostraka lab {escape(arguments)}</code>"
            source = f"/{self._secret}/{name}/#{exercise}/1"
            content = f'<iframe title="The lab {name}" src="{source}" loading="lazy" scrolling="no"></iframe>'
        return f'<figure class="lab"><figcaption>{caption}</figcaption>{content}</figure>'

    def answer(self, path: str, query: dict[str, str]) -> tuple[bytes, str] | None:
        first, *rest = path.removeprefix("/").split("/")
        if not secrets.compare_digest(first.encode(), self._secret.encode()):
            return self.manual.answer(path.rstrip("/") or next(iter(LESSONS)))
        match rest:
            case [name, ""] if name in NAMES:
                return self._lab_pages.get(name) or self._in_turn(partial(self._lab_page, name)), "text/html"
            case [name, "act"] if name in NAMES:
                return self._in_turn(partial(self._live_run.act, name, query)), "application/json"
            case ["raft", ""]:
                self._create_file()
                return self._viewer.page()
            case ["raft", "act"]:
                return self._viewer.act(query)
            case ["grader", "start"]:
                self._create_file()
                note, self._note = self._note, ""
                return msgspec.json.encode(self._grading.start(note)), "application/json"
            case ["grader", "progress"]:
                return msgspec.json.encode(self._grading.progress(query.get("number", ""))), "application/json"
        return None

    def _lab_page(self, name: str) -> bytes:
        if name not in self._lab_pages:
            self._live_run.end()  # A rule that it has removed would be missing in this lab, too.
            try:
                self._lab_pages[name] = html(name, has_server=True).encode()
            except (OstrakaError, OSError) as error:  # Real members can't start.
                raise ValueError(f"The lab could not start: {error}. Reload the lesson to try again.") from error
        return self._lab_pages[name]

    def _create_file(self) -> None:
        """Write the skeleton, but never in place of a file that the reader has had: its loss must be noticed."""
        with self._creating:
            if self._has_had_file:
                return
            try:
                with suppress(FileExistsError):
                    create_skeleton(self.file)
                    self._note = f"There was no {self.file.name} in this folder. It is now a new skeleton.\n\n"
            except OSError as error:
                advice = "Run `ostraka learn` in another folder."
                raise ValueError(f"Your file can't be created: {error}. {advice}") from error
            self._has_had_file = True

    # The labs run in the thread that serves, so that Ctrl-C ends one at once.

    def _in_turn(self, job: Callable[[], bytes]) -> bytes:
        """Queue a job for that thread, and wait for its result."""
        result: Future[bytes] = Future()
        self._jobs.put((job, result))
        return result.result()

    def serve_forever(self, poll_interval: float = POLL_INTERVAL) -> None:
        """Run the jobs. Another thread accepts the requests, so that one without a job never waits."""
        accepting = Thread(target=super().serve_forever, args=(poll_interval,), daemon=True)
        accepting.start()
        try:
            while accepting.is_alive():
                with suppress(Empty):
                    _run_job(*self._jobs.get(timeout=poll_interval))  # On Windows, Ctrl-C ends no wait.
        finally:
            self.shutdown()

    def server_close(self) -> None:
        super().server_close()
        self._grading.close()
        self._viewer.close()
        self._live_run.end()


def _run_job(job: Callable[[], bytes], result: Future[bytes]) -> None:
    try:
        result.set_result(job())
    except Exception as error:  # noqa: BLE001 [the thread of the request raises it]
        result.set_exception(error)
