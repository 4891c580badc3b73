"""Reconfiguration: the leader of a placed group gives it the replicas that the catalog names.

New replicas first catch up as learners. Then one change makes them voters, and removes the leaving ones. At last, the
leader tells the catalog, and only then do nodes delete replicas.

From then on, no leader may carry out an older placement, or it could give the group to deleted replicas. Three rules
prevent this:

1. A leader reads the catalog linearizably after its election.
2. It gives the change only to its own engine, in the same epoch. A forwarded change could arrive at any later time.
3. Before it tells the catalog, it confirms that it still leads. So each later leader reads this version or a newer one.

Evidence: tests/node/placement/test_model.py, tests/node/placement/test_replicas.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from ostraka.database.commands import EndPlacement, ListPlacements
from ostraka.model.placement import Placement
from ostraka.model.requests import Members
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Wait, Waits, proposal


def reconfigure(host: Host, catalog: Group, group: Group, placement: Placement) -> None:
    """Continue a group's change as far as possible, if this node leads it. Call this regularly."""
    if group.role == "leader" and not _is_complete(group, placement):
        spawn(host, _while_leading(group, _steps(catalog, group)), key=("reconfigure", group))


def _while_leading(group: Group, steps: Iterator[Wait]) -> Waits[None]:
    """Take the steps, while the replica leads in its current epoch."""
    leading = "leader", group.epoch
    while (group.status().role, group.status().epoch) == leading and (step := next(steps, None)) is not None:
        yield step


def _steps(catalog: Group, group: Group) -> Iterator[Wait]:
    yield Wait(catalog.read_index)
    placement: Placement | None = catalog.query(ListPlacements()).groups.get(group.id)
    if placement is None or _is_complete(group, placement):
        return
    target = tuple([replica.id for replica in placement.replicas if replica.node in placement.target])
    current = group.engine.status().members
    learners = tuple([replica for replica in target if replica not in current.voters])
    if set(learners) != set(current.learners):
        yield Wait(partial(group.change_replicas, Members(current.voters, learners)))
    yield Wait(partial(group.change_replicas, Members(target)))  # It is refused until the learners have caught up.
    yield Wait(group.read_index)
    yield proposal(catalog, EndPlacement(group.id, placement.version))


def _is_complete(group: Group, placement: Placement) -> bool:
    """True if nothing is to do. With Multi-Paxos, a new leader may find and choose a change that was canceled."""
    current = group.engine.status().members
    is_same = not current.learners and set(current.voters) == {replica.id for replica in placement.replicas}
    return is_same and not placement.is_changing
