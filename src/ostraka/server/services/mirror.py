"""Ostraka's Mirror service, with which `ostraka mirror` copies another cluster or keyspace into this one."""

from __future__ import annotations

from copy import copy
from typing import Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.api.services import MIRROR_STATUS, MIRROR_STEP
from ostraka.database.commands import Failure, MirrorStep, ReadStatus, Txn
from ostraka.database.error_messages import CORRUPT
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import Choice, Choose, MirrorState, Phase, ReadChoice, ReadCoverage, ReadMirror
from ostraka.database.mirror.choice import NOT_WAITING
from ostraka.database.mirror.steps import decoded
from ostraka.server.auth.access import USERS_NOT_ENABLED
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import execute, wait_for_feature, wait_for_version
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Coordinate, ReadIndex, Result, Steps
from ostraka.server.services.sharding.kv import reply_of
from ostraka.sharding import mirroring
from ostraka.sharding.commands import MirrorProgress
from ostraka.sharding.permissions import permitted, permitted_before
from ostraka.sharding.steps import Work
from ostraka.translation.refusals import NO_SPACE
from ostraka.transport.http2.errors import Status

_EVENTS: Final = {
    Phase.LOADING: "{0} loads a snapshot of the cluster {1:x}, as its mirror",
    Phase.FOLLOWING: "{0} follows the cluster {1:x}, as its mirror",
    Phase.SWITCHED: "{0} accepts writes in place of the cluster {1:x}",
    Phase.FINISHED: "the leases from the cluster {1:x} can expire again",
    Phase.FAILED_OVER: "{0} accepts writes after the loss of the cluster {1:x}",
}


class Mirror:
    """The Mirror service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary(MIRROR_STATUS, self.status)
        methods.unary(MIRROR_STEP, self.step)

    def status(self, rpc: Rpc, request: etcd.MirrorStatusRequest) -> Steps[Result]:
        """Read the state. Any user may, so it has no key, and names keyspaces and buckets only to root."""
        if rpc.keyspace.name:
            return (yield from _sharded_status(rpc))
        yield ReadIndex()
        access = self.member.access
        return self._pack(b"", hides_names=access.enabled and access.root_refusal(rpc.call) is not None)

    def step(self, rpc: Rpc, request: etcd.MirrorStepRequest) -> Steps[Result]:
        """Execute a step of a copier."""
        member = self.member
        if not request.action:
            return Status.INVALID_ARGUMENT, "ostraka: the step has no action: use `ostraka mirror`; nothing was done"
        step = MirrorStep(request.copier, request.number, request.action, request.more)
        if rpc.keyspace.name:
            return (yield from _sharded_step(rpc, step))
        yield from require_mirrors(rpc, Feature.MIRRORS)
        if not step.number and isinstance(first := decoded(step.action), Choose):
            yield from require_mirrors(rpc, Feature.FOUNDING_CHOICES)
            if first.choice is Choice.NEWEST and not member.is_bootstrapping:  # No member would follow the order.
                return NOT_WAITING
        yield from wait_for_version(rpc, self._awaits_users)
        if self._awaits_users():  # A closed mirror could not enable them.
            return USERS_NOT_ENABLED
        before = copy(member.read(ReadMirror()))
        done = yield from execute(rpc, step)
        if isinstance(done, Failure) and not (done == NOT_WAITING and self._has_begun_empty(step)):
            return done
        if (state := member.read(ReadMirror())).restores != before.restores:
            member.host.timeline.record("backup", f"the restore of a backup {'begins' if state.restores else 'ends'}")
        elif state.phase != before.phase:
            member.host.timeline.record("mirror", _EVENTS[state.phase].format("the cluster", state.source))
        return self._pack(state.last_key)

    def _has_begun_empty(self, step: MirrorStep) -> bool:
        """True if this step repeats the choice to begin without data, and no restore has followed that."""
        is_repeated = decoded(step.action) == self.member.read(ReadChoice()) == Choose(Choice.EMPTY)
        return is_repeated and not self.member.read(ReadMirror()).epoch

    def _awaits_users(self) -> bool:
        access = self.member.access
        return access.is_required and not access.enabled and not self.member.read(ReadMirror()).epoch

    def _pack(self, last_key: bytes, hides_names: bool = False) -> bytes:
        overview = self.member.read(ReadStatus())
        fields = _fields(self.member.read(ReadMirror()), last_key)
        fields |= msgspec.structs.asdict(self.member.read(ReadCoverage()))
        if hides_names and fields["not_copied"]:
            fields["not_copied"] = ["data that only root may list"]
        status = etcd.MirrorStatus(
            command_version=overview.cluster_version, compact_revision=overview.compact_revision, **fields
        )
        return self.member.packer.header(overview.revision) + bytes(status.SerializeToString())


def require_mirrors(rpc: Rpc, feature: Feature) -> Steps[None]:
    """Raise CallRefused if this cluster lacks a feature of mirrors. The status tells copiers not to try again."""
    if refused := (yield from wait_for_feature(rpc, feature)):
        raise CallRefused((Status.FAILED_PRECONDITION, refused.message))


def _sharded_status(rpc: Rpc) -> Steps[Result]:
    yield from require_mirrors(rpc, Feature.SHARDED_MIRRORS)
    ledger = rpc.sharded.keyspace.ledger
    progress = yield from reply_of(
        rpc, Txn(), lambda version: permitted(ledger, version, mirroring.read_progress(ledger))
    )
    return progress if isinstance(progress, Failure) else _pack_sharded(rpc, progress, b"")


def _sharded_step(rpc: Rpc, step: MirrorStep) -> Steps[Result]:
    rpc.check_size()
    yield from require_mirrors(rpc, Feature.SHARDED_MIRRORS)
    member, coordinator = rpc.member, rpc.sharded.coordinator
    alarm = CORRUPT if member.fence.alarms else Failure(*NO_SPACE) if rpc.keyspace.lacks_space(rpc, rpc.size) else None

    def begin(version: int) -> Work[MirrorProgress | Failure]:
        return permitted_before(coordinator.ledger, version, mirroring.execute(coordinator, step, alarm, version))

    before: MirrorProgress = yield Coordinate(mirroring.current_progress(coordinator.ledger))
    rpc.writes = True
    done: MirrorProgress | Failure = yield from reply_of(rpc, step, begin)
    if isinstance(done, Failure):
        return done
    if (state := done.state).phase != before.state.phase and not member.read(ReadMirror()).restores:
        text = _EVENTS[state.phase].format(f"the keyspace {rpc.keyspace.name}", state.source)
        member.host.timeline.record("mirror", text)
    return _pack_sharded(rpc, done, state.last_key)


def _pack_sharded(rpc: Rpc, progress: MirrorProgress, last_key: bytes) -> bytes:
    status = etcd.MirrorStatus(
        command_version=rpc.sharded.version(),
        compact_revision=progress.compact_revision,
        keyspace=rpc.keyspace.name,
        keyspace_id=rpc.sharded.keyspace.number,
        source_keyspace=progress.source_keyspace,
        source_settings=progress.source_settings,
        fences=progress.fences,
        **_fields(progress.state, last_key),
    )
    return rpc.keyspace.packer.header(progress.revision) + bytes(status.SerializeToString())


def _fields(state: MirrorState, last_key: bytes) -> dict[str, Any]:
    fields = msgspec.structs.asdict(state) | {"last_key": last_key}
    del fields["stored_bytes"], fields["restores"]
    return fields
