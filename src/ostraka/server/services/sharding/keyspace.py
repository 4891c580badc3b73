"""A sharded keyspace: its coordinator executes each call as a work on the groups, wherever their replicas are."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.api.services import AT_REVISION
from ostraka.database.commands import (
    Command,
    Compact,
    Failure,
    KeyspaceUrls,
    LeaseGrant,
    LeaseId,
    LeaseList,
    LeaseTimeToLive,
    ListNodes,
    MemberInfo,
    NodeState,
    Range,
    RangeDone,
    ReadKeyspaceUrls,
    RegisterSession,
    ReserveKeys,
    TimeFound,
    Txn,
)
from ostraka.database.error_messages import COMPACTED, CORRUPT, FUTURE_REVISION
from ostraka.database.etcd_enums import PermissionKind
from ostraka.database.features import Feature
from ostraka.database.mirror.steps import is_write
from ostraka.database.txn import has_puts
from ostraka.errors import NotExecuted
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.machine import TableView
from ostraka.node.group import Group
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.node.sharding.routes import Done
from ostraka.server.backup.keyspace_backup import KeyspaceBackup
from ostraka.server.rpc.calls import Call, Rpc
from ostraka.server.rpc.catching_up import RANGE, RUN, WATCH, reads_local_state
from ostraka.server.rpc.commands import wait_for_version
from ostraka.server.rpc.keyspaces.backups import Source, StartBackup
from ostraka.server.rpc.keyspaces.interface import KeyspaceHash, KeyspaceStatus, LocalHistory, ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.steps import CallRefused, Coordinate, ReadIndex, Result, Steps, Wait
from ostraka.server.services.leases.renewals import LeaseRenewals
from ostraka.server.services.locks.election import Election, Observer, ShardedObserver
from ostraka.server.services.locks.lock_queue import LockWaiter
from ostraka.server.services.sharding.commands import caller_of, using_leases, work_of
from ostraka.server.services.sharding.kv import ShardedKV, reply_of, unless_stopped
from ostraka.server.services.sharding.lock_waiter import ShardedWaiter
from ostraka.server.services.sharding.pages import hash_keys
from ostraka.server.services.sharding.transactions import commit_sharded, reserve_sharded
from ostraka.server.services.sharding.watch import ShardedWatch
from ostraka.sharding import steps
from ostraka.sharding.commands import FindTime, HeldRanges, HoldHistory, ListHeldRanges, RequestComparison, Snapshot
from ostraka.sharding.permissions import permitted
from ostraka.sharding.recovery import propose
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import Work
from ostraka.translation.refusals import NO_SPACE, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead

_NO_URLS: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: the port of a keyspace lists its nodes once all nodes are upgraded, and have registered their ports",
)
_OLD_PERMISSIONS: Final = "ostraka: users or roles have changed, and this node can't get them from the members"
_AS_ROOT: Final = Compact(0)  # A command that needs the role root.
_packer: Final = lru_cache(maxsize=64)(Packer)


class ShardedKeyspace(ServedKeyspace):
    """A sharded keyspace on one node."""

    def __init__(self, member: Member, opened: OpenKeyspace) -> None:
        renewals = LeaseRenewals(member.host, opened, member.request_timeout)
        super().__init__(member, opened.keyspace.name, ShardedKV(member), renewals)
        self._opened: Final = opened
        self._ledger: Final = opened.keyspace.ledger
        self._watch: ShardedWatch | None = None  # Made on demand, since its feed costs time for each write.
        opened.on_deleted.append(self._deleted)

    def _deleted(self) -> None:
        self.end_streams((Status.NOT_FOUND, f"ostraka: the keyspace {self.name} was deleted"))
        if self._watch is not None:
            self._watch.close()

    def _permitted(self, rpc: Rpc, needs: Command, begin: Callable[[], Work[Any]]) -> Steps[Any]:
        """Run a work that only reads, with users and roles that the ledger still accepts. Raises CallRefused."""
        done = yield from reply_of(rpc, needs, lambda version: permitted(self._ledger, version, begin()))
        if isinstance(done, Failure):
            raise CallRefused(done)
        return done

    @property
    def sharded(self) -> OpenKeyspace:
        return self._opened

    @property
    def packer(self) -> Packer:
        return _packer(self.member.cluster_id, self.member.id, self._opened.ledger.epoch)

    def read(self, rpc: Rpc, query: Range) -> Steps[RangeDone | Failure]:
        return unless_stopped(rpc, query, self.execute(rpc, query))

    def execute(self, rpc: Rpc, command: Command) -> Steps[Any]:
        if isinstance(command, RegisterSession):
            return (yield from reply_of(rpc, Txn(), partial(work_of, rpc, None, command)))
        if is_write(command):
            rpc.begin_write()
            rpc.is_held = True
        needs_space = isinstance(command, LeaseGrant) or (isinstance(command, Txn) and has_puts(command))
        if needs_space and self.lacks_space(rpc, rpc.size):
            return Failure(*NO_SPACE)
        return (yield from reply_of(rpc, command, lambda version: work_of(rpc, caller_of(rpc), command, version)))

    def commit(self, rpc: Rpc, message: bytes) -> Result | Steps[Result]:
        return commit_sharded(rpc, message)

    def reserve(self, rpc: Rpc, request: etcd.ReserveRequest, command: ReserveKeys) -> Result | Steps[Result]:
        return reserve_sharded(rpc, request, command)

    def lacks_space(self, rpc: Rpc, size: int) -> bool:
        member, keyspace = self.member, self._opened.keyspace
        placer = member.keyspaces.placer
        if member.space.quota and not placer.can_move(keyspace) and member.space.exceeds_quota(rpc.call, size):
            return True
        return placer.lacks_space(keyspace, member.space.full_members)

    def table_of(self, key: bytes) -> TableView | None:
        now = self._opened.snapshot_now()
        group = None if now is None else self._opened.groups.get(owner_of(now.ranges, key, now.timestamp))
        return None if group is None else group.table

    @property
    def watch(self) -> ShardedWatch:
        if self._watch is None:
            default = self.member.served.default.watch
            self._watch = ShardedWatch(self, default.progress_interval, default.limits)
        return self._watch

    def waiter(self, rpc: Rpc, arguments: tuple[Any, ...]) -> LockWaiter:
        if self.lacks_space(rpc, rpc.size):
            raise CallRefused((Status.UNKNOWN, NO_SPACE[1]))
        if self.member.fence.alarms:
            raise CallRefused((Status.UNKNOWN, CORRUPT.message))
        return ShardedWaiter(rpc, *arguments)

    def observer(self, election: Election, rpc: Rpc) -> Observer:
        return ShardedObserver(election, rpc)

    def leases(self, rpc: Rpc) -> Steps[LeaseList | Failure]:
        return self._permitted(rpc, LeaseTimeToLive(0), partial(_list_leases, rpc))

    def check_renewal(self, rpc: Rpc, lease: LeaseId, done: Done) -> None:
        work = using_leases(rpc, caller_of(rpc), (lease,), None)
        self._opened.run(permitted(self._ledger, self.member.access.state.version, work), done, rpc.call.abort)

    def history(self) -> LocalHistory | None:
        opened = self._opened
        # A mirror compacts with its source.
        if not opened.groups or opened.checks.torn_groups or opened.mirror is not None:
            return None
        held = [group.query(ListHeldRanges()) for group in opened.groups.values()]
        revision = max(opened.revision, *[history.newest for history in held])  # The ledger may be on other nodes.
        led = opened.groups[self._ledger] if opened.is_leader else None
        return LocalHistory(revision, min([history.compacted for history in held]), led)

    def time_map_replica(self) -> Group | None:
        return self._opened.groups.get(self._ledger)

    def auto_compact(self, revision: int, done: Done) -> None:
        self._opened.run(self._opened.coordinator.compact(revision), done)

    def find_time(self, rpc: Rpc, time: int) -> Steps[TimeFound]:
        return self._permitted(rpc, Txn(), partial(propose, self._ledger, FindTime(time)))

    def replicas(self) -> list[Group]:
        return list(self._opened.groups.values())

    def can_compare(self) -> bool:
        return Feature.SHARDED_CORRUPTION_CHECKS.is_in(self._opened.version())

    def request_comparisons(self, after_compaction: bool) -> None:
        for group in self._opened.keyspace.groups if self.can_compare() else ():
            self._opened.run(propose(group, RequestComparison(after_compaction)), lambda _result, _error: None)

    def compacted(self, replica: Group) -> int:
        held: HeldRanges = replica.query(ListHeldRanges())
        return 0 if held.is_sweeping else held.compacted

    def hash(self, rpc: Rpc, revision: int | None) -> Steps[KeyspaceHash]:
        snapshot: Snapshot = yield from self._permitted(rpc, _AS_ROOT, self._opened.coordinator.snapshot)
        held: HeldRanges = yield Coordinate(steps.ask(self._ledger, ListHeldRanges()))
        at = revision or snapshot.timestamp
        if not 0 < at <= snapshot.timestamp:
            raise CallRefused(FUTURE_REVISION if at > 0 else COMPACTED)
        crc = yield from hash_keys(rpc, at)
        return KeyspaceHash(crc, snapshot.timestamp, held.compacted or -1)

    def hold_history(self, rpc: Rpc, hold: int, revision: int | None) -> Steps[int]:
        snapshot: Snapshot = yield from self._permitted(rpc, _AS_ROOT, self._opened.coordinator.snapshot)
        held = 0 if revision is None else revision or snapshot.timestamp
        if Feature.HISTORY_HOLDS.is_in(self._opened.version()):
            yield Coordinate(propose(self._ledger, HoldHistory(hold, held)))
        return held

    def backup(self, rpc: Rpc, start: StartBackup) -> Steps[Callable[..., Source]]:
        snapshot: Snapshot = yield from self._permitted(rpc, _AS_ROOT, self._opened.coordinator.complete_snapshot)
        text = rpc.call.head.metadata.get(AT_REVISION, str(snapshot.timestamp))
        at = int(text[:20]) if text.isdecimal() else 0
        if not 0 < at <= snapshot.timestamp:
            raise CallRefused(FUTURE_REVISION)
        if at < self._opened.mirror_loaded:  # A hold may have kept this revision, although it lacks keys.
            raise CallRefused(COMPACTED)
        if self._opened.holds(snapshot):
            return partial(start, keyspace=(self._ledger, at, snapshot.timestamp))
        return partial(KeyspaceBackup, self._opened, at)

    def refusal(self) -> Refusal | None:
        if self._opened.is_deleted:  # A new one may have the same name.
            return Status.NOT_FOUND, f"ostraka: the keyspace {self.name} was deleted; nothing was done"
        checks = self._opened.checks
        return (Status.FAILED_PRECONDITION, f"ostraka: {checks.refusal()}") if checks.torn_groups else None

    def is_finished(self) -> bool:
        return self._opened.ledger.last_snapshot().is_finished

    def is_behind(self, head: RequestHead) -> bool:
        opened = self._opened
        if self.member.group.read_waiters.is_behind and reads_local_state(head):  # That group has the users.
            return True
        if opened.is_deleted or opened.checks.torn_groups:  # Their groups never catch up.
            return False
        if head.path == WATCH:  # A watch begins at the revision that this node knows.
            return not opened.ledger.has_been_current or opened.snapshot_now() is None
        return (
            head.path in (RANGE, RUN)
            and (opened.is_behind or not opened.ledger.has_been_current)
            and head.metadata.get(CONSISTENCY) != Consistency.EVENTUAL
        )

    def catch_up(self) -> Steps[None]:
        if self._opened.ledger.local() is None:
            try:
                yield Wait(self._opened.ledger.read_index, has_timeout=False)
            except NotExecuted:
                return

    def has_leader(self) -> bool:
        if self._opened.contacts.silence(self._ledger) >= self.member.leader_timeout:
            return False
        return self.member.has_leader or self.knows_permissions()

    def knows_permissions(self) -> bool:
        return self._opened.ledger.last_snapshot().permissions <= self.member.access.state.version

    def stalled_streams(self) -> list[Call]:
        if not self.has_leader():
            return list(self.streams)
        # A group that is down must not end leases, nor watches that go on without it.
        return [] if self._watch is None else self._watch.stalled_calls()

    def lag(self) -> str:
        for group in self.replicas():
            if (group.read_waiters.is_behind or group.log_damage) and self.member.id in self._opened.nodes_of(group.id):
                return f"the replica of group {group.id} of the keyspace {self.name} has not caught up"
        return self.member.awaited_copies.reason_in(self.name)

    def confirm(self, done: Callable[[str], None], whole: bool = False) -> None:
        groups = self._opened.keyspace.groups if whole else (self._ledger,)

        def answered(sizes: dict[GroupId, int]) -> None:
            refusal, silent = self.suspension() or self.refusal(), self._silent(groups, sizes)
            if refusal is not None or silent:
                done(silent[0] if refusal is None else refusal[1])
            elif self.knows_permissions():
                self._confirm_any_owner(done)
            else:
                self.member.group.read_index(
                    lambda _: self._confirm_any_owner(done) if self.knows_permissions() else done(_OLD_PERMISSIONS)
                )

        self._opened.contacts.survey(groups, self.member.leader_timeout // 2, answered)

    def _confirm_any_owner(self, done: Callable[[str], None]) -> None:
        """The ledger has answered, but all its keys may have moved to other groups."""
        owners = tuple(sorted({key_range.owners[-1][1] for key_range in self._opened.ledger.last_snapshot().ranges}))

        def answered(sizes: dict[GroupId, int]) -> None:
            done("" if sizes else self._silent(owners, sizes)[0])

        if owners and self._ledger not in owners:
            self._opened.contacts.survey(owners, self.member.leader_timeout // 2, answered, needs_all=False)
        else:
            done("")

    def _silent(self, groups: tuple[GroupId, ...], sizes: dict[GroupId, int]) -> list[str]:
        silent = ", ".join([str(group) for group in groups if group not in sizes])
        return [f"ostraka: this node reaches no leader of group {silent} of the keyspace {self.name}"] if silent else []

    def status(self, rpc: Rpc) -> Steps[KeyspaceStatus]:
        member, ledger, groups = self.member, self._opened.ledger, self._opened.keyspace.groups
        sizes: dict[GroupId, int] = yield Wait(
            partial(self._opened.contacts.survey, groups, member.leader_timeout // 2)
        )
        if not self.knows_permissions():
            yield ReadIndex()
        if member.access.enabled and (refusal := member.access.keyspace_refusal(rpc.call, self.name)) is not None:
            raise CallRefused(refusal)
        local, size = ledger.local(), sum(sizes.values())
        index = ledger.seen if local is None else local.group.applied
        leader = ledger.leader if self._ledger in sizes else 0
        capacity = size + max(member.space.capacity() - member.space.reported_size(), 0)
        return KeyspaceStatus(ledger.revision, leader, index, index, size, size, capacity, self._silent(groups, sizes))

    def members(self, rpc: Rpc, linearizable: bool) -> Steps[list[MemberInfo] | None]:
        member = self.member
        if linearizable and member.group.leader:  # etcd's clients always ask for it, and need no member otherwise.
            yield ReadIndex()

        def urls_of(node: NodeId) -> tuple[str, ...]:
            urls: KeyspaceUrls = member.read(ReadKeyspaceUrls(node))
            return urls.get(self.name, ())

        yield from wait_for_version(
            rpc, lambda: Feature.KEYSPACE_URLS.is_in(self._opened.version()) and not urls_of(member.id)
        )
        nodes = [node for node in member.read(ListNodes()) if node.state is not NodeState.REMOVED]
        learners, leaders = (
            member.group.meta.members.learners,
            {self._opened.ledger.leader, *self._opened.nodes_of(self._ledger)},
        )
        infos = [
            MemberInfo(node.id, node.name, node.peer_urls, urls_of(node.id), node.id in learners) for node in nodes
        ]
        if not any(info.client_urls for info in infos):  # A client would replace its endpoints by none.
            raise CallRefused(_NO_URLS)
        return [info for info in infos if info.client_urls or info.id in leaders]

    def end_streams(self, refusal: Refusal) -> None:
        super().end_streams(refusal)
        for inner in [] if self._watch is None else self._watch.inner:
            inner.tell(None)  # Waiters for locks read again, and get the error.


def _list_leases(rpc: Rpc) -> Work[LeaseList | Failure]:
    caller = caller_of(rpc)
    listed = yield from rpc.sharded.coordinator.leases.all()
    refused: Failure | None = yield from using_leases(rpc, caller, listed.ids, None, PermissionKind.READ)
    return refused or listed
