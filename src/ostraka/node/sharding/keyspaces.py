"""Sharded keyspaces on one node: their local replicas, and their coordinators.

A row of the default group describes each keyspace. A node opens its replicas (`holdings`) as soon as it has applied
the row and made it durable, and again at each start. So if the log has records of a group, the table has its row. After
the loss of a table, the log keeps the records until the row is back.

A deletion first closes the keyspace's ledger. Otherwise members that lag in the default group would still serve it. A
member forgets the keyspace as soon as it has applied the deletion. The groups end as soon as the deletion is durable,
and again at each start.

`node.placement` chooses the nodes of a keyspace with a number of replicas. The groups of any other keyspace get the
members of the default group, whose members can change again only after that. Each group has a preferred leader, so that
the nodes share the work.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import ReadAuth
from ostraka.database.cluster.alarms import corrupt_members
from ostraka.database.cluster.keyspaces import MIRRORED, unknown
from ostraka.database.commands import (
    DeleteClosedKeyspace,
    Done,
    Keyspace,
    ListKeyspaces,
    ListPlacements,
    ReadFirstRevision,
    ReadStatus,
    decode_reply,
)
from ostraka.database.execution.declarations import Affects, affecting
from ostraka.database.features import Feature
from ostraka.database.ranges.page_cache import PageMemory
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration, GroupId, NodeId
from ostraka.model.machine import Machine, Outcome, Table
from ostraka.model.requests import Entry, Members
from ostraka.node.group import Group
from ostraka.node.group_parts.open_requests import OperationDone
from ostraka.node.host import Host
from ostraka.node.placement.placer import Placer
from ostraka.node.sharding.holdings import NodeHoldings
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.node.sharding.removed_replicas import RemovedReplicas
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal, within
from ostraka.sharding.commands import (
    KeyRange,
    OwnedRange,
    Timestamp,
)
from ostraka.sharding.groups.ledger import Ledger, LedgerShard
from ostraka.sharding.groups.shard import Shard
from ostraka.sharding.permissions import close, require
from ostraka.sharding.recovery import recover_abandoned

MAINTENANCE_INTERVAL: Final[Duration] = SECOND
"""The time from one round of the clean-up to the next."""
OPENING_PAUSE: Final[Duration] = 20 * MILLISECOND
"""The time between two checks that a new keyspace is open."""
COMPACTION_PAUSE: Final[Duration] = 10 * SECOND
"""The time between two attempts to return the disk space of deleted replicas."""
HEARTBEATS_PER_TIMEOUT: Final = 3
"""Number of heartbeats of an idle group in an election timeout. The default group sends more, but each costs CPU."""
LINGER_FACTOR: Final = 4
"""Busy groups of a keyspace wait up to this many times as long as the default group for more requests for an entry. A
transaction needs up to three entries, so it gains more from large ones.
"""
MAX_HELD_SHARE: Final = 4
TAIL_SHARE: Final = 16
"""Divisors of the default group's limits for the log entries in memory, and for the tail of the log. They give the
limits of a keyspace's group, whose whole log must fit into memory: see `DurableLog.shorten`.
"""

_CHANGES: Final = affecting(Affects.KEYSPACES)
_EPOCH: Final = 1  # The epoch of the first ranges.


class Keyspaces:
    """All sharded keyspaces on one node."""

    def __init__(
        self, host: Host, group: Group, consensus: Consensus, settings: Settings, timeout: Duration = 5 * SECOND
    ) -> None:
        """Open the groups of all known keyspaces. Call this before `host.start`.

        `group`: the default group, with its `consensus` and `settings`. `timeout`: the time limit of a request. Raises
        as `Host.open_group`.
        """
        self._host: Final = host
        self._group: Final = group
        self._consensus: Final = consensus
        self._settings: Final = settings
        self._timeout: Final = timeout
        self._open: Final[dict[str, OpenKeyspace]] = {}
        self.on_opened: Final[list[Callable[[OpenKeyspace, Group], None]]] = []  # Called with each new replica.
        self._compaction: Final = Task(host, lambda: Wait(host.flusher.compact), retry=COMPACTION_PAUSE)
        self.placer: Final = Placer(host, group, settings.election_timeout)
        self._followed = NodeHoldings(host, group)  # The last durable catalog on which this node has acted.
        self._removed: Final = RemovedReplicas(host, self.nodes_of, self._follow_again)
        if not self._followed.is_outdated:
            self._removed.follow(self._followed)
            self._open_replicas(self._followed)
            host.clock.call_soon(partial(host.attempt, self._delete_replicas))
        self.placer.follow(self._followed.placements)
        group.notice_observers.append(self._applied)
        group.on_installed.append(self._follow_rows)
        group.change_checks.append(lambda members: self.change_refusal())
        Task(host, self._maintain, every=MAINTENANCE_INTERVAL).start(MAINTENANCE_INTERVAL)

    @property
    def is_member(self) -> bool:
        """False on a data node."""
        return self._followed.is_member

    def get(self, name: str) -> OpenKeyspace | None:
        """The keyspace of this name; None if this node does not know it, or opens it at the moment."""
        return self._open.get(name)

    def known(self) -> tuple[Keyspace, ...]:
        """All keyspaces in this node's state, also those that are not open yet."""
        keyspaces: tuple[Keyspace, ...] = self._group.query(ListKeyspaces())
        return keyspaces

    def open(self) -> list[OpenKeyspace]:
        """The keyspaces whose groups run on this node."""
        return list(self._open.values())

    def nodes_of(self, group: GroupId) -> tuple[NodeId, ...]:
        """The nodes that serve a group, as far as this node knows. A placed group's preferred leader is the first."""
        members = self._group.meta.members
        return self.placer.routes.get(group) or members.voters + members.learners

    def release_locks_of(self, coordinator: NodeId) -> None:
        """End the transactions of a silent node in this node's groups, so that no writer has to wait for them."""
        for keyspace in self.open():
            for group in keyspace.groups:
                work = recover_abandoned(keyspace.keyspace.ledger, group, coordinator)
                keyspace.run(work, lambda _result, _error: None)

    def live_size(self) -> int:
        """Approximate size in bytes of the files with the keyspaces' data."""
        return sum(group.live_size() for keyspace in self.open() for group in keyspace.groups.values())

    def delete(self, keyspace: OpenKeyspace, done: OperationDone, force: bool = False) -> None:
        """Close a keyspace, and delete it. This needs command version 12.

        If only the first step succeeds, the leader of the keyspace's ledger does the second one later. `force`: go on
        without the first step after half the time limit of a request.
        """
        spawn(self._host, self._delete(keyspace, done, force))

    def _delete(self, keyspace: OpenKeyspace, done: OperationDone, force: bool) -> Waits[None]:
        record = keyspace.keyspace
        last: int | None = None
        reply = None
        closing = Wait(partial(keyspace.run_even_if_torn, close(record.ledger)))
        try:
            last = yield within(self._host.clock, self._timeout // 2, closing) if force else closing
        except OstrakaError as error:
            if not (force or keyspace.is_deleted):
                done(error)
                return
        if not keyspace.is_deleted:
            command = DeleteClosedKeyspace(record.name, record.number, keyspace.revision if last is None else last)
            try:
                reply = decode_reply((yield proposal(self._group, command)))
            except OstrakaError:
                reply = None
        state = "may not be deleted yet: try again" if force else "is closed, and will be deleted later"
        is_deleted = keyspace.is_deleted or reply in (Done(), unknown(record.name))
        done(None if is_deleted else OutcomeUnknown(f"the keyspace {state}"))

    def end_old_permissions(self, done: Callable[[], None]) -> None:
        """Call `done` once no keyspace accepts permissions that are older than this node's users and roles.

        It is not called if a ledger does not answer in time. Then the next round of maintenance tries again.
        """
        spawn(self._host, self._end_old_permissions(done))

    def _end_old_permissions(self, done: Callable[[], None]) -> Waits[None]:
        auth: AuthState = self._group.query(ReadAuth())
        version, deadline = auth.version, self._host.clock.now() + self._timeout
        for name in [listed.name for listed in self.known()] if auth.enabled and auth.version else []:
            while name not in self._open and name in [listed.name for listed in self.known()]:  # It is about to open.
                if self._host.clock.now() >= deadline:
                    return
                yield Pause(OPENING_PAUSE)
            keyspace = self._open.get(name)
            if keyspace is not None:
                try:
                    yield Wait(partial(keyspace.run_even_if_torn, require(keyspace.keyspace.ledger, version)))
                except OstrakaError:
                    if not keyspace.is_deleted:
                        return
        done()

    # Opening.

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if any(type(notice) in _CHANGES for notice in outcome.notices):
            self._forget_deleted()  # At once: the next call may be meant for a new keyspace with the same name.
            self._host.clock.call_soon(self._follow_rows)
        if outcome.members_changed:
            self._host.clock.call_soon(partial(self._host.attempt, self._follow_default_group))

    def _follow_rows(self) -> None:
        """Use the new routes at once. Open and delete replicas once the rows that say so are durable."""
        if self._host.stopped:
            return
        self._forget_deleted()
        holdings = NodeHoldings(self._host, self._group)
        self.placer.follow(holdings.placements)
        for keyspace in holdings.keyspaces:
            if keyspace.name in self._open:
                self._open[keyspace.name].update(keyspace, holdings.deleted)
        if not holdings.is_outdated and holdings.differs_from(self._followed, self._removed.kept):
            self._host.attempt(partial(self._host.flusher.flush, partial(self._follow, holdings)))

    def _forget_deleted(self) -> None:
        numbers = {listed.number for listed in self.known()}
        for keyspace in [opened for opened in self._open.values() if opened.keyspace.number not in numbers]:
            del self._open[keyspace.keyspace.name]
            keyspace.end()

    def _follow(self, holdings: NodeHoldings) -> None:
        if holdings.placements.version >= self._followed.placements.version:  # Flushes may end in any order.
            self._followed = holdings
            self._delete_replicas()
            self._open_replicas(holdings)
        self._follow_rows()

    def _follow_again(self) -> None:
        self._follow(self._followed)

    def _version(self) -> int:
        version: int = self._group.query(ReadStatus()).cluster_version
        return version

    def _delete_replicas(self) -> None:
        """End the replicas that this node no longer has, and return their disk space."""
        for keyspace in self.open():
            for group in [replica for replica in keyspace.groups.values() if self._followed.has_removed(replica)]:
                keyspace.remove_replica(group.id)
        self._removed.follow(self._followed)
        # A compaction rewrites all files. So a draining node makes only one, after its last replica has left.
        if self._followed.delete_others(self._removed.kept) and not self._followed.is_still_draining:
            self.compact()

    def compact(self) -> None:
        """Return the disk space of deleted rows, as soon as the disk has space for that."""
        self._compaction.start()

    def _open_replicas(self, holdings: NodeHoldings) -> None:
        for keyspace in self.known():  # The state may have changed again during the flush.
            if keyspace.number in holdings.numbers:
                self._open_keyspace(keyspace, holdings)

    def _open_keyspace(self, keyspace: Keyspace, holdings: NodeHoldings) -> None:
        """Open the keyspace and its local replicas, as far as they are not open."""
        host, placements, first = self._host, holdings.placements, self._group.query(ReadFirstRevision(keyspace.name))
        replication = placements.keyspaces.get(keyspace.number)
        groups = {}
        first_groups = replication.first_groups if replication else 0
        for group, machine in machines(keyspace, first, first_groups, host.page_memory).items():
            if group in holdings.replicas and group not in host.groups and group not in self._removed.kept:
                initial_members = Members(placements.groups[group].founders if replication else keyspace.voters)
                settings, since = self._group_settings(group), holdings.replicas[group]
                groups[group] = host.open_group(group, self._consensus, machine, initial_members, settings, since)
                groups[group].catch_up()
        if keyspace.name in self._open:
            for opened in groups.values():
                self._open[keyspace.name].add_replica(opened)
        else:
            self._open[keyspace.name] = OpenKeyspace(
                host, keyspace, groups, self._timeout, self._version, first, self.nodes_of
            )
        for opened in groups.values():
            for tell in self.on_opened:
                tell(self._open[keyspace.name], opened)

    def _group_settings(self, group: GroupId) -> Settings:
        """The settings of a keyspace's group."""
        base = self._settings
        return msgspec.structs.replace(
            base,
            # A multiple, so that the heartbeats of all groups are sent together.
            heartbeat=base.heartbeat * max(1, base.election_timeout // (HEARTBEATS_PER_TIMEOUT * base.heartbeat)),
            linger=LINGER_FACTOR * base.linger,
            max_held=base.max_held // MAX_HELD_SHARE,
            tail_bytes=base.tail_bytes // TAIL_SHARE,
            priority=self._priority(group),
        )

    # Leaders and members.

    def _priority(self, group: GroupId) -> int:
        """1 if this member is the group's preferred leader, else 0."""
        voters = sorted(self._group.meta.members.voters)
        return int(bool(voters) and voters[group % len(voters)] == self._host.identity.member)

    def _maintain(self) -> None:
        self._follow_default_group()
        auth = self._group.query(ReadAuth())
        for keyspace in self.open():
            keyspace.checks.note_version()
            keyspace.check_detours()
            keyspace.check_mirror()
        for keyspace in [opened for opened in self.open() if opened.is_leader]:
            if not keyspace.is_closed:
                has_space = not self.placer.lacks_space(keyspace.keyspace, ())
                is_sound = not corrupt_members(self._group.query(ReadStatus()))
                may_shrink = is_sound and Feature.GROUP_REMOVAL.is_in(self._version())
                surplus = self.placer.surplus(keyspace.keyspace) if may_shrink else ()
                keyspace.coordinator.balancer.spreading = self.placer.spreading(keyspace.keyspace)
                keyspace.coordinator.balancer.reported_free_bytes = self.placer.min_free_bytes
                keyspace.tidy(auth, has_space, is_sound, surplus)
                while keyspace.retired:
                    self.placer.remove_group(keyspace.keyspace, keyspace.retired.pop())
            else:
                self.delete(keyspace, _ignore)

    def _follow_default_group(self) -> None:
        """Choose the preferred leaders again, and give the current members to all groups that are not placed."""
        keyspaces = [
            keyspace for keyspace in self.open() if keyspace.keyspace.number not in self.placer.placements.keyspaces
        ]
        groups = [group for keyspace in keyspaces for group in keyspace.groups.values()]
        for group in groups:
            group.priority.set(self._priority(group.id))
        # Each member of a group requests the change: the group's leader may have been removed before it learned of the
        # last change, and the default group's leader may not belong to the group yet.
        own = self._host.identity.member
        mine = [group for group in groups if own in group.status().everyone]
        if any(self._next_members(group) for group in mine):
            spawn(self._host, self._change_members(mine))

    def change_refusal(self) -> str:
        """The reason why the default group's members can't be changed now; "": they can.

        A group that has missed several changes could have lost all its members. So each change waits for all groups.
        """
        wanted, placed = self._group.meta.members, self.placer.placements.groups
        for group_id in (group for keyspace in self.known() for group in keyspace.groups if group not in placed):
            current = self._host.groups[group_id].status().members if group_id in self._host.groups else Members(())
            if current.outgoing or {*current.voters} != {*wanted.voters} or {*current.learners} != {*wanted.learners}:
                return (
                    "the groups of the sharded keyspaces have not completed the last change of members; nothing was "
                    "done; try again in some seconds"
                )
        return ""

    def _next_members(self, group: Group) -> Members | None:
        """The configuration to which this group must change now; None if it need not, or can't yet."""
        wanted, current = self._group.meta.members, group.status().members
        if (
            wanted.outgoing
            or current.outgoing
            or ({*wanted.voters} == {*current.voters} and {*wanted.learners} == {*current.learners})
        ):
            return None
        return wanted

    def _change_members(self, groups: Sequence[Group]) -> Waits[None]:
        if self._host.identity.member in self._group.meta.members.everyone():
            yield Wait(self._group.read_index)  # An old state must not undo a later change.
        for group in groups:
            is_placed = group.id in self._group.query(ListPlacements()).groups  # It may have been placed meanwhile.
            if not is_placed and (members := self._next_members(group)) is not None:
                group.change_members(members, _ignore, group.status().members)


def _ignore(error: OstrakaError | None) -> None:
    """Ignore the result of a change: the next round of maintenance repeats it if necessary."""


def machines(
    keyspace: Keyspace, first_revision: Timestamp = 0, first_groups: int = 0, page_memory: PageMemory | None = None
) -> dict[GroupId, Callable[[Table], Machine]]:
    """The state machines of the keyspace's groups, with its first ranges. `first_groups`: see `KeyspaceSettings`."""
    # This includes retired groups.
    data = range(keyspace.ledger, keyspace.ledger + (first_groups or len(keyspace.data)))
    starts = (b"", *keyspace.splits)
    ranges = [KeyRange(start, end) for start, end in zip(starts, (*keyspace.splits, b""), strict=True)]
    owners = [data[index % len(data)] for index in range(len(ranges))]
    owned = [OwnedRange(*keys, _EPOCH, ((0, owner),)) for keys, owner in zip(ranges, owners, strict=True)]
    ledger = partial(
        Ledger, groups=data, ranges=owned, clock=max(first_revision, 1), is_mirror=first_revision == MIRRORED
    )
    factories: dict[GroupId, Callable[[Table], Machine]] = {}
    for group in keyspace.data:
        held = [(keys, _EPOCH) for keys, owner in zip(ranges, owners, strict=True) if owner == group]
        shard = partial(Shard, group=group, ranges=held, compacted=max(first_revision, 0), page_memory=page_memory)
        factories[group] = partial(LedgerShard, ledger=ledger, shard=shard) if group == keyspace.ledger else shard
    return factories
