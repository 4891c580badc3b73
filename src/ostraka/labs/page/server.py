"""The server of `ostraka lab --view`, which continues a lab with the learner's actions.

`/act?exercise=&step=3&actions=crash n1,wait` follows the lesson for three steps, takes these actions, and returns all
steps. If a request only adds actions to the previous one, the same cluster continues. Otherwise the lab starts again.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

import msgspec

from ostraka.errors import OstrakaError
from ostraka.labs import load
from ostraka.labs.lesson import Lab
from ostraka.labs.page.document import html
from ostraka.labs.page.runs import LabRun
from ostraka.simulation.tools.view_server import LocalServer

MAX_ACTIONS: Final = 50  # In one run.


def parse_actions(query: dict[str, str]) -> tuple[int, list[str]]:
    """The step and the actions of a request for `act`. Raises ValueError."""
    step, actions = query.get("step", ""), query.get("actions", "").split(",")
    if not step.isdecimal():
        raise ValueError("the step must be a number")
    if len(actions) > MAX_ACTIONS:
        raise ValueError(f"a run can have at most {MAX_ACTIONS} actions: go back to an earlier step")
    return int(step), actions


class ActionServer(LocalServer):
    """Serves a page, and the results of its actions. A subclass provides the lab."""

    def __init__(self) -> None:
        self._run: LabRun | None = None
        self._start = ("", "", 0)  # The lab, the exercise and the step at which the run has left the lesson.
        self._taken: list[str] = []
        super().__init__()

    def lab(self, name: str) -> Lab:
        """`name` is "" unless the server has several labs."""
        raise NotImplementedError

    def page(self) -> bytes:
        raise NotImplementedError

    def in_turn(self, job: Callable[[], bytes]) -> bytes:
        """Run a job in the one thread that runs labs, and wait for its result."""
        raise NotImplementedError

    def answer(self, path: str, query: dict[str, str]) -> tuple[bytes, str] | None:
        if path == "/act":
            return self.act("", query)
        return (self.page(), "text/html") if path == "/" else None

    def act(self, name: str, query: dict[str, str]) -> tuple[bytes, str]:
        """Answer a request for `act` from the page of this lab."""
        step, actions = parse_actions(query)
        try:
            steps = self.in_turn(partial(self._act, name, query.get("exercise", ""), step, actions))
        except (OstrakaError, OSError) as error:  # Real members can't start.
            raise ValueError(f"the lab could not continue: {error}") from error
        return steps, "application/json"

    def _act(self, name: str, exercise: str, step: int, actions: list[str]) -> bytes:
        start = (name, exercise, step)
        try:
            if self._run is None or self._start != start or self._taken != actions[: len(self._taken)]:
                self.end_run()
                self._run, self._start = LabRun(self.lab(name), exercise), start
                self._run.follow(step)
            for action in actions[len(self._taken) :]:
                self._run.act(action)
        except Exception:
            self.end_run()
            raise
        self._taken = actions
        return msgspec.json.encode(self._run.steps)

    def end_run(self) -> None:
        if self._run is not None:
            self._run.close()
        self._run, self._taken = None, []


class LabServer(ActionServer):
    """Serves one lab."""

    def __init__(self, name: str, first: str = "") -> None:
        self._lab: Final = load(name)
        self._page: Final = html(name, first, has_server=True).encode()
        self._runner: Final = ThreadPoolExecutor(1)  # One run at a time, because a removed rule affects all.
        super().__init__()

    def lab(self, name: str) -> Lab:
        return self._lab

    def page(self) -> bytes:
        return self._page

    def in_turn(self, job: Callable[[], bytes]) -> bytes:
        return self._runner.submit(job).result()

    def server_close(self) -> None:
        super().server_close()
        self._runner.submit(self.end_run).result()
        self._runner.shutdown()
