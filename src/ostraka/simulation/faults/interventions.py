"""Interventions: faults that a user adds to a run. The run is the same up to the first intervention.

`lose:57` loses frame 57 of the trace. `crash:2@0.412` crashes n2 at this virtual time in seconds. All other faults stay
as they are, so a run with interventions answers the question: what if this had also happened?
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final, NamedTuple

from ostraka.model.ids import Instant, NodeId
from ostraka.simulation.simulation import Simulation

MAX_INTERVENTIONS: Final = 100  # In one run.
_FORM: Final = re.compile(r"lose:(\d{1,12})|crash:(-?\d{1,6})@(\d{1,6})(?:\.(\d{1,9}))?", re.ASCII)


class Loss(NamedTuple):
    """The network loses this frame. The number is the frame's id in the trace."""

    frame: int


class Crash(NamedTuple):
    """The process of this node crashes at this time."""

    node: NodeId
    at: Instant


def parse(text: str) -> Loss | Crash:
    """Parse an intervention. Raises ValueError if the text is invalid."""
    match = _FORM.fullmatch(text)
    if match is None:
        raise ValueError(f"there is no intervention {text!r}; examples: lose:57, crash:2@0.412")
    if match[1] is not None:
        return Loss(int(match[1]))
    return Crash(int(match[2]), int(match[3] + (match[4] or "").ljust(9, "0")))


def parse_all(texts: tuple[str, ...]) -> list[Loss | Crash]:
    """Parse the interventions of a run. Raises ValueError if one is invalid, or if there are too many."""
    if len(texts) > MAX_INTERVENTIONS:
        raise ValueError(f"a run can have at most {MAX_INTERVENTIONS} interventions")
    return [parse(text) for text in texts]


def begin_interventions(world: Simulation, texts: tuple[str, ...]) -> None:
    """Schedule the interventions of a run that has not started yet. Raises ValueError if one is invalid."""
    interventions = parse_all(texts)
    world.network.chosen_losses = frozenset(
        intervention.frame for intervention in interventions if isinstance(intervention, Loss)
    )
    for intervention in interventions:
        if isinstance(intervention, Crash):
            world.at(intervention.at, partial(_crash, world, intervention.node))


def _crash(world: Simulation, node: NodeId) -> None:
    """Crash a node, if it belongs to the cluster at this time."""
    if node in world.members:
        world.crash(node)
