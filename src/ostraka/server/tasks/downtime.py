"""Downtime of a member that is alone: it records the machine's clocks, and a program's start ends the overdue leases.

While a leader runs, cluster time and these clocks advance together. So one reading serves for a whole run, and writes
need none. The reading is repeated if the wall clock has moved against the node's own one, as after a suspend.

There is no reading in a directory from before command version 17, or after a restore or `recover`. The boot's id
differs for a reading of version 17, a copy on another machine, and a container with a shifted uptime, so the wall clock
counts. macOS and Windows give no id to a boot. There the machine's name serves as the id, and a lower uptime shows a
reboot. A higher one hides it, and less time counts.

A wall clock that steps back within a boot looks like a clone, so the step is missing from the downtime, and the rules
for a reboot apply. If the clock is behind after a reboot, as in 1970, the reading keeps the setback. A later step that
undoes more than half of it is a correction, and counts nothing. Smaller steps count, since the clock may have been
ahead.

Design:   docs/decisions/0095-downtime-counts-for-a-directory.md.
Evidence: tests/embed/test_downtime.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.database.cluster.alarms import corrupt_members
from ostraka.database.commands import LeaseExpire, ListDueLeases, ListNodes, MarkBootClock, NodeState, ReadStatus
from ostraka.database.features import Feature
from ostraka.database.lease import MAX_HEAP_CHECKS
from ostraka.database.lease_clock import stored_reading
from ostraka.errors import OstrakaError, TimedOut
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND, Duration, Epoch
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal, within
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.sharding.commands import ReadDueLeases
from ostraka.sharding.groups import group_layout

MAX_CLOCK_SHIFT: Final[Duration] = 20 * MILLISECOND  # If the wall clock moves by more, it is recorded again.
MIN_CHECK_PAUSE: Final[Duration] = 5 * MILLISECOND  # Between checks of a sharded keyspace's expiry. It doubles.
MAX_CHECK_PAUSE: Final[Duration] = 200 * MILLISECOND  # A check lists all ending leases.
STALL_TIMEOUT: Final[Duration] = 30 * SECOND  # A keyspace without progress for so long no longer delays the start.


def is_alone(group: Group) -> bool:
    """True if the cluster of this default group has no other member, and no data node."""
    if len(group.status().everyone) > 1:
        return False
    return all(node.is_member or node.state is NodeState.REMOVED for node in group.query(ListNodes()))


def count_downtime(member: Member, wall_clock: Callable[[], int], boot: bytes) -> Waits[None]:
    """Advance each keyspace's `lease_clock` by the time since its last use, and end the leases that are due then."""
    if not member.group.supports(Feature.BOOT_CLOCK) or not is_alone(member.group):
        return
    for keyspace in member.served.all():
        group = keyspace.time_map_replica()
        if group is None or keyspace.refusal() or keyspace.suspension():
            continue
        try:
            yield within(member.host.clock, STALL_TIMEOUT, Wait(group.read_index))
            time, uptime = wall_clock(), member.host.clock.now()
            name = _boot_name(group, boot, time, uptime)
            mark = MarkBootClock(group.applied_stamp, time, counts_downtime=True, boot=name, uptime=uptime)
            yield proposal(group, mark)
            yield from _expire_default(group) if group is member.group else _expire_sharded(keyspace, group)
        except OstrakaError as error:  # The other keyspaces must be usable, and so must the commands for repairs.
            member.host.say(f"the keyspace {keyspace.name or 'default'} may still have expired keys: {error}")


def _boot_name(group: Group, boot: bytes, time: int, uptime: int) -> bytes:
    """The boot's id for a new reading. It selects the clock that has advanced less since the stored reading.

    Clones of a virtual machine share a boot's id, but not their uptime. So if the uptime has advanced more than the
    wall clock, the boot gets a new name, and the wall clock counts. Later readings keep that name.
    """
    last = stored_reading(group.table, b"" if group.id == DEFAULT_GROUP else group_layout.LEDGER)
    if last is None or last.boot.partition(b"\0")[0] != boot:
        return boot
    if uptime - last.uptime <= time - last.time + MAX_CLOCK_SHIFT:
        return last.boot
    return b"%s\0%d" % (boot, uptime)


def _expire_default(group: Group) -> Waits[None]:
    """No client is served yet. So the entries are larger than those of `lease_expiry`, and have no pauses."""
    query = ListDueLeases(group.applied_stamp, MAX_HEAP_CHECKS)
    while (due := group.query(query)).ids or due.more:
        yield proposal(group, LeaseExpire(due.ids))


def _expire_sharded(keyspace: ServedKeyspace, ledger: Group) -> Waits[None]:
    member, opened = keyspace.member, keyspace.sharded
    if opened.is_closed or corrupt_members(member.group.query(ReadStatus())):
        return
    query = ReadDueLeases(ledger.applied_stamp, 1)
    total = deadline = 0
    pause = MIN_CHECK_PAUSE
    while (due := ledger.query(query)).due or due.more or due.ending:
        now = member.host.clock.now()
        if due.total != total:
            total = due.total
            deadline = now + STALL_TIMEOUT
        elif now >= deadline:
            raise TimedOut("their deletion makes no progress")
        opened.run(opened.coordinator.leases.expire(), lambda _result, _error: None)  # The next one repeats it.
        yield Pause(pause)
        pause = min(2 * pause, MAX_CHECK_PAUSE)


def record_clocks(member: Member, wall_clock: Callable[[], int], boot: bytes) -> None:
    """Keep a current reading in each group with leases. A server does it, too, since a program may come next."""

    def observe(keyspace: ServedKeyspace, group: Group) -> None:
        if group is keyspace.time_map_replica():
            group.observers.append(_ClockRecorder(member, group, wall_clock, boot).on_entry)

    if not member.group.byzantine:
        member.served.observe_replicas(observe)


class _ClockRecorder:
    """Checks the reading of one group after each entry. While it has leases, it gets entries regularly."""

    def __init__(self, member: Member, group: Group, wall_clock: Callable[[], int], boot: bytes) -> None:
        self._member: Final = member
        self._group: Final = group
        self._wall_clock: Final = wall_clock
        self._boot: Final = boot
        self._epoch: Epoch | None = None  # That of the last reading.
        self._offset: Duration = 0  # The wall clock minus the node's own one, at the last reading.

    def on_entry(self, entry: Entry, outcome: Outcome) -> None:
        member, group = self._member, self._group
        if len(member.group.meta.members.voters) > 1 or group.role != "leader":
            return
        time, uptime = self._wall_clock(), member.host.clock.now()
        offset = time - uptime
        if entry.epoch == self._epoch and abs(offset - self._offset) <= MAX_CLOCK_SHIFT:
            return
        if self._has_leases() and member.group.supports(Feature.BOOT_CLOCK):
            self._epoch = entry.epoch
            self._offset = offset
            name = _boot_name(group, self._boot, time, uptime)
            spawn(member.host, proposal(group, MarkBootClock(entry.stamp, time, boot=name, uptime=uptime)))

    def _has_leases(self) -> bool:
        if self._group.id == DEFAULT_GROUP:
            return self._group.query(ListDueLeases(0, 0)).total > 0
        return self._group.query(ReadDueLeases(0, 0)).total > 0
