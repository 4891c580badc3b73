"""The run of a lab that a server continues with the learner's actions, from one request to the next.

`act?exercise=&step=3&actions=crash n1,wait` follows the lesson for three steps, takes these actions, and returns all
steps. If a request only adds actions to the previous one, the same cluster continues. Otherwise the lab starts again.
"""

from __future__ import annotations

from typing import Final

import msgspec

from ostraka.errors import OstrakaError
from ostraka.labs import load
from ostraka.labs.page.runs import LabRun

MAX_ACTIONS: Final = 50  # In one run.


def parse_actions(query: dict[str, str]) -> tuple[int, list[str]]:
    """The step and the actions of a request for `act`. Raises ValueError."""
    step, actions = query.get("step", ""), query.get("actions", "").split(",")
    if not step.isdecimal():
        raise ValueError("the step must be a number")
    if len(actions) > MAX_ACTIONS:
        raise ValueError(f"a run can have at most {MAX_ACTIONS} actions: go back to an earlier step")
    return int(step), actions


class LiveRun:
    """The run of the last request. Calls must not overlap, since a removed rule is missing in the whole process."""

    def __init__(self) -> None:
        self._run: LabRun | None = None
        self._start = ("", "", 0)  # The lab, the exercise and the step at which the run has left the lesson.
        self._taken: list[str] = []

    def act(self, lab: str, query: dict[str, str]) -> bytes:
        """Answer a request for `act` from the page of this lab with all steps, as JSON. Raises ValueError."""
        step, actions = parse_actions(query)
        try:
            return self._continue(lab, query.get("exercise", ""), step, actions)
        except (OstrakaError, OSError) as error:  # Real members can't start.
            raise ValueError(f"the lab could not continue: {error}") from error

    def _continue(self, lab: str, exercise: str, step: int, actions: list[str]) -> bytes:
        start = (lab, exercise, step)
        try:
            if self._run is None or self._start != start or self._taken != actions[: len(self._taken)]:
                self.end()
                self._run, self._start = LabRun(load(lab), exercise), start
                self._run.follow(step)
            for action in actions[len(self._taken) :]:
                self._run.act(action)
        except Exception:
            self.end()
            raise
        self._taken = actions
        return msgspec.json.encode(self._run.steps)

    def end(self) -> None:
        """Stop the cluster, and restore the removed rules. The next request starts a new run."""
        if self._run is not None:
            self._run.close()
        self._run, self._taken = None, []
