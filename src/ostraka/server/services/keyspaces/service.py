"""Ostraka's Keyspaces service: creates, deletes, lists and describes sharded keyspaces, and changes their ranges."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.database.cluster.keyspaces import replicas_error
from ostraka.database.commands import (
    ConfigureKeyspace,
    CreateKeyspace,
    CreateMirrorKeyspace,
    CreatePlacedKeyspace,
    CreateUnspreadKeyspace,
    CreateUnspreadMirror,
    DatabaseStatus,
    DeleteKeyspace,
    Failure,
    Keyspace,
    KeyspaceCreated,
    ListKeyspaces,
    ListPlacements,
    ReadStatus,
    Reply,
    SetLeaderZones,
    SetReplicas,
)
from ostraka.database.error_messages import CORRUPT
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OutcomeUnknown, Refused
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.ids import GroupId
from ostraka.model.placement import DEFAULT_REPLICAS, MAX_FIRST_GROUPS, MAX_GROUPS
from ostraka.node.placement.planner import first_nodes
from ostraka.server.monitoring.actors import Actor
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import feature_refusal, read_index_for_root, wait_for_feature
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.options import OPENING, OPENING_CHECK_INTERVAL, find_keyspace
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, Coordinate, Pause, Propose, Result, Steps, Wait
from ostraka.server.services.cluster.nodes import overview_of, refusal, require_placement
from ostraka.server.services.mirror import require_mirrors
from ostraka.sharding import steps
from ostraka.sharding.commands import (
    MAX_RAISED_CLOCK,
    BeginMove,
    ListPrepared,
    Merge,
    Outcome,
    RaiseClock,
    RangeChanged,
    Snapshot,
    Split,
    Timestamp,
    TxnId,
)
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import Together, Work
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

MakeWork = Callable[[Coordinator, Any], Work[Any]]
"""Makes the work of a call from its parsed request."""

PackResult = Callable[[Rpc, Any], bytes]
"""Packs the response from the result of the work."""

_SERVICE: Final = "/ostraka.v1.Keyspaces"
DEFAULT_DATA_GROUPS: Final = 2  # Number of data groups of a new keyspace, if the request has none.
MAX_LISTED: Final = 100  # Maximum number of transactions in the description of a group.
MAX_SPLIT_KEY_BYTES: Final = 4096  # The map of all ranges is in memory, and is part of replies.
NOT_SHARDED: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: only sharded keyspaces can be created: set the field sharded; the only other one is the default "
    "keyspace, which each cluster has; nothing was done",
)
TWO_VOTERS: Final = refusal(
    "until all members are upgraded, two voters can't create a keyspace, since a simultaneous removal of one would "
    "leave it without a quorum: finish the upgrade, or add a member"
)
SPLIT_KEY_TOO_LONG: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    f"ostraka: a split key may have at most {MAX_SPLIT_KEY_BYTES} bytes: give its beginning; nothing was done",
)


class Keyspaces:
    """The Keyspaces service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary(f"{_SERVICE}/Create", self.create)
        methods.unary(f"{_SERVICE}/Delete", self.delete)
        methods.unary(f"{_SERVICE}/SetReplicas", self.set_replicas)
        methods.unary(f"{_SERVICE}/SetLeaderZones", self.set_leader_zones)
        methods.unary(f"{_SERVICE}/Configure", self.configure)
        methods.unary(
            f"{_SERVICE}/List", self.list, lambda rpc, _: ServedBy.LEARNERS if _is_eventual(rpc) else ServedBy.VOTERS
        )
        for name, work_of, pack in (
            ("Describe", _describe, _description),
            ("Split", _split, _changed),
            ("Merge", _merge, _changed),
            ("Move", _move, _changed),
            ("Raise", self._raise, lambda rpc, done: rpc.keyspace.packer.header(done)),
        ):
            methods.unary(f"{_SERVICE}/{name}", partial(self._coordinate, work_of, pack))

    def create(self, rpc: Rpc, request: etcd.KeyspaceCreateRequest) -> Steps[Result]:
        """Create a sharded keyspace."""
        if not request.sharded:
            return NOT_SHARDED
        if refused := (yield from wait_for_feature(rpc, Feature.SHARDED_KEYSPACES)):
            return refused
        if request.mirror:
            yield from require_mirrors(rpc, Feature.SHARDED_MIRRORS)
        _check_split_keys(request.splits)
        yield from read_index_for_root(rpc)
        actor = Actor(rpc)
        done: KeyspaceCreated | Failure = yield Propose(self._creation(request))
        if isinstance(done, Failure):
            return done
        actor.record("keyspace", f"create the keyspace {request.name}")
        response = etcd.KeyspaceCreateResponse(keyspace=_message(self.member, done.keyspace))
        return self.member.packer.header(0) + bytes(response.SerializeToString())

    def _creation(self, request: etcd.KeyspaceCreateRequest) -> CreateKeyspace | CreatePlacedKeyspace:
        member, groups, replicas = (
            self.member,
            request.data_groups or DEFAULT_DATA_GROUPS,
            request.replicas or DEFAULT_REPLICAS,
        )
        if not request.replicas and not member.read(ReadStatus()).knows(Feature.PLACEMENT):
            if len(member.group.meta.members.voters) == 2:
                raise CallRefused(TWO_VOTERS)
            return CreateKeyspace(request.name, groups, tuple(request.splits), member.group.meta.members.voters)
        require_placement(member)
        if refused := replicas_error(replicas):
            raise CallRefused(refused)
        nodes = first_nodes(overview_of(member), min(groups, MAX_FIRST_GROUPS), replicas)
        if len(nodes) < groups:
            reason = (
                f"the keyspace would have {groups} data groups, and there is room for {len(nodes)}, since a node has "
                f"at most {MAX_GROUPS} groups, a draining one gets none, and a keyspace begins with at most "
                f"{MAX_FIRST_GROUPS}: request fewer, as one group can hold many ranges"
            )
            raise CallRefused(refusal(reason, Status.RESOURCE_EXHAUSTED))
        kind = CreateMirrorKeyspace if request.mirror else CreatePlacedKeyspace
        if not (request.data_groups or request.splits) and member.read(ReadStatus()).knows(Feature.SPREADING_ON_DEMAND):
            kind = CreateUnspreadMirror if request.mirror else CreateUnspreadKeyspace
        return kind(request.name, tuple(request.splits), replicas, tuple(nodes))

    def set_replicas(self, rpc: Rpc, request: etcd.KeyspaceSetReplicasRequest) -> Steps[Result]:
        """Change the number of a keyspace's replicas."""
        member = self.member
        yield from read_index_for_root(rpc)
        require_placement(member)
        if reason := member.keyspaces.change_refusal():
            return Status.FAILED_PRECONDITION, f"ostraka: {reason}"
        members = member.group.meta.members
        done: Reply = yield Propose(SetReplicas(request.name, request.replicas, members.voters, members.learners))
        return done if isinstance(done, Failure) else member.packer.header(0)

    def set_leader_zones(self, rpc: Rpc, request: etcd.KeyspaceSetLeaderZonesRequest) -> Steps[Result]:
        """Name the zones that should have a keyspace's leaders."""
        if refused := (yield from wait_for_feature(rpc, Feature.LEADER_ZONES)):
            return refused
        yield from read_index_for_root(rpc)
        done: Reply = yield Propose(SetLeaderZones(request.name, tuple(request.zones)))
        return done if isinstance(done, Failure) else self.member.packer.header(0)

    def configure(self, rpc: Rpc, request: etcd.KeyspaceConfigureRequest) -> Steps[Result]:
        """Change an optional setting of a keyspace."""
        if refused := (yield from wait_for_feature(rpc, Feature.KEYSPACE_SETTINGS)):
            return refused
        yield from read_index_for_root(rpc)
        done: Reply = yield Propose(ConfigureKeyspace(request.name, request.setting, request.value))
        return done if isinstance(done, Failure) else self.member.packer.header(0)

    def delete(self, rpc: Rpc, request: etcd.KeyspaceDeleteRequest) -> Steps[Result]:
        """Delete a sharded keyspace."""
        member = self.member
        if refused := feature_refusal(member, Feature.SHARDED_KEYSPACES):
            return refused
        yield from read_index_for_root(rpc)
        actor = Actor(rpc)
        if refused_deletion := (yield from self._delete(rpc, request)):
            return refused_deletion
        actor.record("keyspace", f"delete the keyspace {request.name}")
        return member.packer.header(0)

    def _delete(self, rpc: Rpc, request: etcd.KeyspaceDeleteRequest) -> Steps[Refusal | Failure | None]:
        """Returns None if the keyspace is deleted."""
        member = self.member
        if not member.read(ReadStatus()).knows(Feature.KEYSPACE_CLOSING):
            done: Reply = yield Propose(DeleteKeyspace(request.name))
            return done if isinstance(done, Failure) else None
        while (served := find_keyspace(member, request.name)) == OPENING:
            yield Pause(OPENING_CHECK_INTERVAL)
        if member.fence.alarms:
            return CORRUPT  # It could be closed, but not deleted.
        if isinstance(served, tuple):
            return served
        keyspace = served.sharded
        if keyspace.checks.torn_groups and not request.force:
            return refusal(str(keyspace.checks.refusal()), Status.FAILED_PRECONDITION)
        overview = overview_of(member)
        ledger = overview.placements.groups.get(keyspace.keyspace.ledger)
        if ledger is not None and not overview.may_have_quorum(ledger) and not request.force:
            reason = "the keyspace's ledger has no quorum: start its nodes, or add --force if its data is lost"
            return refusal(reason, Status.UNAVAILABLE)
        rpc.writes = True
        yield Wait(partial(member.keyspaces.delete, keyspace, force=request.force))
        return None

    def list(self, rpc: Rpc, request: etcd.KeyspaceListRequest) -> Steps[Result]:
        """List the sharded keyspaces by name: after a read index, or at once at the level eventual."""
        if not _is_eventual(rpc):
            yield from read_index_for_root(rpc)
        listed = self.member.read(ListKeyspaces())
        keyspaces = [_message(self.member, keyspace) for keyspace in sorted(listed, key=lambda keyspace: keyspace.name)]
        response = etcd.KeyspaceListResponse(keyspaces=keyspaces)
        return self.member.packer.header(0) + bytes(response.SerializeToString())

    def _raise(self, coordinator: Coordinator, request: etcd.KeyspaceRaiseRequest) -> Work[Timestamp]:
        """Raise the revision of a keyspace, and compact its history. Returns the new revision."""
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        if overview is None or not overview.knows(Feature.RAISED_REVISIONS):
            raise Refused("a revision can be raised only when all members are upgraded; nothing was done")
        if not 0 <= request.revision <= MAX_RAISED_CLOCK:
            raise Refused(f"the revision must be between 0 and {MAX_RAISED_CLOCK}; nothing was done")
        raised = yield from propose(coordinator.ledger, RaiseClock(request.revision))
        if isinstance(raised, Failure):
            raise Refused(raised.message)
        assert isinstance(raised, Outcome), f"the ledger answered {raised}"
        try:
            yield from coordinator.compact(raised.timestamp)  # Its only refusal: this revision is compacted already.
        except NotExecuted as error:
            raise OutcomeUnknown("the revision is raised, but the history is not compacted: repeat the call") from error
        return raised.timestamp

    def _coordinate(self, work_of: MakeWork, pack: PackResult, rpc: Rpc, request: Any) -> Steps[Result]:
        """Run a work on the keyspace that the request names, once this member knows all keyspaces."""
        yield from read_index_for_root(rpc)
        keyspace = find_keyspace(self.member, request.name)
        if isinstance(keyspace, tuple):
            return keyspace
        rpc.keyspace = keyspace
        if pack is not _description:
            rpc.begin_write()
        done: object = yield Coordinate(work_of(rpc.sharded.coordinator, request))
        return done if isinstance(done, Failure) else pack(rpc, done)


def _is_eventual(rpc: Rpc) -> bool:
    return rpc.call.head.metadata.get(CONSISTENCY) == Consistency.EVENTUAL


def _check_split_keys(keys: Iterable[bytes]) -> None:
    if any(len(key) > MAX_SPLIT_KEY_BYTES for key in keys):
        raise CallRefused(SPLIT_KEY_TOO_LONG)


def _split(coordinator: Coordinator, request: etcd.KeyspaceSplitRequest) -> Work[RangeChanged]:
    _check_split_keys([request.key])
    return coordinator.change_ranges(Split(request.key))


def _merge(coordinator: Coordinator, request: etcd.KeyspaceMergeRequest) -> Work[RangeChanged]:
    return coordinator.change_ranges(Merge(request.key))


def _move(coordinator: Coordinator, request: etcd.KeyspaceMoveRequest) -> Work[RangeChanged]:
    snapshot = yield from coordinator.snapshot()
    owned = next((key_range for key_range in snapshot.ranges if key_range.start == request.key), None)
    if owned is None:
        raise Refused(f"no range begins with {request.key[:64]!r}: split the range at this key first; nothing was done")
    if request.group not in coordinator.data:
        groups = ", ".join(map(str, coordinator.data))
        raise Refused(f"{request.group} is no data group of this keyspace: give one of {groups}; nothing was done")
    return (yield from coordinator.change_ranges(BeginMove(owned.start, owned.epoch, request.group)))


def _message(member: Member, keyspace: Keyspace) -> etcd.Keyspace:
    message = etcd.Keyspace(name=keyspace.name, id=keyspace.number, data_groups=len(keyspace.data))
    if (settings := member.read(ListPlacements()).keyspaces.get(keyspace.number)) is not None:
        message.replicas = settings.replicas
        message.leader_zones.extend(settings.leader_zones)
        if optional := settings.optional():
            message.settings = msgspec.json.encode(optional).decode()
    return message


def _describe(coordinator: Coordinator, _: Any) -> Work[tuple[Snapshot, dict[GroupId, tuple[TxnId, ...]]]]:
    """A snapshot, and the transactions with locks in each group that answers."""
    snapshot = yield from coordinator.snapshot()
    results: list[tuple[TxnId, ...] | Exception] = yield Together(
        tuple([steps.ask(group, ListPrepared()) for group in snapshot.needed])
    )
    return snapshot, {
        group: result for group, result in zip(snapshot.needed, results, strict=True) if isinstance(result, tuple)
    }


def _description(rpc: Rpc, result: tuple[Snapshot, dict[GroupId, tuple[TxnId, ...]]]) -> bytes:
    snapshot, holders = result
    keyspace = rpc.sharded.keyspace
    response = etcd.KeyspaceDescribeResponse(
        keyspace=_message(rpc.member, keyspace),
        groups=[
            etcd.KeyspaceGroup(
                id=group,
                ledger=group == keyspace.ledger,
                leader=rpc.sharded.routes.to(group).leader if group in holders else 0,
                transactions=[
                    etcd.KeyspaceTransaction(revision=txn.start, member=txn.node, number=txn.number)
                    for txn in holders.get(group, ())[:MAX_LISTED]
                ],
            )
            for group in keyspace.groups
        ],
        ranges=[
            etcd.KeyspaceRange(
                key=key_range.start,
                range_end=key_range.end,
                group=key_range.owners[-1][1],
                moving_to=key_range.moving_to,
            )
            for key_range in snapshot.ranges
        ],
    )
    return rpc.keyspace.packer.header(snapshot.timestamp) + bytes(response.SerializeToString())


def _changed(rpc: Rpc, done: RangeChanged) -> bytes:
    return rpc.keyspace.packer.header(done.timestamp)
