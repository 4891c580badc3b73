"""Faults of stored data, such as bit rot, unreadable sectors and lost disks. `recoverability` limits them."""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.database.commands import KnownMembers as Known
from ostraka.database.commands import ListMembers
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND, Epoch, GroupId, Index, NodeId, Rng, roll
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.simulation.cluster.member import Image
from ostraka.simulation.cluster.recoverability import (
    Damage,
    DamageFunction,
    flip_a_bit,
    make_sector_unreadable,
    misdirect_a_write,
)
from ostraka.simulation.faults.faults import Fault, RecurringFault
from ostraka.simulation.simulation import Simulation


class BitRot(RecurringFault):
    name = "a bit flips on a disk"
    mean_interval = 800 * MILLISECOND
    apply_damage: DamageFunction = staticmethod(flip_a_bit)

    def inject(self, world: Simulation) -> None:
        """Damage the log, or the second copy of the hard state.

        In half of the cases the member then crashes and reads it again.
        """
        node = self._pick(world.all_nodes)
        damage = Damage.COPY if roll(self._rng, 4) == 0 else Damage.LOG
        if world.members[node].has_lost_its_disk or not world.damage_limits.allows(node, damage):
            return
        if where := self.apply_damage(world.members[node].disk, damage, self._rng):
            world.note(f"n{node}: damage in {where}")
            world.counts[f"{self.name}: {damage}"] += 1
            world.damage_limits.record(node, damage)
            if self._rng.getrandbits(1):
                world.crash(node)


class LatentErrors(BitRot):
    name = "a sector becomes unreadable"
    apply_damage = staticmethod(make_sector_unreadable)


class MisdirectedWrites(BitRot):
    name = "a write goes to the wrong place"
    apply_damage = staticmethod(misdirect_a_write)


class RottenTables(RecurringFault):
    name = "a table is damaged"
    mean_interval = 2 * SECOND

    def inject(self, world: Simulation) -> None:
        node = self._pick(world.all_nodes)
        if any(world.members[node].has_lost_its_disk for node in world.nodes):
            return  # The table is needed to detect that a member's disk was replaced.
        if world.damage_limits.allows(node, Damage.TABLE):
            world.counts["a damaged table"] += 1
            world.damage_limits.record(node, Damage.TABLE)
            world.members[node].store_is_damaged = True
            world.crash(node)


class LastCopies(RecurringFault):
    name = "only the leader keeps a copy of recent entries"
    mean_interval = 800 * MILLISECOND

    def inject(self, world: Simulation) -> None:
        """Leave recent entries only on the leader, and then disconnect it.

        First, half of the followers are disconnected for a while, so that they miss entries. Then the logs of the other
        followers are damaged, and the leader is disconnected.
        """
        leader = next((node for node in world.nodes if world.leads(node)), 0)
        others = [node for node in world.nodes if node != leader]
        if not leader or len(others) < 2:
            return
        offset = roll(self._rng, len(others))
        others = others[offset:] + others[:offset]
        laggards, holders = others[: len(others) // 2], others[len(others) // 2 :]
        self._isolate(world, laggards)
        world.at(
            world.now + self._between(20 * MILLISECOND, 200 * MILLISECOND),
            partial(self._damage_followers, world, holders),
        )

    def _damage_followers(self, world: Simulation, holders: list[NodeId]) -> None:
        leader = next((node for node in world.nodes if world.leads(node)), 0)
        if self.ended or not leader or leader in holders:
            return
        for node in holders:
            if world.members[node].has_lost_its_disk or not world.damage_limits.allows(node, Damage.LOG):
                continue
            if where := flip_a_bit(world.members[node].disk, Damage.LOG, self._rng):
                world.note(f"n{node}: damage in {where}")
                world.counts["a last copy on the leader"] += 1
                world.damage_limits.record(node, Damage.LOG)
                world.crash(node)
        world.network.heal()
        self._isolate(world, [leader])
        world.at(world.now + self._between(300 * MILLISECOND, 900 * MILLISECOND), world.network.heal)

    def _isolate(self, world: Simulation, side: list[NodeId]) -> None:
        world.network.cut([(a, b) for a in world.nodes for b in world.nodes if (a in side) != (b in side)])

    def end(self, world: Simulation) -> None:
        super().end(world)
        world.network.heal()


class DamagedPieces(Fault):
    name = "chunks of snapshots are damaged in transit"

    def begin(self, world: Simulation) -> None:
        world.network.faults.chunk_damage_permille = (100, 300, 700)[self.strength - 1]

    def end(self, world: Simulation) -> None:
        world.network.faults.chunk_damage_permille = 0


class LostDisks(RecurringFault):
    name = "a process is started with an empty disk"
    mean_interval = SECOND

    def inject(self, world: Simulation) -> None:
        """Replace the disk of one member by an empty one, after a majority has durably registered the original disk."""
        node = self._pick(world.nodes)
        group = world.members[node].group
        if world.damage_limits.allows_none or len(world.nodes) < 2 or group is None or not _is_registered(group, node):
            return
        index = group.applied  # Members that have flushed this entry have the disk's registration in their tables.
        self._lose_after_registration(world, node, index, 20)

    def _lose_after_registration(self, world: Simulation, node: NodeId, index: Index, times: int) -> None:
        damaged = world.damage_limits.damaged
        if self.ended or not times or node in damaged or Damage.TABLE in damaged.values():
            return
        if world.damage_limits.allows_none or any(world.members[other].has_lost_its_disk for other in world.nodes):
            return
        groups = [world.members[other].group for other in world.nodes if other != node]
        registered = sum(group is not None and group.flushed >= index for group in groups)
        if 2 * registered > len(world.nodes):
            world.counts["a lost disk"] += 1
            world.note(f"n{node}: its disk is replaced by an empty one")
            world.members[node].lose_disk()
        else:
            retry = partial(self._lose_after_registration, world, node, index, times - 1)
            world.at(world.now + 20 * MILLISECOND, retry)

    def end(self, world: Simulation) -> None:
        super().end(world)
        for node in world.nodes:
            if world.members[node].has_lost_its_disk:
                world.crash(node)
                world.members[node].return_disk()


class OlderDisks(RecurringFault):
    """One member starts from an earlier copy of its disk, such as a snapshot of its volume.

    The member can't see this itself, and the others may not have told it before the next election. So it happens only
    to a follower, at a moment when all members have the same entries and epochs.
    """

    name = "a disk goes back to an older copy"
    mean_interval = SECOND

    def __init__(self, strength: int, rng: Rng) -> None:
        super().__init__(strength, rng)
        self._images: Final[dict[NodeId, Image]] = {}

    def inject(self, world: Simulation) -> None:
        limits = world.damage_limits
        allowed = [node for node in world.all_nodes if limits.allows(node, Damage.OLDER)]
        if not allowed or any(world.members[node].has_lost_its_disk for node in world.nodes):
            return
        copied = [] if world.scenario.data_nodes else [candidate for candidate in allowed if candidate in self._images]
        node = copied[0] if copied else self._pick(allowed)
        if node in self._images and roll(self._rng, 3):
            self._restore_when_safe(world, node, 50)
        elif node not in limits.damaged or limits.damaged[node] is Damage.OLDER:
            world.crash(node)
            self._images[node] = world.members[node].image()
            if world.scenario.data_nodes:  # Few moments are safe, and none after the loss of a node.
                world.at(world.now + 200 * MILLISECOND, partial(self._restore_when_safe, world, node, 200))

    def _restore_when_safe(self, world: Simulation, node: NodeId, times: int) -> None:
        if self.ended or not times or not world.damage_limits.allows(node, Damage.OLDER):
            return
        host = world.members[node].host
        leads = host is not None and any(group.role == "leader" for group in host.groups.values())
        if leads or not _are_level(world, node):
            world.at(world.now + 10 * MILLISECOND, partial(self._restore_when_safe, world, node, times - 1))
            return
        world.counts["a disk from an older copy"] += 1
        world.note(f"n{node}: its disk goes back to an older copy")
        world.damage_limits.record(node, Damage.OLDER)
        world.crash(node)
        world.oracle.forget_promises(node)
        world.members[node].restore(self._images[node])


def _are_level(world: Simulation, node: NodeId) -> bool:
    """True if all replicas of this node's groups run, stay in place, and have the same epoch and entries."""
    own = _progress(world.members[node].host)
    if own is None or not world.scenario.data_nodes:
        return own is not None and all(_progress(world.members[other].host) == own for other in world.nodes)
    placed = [group for group in world.oracle.placement.newest.groups.values() if node in group.nodes]
    holders = [(placement.group, other) for placement in placed for other in placement.nodes]
    holders += [(DEFAULT_GROUP, other) for other in world.nodes if node in world.nodes]
    for number, other in holders:
        host = world.members[other].host
        status = host.groups[number].status() if host is not None and number in host.groups else None
        if status is None or (number, status.epoch, status.applied) not in own:
            return False
    return not any(placement.is_changing for placement in placed)


def _progress(host: Host | None) -> list[tuple[GroupId, Epoch, Index]] | None:
    """The epoch and the last entry of each group. None: the member is down, or a group has work in progress."""
    statuses = {} if host is None else {number: group.status() for number, group in host.groups.items()}
    if not statuses or any(status.applied < status.last or not status.leader for status in statuses.values()):
        return None
    return sorted((number, status.epoch, status.last) for number, status in statuses.items())


def _is_registered(group: Group, node: NodeId) -> bool:
    """True if the members have registered the disk of this node."""
    membership: Known = group.query(ListMembers())
    return any(registration.member.id == node for registration in membership.registrations)
