"""The life cycle of members: registration, promotion and removal, and the addresses of all members.

The first members record the addresses of all of them, and each member registers itself. The leader raises the command
version, and promotes a future voter once it has caught up. A removed member stops. This module uses neither asyncio nor
threads, since the simulator runs it, too.

Evidence: tests/clusters/test_bootstrap.py. Design: docs/decisions/0012-versions-side-by-side.md.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from ostraka.api.finding_kinds import FindingKind
from ostraka.backup.restoring.revisions import next_revision
from ostraka.consensus.quorum import Quorum, phases
from ostraka.database import error_messages
from ostraka.database.cluster.members import with_version
from ostraka.database.commands import (
    COMMAND_VERSION,
    AwaitsRevision,
    ClusterVersion,
    Command,
    DatabaseStatus,
    Done,
    Failure,
    InitialMembers,
    ListKeyspaces,
    ListMembers,
    ListPlacements,
    MemberAddress,
    MemberInfo,
    MembershipStatus,
    MemberVersion,
    NodeState,
    Publish,
    RaiseRevision,
    ReadStatus,
    Registration,
    Reply,
    UpdateMember,
    decode_reply,
)
from ostraka.database.commands import KnownMembers as Known
from ostraka.database.features import Feature
from ostraka.errors import NotCaughtUp, OstrakaError, StorageError
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Members
from ostraka.node.directory import CatalogDirectory
from ostraka.node.divergence.probation import Probation
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal
from ostraka.storage.birth_record import Birth
from ostraka.text import escaping_logger
from ostraka.transport.urls import with_tls

log = escaping_logger("ostraka.server")

HOLDS_VERSION: Final = "version held"  # The key of this problem in `Host.problems`.

START_GRACE_PERIOD: Final[Duration] = 5 * SECOND
"""The time for which the command version waits for a member that has never started. It may run an older release."""

AGREEMENT_CHECK_INTERVAL: Final[Duration] = 10 * MILLISECOND


class MembershipView(msgspec.Struct, frozen=True):
    """The members in the applied state of one node."""

    configuration: Members
    addresses: dict[NodeId, MemberAddress]
    registrations: dict[NodeId, Registration]
    versions: dict[NodeId, int]  # Command versions; members with version 1 are missing.
    quorum: Callable[[Collection[NodeId]], Quorum]  # See `Group.quorum`.

    @property
    def started(self) -> frozenset[NodeId]:
        """The members that have ever registered. (etcd: those with a name)"""
        return frozenset(self.registrations)

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """The voters and the future voters, which are voters from the beginning in etcd."""
        return tuple(sorted({*self.configuration.voters, *filter(self.awaits_vote, self.configuration.learners)}))

    def awaits_vote(self, node: NodeId) -> bool:
        """True if the member is a future voter that was not promoted yet."""
        return node in self.configuration.learners and self.is_future_voter(node)

    def is_future_voter(self, node: NodeId) -> bool:
        """True if the member was added to vote once it has caught up."""
        address = self.addresses.get(node)
        return address is not None and address.promote

    def with_voter(self, node: NodeId) -> Members:
        """The configuration with this member as a voter."""
        learners = tuple(learner for learner in self.configuration.learners if learner != node)
        voters = tuple(sorted({*self.configuration.voters, node}))
        return Members(voters, learners, keys=self.configuration.keys)

    def without(self, node: NodeId) -> Members:
        """The configuration without this member."""
        now = self.configuration
        voters, learners = (tuple(other for other in ids if other != node) for ids in (now.voters, now.learners))
        return Members(voters, learners, keys=tuple(pair for pair in now.keys if pair[0] != node))


def membership_view(host: Host, group: Group) -> MembershipView | None:
    """The members in the local state; None if it can't be read, which ends this node."""
    try:
        known: Known = group.query(ListMembers())
    except StorageError as failure:
        host.fail(failure)
        return None
    registrations = {registration.member.id: registration for registration in known.registrations}
    return MembershipView(group.meta.members, dict(known.addresses), registrations, dict(known.versions), group.quorum)


def may_promote(view: MembershipView, node: NodeId) -> bool:
    """True if the started members would still be a quorum of the voters. (etcd: strict reconfiguration check)"""
    return view.quorum({*view.configuration.voters, node})(view.started)


def was_removed(host: Host, group: Group, node: NodeId) -> bool:
    """True if this member was removed, also from all groups of keyspaces: until then they may need its vote.

    Where members may lie, it votes until its removal is certain. There, an initial member has no record until it
    registers. If it was removed before, its absence is the proof.
    """
    if (data_node := host.links.directory.data_nodes.get(node)) is not None:
        return data_node.state is NodeState.REMOVED
    view = membership_view(host, group)
    if view is None or (group.byzantine and node in group.status().members.everyone()):
        return False
    placed = group.query(ListPlacements()).groups
    if any(node in placement.nodes for placement in placed.values()):
        return False
    following = [replica for replica in host.groups.values() if replica is not group and replica.id not in placed]
    if not all(is_outside(host, replica, node) for replica in following):
        return False
    if not {*host.groups, *placed}.issuperset(
        group_id for keyspace in group.query(ListKeyspaces()) for group_id in keyspace.groups
    ):
        return False  # This node does not know the members of these groups yet.
    address = view.addresses.get(node)
    if address is None:
        return group.byzantine and node in group.initial_members
    return address.status is MembershipStatus.REMOVED


def is_outside(host: Host, group: Group, node: NodeId) -> bool:
    """True if this node takes part in a group, and the other one does not."""
    everyone = group.status().everyone
    return node not in everyone and (
        node == host.identity.member or (host.identity.member in everyone and group.leader != 0)
    )


def disk_conflict(host: Host, group: Group, node: NodeId, disk: int) -> str:
    """The error if another disk is registered for this member; "" if it is this one, or none.

    A member's first disk is its only one: with another disk, it has lost its votes and acknowledgements.
    """
    view = membership_view(host, group)
    registration = None if view is None else view.registrations.get(node) or host.links.directory.data_nodes.get(node)
    if registration is None or registration.disk == disk:
        return ""
    return (
        f"member {node:x} comes with disk {disk:x}, and disk {registration.disk:x} is registered for it, with its "
        "votes and its log: give it back its own data directory, or, if that is lost, remove the member and add it "
        "anew (with PBFT: `ostraka member replace`); or, if it comes from a new restore, stop all members of the "
        "earlier restore, and restore them, too"
    )


def has_registered_disk(host: Host, group: Group) -> bool:
    """True if the local state has this member's registration, with its current disk."""
    view = membership_view(host, group)
    registration = None if view is None else view.registrations.get(host.identity.member)
    return registration is not None and registration.disk == host.identity.disk


class MemberDirectory(CatalogDirectory):
    """The directory of a member, which also checks disks."""

    def __init__(self, host: Host, group: Group, birth: Birth, settings: Settings) -> None:
        super().__init__(host, group, {node: urls[0] for node, urls in birth.peer_urls.items() if urls})
        self._disk_conflict: Final = partial(disk_conflict, host, group)
        self._start_probation(host.identity.member, birth, settings)

    def _start_probation(self, own_id: NodeId, birth: Birth, settings: Settings) -> None:
        """Put a member with an empty disk on probation, since the disk may have replaced the registered one.

        A member that knows of the registered disk refuses the new one. So this member does not vote or acknowledge
        anything until enough members have accepted it to elect a leader with it. If a quorum knows of another disk,
        that never happens. The first members of a new cluster wait no longer than for an election. Where members may
        lie, at least one honest member must have checked the disk.
        """
        status, first = self._group.status(), birth.voters
        blank = status.epoch == 0 and status.last == birth.index and not status.recovering_log
        if blank and own_id in first and len(first) > 1:
            enough = self._group.quorum(first) if self._group.byzantine else phases(first, settings.phase2_quorum)[0]
            self.probation = Probation(own_id, enough, checks=self._group.max_faulty(len(first)) + 1)

    def check_disk(self, member: NodeId, disk: int, answer: Callable[[str], None]) -> None:
        """Compare a member's disk with the registered one, by a linearizable read."""

        def ready(error: OstrakaError | None) -> None:
            if error is None and not self._host.stopped:
                answer(self._disk_conflict(member, disk))

        self._group.read_index(ready)


class MemberLifecycle:
    """Registers this node, and as the leader promotes and upgrades the members of its group."""

    def __init__(
        self,
        host: Host,
        group: Group,
        birth: Birth,
        info: MemberInfo,
        settings: Settings,
        version: int = COMMAND_VERSION,
        on_registered: Callable[[Failure | None], None] = lambda refused: None,
    ) -> None:
        """`info`: the data that this member registers. `version`: the command version that it supports.

        `on_registered` is called once: with None, or with the reason why the registration was refused.
        """
        self._supported_version: Final = version
        self.holds_version = False  # True with `--hold-command-version`.
        self.host: Final = host
        self.group: Final = group
        self.on_registered: Final = on_registered
        # Returns True once this member's recorded http:// URLs may be replaced by its advertised https:// URLs.
        self.has_only_tls: Callable[[], bool] = lambda: False
        self._birth: Final = birth
        self._info: Final = info
        self._is_registered = False  # True once the registration was accepted or refused.
        self._is_first_start: Final = not has_registered_disk(host, group)
        self._grace_ends_at: Instant = 0  # The grace period begins with the registration, which proves a quorum.
        self._interval: Final[Duration] = settings.election_timeout // 2  # The interval between two checks.
        self._task: Final = Task(host, self._check)
        self._has_warned = False  # True after a failed change of the table's format.
        self.directory: Final = MemberDirectory(host, group, birth, settings)  # For `Host.start`.
        group.notice_observers.append(self._applied)
        group.on_role_changed.append(self._role_changed)

    @property
    def _version(self) -> int:
        """The command version that this member announces. The cluster's version never rises above it."""
        if not self.holds_version:
            return self._supported_version
        status: DatabaseStatus = self.group.query(ReadStatus())
        # PBFT stays at version 1 while a member announces 12, and its transactions need that announcement.
        return max(status.cluster_version, Feature.TRANSACTIONS.version if self.group.byzantine else 1)

    def start(self) -> None:
        """Check the members now, and then in each interval."""
        self._task.start()

    def _check(self) -> None:
        # PBFT's first primary needs no election. With a blank disk, it might propose its first entry a second time.
        waits = self.group.byzantine and self.directory.probation is not None and self.group.status().role == "leader"
        self._task.every = self.group.engine.settings.heartbeat if waits else self._interval
        self.host.links.ask_to_check_disk()
        if not waits and (view := self._view_unless_removed()) is not None:
            spawn(self.host, self._take_next_step(view), key=self)

    def announce_version(self) -> None:
        """Announce this member's version at once, instead of at the next regular check."""
        self._task.wake()

    def await_version(self, timeout: Duration) -> Waits[None]:
        """In a new member or cluster, wait until the cluster has the command version of its started members.

        `timeout` limits the wait after the grace period, since a leader of an earlier release waits for all members.
        PBFT always does, so its wait ends with the grace period.
        """
        deadline = self._grace_ends_at + (0 if self.group.byzantine else timeout)
        # A member may restart before the first agreement. PBFT can stay at version 1, and would wait at each start.
        is_new = self._is_first_start or (self._cluster_version() == 1 and not self.group.byzantine)
        while is_new and self.host.clock.now() < deadline:
            view = membership_view(self.host, self.group)
            if view is None or self._common_version(view, view.started) <= self._cluster_version():
                return
            if self.group.does_leader_work:
                self._task.wake()
            yield Pause(AGREEMENT_CHECK_INTERVAL)

    def _role_changed(self) -> None:
        if self.group.leader and not self._is_registered:
            self._task.wake()

    def _use_newest_format(self) -> None:
        """Change the table's format. If this fails, for example on a full disk, the next check tries again."""
        try:
            self.host.store.use_newest_format(self.group.supports(Feature.STUBS))
        except StorageError as error:
            if not self._has_warned:
                self._has_warned = True
                log.warning(
                    "the table keeps its older format, so puts may be slower: %s; "
                    "correct the cause, and then restart this member",
                    error,
                )

    def _take_next_step(self, view: MembershipView) -> Waits[None]:
        group, own = self.group, self.host.identity.member
        if group.supports(Feature.INDEXED_TABLES):
            self._use_newest_format()
        self._report_held_version()
        initial = [node for node in self._birth.voters if node == own or not group.byzantine]
        if any(node not in view.addresses for node in initial):
            yield from self._advance(InitialMembers(tuple((node, self._birth.peer_urls[node]) for node in initial)))
        elif not self._is_registered and group.query(AwaitsRevision()):  # Clients are served only afterwards.
            yield from self._advance(RaiseRevision(next_revision(group.query(ReadStatus()).revision)))
        elif not self._is_registered:
            yield from self._register(view)
        elif self._may_record_tls(view):
            yield proposal(group, UpdateMember(own, self._info.peer_urls))
        elif view.versions.get(own, 1) != self._version:
            if not group.byzantine:
                yield from self._advance(MemberVersion(own, self._version))
            elif Feature.CONSENT.is_in(self._version):  # PBFT skips the versions between.
                yield from self._advance(self._registration())
        elif group.does_leader_work:
            if (version := self._common_version(view, self._awaited_members(view))) > self._cluster_version():
                yield proposal(group, ClusterVersion(version))
            elif not group.byzantine:  # With PBFT, operators promote members.
                yield from self._promote(view)

    def _advance(self, command: Command) -> Waits[None]:
        """Propose a command, and then take the next step at once. After a refusal, the next check repeats it."""
        if isinstance(decode_reply((yield proposal(self.group, command))), Done):
            self._task.wake()

    def _report_held_version(self) -> None:
        if self._version < self._supported_version:
            version = self._cluster_version()
            what = f"--hold-command-version keeps the cluster at command version {version}, so newer features are off"
            advice = "once you trust this release, restart the members one by one without the flag"
            self.host.report(HOLDS_VERSION, Problem(FindingKind.VERSION, what, advice))

    def _register(self, view: MembershipView) -> Waits[None]:
        own = self.host.identity.member
        if not self.group.byzantine and own not in view.started and view.versions.get(own, 1) != self._version:
            # The version comes first. A member that failed between the two entries would otherwise count as version 1.
            yield proposal(self.group, MemberVersion(own, self._version))
        self._registration_answered(decode_reply((yield proposal(self.group, self._registration()))))

    def _registration(self) -> Publish:
        info = with_version(self._info, self._version) if self.group.byzantine else self._info
        return Publish(info, self.host.identity.disk)

    def _may_record_tls(self, view: MembershipView) -> bool:
        address = view.addresses.get(self.host.identity.member)
        recorded, advertised = set(() if address is None else address.peer_urls), set(self._info.peer_urls)
        return recorded != advertised and set(map(with_tls, recorded)) == advertised and self.has_only_tls()

    def _registration_answered(self, reply: Reply) -> None:
        self._is_registered = True
        self._grace_ends_at = self.host.clock.now() + START_GRACE_PERIOD
        self.group.read_waiters.is_behind = False  # All entries from before this start precede the registration.
        if reply == error_messages.REMOVED:
            self.host.clock.call_soon(self.host.links.leave_when_unneeded)
        else:
            self.on_registered(reply if isinstance(reply, Failure) else None)

    def _cluster_version(self) -> int:
        status: DatabaseStatus = self.group.query(ReadStatus())
        return max(status.cluster_version, 1)

    def _awaited_members(self, view: MembershipView) -> Collection[NodeId]:
        """The members that must announce a command version before the cluster uses it.

        A member that has never started can't diverge: if it is too old, it stops at the entry with the new version.
        PBFT's replicas refuse that entry unless all voters have announced the version.
        """
        if self.group.byzantine or self.host.clock.now() < self._grace_ends_at:
            return view.configuration.everyone()
        return view.started | self.host.connected

    def _common_version(self, view: MembershipView, counted: Collection[NodeId]) -> int:
        """The highest command version that all data nodes and the `counted` members support."""
        versions = [node.version for node in self.directory.data_nodes.values() if node.state is not NodeState.REMOVED]
        members = view.configuration.voters if self.group.byzantine else view.configuration.everyone()
        return min(versions + [view.versions.get(node, 1) for node in members if node in counted], default=1)

    def _promote(self, view: MembershipView) -> Waits[None]:
        """Promote the first future voter that has caught up. The engine refuses the others."""
        for node in view.configuration.learners:
            if view.is_future_voter(node) and node in view.started and may_promote(view, node):
                with suppress(NotCaughtUp):
                    yield Wait(partial(self.group.change_members, view.with_voter(node), base=view.configuration))
                    return

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.members_changed:
            self.host.clock.call_soon(partial(self.host.attempt, self._view_unless_removed))

    def _view_unless_removed(self) -> MembershipView | None:
        """The members, or None if this one was removed. Then it stops, but a leader first transfers its leadership."""
        own, view = self.host.identity.member, membership_view(self.host, self.group)
        if view is None:
            return None
        if self.group.certificates.is_certainly_removed():
            self.host.links.expelled()
            return None
        address = view.addresses.get(own)
        if address is not None and address.status is not MembershipStatus.REMOVED:
            return view
        removed = was_removed(self.host, self.group, own)
        if removed and self.group.role != "leader":
            self.host.links.expelled()
        return None if removed or address is not None else view
