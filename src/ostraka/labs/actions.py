"""The actions that a learner can take after a step of a lab."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import combinations
from typing import NamedTuple

from ostraka.model.ids import NodeId
from ostraka.simulation.trace import Link


class Action(NamedTuple):
    """An action on a member, on the link between two members, or on the whole cluster."""

    verb: str
    nodes: tuple[NodeId, ...] = ()

    def __str__(self) -> str:
        """The name on the page and in its requests, such as "cut n1 n2"."""
        return " ".join([self.verb, *[f"n{node}" for node in self.nodes]])

    def cut_after(self, cut: set[Link], nodes: Sequence[NodeId]) -> set[Link]:
        """The links that are cut after this action."""
        links = {(one, other) for one in nodes for other in nodes if one != other and set(self.nodes) <= {one, other}}
        if self.verb in ("cut", "disconnect"):
            return cut | links
        return cut - links if self.verb == "heal" else cut


def possible_actions(nodes: Sequence[NodeId], down: Collection[NodeId], cut: Collection[Link]) -> list[Action]:
    """The actions that change something in a cluster with these crashed members and cut links."""
    actions = [Action("wait"), *([Action("heal")] if cut else [])]
    for node in nodes:
        verbs = ["restart"] if node in down else ["crash", "write at", "read at"]
        if node not in down and any((node, other) not in cut for other in nodes if other != node):
            verbs.append("disconnect")
        actions += [Action(verb, (node,)) for verb in verbs]
    return actions + [Action("heal" if link in cut else "cut", link) for link in combinations(nodes, 2)]
