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

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from ostraka.database.commands import EndPlacement, ListPlacements, encode
from ostraka.errors import OstrakaError
from ostraka.model.ids import Epoch
from ostraka.model.placement import Placement
from ostraka.model.requests import Members, Request
from ostraka.node.group import Group, OperationDone
from ostraka.node.host import Host

Operations = Iterator[Callable[[OperationDone], None]]
"""Operations that run one after the other, while all succeed and the replica leads in the same epoch."""


class Reconfiguration:
    """Carries out the placements of the groups that this node leads."""

    def __init__(self, host: Host, catalog: Group) -> None:
        self._host: Final = host
        self._catalog: Final = catalog
        self._busy: Final[set[Group]] = set()

    def attempt(self, group: Group, placement: Placement) -> None:
        """Continue the group's change as far as possible, if this node leads it. Call this regularly."""
        if group.role == "leader" and group not in self._busy and not _is_complete(group, placement):
            self._busy.add(group)
            self._continue(group, group.epoch, self._operations(group), None)

    def _continue(self, group: Group, epoch: Epoch, operations: Operations, error: OstrakaError | None) -> None:
        status = group.status()
        leads = status.role == "leader" and status.epoch == epoch and not self._host.stopped
        operation = next(operations, None) if leads and error is None else None
        if operation is None:
            self._busy.remove(group)
        else:
            operation(partial(self._continue, group, epoch, operations))

    def _operations(self, group: Group) -> Operations:
        yield self._catalog.read_index
        placement: Placement | None = self._catalog.query(ListPlacements()).groups.get(group.id)
        if placement is None or _is_complete(group, placement):
            return
        target = tuple([each.id for each in placement.replicas if each.node in placement.target])
        present = group.engine.status().members
        learners = tuple([each for each in target if each not in present.voters])
        if set(learners) != set(present.learners):
            yield partial(group.change_replicas, Members(present.voters, learners))
        yield partial(group.change_replicas, Members(target))  # It is refused until the learners have caught up.
        yield group.read_index
        request = Request(encode(EndPlacement(group.id, placement.version)))
        yield lambda done: self._catalog.propose(request, lambda reply, error: done(error))


def _is_complete(group: Group, placement: Placement) -> bool:
    """True if nothing is to do. With Multi-Paxos, a new leader may find and choose a change that was canceled."""
    present = group.engine.status().members
    is_same = not present.learners and set(present.voters) == {each.id for each in placement.replicas}
    return is_same and not placement.is_changing
