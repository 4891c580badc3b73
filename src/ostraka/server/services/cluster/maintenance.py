"""etcd's Maintenance service: Status, Defragment, MoveLeader, Alarm and Downgrade. Its hashes are in `hashing`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final
from urllib.parse import quote

from ostraka import __version__
from ostraka.api import etcd
from ostraka.api.services import (
    BUILD,
    DATA_NODE,
    DEFRAGMENTED,
    ENGINE,
    HELD_VERSION,
    KEYSPACE_PORT,
    SILENCE_THRESHOLD,
    STORE,
    VERSION,
)
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import (
    COMMAND_VERSION,
    Alarm,
    AlarmSet,
    DatabaseStatus,
    Done,
    Failure,
    FindNode,
    ListNodes,
    NodeState,
    ReadStatus,
    SetAlarm,
)
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import ReadMirror
from ostraka.errors import NotLeader, OstrakaError, Overloaded, Refused, StorageError
from ostraka.model import refusal_texts
from ostraka.model.ids import MILLISECOND, SECOND, NodeId
from ostraka.server.basics.version import (
    BUILD_NAME,
    CLUSTER_VERSION,
    PREVIOUS_VERSION,
    SERVER_VERSION,
    STORAGE_VERSION,
)
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.catching_up import catch_up_briefly
from ostraka.server.rpc.member import AWAITS_RESTORE, Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallTimedOut, Pause, Propose, Result, Steps, Wait
from ostraka.server.tasks.disk_space import compaction_state
from ostraka.server.tasks.member_lifecycle import HOLDS_VERSION
from ostraka.translation.refusals import STALL_REASON, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import metadata_block

_CHECK_INTERVAL: Final = SECOND // 10
_SERVICE: Final = "/etcdserverpb.Maintenance"
_NOT_LEADER: Final = (Status.FAILED_PRECONDITION, refusal_texts.NOT_LEADER)
_BAD_TRANSFEREE: Final = (Status.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
NO_CHOICE: Final = (
    Status.FAILED_PRECONDITION,
    "ostraka: PBFT has no leadership transfer: the members replace a primary only when it fails",
)
_PLACED_LEADERS: Final = (
    Status.FAILED_PRECONDITION,
    "ostraka: the cluster chooses the leaders of a sharded keyspace, and a node hands them over when it stops; for the "
    "members' leader, use the default port; nothing was done",
)
_TOO_LONG: Final = (Status.UNAVAILABLE, "etcdserver: request timed out, leader transfer took too long")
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
    "back, run `ostraka backup save`, and load that backup into a new cluster of the last release; nothing was done",
)
_VERSION: Final = re.compile(r"\d+\.\d+(\.\d+)?")


PassOn = Callable[[Rpc, NodeId, bytes, tuple[str, str]], None]
"""Lets another node answer a call: see `data_nodes.forwarding`."""


class Maintenance:
    """The Maintenance service of one member."""

    def __init__(self, member: Member, pass_on: PassOn) -> None:
        self.member: Final = member
        self._pass_on: Final = pass_on

    def register(self, methods: Methods) -> None:
        methods.unary(f"{_SERVICE}/Status", self.status, ServedBy.LEARNERS)
        methods.unary(f"{_SERVICE}/MoveLeader", self.move_leader)
        methods.unary(f"{_SERVICE}/Alarm", self.alarm)
        methods.unary(f"{_SERVICE}/Defragment", self.defragment)
        methods.unary(f"{_SERVICE}/Downgrade", self.downgrade)

    def status(self, rpc: Rpc, request: etcd.StatusRequest) -> Steps[Result]:
        """Answer with the status. etcd's reply has no fields for build, engine and version: the trailers name them."""
        trailers = [(BUILD, BUILD_NAME), (ENGINE, self.member.group.engine_name), (VERSION, __version__)]
        if fallback := self.member.host.store.fallback:
            trailers.append((STORE, fallback))
        own = self.member.query(FindNode(self.member.id)) if DATA_NODE in rpc.call.metadata else None
        if own is not None and not own.is_member:
            trailers.append((DATA_NODE, quote(own.name)))
        rpc.call.reply_trailers = lambda: metadata_block(trailers)
        member, status = self.member, (yield from rpc.keyspace.status(rpc))
        overview: DatabaseStatus = member.read(ReadStatus())
        if threshold := member.host.health.silence_thresholds.get(status.leader):
            trailers.append((SILENCE_THRESHOLD, str(threshold // MILLISECOND)))
        if HOLDS_VERSION in member.host.problems:
            trailers.append((HELD_VERSION, str(max(overview.cluster_version, 1))))
        errors = [  # As in etcd, an unknown member is omitted.
            f"memberID:{node} alarm:{AlarmKind(kind).name} " if node else f"alarm:{AlarmKind(kind).name} "
            for kind, node in overview.alarms
        ]
        if (mirror := member.query(ReadMirror())) is not None and mirror.restores:
            errors.append("ostraka: the restore is incomplete")
        if member.awaits_restore:
            errors.append(f"ostraka: {AWAITS_RESTORE}")
        if member.host.health.is_stalled:
            errors.append(f"ostraka: {STALL_REASON}")
        if not status.leader:
            errors.append(refusal_texts.NO_LEADER)
        response = etcd.StatusResponse(
            version=SERVER_VERSION,
            dbSize=status.size,
            dbSizeInUse=status.size_in_use,
            leader=status.leader,
            raftIndex=status.committed,
            raftTerm=rpc.keyspace.packer.term,
            raftAppliedIndex=status.applied,
            errors=errors + status.errors,
            isLearner=member.id in member.group.status().members.learners,
            storageVersion=STORAGE_VERSION,
            dbSizeQuota=status.capacity,
            downgradeInfo=etcd.DowngradeInfo(),
        )
        return rpc.keyspace.packer.header(status.revision) + bytes(response.SerializeToString())

    def move_leader(self, rpc: Rpc, request: etcd.MoveLeaderRequest) -> Steps[Result]:
        """Transfer leadership to another voter. Only the leader accepts this call."""
        group = self.member.group
        if KEYSPACE_PORT in rpc.call.metadata:
            return _PLACED_LEADERS
        if not group.can_transfer_leadership:
            return NO_CHOICE
        if group.role != "leader":
            return _NOT_LEADER
        if request.targetID not in group.meta.members.voters:
            return _BAD_TRANSFEREE
        rpc.writes = True
        try:
            return (yield from self._transfer_leadership(request.targetID)) or self.member.packer.header(0)
        except CallTimedOut:
            return _TOO_LONG

    def _transfer_leadership(self, target: NodeId) -> Steps[Refusal | None]:
        """An attempt takes at most an election timeout, and is repeated while another one may succeed."""
        group = self.member.group
        while group.leader != target:
            if group.role != "leader":
                return _TOO_LONG
            try:
                yield Wait(partial(group.transfer_leadership, target))
                break
            except OstrakaError as error:
                if group.leader == target:
                    break
                if isinstance(error, NotLeader | Refused):
                    return _NOT_LEADER if isinstance(error, NotLeader) else _BAD_TRANSFEREE
            yield Pause(self.member.request_timeout // 50)
        return None

    def alarm(self, rpc: Rpc, request: etcd.AlarmRequest) -> Steps[Result]:
        """List, raise or clear alarms. A member without disk space raises its alarm again after it was cleared."""
        member = self.member
        if request.action == etcd.AlarmRequest.GET:
            yield from catch_up_briefly(rpc)
        overview: DatabaseStatus = member.read(ReadStatus())
        header, alarm = member.packer.header(overview.revision), (request.alarm, request.memberID)
        raises = request.action == etcd.AlarmRequest.ACTIVATE
        if request.action == etcd.AlarmRequest.GET:
            # A client whose put was just refused finds the alarm, even if that is not committed yet.
            raised = sorted({*overview.alarms, *[(AlarmKind.NOSPACE, node) for node in member.space.full_members]})
            return header + _alarms([entry for entry in raised if request.alarm in (0, entry[0])])
        if request.action not in etcd.AlarmRequest.AlarmAction.values() or request.alarm not in {0, *AlarmKind}:
            return _UNKNOWN_ALARM
        if not request.alarm:
            return header  # As in etcd.
        if overview.knows(Feature.CLIENT_ALARMS):
            done: AlarmSet | Done | Failure = yield Propose(SetAlarm(request.memberID, request.alarm, raises))
        elif raises:
            return Status.FAILED_PRECONDITION, Feature.CLIENT_ALARMS.too_early().message
        elif alarm in overview.alarms:
            done = yield Propose(Alarm(request.memberID, False))
        else:
            return header
        if isinstance(done, Failure):
            return done
        if not isinstance(done, AlarmSet):  # Accept puts at once. `DiskSpaceMonitor` does so only for a `SetAlarm`.
            member.space.note_disk(member.space.disk_headroom, ())
        revision, found = (done.revision, done.found) if isinstance(done, AlarmSet) else (0, True)
        return member.packer.header(revision) + _alarms([alarm] if raises or found else [])

    def downgrade(self, rpc: Rpc, request: etcd.DowngradeRequest) -> Result:
        """Check if the members can be downgraded to the previous version. ENABLE has no further effect.

        A downgrade is possible until all members have the new version, and needs no preparation: see
        docs/operate/upgrades.md.
        """
        overview: DatabaseStatus = self.member.read(ReadStatus())
        if request.action == etcd.DowngradeRequest.CANCEL:
            return _NO_DOWNGRADE
        if not _VERSION.fullmatch(request.version):
            return _WRONG_VERSION_FORMAT
        if request.version.split(".")[:2] != PREVIOUS_VERSION.split(".")[:2]:
            return _INVALID_TARGET
        if overview.cluster_version >= COMMAND_VERSION:
            return _NO_WAY_BACK
        response = etcd.DowngradeResponse(version=CLUSTER_VERSION)
        return self.member.packer.header(overview.revision) + bytes(response.SerializeToString())

    def defragment(self, rpc: Rpc, request: etcd.DefragmentRequest) -> Steps[Result]:
        """Return the space of overwritten and deleted data to the disk, however long it takes.

        Unlike in etcd, the member serves meanwhile. Any of a server's processes may get the call at their shared port.
        So each passes it on to one that has not had it.
        """
        yield from self._await_sweeps(rpc)
        for group in list(self.member.host.groups.values()):
            yield Wait(group.refresh_copies, has_timeout=False)
        try:
            yield Wait(self._compact_files, has_timeout=False)
        except OstrakaError as failure:
            if isinstance(failure, StorageError):
                self.member.host.fail(failure)
            status = Status.RESOURCE_EXHAUSTED if isinstance(failure, Overloaded) else Status.INTERNAL
            return status, f"ostraka: {failure}"
        while self._is_space_delayed() and not rpc.call.over:
            if (reader := self.member.store_readers.foreign) is not None:
                return Status.FAILED_PRECONDITION, f"ostraka: the node can't free space: {reader.what}: {reader.advice}"
            yield Pause(_CHECK_INTERVAL)  # Backups, snapshots and hashes end by themselves.
        done = [*rpc.call.metadata.get(DEFRAGMENTED, "").split(), f"{self.member.id:x}"]
        waiting = [process for process in self._processes() if f"{process:x}" not in done]
        if not waiting or rpc.call.over:
            return b""
        self._pass_on(rpc, waiting[0], b"", (DEFRAGMENTED, " ".join(done)))
        return None

    def _is_space_delayed(self) -> bool:
        """True while a reader of the store delays the return of the space."""
        held = self.member.host.store.held_space()
        # PBFT always has a view of its stable checkpoint, which only later entries replace. Those rows are in use.
        return held.delays_compaction and (held.refusals > 0 or not self.member.group.byzantine)

    def _await_sweeps(self, rpc: Rpc) -> Steps[None]:
        """Wait until the rows of earlier compactions are removed. A rewrite of the files would keep them.

        That needs leaders. It may take half of the caller's time, and ends at the next compaction.
        """
        host, call = self.member.host, rpc.call
        compactions = compaction_state(self.member)[0]
        while (
            compaction_state(self.member) == (compactions, True)
            and all(group.leader for group in host.groups.values())
            and not call.over
            and (call.deadline is None or host.clock.now() < (call.started + call.deadline) // 2)
        ):
            yield Pause(_CHECK_INTERVAL)

    def _processes(self) -> list[NodeId]:
        """The nodes of this server: see `data_nodes.processes`."""
        nodes = [node for node in self.member.read(ListNodes()) if node.state is not NodeState.REMOVED]
        machines = [node.machine for node in nodes if node.id == self.member.id]
        return [node.id for node in nodes if node.machine in machines]

    def _compact_files(self, done: Callable[[OstrakaError | None], None]) -> None:
        try:
            self.member.host.flusher.compact(done)
        except Overloaded as refused:
            done(refused)


def _alarms(alarms: Iterable[tuple[int, NodeId]]) -> bytes:
    listed = [etcd.AlarmMember(memberID=member, alarm=kind) for kind, member in alarms]
    return bytes(etcd.AlarmResponse(alarms=listed).SerializeToString())
