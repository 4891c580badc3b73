"""The default keyspace: one group has all its keys, leases and users, and each change is one command."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database import time_map
from ostraka.database.commands import (
    Command,
    CommitDone,
    Compact,
    DatabaseStatus,
    Failure,
    ForServer,
    HasTransactions,
    LeaseList,
    ListLeases,
    MemberInfo,
    Range,
    RangeDone,
    ReadCurrent,
    ReadStatus,
    RegisterSession,
    ReserveKeys,
    TimeFound,
    encode,
)
from ostraka.database.commits import needs_space
from ostraka.database.error_messages import NO_TRANSACTIONS_YET
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import CLOSED, ReadMirror
from ostraka.database.mirror.steps import RESTORING
from ostraka.database.mvcc import decode_pair
from ostraka.database.watches.watch import WatchLimits
from ostraka.model import refusal_texts
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.ids import Duration
from ostraka.model.machine import TableView
from ostraka.model.requests import Request
from ostraka.node.catalog.follower import CatalogFollower
from ostraka.node.group import Group
from ostraka.node.sharding.reservations import Reservations
from ostraka.node.sharding.routes import Done
from ostraka.server.rpc.calls import Call, Rpc
from ostraka.server.rpc.catching_up import RUN, catch_up_briefly, reads_local_state
from ostraka.server.rpc.commands import execute, read_index_for_root
from ostraka.server.rpc.keyspaces.backups import Source, StartBackup
from ostraka.server.rpc.keyspaces.interface import KeyspaceHash, KeyspaceStatus, LocalHistory, ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.steps import CallRefused, Propose, ReadIndex, Result, Steps, Wait
from ostraka.server.services.cluster.hashing import hash_history, hash_state
from ostraka.server.services.cluster.service import known_members
from ostraka.server.services.kv.default import DefaultKV, propose_write, request_of
from ostraka.server.services.kv.levels import Levels
from ostraka.server.services.kv.transactions import check_commit
from ostraka.server.services.leases.renewals import LeaseRenewals
from ostraka.server.services.locks.election import Election, Observer
from ostraka.server.services.locks.lock_queue import LockWaiter
from ostraka.server.services.watch.service import Watch
from ostraka.translation.refusals import NO_LEADER, NO_SPACE, Refusal
from ostraka.translation.transactions import commit_of, granted_keys, reserve_response
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead

_SMALL_STATE_BYTES: Final = 1 << 20  # Up to this size, most of it are RocksDB's own files: defragmentation is no use.
NO_SESSION: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: the call names no sharded keyspace, and {refusal_texts.COMMIT_NEEDS_SESSION}: add the metadata of "
    "ostraka.v1.Sessions, and on a stream also a positive number to each commit; nothing was done",
)


class DefaultKeyspace(ServedKeyspace):
    """The default keyspace on one node. A data node has only its catalog, and forwards the calls."""

    def __init__(
        self, member: Member, reservations: Reservations, progress_interval: Duration, limits: WatchLimits | None
    ) -> None:
        renewals = LeaseRenewals(member.host, member.group, member.request_timeout)
        super().__init__(member, "", DefaultKV(member, reservations), renewals)
        self._reservations: Final = reservations
        self._levels: Final = Levels(member)
        self._has_version = False
        self._watch: Final = Watch(self, progress_interval, limits)

    @property
    def packer(self) -> Packer:
        return self.member.packer

    def read(self, rpc: Rpc, query: Range) -> Steps[RangeDone | Failure]:
        yield ReadIndex()
        refusal = self.member.access.read_refusal(rpc.call, query.key, query.range_end)
        if refusal is not None:
            return Failure(*refusal)
        result: RangeDone | Failure = self._levels.refusal(rpc.call.head, query) or self.member.read(query)
        return result

    def execute(self, rpc: Rpc, command: Command) -> Steps[Any]:
        if isinstance(command, RegisterSession):
            return (yield Propose(command))
        return (yield from execute(rpc, command))

    def commit(self, rpc: Rpc, message: bytes) -> Result | Steps[Result]:
        parsed = etcd.CommitRequest.FromString(message)
        check_commit(parsed)
        command, number, is_streamed = commit_of(parsed), parsed.number, rpc.call.head.path == RUN
        request = request_of(rpc, command)
        if not request.client or (is_streamed and number < 1):
            raise CallRefused(NO_SESSION)
        self._require_version()
        if needs_space(command) and self.member.space.lacks_space(rpc.call, rpc.size):
            raise CallRefused(NO_SPACE)
        if is_streamed:
            request = replace(request, number=number, acked=number - 1)
        propose_write(rpc, self._reservations, command, request, CommitDone)
        return None

    def reserve(self, rpc: Rpc, request: etcd.ReserveRequest, command: ReserveKeys) -> Steps[Result]:
        self._require_version()
        done = yield from execute(rpc, command)
        if isinstance(done, Failure):
            return done
        yield Wait(partial(self._reservations.when_granted, command.id), has_timeout=False)
        member = self.member  # During the wait, the user may have lost permissions, or a mirror may have begun.
        keys = [key for key in granted_keys(command) if member.access.read_refusal(rpc.call, key) is None]
        revision, rows = member.read(ReadCurrent([] if self._levels.may_refuse else keys))
        return reserve_response(member.packer, revision, pairs=[decode_pair(row) for row in rows if row is not None])

    def _require_version(self) -> None:
        """Refuse at once, with an error that clients retry. After a wait here, they could not know the outcome."""
        if not self._has_version:
            self._has_version = self.member.read(HasTransactions())
            if not self._has_version:
                raise CallRefused(NO_TRANSACTIONS_YET, error="NotExecuted")

    def lacks_space(self, rpc: Rpc, size: int) -> bool:
        return self.member.space.lacks_space(rpc.call, size)

    def table_of(self, key: bytes) -> TableView | None:
        return self.member.group.table

    @property
    def watch(self) -> Watch:
        return self._watch

    def waiter(self, rpc: Rpc, arguments: tuple[Any, ...]) -> LockWaiter:
        return LockWaiter(*arguments)

    def observer(self, election: Election, rpc: Rpc) -> Observer:
        return Observer(election, rpc)

    def leases(self, rpc: Rpc) -> Steps[LeaseList | Failure]:
        yield ReadIndex()
        listed: LeaseList = self.member.read(ListLeases())
        refusal = self.member.access.leases_refusal(rpc.call, listed.ids) if self.member.access.enabled else None
        return listed if refusal is None else Failure(*refusal)

    def history(self) -> LocalHistory | None:
        member, group = self.member, self.member.group
        status, mirror = member.query(ReadStatus()), member.query(ReadMirror())
        if status is None or mirror is None or member.id not in group.meta.members.everyone():
            return None
        if mirror.phase in CLOSED:  # A mirror compacts only when its source does.
            return None
        leads = group.role == "leader" or self._needs_consent()
        return LocalHistory(status.revision, max(status.compact_revision, 0), group if leads else None)

    def _needs_consent(self) -> bool:
        status = self.member.query(ReadStatus())
        return status is not None and Feature.CONSENT.is_on(status.cluster_version, self.member.group.byzantine)

    def time_map_replica(self) -> Group | None:
        return next(iter(self.replicas()), None)

    def auto_compact(self, revision: int, done: Done) -> None:
        wrap = ForServer if self._needs_consent() else self.member.access.for_server
        self.member.group.propose(Request(encode(wrap(Compact(revision)))), done)

    def find_time(self, rpc: Rpc, time: int) -> Steps[TimeFound]:
        yield ReadIndex()
        return time_map.find(self.member.read(time_map.ReadTimeMarks(self.member.id)), time)

    def replicas(self) -> list[Group]:
        return [] if isinstance(self.member.group.engine, CatalogFollower) else [self.member.group]

    def can_compare(self) -> bool:
        return self.member.group.supports(Feature.CORRUPTION_CHECKS)

    def compacted(self, replica: Group) -> int:
        overview: DatabaseStatus = replica.query(ReadStatus())
        return 0 if overview.is_sweeping else overview.compact_revision

    def hash(self, rpc: Rpc, revision: int | None) -> Steps[KeyspaceHash]:
        yield from catch_up_briefly(rpc)
        return (yield from hash_state(rpc) if revision is None else hash_history(rpc, revision))

    def hold_history(self, rpc: Rpc, hold: int, revision: int | None) -> Steps[int]:
        yield from ()  # A snapshot of this keyspace keeps its files open instead.
        return 0

    def backup(self, rpc: Rpc, start: StartBackup) -> Steps[Callable[..., Source]]:
        if rpc.call.head.metadata.get(CONSISTENCY) == Consistency.LINEARIZABLE:
            yield from read_index_for_root(rpc)
        return start

    def refusal(self) -> Refusal | None:
        mirror = self.member.query(ReadMirror())
        return (RESTORING.code, RESTORING.message) if mirror is not None and mirror.restores else None

    def is_finished(self) -> bool:
        return self._levels.is_finished

    def is_behind(self, head: RequestHead) -> bool:
        return self.member.group.read_waiters.is_behind and (head.path == RUN or reads_local_state(head))

    def has_leader(self) -> bool:
        """A short election does not count: calls wait for its end."""
        return self.member.has_leader or self.member.group.leader != 0

    def stalled_streams(self) -> list[Call]:
        return [] if self.member.has_leader else list(self.streams)

    def lag(self) -> str:
        is_behind = any(group.read_waiters.is_behind for group in self.replicas())
        return "this member has not caught up since its start" if is_behind else ""

    def confirm(self, done: Callable[[str], None], whole: bool = False) -> None:
        if self.member.group.leader:
            self.member.group.read_index(lambda error: done("" if error is None else self.member.refusal(error)[1]))
        else:
            done(NO_LEADER[1])

    def status(self, rpc: Rpc) -> Steps[KeyspaceStatus]:
        yield from catch_up_briefly(rpc)
        member = self.member
        revision, log, size = member.read(ReadStatus()).revision, member.group.status(), member.space.reported_size()
        in_use = min(size, member.space.size_in_use()) if member.space.quota or size > _SMALL_STATE_BYTES else size
        errors = [f"ostraka: {self.lag()}, so its revision may be too low"] if self.lag() else []
        return KeyspaceStatus(
            revision, log.leader, log.commit, member.group.applied, size, in_use, member.space.capacity(), errors
        )

    def members(self, rpc: Rpc, linearizable: bool) -> Steps[list[MemberInfo] | None]:
        if linearizable:
            yield ReadIndex()
        return known_members(self.member)
