"""etcd's Maintenance service: Status, Defragment, MoveLeader, Alarm and Downgrade. Its hashes are in `hashing`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.services import BUILD
from ostraka.database.alarms import AlarmKind
from ostraka.database.commands import (
    COMMAND_VERSION,
    VERSION_11,
    Alarm,
    AlarmSet,
    DatabaseStatus,
    Failure,
    ReadStatus,
    SetAlarm,
    encode,
)
from ostraka.errors import NotLeader, OstrakaError, Overloaded, Refused, StorageError
from ostraka.model.ids import NodeId
from ostraka.model.requests import Request
from ostraka.server.process.version import (
    BUILD_NAME,
    CLUSTER_VERSION,
    PREVIOUS_VERSION,
    SERVER_VERSION,
    STORAGE_VERSION,
)
from ostraka.server.rpc.calls import PendingCall, Tally, finish, local_handler, parse_request, refuse
from ostraka.server.rpc.member import Member
from ostraka.translation.refusals import SERVER_STOPPED, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import metadata_block
from ostraka.transport.http2.server import Router, ServerCall

_SMALL_STATE_BYTES: Final = 1 << 20  # Up to this size, most of it are RocksDB's own files: defragmentation is no use.
_STATUS: Final = "/etcdserverpb.Maintenance/Status"
_ALARM: Final = "/etcdserverpb.Maintenance/Alarm"
_DOWNGRADE: Final = "/etcdserverpb.Maintenance/Downgrade"
_DEFRAGMENT: Final = "/etcdserverpb.Maintenance/Defragment"
_MOVE_LEADER: Final = "/etcdserverpb.Maintenance/MoveLeader"
_NOT_LEADER: Final = (Status.FAILED_PRECONDITION, "etcdserver: not leader")
_BAD_TRANSFEREE: Final = (Status.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
NO_CHOICE: Final = (
    Status.FAILED_PRECONDITION,
    "ostraka: PBFT has no leadership transfer: the members replace a primary only when it fails",
)
_TOO_LONG: Final = (Status.UNAVAILABLE, "etcdserver: request timed out, leader transfer took too long")
_NO_ALARMS_WITH_PBFT: Final = (
    Status.UNIMPLEMENTED,
    "ostraka: clients can't raise alarms in PBFT clusters, since their members can't agree on a newer command version "
    "yet; nothing was done",
)
_NO_ALARMS_YET: Final = (
    Status.FAILED_PRECONDITION,
    "ostraka: clients can raise alarms as soon as all members run the newest version of Ostraka; nothing was done",
)
_UNKNOWN_ALARM: Final = (Status.INVALID_ARGUMENT, "ostraka: there is no alarm of this kind; nothing was done")
_WRONG_VERSION_FORMAT: Final = (
    Status.INVALID_ARGUMENT,
    "etcdserver: wrong downgrade target version format",
)
_INVALID_TARGET: Final = (Status.INVALID_ARGUMENT, "etcdserver: invalid downgrade target version")
_NO_DOWNGRADE: Final = (Status.FAILED_PRECONDITION, "etcdserver: no inflight downgrade job")
_NO_WAY_BACK: Final = (
    Status.FAILED_PRECONDITION,
    "ostraka: all members run the newest version, and have begun to use formats that older versions can't read; to go "
    "back, copy the data to a cluster of the older version, for example with `etcdctl make-mirror`; nothing was done",
)
_VERSION: Final = re.compile(r"\d+\.\d+(\.\d+)?")


class Maintenance:
    """The Maintenance service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._move_leader: Final = member.tally(_MOVE_LEADER)
        self._status: Final = local_handler(member, _STATUS, etcd.StatusRequest, self.status, learner=True)

    def register(self, router: Router) -> None:
        router.unary(_STATUS, self._status_with_build)
        router.unary(_MOVE_LEADER, self.move_leader)
        router.unary(_ALARM, self.alarm)
        router.unary(_DEFRAGMENT, self.defragment)
        router.unary(_DOWNGRADE, local_handler(self.member, _DOWNGRADE, etcd.DowngradeRequest, self.downgrade))

    def _status_with_build(self, call: ServerCall, message: bytes) -> None:
        """Answer with the status. etcd's reply has no field for the build, so the trailers name it."""
        call.reply_trailers = lambda: metadata_block([(BUILD, BUILD_NAME)])
        self._status(call, message)

    def status(self, ask: Any) -> bytes | Refusal:
        """The status of this member, leader or not."""
        member = self.member
        overview: DatabaseStatus | None = member.query(ReadStatus())
        if overview is None:
            return SERVER_STOPPED
        status = member.group.status()
        size = member.reported_size()
        errors = [  # As in etcd, an unknown member is omitted.
            f"memberID:{each} alarm:{AlarmKind(kind).name} " if each else f"alarm:{AlarmKind(kind).name} "
            for kind, each in overview.alarms
        ]
        if not status.leader:
            errors.append("etcdserver: no leader")
        response = etcd.StatusResponse(
            version=SERVER_VERSION,
            dbSize=size,
            dbSizeInUse=min(size, member.size_in_use()) if member.quota or size > _SMALL_STATE_BYTES else size,
            leader=status.leader,
            raftIndex=status.commit,
            raftTerm=self.member.term,
            raftAppliedIndex=member.group.applied,
            errors=errors,
            isLearner=member.id in status.members.learners,
            storageVersion=STORAGE_VERSION,
            dbSizeQuota=member.capacity(),
            downgradeInfo=etcd.DowngradeInfo(),
        )
        return member.packer.header(overview.revision) + bytes(response.SerializeToString())

    def move_leader(self, call: ServerCall, message: bytes) -> None:
        """Transfer leadership to another voter. Only the leader accepts this call."""
        member, tally = self.member, self._move_leader
        ask = parse_request(member, tally, call, etcd.MoveLeaderRequest, message)
        if ask is None:
            return
        if member.group.byzantine:
            refuse(call, tally, NO_CHOICE)
        elif member.group.role != "leader":
            refuse(call, tally, _NOT_LEADER)
        elif ask.targetID not in member.group.meta.members.voters:
            refuse(call, tally, _BAD_TRANSFEREE)
        else:
            _LeadershipTransfer(member, tally, call, ask.targetID).begin()

    def alarm(self, call: ServerCall, message: bytes) -> None:
        """List, raise or clear alarms.

        A member without disk space raises its alarm again after it was cleared.
        """
        member, tally = self.member, self.member.tally(_ALARM)
        ask = parse_request(member, tally, call, etcd.AlarmRequest, message)
        if ask is None:
            return
        overview: DatabaseStatus | None = member.query(ReadStatus())
        if overview is None:
            refuse(call, tally, SERVER_STOPPED)
            return
        header, alarm = member.packer.header(overview.revision), (ask.alarm, ask.memberID)
        raises = ask.action == etcd.AlarmRequest.ACTIVATE
        if ask.action == etcd.AlarmRequest.GET:
            # A client whose put was just refused finds the alarm, even if that is not committed yet.
            raised = sorted({*overview.alarms, *[(AlarmKind.NOSPACE, each) for each in member.full_members]})
            finish(call, tally, header + _alarms([each for each in raised if ask.alarm in (0, each[0])]))
        elif ask.action not in etcd.AlarmRequest.AlarmAction.values() or ask.alarm not in {0, *AlarmKind}:
            refuse(call, tally, _UNKNOWN_ALARM)
        elif not ask.alarm:
            finish(call, tally, header)  # As in etcd.
        elif overview.cluster_version >= VERSION_11:
            changing = _AlarmCall(member, tally, call, alarm, raises)
            member.group.propose(Request(encode(SetAlarm(ask.memberID, ask.alarm, raises))), changing.answered)
        elif raises:
            refuse(call, tally, _NO_ALARMS_WITH_PBFT if member.group.byzantine else _NO_ALARMS_YET)
        elif alarm in overview.alarms:
            changing = _AlarmCall(member, tally, call, alarm, raises)
            member.group.propose(Request(encode(Alarm(ask.memberID, False))), changing.answered)
        else:
            finish(call, tally, header)

    def downgrade(self, ask: Any) -> bytes | Refusal:
        """Check if the members can be downgraded to the previous version. ENABLE has no further effect.

        A downgrade is possible until all members have the new version, and needs no preparation: see
        docs/upgrades.md.
        """
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        if overview is None:
            return SERVER_STOPPED
        if ask.action == etcd.DowngradeRequest.CANCEL:
            return _NO_DOWNGRADE
        if not _VERSION.fullmatch(ask.version):
            return _WRONG_VERSION_FORMAT
        if ask.version.split(".")[:2] != PREVIOUS_VERSION.split(".")[:2]:
            return _INVALID_TARGET
        if overview.cluster_version >= COMMAND_VERSION:
            return _NO_WAY_BACK
        response = etcd.DowngradeResponse(version=CLUSTER_VERSION)
        return self.member.packer.header(overview.revision) + bytes(response.SerializeToString())

    def defragment(self, call: ServerCall, message: bytes) -> None:
        """Return the space of overwritten and deleted data to the disk, however long it takes.

        Unlike in etcd, the member serves meanwhile.
        """
        tally = self.member.tally(_DEFRAGMENT)
        if parse_request(self.member, tally, call, etcd.DefragmentRequest, message) is None:
            return

        def done(failure: OstrakaError | None) -> None:
            if failure is None:
                finish(call, tally, b"")
                return
            status = Status.RESOURCE_EXHAUSTED if isinstance(failure, Overloaded) else Status.INTERNAL
            refuse(call, tally, (status, f"ostraka: {failure}"))
            if isinstance(failure, StorageError):
                self.member.host.fail(failure)

        def compact() -> None:
            try:
                self.member.host.flusher.compact(call.guarded(done))
            except Overloaded as refused:
                done(refused)

        self.member.group.refresh_copies(call.guarded(compact))


class _AlarmCall(PendingCall):
    __slots__ = ("alarm", "raises")

    def __init__(self, member: Member, tally: Tally, call: ServerCall, alarm: tuple[int, NodeId], raises: bool) -> None:
        super().__init__(member, tally, call)
        self.alarm = alarm
        self.raises = raises

    def replied(self, done: Any) -> None:
        if isinstance(done, Failure):
            refuse(self.call, self.tally, (done.code, done.message))
            return
        revision, found = (done.revision, done.found) if isinstance(done, AlarmSet) else (0, True)
        changed = _alarms([self.alarm] if self.raises or found else [])
        if not self.raises:
            self.member.full_members = ()  # Accept puts at once. `DiskSpaceMonitor` sets it again if others are full.
        finish(self.call, self.tally, self.member.packer.header(revision) + changed, True)


def _alarms(alarms: Iterable[tuple[int, NodeId]]) -> bytes:
    listed = [etcd.AlarmMember(memberID=member, alarm=kind) for kind, member in alarms]
    return bytes(etcd.AlarmResponse(alarms=listed).SerializeToString())


class _LeadershipTransfer(PendingCall):
    """A call of MoveLeader. An attempt takes at most an election timeout, and is repeated until the call's timeout."""

    __slots__ = ("target",)

    def __init__(self, member: Member, tally: Tally, call: ServerCall, target: NodeId) -> None:
        super().__init__(member, tally, call)
        self.target = target

    def begin(self) -> None:
        """Transfer leadership, unless the target leads already, or the call has ended."""
        group = self.member.group
        if self not in self.member.pending_calls:
            return
        if group.leader == self.target:
            self._end(None)
        elif group.role == "leader":
            group.transfer_leadership(self.target, self.call.guarded(self._moved))
        else:
            self._end(_TOO_LONG)

    def _moved(self, error: OstrakaError | None) -> None:
        """Handle the result of an attempt. Retry if another attempt may succeed."""
        if error is None or self.member.group.leader == self.target:
            self._end(None)
        elif isinstance(error, NotLeader | Refused):
            self._end(_NOT_LEADER if isinstance(error, NotLeader) else _BAD_TRANSFEREE)
        else:
            clock = self.member.host.clock
            clock.call_at(clock.now() + self.member.request_timeout // 50, self.call.guarded(self.begin))

    def _end(self, refusal: Refusal | None) -> None:
        if self.ended():
            return
        if refusal is None:
            finish(self.call, self.tally, self.member.packer.header(0))
        else:
            refuse(self.call, self.tally, refusal)

    def timeout_refusal(self) -> Refusal:
        return _TOO_LONG
