"""A run of a lab, which follows the lesson up to some step, and then the learner's actions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing
from itertools import islice
from typing import Final

import msgspec

from ostraka.labs.actions import Action
from ostraka.labs.lesson import Exercise, Lab, Step, Violation
from ostraka.labs.picture.news import news_of
from ostraka.labs.picture.scenes import Clip
from ostraka.simulation.trace import Event, Explained, Violated, to_line


class PageStep(msgspec.Struct):
    """The data of one step on the page."""

    explained: Explained
    clip: Clip
    trace: str  # The events since the previous step, as lines of a trace file.
    violated: str | None  # The name of the check that has failed.
    actions: list[str]
    failure: Violated | None = None  # The event of that check.
    recorded: dict[str, PageStep] = {}  # The results of some actions, for a page without a server.


class LabRun:
    """A running lab or exercise. A removed rule is missing in the whole process until `close`."""

    def __init__(self, lab: Lab, exercise: str = "") -> None:
        """Raises ValueError if the lab has no such exercise."""
        chosen = next((candidate for candidate in lab.exercises if candidate.name == exercise), None)
        if exercise and chosen is None:
            raise ValueError(f"this lab has no exercise {exercise!r}")
        self.exercise: Final = chosen
        self.messages: Final = lab.messages if chosen is None or chosen.messages is None else chosen.messages
        self.events: Final[list[Event]] = []
        self.steps: Final[list[PageStep]] = []
        self._rules: Final[dict[str, Exercise]] = {
            f"break {other.name}": other for other in lab.exercises if other.at_any_step and other is not chosen
        }
        self._lesson: Final = (lab.play if chosen is None else chosen.steps)(self.events.append)
        self._open: Final = ExitStack()
        self._open.enter_context(closing(self._lesson))  # type: ignore[type-var]
        self._seen = 0  # The number of events in `steps`.

    def __iter__(self) -> Iterator[Step]:
        """Follow the lesson."""
        for step in self._lesson:
            self._add(step)
            yield step

    def follow(self, steps: int | None = None) -> list[PageStep]:
        """Follow the lesson for this number of steps, or to its end. Raises ValueError if it has fewer."""
        if len(list(islice(self, steps))) < (steps or 0):
            raise ValueError(f"this run has only {len(self.steps)} steps")
        return self.steps

    def act(self, name: str) -> PageStep:
        """Leave the lesson, and take an action. Raises ValueError if the last step does not offer it."""
        if not self.steps or name not in self.steps[-1].actions:
            raise ValueError(f"{name!r} is not possible at this step")
        cluster = self._cluster
        text = f"Your action: {name}."
        if rule := self._rules.pop(name, None):
            self._open.enter_context(rule.without_rule())
            text += f" From now on, this rule is missing: {rule.removed}."
        try:
            cluster.act(Action("wait") if rule else next(action for action in cluster.actions() if str(action) == name))
        except Violation as violation:
            text += f" {violation}"
        step = cluster.explain(text, look_at="")
        text = " ".join([step.explained.text, *news_of(step.clip)])
        self._add(step._replace(explained=msgspec.structs.replace(step.explained, text=text)))
        return self.steps[-1]

    def close(self) -> None:
        self._open.close()

    def _add(self, step: Step) -> None:
        self._cluster = step.cluster
        events, self._seen = self.events[self._seen :], len(self.events)
        failure = next((event for event in events if isinstance(event, Violated)), None)
        violated = None if failure is None else failure.invariant
        actions = [str(action) for action in step.cluster.actions()] if violated is None else []
        shown = self.messages if step.messages is None else step.messages
        flights = [flight for flight in step.clip.flights if not flight.between_members or flight.label.name in shown]
        clip = msgspec.structs.replace(step.clip, flights=flights)
        trace = b"".join(map(to_line, events)).decode()
        actions = actions and [*actions, *self._rules]
        self.steps.append(PageStep(step.explained, clip, trace, violated, actions, failure))
