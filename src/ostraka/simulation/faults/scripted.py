"""Scripted faults: an operator's mistakes with disks and machines. Only the workload `operator` has them.

They exceed what consensus tolerates. So a cluster may lose writes or stop, but the checks of
`oracles.scripted_faults` must still hold.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import ClassVar, Final, Protocol

from ostraka.database.commands import Command, UpdateMember, UpdateNode
from ostraka.model.ids import NodeId, Rng, roll
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.faults.volumes import Volume
from ostraka.simulation.simulation import Simulation


class Operations(Protocol):
    """The steps of which scripted faults consist. `Operator` implements and explains them."""

    @property
    def copies(self) -> Sequence[dict[NodeId, Volume]]: ...

    def work(self) -> None: ...
    def insist(self, command: Command) -> None: ...
    def create_keyspace(self) -> None: ...
    def move_group(self) -> None: ...
    def copy_disks(self) -> dict[NodeId, Volume]: ...
    def some_nodes(self, rng: Rng) -> list[NodeId]: ...
    def stop(self, nodes: Sequence[NodeId]) -> None: ...
    def start(self, nodes: Sequence[NodeId]) -> None: ...
    def meet(self) -> None: ...
    def new_volume(self, node: NodeId, is_restored: bool) -> Volume: ...
    def changing_disks(self, nodes: Sequence[NodeId], rng: Rng) -> AbstractContextManager[None]: ...


class ScriptedFault(Fault):
    """A fault that happens when the operator's script calls it. It may leave nodes stopped."""

    loses_data: ClassVar[bool] = True  # False: afterwards, the cluster must serve all acknowledged writes.

    def happen(self, world: Simulation, operator: Operations) -> None:
        raise NotImplementedError


class OlderCopies(ScriptedFault):
    name = "any nodes start from older copies of their disks"

    def happen(self, world: Simulation, operator: Operations) -> None:
        """Start nodes from older copies. The copies are from one moment, or each from its own."""
        nodes, count = operator.some_nodes(self._rng), len(operator.copies)
        moment, is_common = roll(self._rng, count), self._rng.getrandbits(1)
        moments = {node: moment if is_common else roll(self._rng, count) for node in nodes}
        with operator.changing_disks(nodes, self._rng):
            for node, number in moments.items():
                world.note(f"n{node} gets copy {number + 1} of its disk")
                operator.copies[number][node].put_into(world.members[node])


class OlderCatalogs(ScriptedFault):
    name = "the members lose changes of the catalog, and make others"

    def happen(self, world: Simulation, operator: Operations) -> None:
        """Return the members to older copies, and make other changes.

        `OlderCopies` seldom lets the new lineage become longer than the lost one, which counters can't show.
        """
        copies = operator.copy_disks()
        for _ in range(2):
            operator.move_group()
        with operator.changing_disks(world.nodes, self._rng):
            for node in world.nodes:
                world.note(f"n{node} gets the last copy of its disk")
                copies[node].put_into(world.members[node])
        for _ in range(roll(self._rng, 8)):
            operator.create_keyspace()


class WipedNodes(ScriptedFault):
    name = "nodes start empty, with their old flags"

    def happen(self, world: Simulation, operator: Operations) -> None:
        """Give empty disks to nodes. One node, or all members."""
        nodes = world.nodes if self._rng.getrandbits(1) else [self._pick(world.all_nodes)]
        with operator.changing_disks(nodes, self._rng):
            for node in nodes:
                world.note(f"n{node} gets an empty disk")
                operator.new_volume(node, is_restored=False).put_into(world.members[node])


class SecondRestores(ScriptedFault):
    name = "a backup is restored twice"

    def happen(self, world: Simulation, operator: Operations) -> None:
        """Restore the members from a backup.

        The second time, one of several members is forgotten. The data nodes keep their disks.
        """
        forgotten = self._pick(world.nodes) if world.nodes[1:] else 0
        for nodes in (world.nodes, [node for node in world.nodes if node != forgotten]):
            with operator.changing_disks(nodes, self._rng):
                for node in nodes:
                    world.note(f"n{node} is restored from the backup")
                    operator.new_volume(node, is_restored=True).put_into(world.members[node])
            operator.work()


class Clones(ScriptedFault):
    name = "a clone runs beside its original"
    loses_data = False

    def happen(self, world: Simulation, operator: Operations) -> None:
        """Start a clone.

        The clone calls the other nodes, and their calls reach the original. Only a linked peer can see both.
        """
        node = self._pick(world.all_nodes)
        operator.meet()
        original = world.members[node].host
        if -node not in world.members and original is not None and original.connected:
            world.note(f"n{node} is cloned")
            clone = world.add_clone(node)
            operator.copies[-1][node].put_into(clone)
            clone.url, clone.is_reachable = world.members[node].url, False
            clone.boot()


class NewAddresses(ScriptedFault):
    name = "a node moves to another address"
    loses_data = False

    def happen(self, world: Simulation, operator: Operations) -> None:
        """Move a node to another address. It starts there before or after the operator has told the cluster."""
        member = world.members[self._pick(world.all_nodes)]
        operator.stop([member.node])
        member.url = f"http://n{member.id}-{self.occurrences}:2380"
        world.note(f"n{member.id} moves to {member.url}")
        if member.is_member or self._rng.getrandbits(1):
            operator.start([member.node])
        operator.insist(UpdateMember(member.id, (member.url,)) if member.is_member else UpdateNode(member.describe()))
        operator.start([member.node])


SCRIPTED_FAULTS: Final[tuple[type[ScriptedFault], ...]] = (
    OlderCopies,
    OlderCatalogs,
    WipedNodes,
    SecondRestores,
    Clones,
    NewAddresses,
)
