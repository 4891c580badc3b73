"""The page of a lab: one HTML file with the lesson, its exercises, and the simulator's viewer for the full trace."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from html import escape
from importlib.resources import files
from string import Template
from typing import Final

import msgspec

from ostraka.labs import load
from ostraka.labs.lesson import SETTINGS, Lab
from ostraka.labs.page.runs import LabRun, PageStep
from ostraka.simulation.tools import trace_formats
from ostraka.style_sheet import base_style
from ostraka.text import without_tags

SCRIPTS: Final = ("clip.js", "stage.js", "panels.js", "player.js")


def html(name: str, first: str = "", *, finished: LabRun | None = None, has_server: bool = False) -> str:
    """Run a lab and its exercises, and return the page.

    `first`: the exercise that the page shows first; "": the lesson. `finished`: a run of it, if there is one already.
    """
    lab = load(name)
    runs = {}
    for exercise in ("", *[exercise.name for exercise in lab.exercises]):
        with closing(finished if finished and exercise == first else LabRun(lab, exercise)) as run:
            runs[exercise] = run.follow()
    if not has_server and lab.is_simulated:
        _record_actions(lab, runs[""])
    return fill(
        lab.title,
        name=name,
        introduction=lab.introduction,
        exercises={
            exercise.name: {"removed": exercise.removed, "question": exercise.question} for exercise in lab.exercises
        },
        runs=runs,
        first=first,
        hasServer=has_server,
        longestTimeout=2 * SETTINGS.election_timeout,
        viewer=trace_formats.html([]),
    )


def fill(title: str, **data: object) -> str:
    """The page with these data, which its scripts know as `lab`."""
    data = {"exercises": {}, "first": "", **data}
    folder = files("ostraka.labs.page")
    parts = {part: folder.joinpath(part).read_text(encoding="utf-8") for part in ("page.html", "style.css", *SCRIPTS)}
    return Template(parts["page.html"]).substitute(
        TITLE=escape(title),
        STYLE=base_style() + parts["style.css"],
        SCRIPT="\n".join(parts[part] for part in SCRIPTS),
        DATA=without_tags(msgspec.json.encode(data).decode()),
    )


def _record_actions(lab: Lab, steps: Sequence[PageStep]) -> None:
    """Run the faults of the member that each step is about. Each needs a run of its own, so others are left out."""
    for number, step in enumerate(steps, 1):
        for action in [f"{verb} n{step.explained.node or 1}" for verb in ("crash", "disconnect", "restart")]:
            if action in step.actions:
                with closing(LabRun(lab)) as run:
                    run.follow(number)
                    step.recorded[action] = run.act(action)
