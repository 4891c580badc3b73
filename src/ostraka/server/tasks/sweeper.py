"""The leader removes the default keyspace's hidden keys and compacted rows, in steps between the other writes."""

from __future__ import annotations

from functools import partial

from ostraka.database.commands import ListDeletions, ReadStatus, Sweep, SweepDone, decode_reply, encode
from ostraka.database.compaction import BUSY_SWEEP_INTERVAL, IDLE_SWEEPS
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task, rest
from ostraka.node.tasks.steps import Pause, Waits, proposal


def start_sweeper(host: Host, group: Group) -> None:
    """Each member runs it, since each may become the leader. See `database.deletions` and `database.compaction`."""
    task = Task(host, partial(_sweep, host, group), every=SECOND, retry=group.engine.settings.heartbeat)
    # A client waits for the count of the keys that it has deleted.
    group.observers.append(lambda _, outcome: task.wake() if outcome.deletions else None)
    task.start()


def _sweep(host: Host, group: Group) -> Waits[None]:
    is_idle = False
    while (status := group.query(ReadStatus())).is_sweeping:
        is_deleting = bool(group.query(ListDeletions()))
        if not (group.does_leader_work if is_deleting else group.role == "leader"):
            yield Pause(group.engine.settings.heartbeat)
            continue
        share = host.backlogs.share("deletion" if is_deleting else "compaction")
        add_sweeps(group, max(min(share, IDLE_SWEEPS), _idle_sweeps(group) if is_idle else 1))
        done = decode_reply((yield proposal(group, Sweep())))
        if not isinstance(done, SweepDone):
            return
        is_idle = done.revision == status.revision
        if not (is_idle or group.query(ListDeletions())):
            yield from rest(host, BUSY_SWEEP_INTERVAL, share)


def add_sweeps(group: Group, total: int = 0) -> None:
    """Propose sweeps that share an entry with the caller's next one. Its reply tells if more are needed.

    `total`: the number of sweeps with that one; 0: as many as while no client writes.
    """
    for _ in range((total or _idle_sweeps(group)) - 1):
        group.propose(Request(encode(Sweep())), lambda reply, error: None)


def _idle_sweeps(group: Group) -> int:
    # Each sweep also takes a step of the deletions, which has twice as many keys.
    return IDLE_SWEEPS // 2 if group.query(ListDeletions()) else IDLE_SWEEPS
