"""Ostraka's Mirror service, with which `ostraka mirror` copies another cluster into this one."""

from __future__ import annotations

from copy import copy
from typing import Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.api.services import MIRROR_STATUS, MIRROR_STEP
from ostraka.database.commands import VERSION_12, Failure, MirrorStep, ReadStatus
from ostraka.database.mirror.actions import Phase, ReadCoverage, ReadMirror
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import execute, wait_for_version
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.router import Methods
from ostraka.server.rpc.steps import ReadIndex, Result, Steps
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

NO_MIRRORS: Final[Refusal] = (
    Status.FAILED_PRECONDITION,
    "ostraka: a mirror or a restore needs Raft or Multi-Paxos, and all members must have started with this version; "
    "nothing was done",
)

_EVENTS: Final = {
    Phase.LOADING: "the cluster loads a snapshot of the cluster {:x}, as its mirror",
    Phase.FOLLOWING: "the cluster follows the cluster {:x}, as its mirror",
    Phase.SWITCHED: "the cluster accepts writes in place of the cluster {:x}",
    Phase.FINISHED: "the leases from the cluster {:x} can expire again",
    Phase.FAILED_OVER: "the cluster accepts writes after the loss of the cluster {:x}",
}


class Mirror:
    """The Mirror service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary(MIRROR_STATUS, self.status)
        methods.unary(MIRROR_STEP, self.step)

    def status(self, rpc: Rpc, ask: Any) -> Steps[Result]:
        """Read the state. Any user may, so it has no key, and names keyspaces and buckets only to root."""
        yield ReadIndex()
        access = self.member.access
        return self._pack(b"", hides_names=access.enabled and access.root_refusal(rpc.call) is not None)

    def step(self, rpc: Rpc, ask: Any) -> Steps[Result]:
        """Execute a step of a copier."""
        member = self.member
        if not ask.action:
            return Status.INVALID_ARGUMENT, "ostraka: the step has no action: use `ostraka mirror`; nothing was done"
        if not member.group.byzantine:
            yield from wait_for_version(rpc, self._is_too_early)
        if member.group.byzantine or self._is_too_early():
            return NO_MIRRORS
        before = copy(member.read(ReadMirror()))
        done = yield from execute(rpc, MirrorStep(ask.copier, ask.number, ask.action, ask.more))
        if isinstance(done, Failure):
            return done
        if (state := member.read(ReadMirror())).restores != before.restores:
            member.host.timeline.record("backup", f"the restore of a backup {'begins' if state.restores else 'ends'}")
        elif state.phase != before.phase:
            member.host.timeline.record("mirror", _EVENTS[state.phase].format(state.source))
        return self._pack(state.last_key)

    def _is_too_early(self) -> bool:
        return bool(self.member.read(ReadStatus()).cluster_version < VERSION_12)

    def _pack(self, last_key: bytes, hides_names: bool = False) -> bytes:
        overview = self.member.read(ReadStatus())
        fields = msgspec.structs.asdict(self.member.read(ReadMirror())) | {"last_key": last_key}
        del fields["stored_bytes"], fields["restores"]
        fields |= msgspec.structs.asdict(self.member.read(ReadCoverage()))
        if hides_names and fields["not_copied"]:
            fields["not_copied"] = ["data that only root may list"]
        status = etcd.MirrorStatus(
            command_version=overview.cluster_version, compact_revision=overview.compact_revision, **fields
        )
        return self.member.packer.header(overview.revision) + bytes(status.SerializeToString())
