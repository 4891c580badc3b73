"""The state of the placement in an operator's words, for `ostraka nodes`, `ostraka doctor` and the metrics."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ostraka.database.commands import NodeState
from ostraka.model.ids import GroupId
from ostraka.model.placement import MAX_GROUPS
from ostraka.node.placement.overview import Contact, NodeView, Overview
from ostraka.node.placement.planner import FULL_SHARE, plan

NODE_STATES: Final = ("active", "full", "draining", "silent", "dead")
MAX_NAMED_GROUPS: Final = 8

_CHECK: Final = "check the process and the network of"  # A silent node may run, and only be cut off.


class PlacementProblem(NamedTuple):
    what: str
    advice: str
    outage: bool = False


def state_of(view: NodeView) -> str:
    """One of `NODE_STATES`."""
    if view.contact is not Contact.ALIVE:
        return view.contact.value
    if view.node.state is NodeState.DRAINING:
        return "draining"
    return "full" if view.free_share() < FULL_SHARE else "active"


def missing_replicas(overview: Overview) -> dict[GroupId, int]:
    """For each placed group, the number of possible replicas that are incomplete, or whose nodes don't answer."""
    placements, missing = overview.placements, {}
    for keyspace in overview.placed_keyspaces:
        possible = overview.possible_replicas(placements.keyspaces[keyspace.number].replicas)
        for group in keyspace.groups:
            missing[group] = max(possible - len(overview.alive(placements.groups[group].source)), 0)
    return missing


def problems(overview: Overview) -> Iterator[PlacementProblem]:
    """All problems of placed keyspaces, the worst first."""
    groups = overview.placements.groups
    if not groups:
        return
    if overview.is_cut_off:
        advice = "check their processes and the network, or remove lost ones with `ostraka node remove`"
        yield PlacementProblem("most nodes don't report to the answering member, so no replica is moved", advice)
        return
    lost = [each for each in groups if not overview.may_have_quorum(groups[each])]
    if lost:
        advice = f"{_CHECK} {_absent(overview, lost)}; if disks are lost, restore a backup, or use `ostraka recover`"
        yield PlacementProblem(f"there is no quorum in {_groups(lost)}", advice, outage=True)
    if weak := [each for each, count in missing_replicas(overview).items() if count and each not in lost]:
        absent = _absent(overview, weak)
        advice = f"{_CHECK} {absent}; after --repair-after, other" if absent else "other"
        yield PlacementProblem(f"replicas are missing in {_groups(weak)}", f"{advice} machines with room get them")
    holders = {node for each in groups.values() for node in each.nodes}
    burdened = [
        view for node, view in overview.nodes.items() if node in holders and state_of(view) in ("full", "draining")
    ]
    if burdened and not any(each.is_changing for each in groups.values()) and not plan(overview):
        advice = f"add a machine, or delete data; a node needs free disk space, and has at most {MAX_GROUPS} groups"
        for view in burdened:
            yield PlacementProblem(f"{view.name} is {state_of(view)}, and no other node can take its replicas", advice)


def _absent(overview: Overview, groups: Sequence[GroupId]) -> str:
    nodes = {node for each in groups for node in overview.placements.groups[each].source if node in overview.nodes}
    return overview.names(nodes.difference(overview.alive(nodes)))


def _groups(groups: Sequence[GroupId]) -> str:
    rest = f" and {len(groups) - MAX_NAMED_GROUPS} more" if len(groups) > MAX_NAMED_GROUPS else ""
    return f"group{'s' if groups[1:] else ''} {', '.join(map(str, groups[:MAX_NAMED_GROUPS]))}{rest}"
