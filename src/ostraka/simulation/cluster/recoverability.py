"""Limits for damage to stored data. Within them, the cluster can always recover.

Follows:  the fault model of protocol-aware recovery (Alagappan et al., FAST '18) and TigerBeetle's simulator: a cluster
          survives damage only if a member that can elect a leader still has a copy of each acknowledged entry.

A member counts as damaged until it has restarted and has recovered all lost data from other members. Only a minority of
the members may be damaged at the same time, and never both copies of one member's hard state. Runs with membership
changes allow no damage: a minority of the current members could later be all remaining voters.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import StrEnum
from typing import Final

from ostraka.errors import Corruption
from ostraka.model.ids import NodeId, Rng, roll
from ostraka.node.group import Group
from ostraka.simulation.cluster.disk import SECTOR, SimulatedDisk
from ostraka.storage.log import hard_state
from ostraka.storage.log.segment import HEADER_SIZE, read_segment


class Damage(StrEnum):
    """The part of a member's stored data that is damaged."""

    LOG = "log"
    COPY = "second copy of the hard state"
    TABLE = "table"
    OLDER = "all data since an earlier time"


class DamageLimits:
    """The members with damaged data, and the check whether more damage is allowed."""

    def __init__(self, nodes: int, default_copies: int = 0) -> None:
        """Each decided entry is stored by a majority of `nodes` members. With 0, no damage is allowed.

        `default_copies`: the same number for the default group alone.
        """
        self.max_lost: Final = max(0, (default_copies - 1) // 2)  # The number of members that may be lost for good.
        self.damaged: Final[dict[NodeId, Damage]] = {}
        self.only: Sequence[NodeId] | None = None  # Only these members may be damaged. None: all may.
        self._max_damaged = (nodes - 1) // 2
        self._restarted: Final[set[NodeId]] = set()  # Damaged members that have restarted since the damage.

    @property
    def allows_none(self) -> bool:
        """True if no member may be damaged in this run."""
        return self._max_damaged < 0

    def allows(self, node: NodeId, damage: Damage) -> bool:
        """True if all acknowledged entries would survive this damage."""
        if self.only is not None and node not in self.only:
            return False
        existing = self.damaged.get(node)
        if existing is not None:
            return existing is damage and damage is not Damage.COPY
        return len(self.damaged) < self._max_damaged

    def forbid(self) -> None:
        """Allow no damage from now on."""
        self._max_damaged = -1

    def record(self, node: NodeId, damage: Damage) -> None:
        self.damaged[node] = damage
        self._restarted.discard(node)

    def began(self, node: NodeId) -> None:
        """Record that a new process of this member has read the whole disk, and has repaired what it could."""
        self._restarted.add(node)

    def check_recovered(self, node: NodeId, groups: Iterable[Group]) -> bool:
        """Returns True once, when a damaged member has recovered. The member then no longer counts as damaged.

        `groups`: all groups of the member. They share its log, and each must recover its part. A member with an older
        disk may learn of its loss at any later time, so it counts as damaged until the end.
        """
        if self.damaged.get(node) is Damage.OLDER:
            return False
        if node not in self.damaged or node not in self._restarted or any(group.log_damage for group in groups):
            return False
        del self.damaged[node]
        return True


Location = tuple[str, int]
"""A file name, and an offset in the file."""

DamageFunction = Callable[[SimulatedDisk, Damage, Rng], str]
"""A function that damages a log or the second copy of a hard state. Returns a text with the location; "": no damage."""


def flip_a_bit(disk: SimulatedDisk, damage: Damage, rng: Rng) -> str:
    """Simulate bit rot: flip one bit."""
    location = _draw_location(disk, damage, rng)
    if location is None:
        return ""
    disk.flip_bits(*location, 1 << roll(rng, 8))
    return f"{location[0]}, offset {location[1]}"


def make_sector_unreadable(disk: SimulatedDisk, damage: Damage, rng: Rng) -> str:
    """Simulate a latent sector error: the sector is unreadable, and the disk reports this only when it is read."""
    location = _draw_location(disk, damage, rng)
    if location is None:
        return ""
    disk.make_unreadable(*location)
    return f"{location[0]}, offset {location[1]}: unreadable"


def misdirect_a_write(disk: SimulatedDisk, damage: Damage, rng: Rng) -> str:
    """Simulate a misdirected write: a sector of the log overwrites another place.

    If that place is in the log, too, the sector's own place then has zeros.
    """
    source, target = _draw_location(disk, Damage.LOG, rng, SECTOR), _draw_location(disk, damage, rng, SECTOR)
    if source is None or target is None or not disk.misdirect(source, target, clear_source=damage is Damage.LOG):
        return ""
    return f"{target[0]}, offset {target[1]}: overwritten with {source[0]}, offset {source[1]}"


def _draw_location(disk: SimulatedDisk, damage: Damage, rng: Rng, grain: int = 1) -> Location | None:
    """Draw a random location that has `grain` durable bytes. Returns None if there is none.

    The last batch of the log is excluded, because a member can't distinguish damage there from a torn write.
    """
    names = disk.durable_names("wal-")
    if not names or hard_state.FILE not in disk.durable_names(hard_state.FILE):
        return None  # The member has not started yet.
    if damage is Damage.COPY:
        return hard_state.FILE, roll(rng, len(disk.durable(hard_state.FILE))) // grain * grain
    name = names[roll(rng, len(names))]
    content = disk.durable(name)
    end = len(content)
    if name == names[-1]:
        try:
            batches = read_segment(name, content).batches
            end = batches[-1][0].offset if batches else HEADER_SIZE
        except Corruption:
            return None  # The last segment is damaged already.
    return (name, roll(rng, end // grain) * grain) if end >= grain else None
