"""A sharded keyspace on one node: its coordinator, and the replicas of its groups that this node has."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeVar

from ostraka.database.access.auth import AuthState
from ostraka.database.cluster.keyspaces import MIRRORED
from ostraka.database.commands import (
    COMMAND_VERSION,
    Keyspace,
)
from ostraka.database.mirror.actions import OPEN, MirrorState, Phase
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.ids import Duration, GroupId, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requesters import Committer
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.sharding.contacts import Contacts
from ostraka.node.sharding.group_checks import GroupChecks
from ostraka.node.sharding.range_load import RangeLoad
from ostraka.node.sharding.read_rounds import ReadRounds
from ostraka.node.sharding.routes import MUST_WAIT, ROUND_PAUSE, Routes
from ostraka.node.sharding.step_runner import Abort, Payer, StepRunner
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Wait
from ostraka.sharding import mirroring
from ostraka.sharding.commands import (
    CLOSED,
    Holding,
    ListHeldRanges,
    ListPrepared,
    Snapshot,
    Timestamp,
)
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.permissions import require
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.steps import PauseWork, Together, Work

T = TypeVar("T")


class OpenKeyspace:
    """A keyspace that this node serves."""

    def __init__(
        self,
        host: Host,
        keyspace: Keyspace,
        groups: Mapping[GroupId, Group],
        timeout: Duration,
        version: Callable[[], int] = lambda: COMMAND_VERSION,
        first_revision: Timestamp = 0,
        nodes_of: Callable[[GroupId], tuple[NodeId, ...]] = lambda _: (),
    ) -> None:
        """`groups`: the local replicas. `timeout`: the time limit of a work. `version`: the cluster's command version.

        `nodes_of`: the nodes with a replica of a group, as far as this node knows, with the preferred leader first.
        """
        self.keyspace = keyspace
        self.groups: Final[dict[GroupId, Group]] = {}  # The local replicas.
        self.nodes_of: Final = nodes_of
        self.first_revision: Final = max(first_revision, 0)  # Lower ones belong to deleted keyspaces with this name.
        # The last known state of a closed mirror. Once this is None, it stays so.
        self.mirror: MirrorState | None = MirrorState(Phase.LOADING) if first_revision == MIRRORED else None
        self.mirror_loaded = 0  # The last known `MirrorProgress.loaded`.
        incarnation = host.rng.getrandbits(62)
        self.coordinator: Final = Coordinator(
            keyspace.ledger, keyspace.data, host.identity.member, incarnation, version, host.read_memory, host.clock.now
        )
        self.version: Final = version
        self.checks: Final = GroupChecks(host, keyspace, version, self.run_even_if_torn)
        self.routes: Final = Routes(host, keyspace.ledger, timeout, version, nodes_of, self.checks)
        self.ledger: Final = self.routes.to(keyspace.ledger)
        self._runner: Final = StepRunner(self.routes)
        self.rounds: Final[dict[bool, ReadRounds]] = {}  # At True, those of the reads that need no fresh snapshot.
        self.contacts: Final = Contacts(self.routes, self.run_even_if_torn)
        self.retired: list[GroupId] = []  # Groups that the ledger has given up, and the catalog may still have.
        self.is_deleted = False
        self.may_be_restoring = True  # A restore creates its keyspaces. So once this is False, it stays so.
        self.load = RangeLoad()
        self.on_deleted: Final[list[Callable[[], None]]] = []
        for group in groups.values():
            self.add_replica(group)

    def add_replica(self, group: Group) -> None:
        """Use a replica that this node has opened. It may still be empty."""
        self.groups[group.id] = group
        group.observers.append(partial(self._count_changes, group))
        self.routes.to(group.id).add_replica(group)
        self._changed()

    def remove_replica(self, group: GroupId) -> None:
        """Stop using a local replica. Call this before the replica ends."""
        del self.groups[group]
        self.routes.to(group).remove_replica()
        self._changed()

    def update(self, keyspace: Keyspace, deleted: Sequence[GroupId] = ()) -> None:
        """Follow a change of the keyspace's groups, or of their nodes. `deleted`: the cluster's former groups."""
        self.checks.deleted = frozenset(deleted)
        for group in sorted(self.checks.deleted.intersection(self.groups)):
            del self.groups[group]
            self.routes.to(group).remove_replica()
        self.keyspace = keyspace
        self.coordinator.data = keyspace.data
        self._changed()

    def check_detours(self) -> None:
        """Check the route to each group: see `GroupRoute.check_detour`."""
        for group in list(self.groups):
            self.routes.to(group).check_detour(self._changed)

    def check_mirror(self) -> None:
        """Keep `mirror` up to date. Call this regularly."""
        if self.mirror is not None:
            self.run(self.read_mirror(), lambda _result, _error: None)

    def read_mirror(self) -> Work[MirrorState | None]:
        """Update and return `mirror`."""
        progress = yield from mirroring.current_progress(self.keyspace.ledger)
        state = progress.state
        if state.phase is not Phase.LOADING and progress.loaded > self.mirror_loaded:
            # A node that starts with an open mirror serves it without a quorum.
            if state.phase not in OPEN or (self.mirror is not None and self.mirror.epoch):
                yield from mirroring.catch_up(self.keyspace.ledger)
            self.mirror_loaded = max(self.mirror_loaded, progress.loaded)
        if self.mirror is not None:
            self.mirror = None if state.phase in OPEN else state
        return self.mirror

    def _changed(self) -> None:
        for group in self.keyspace.data:  # Each other group is checked before its first step.
            if group in self.groups or self.keyspace.ledger in self.groups:
                self.checks.begin(group)

    @property
    def has_all_replicas(self) -> bool:
        """True if all steps stay on this node."""
        return all(self.routes.to(group).local() is not None for group in self.keyspace.data)

    @property
    def is_behind(self) -> bool:
        """True if a local replica could show an older state than this node has shown before its start."""
        for group in self.groups.values():
            if group.read_waiters.is_behind and self.routes.to(group.id).local() is not None:
                # A new group has no keys before the ledger knows it, and may need long for its first election.
                is_new = not group.applied and group.id not in self.ledger.last_snapshot().needed
                if not is_new or group.id == self.keyspace.ledger:
                    return True
        return False

    def holds(self, snapshot: Snapshot) -> bool:
        """True if the local replicas have all that works have seen of the groups of a snapshot."""
        if not all(group.applied for group in self.groups.values()):  # A table has no rows before its first entry.
            return False
        return all(self.routes.to(group).ask_now(ListPrepared()) is not MUST_WAIT for group in snapshot.needed)

    def snapshot_now(self) -> Snapshot | None:
        """The newest snapshot that this node knows. None: it must ask another node."""
        snapshot = self.ledger.ask_now(READ_CLOCK)
        return snapshot if isinstance(snapshot, Snapshot) and not self.checks.torn_groups else None

    def run(
        self,
        work: Work[T],
        done: Callable[[T | None, OstrakaError | None], None],
        abort: Abort | None = None,
        payer: Payer | None = None,
        committer: Committer | None = None,
    ) -> None:
        """Run a work of the coordinator: see `StepRunner.run`."""
        checked = _refuse(self.checks.refusal()) if self.checks.torn_groups else work
        self.run_even_if_torn(checked, done, abort, payer, committer)

    def run_even_if_torn(
        self,
        work: Work[T],
        done: Callable[[T | None, OstrakaError | None], None],
        abort: Abort | None = None,
        payer: Payer | None = None,
        committer: Committer | None = None,
    ) -> None:
        """Run a work that neither shows nor changes keys."""
        if self.is_deleted:
            done(None, NotExecuted(f"the keyspace {self.keyspace.name} was deleted"))  # A retry may find a new one.
        else:
            self._runner.run(work, done, abort, payer, committer)

    def end(self) -> None:
        """End all works and streams, since the keyspace was deleted."""
        self.is_deleted = True
        self._runner.stop()
        self.routes.end()
        for tell in self.on_deleted:
            tell()

    @property
    def is_leader(self) -> bool:
        """True if this node leads the ledger, and does the keyspace's maintenance."""
        ledger = self.groups.get(self.keyspace.ledger)
        return ledger is not None and ledger.role == "leader"

    @property
    def is_closed(self) -> bool:
        """True if the keyspace's deletion has begun, as far as this node knows."""
        return self.ledger.last_snapshot().permissions == CLOSED

    @property
    def revision(self) -> Timestamp:
        """The keyspace's revision, as far as this node knows."""
        return self.ledger.revision

    def compaction(self) -> tuple[Timestamp, bool]:
        """The revision to which the local replicas are compacted, and whether compacted versions are still there."""
        held = [group.query(ListHeldRanges()) for group in self.groups.values()]
        return min([limits.compacted for limits in held], default=0), any(
            limits.is_sweeping or limits.retained > 0 for limits in held
        )

    def removals(self) -> int:
        """A number that rises when a local replica has removed its copy of a moved range."""
        held = [group.query(ListHeldRanges()) for group in self.groups.values()]
        return sum([part.epoch for limits in held for part in limits.ranges if part.holding == Holding.NOTHING])

    def _count_changes(self, group: Group, entry: Entry, outcome: Outcome) -> None:
        if group.role == "leader":
            self.load.count_changes(outcome.changes)

    def tidy(self, auth: AuthState, has_space: bool, expires_leases: bool, surplus: Sequence[GroupId] = ()) -> None:
        """Run one round of the clean-up, on the leader of the ledger. `auth`: the node's users and roles."""
        if expires_leases:
            self.run(self.coordinator.leases.expire(), lambda _result, _error: None)
        self.coordinator.moves.limit(self.routes.host.backlogs.copy_rates)
        work = self._tidy(auth.version if auth.enabled else 0, has_space, surplus)
        spawn(self.routes.host, Wait(partial(self.run, work)), key=self)

    def _tidy(self, permissions: int, has_space: bool, surplus: Sequence[GroupId]) -> Work[None]:
        yield from require(self.keyspace.ledger, permissions)  # Usually, the ledger requires this version already.
        needed = self.ledger.last_snapshot().needed
        unknown = [group for group in self.keyspace.data if group not in needed]
        added: list[bool | Exception] = yield Together(tuple([self.coordinator.add_group(group) for group in unknown]))
        self.retired = [group for group, result in zip(unknown, added, strict=True) if result is False]
        replica = self.ledger.local()
        share = max([self.routes.host.backlogs.share(kind, self.keyspace.name) for kind in ("compaction", "removal")])
        yield from self.coordinator.tidy(has_space, surplus, 0 if replica is None else replica.holds.held(), share)


def _refuse(error: OstrakaError) -> Work[Any]:
    yield PauseWork(ROUND_PAUSE)  # Feeds and waiters for locks try again at once.
    raise error
