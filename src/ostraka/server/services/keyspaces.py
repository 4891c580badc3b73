"""Ostraka's Keyspaces service: creates, deletes, lists and describes sharded keyspaces, and changes their ranges."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.database.alarms import AlarmKind
from ostraka.database.commands import (
    VERSION_11,
    VERSION_12,
    CreateKeyspace,
    DatabaseStatus,
    DeleteKeyspace,
    Done,
    Failure,
    Keyspace,
    KeyspaceCreated,
    ListKeyspaces,
    ReadStatus,
    encode,
)
from ostraka.database.error_messages import CORRUPT, NO_KEYSPACE_CHANGES_YET, NO_KEYSPACES_WITH_PBFT, NO_KEYSPACES_YET
from ostraka.errors import OstrakaError, Refused
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.requests import Request
from ostraka.server.auth.access import refusal_of
from ostraka.server.rpc.calls import (
    PendingCall,
    Tally,
    answer,
    finish,
    linearizable_handler,
    parse_request,
    refuse,
    when_available,
)
from ostraka.server.rpc.keyspace_calls import OPENING, OPENING_CHECK_INTERVAL, ShardedCall, find_keyspace
from ostraka.server.rpc.member import Member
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
)
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import Work
from ostraka.translation.refusals import SERVER_STOPPED, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router, ServerCall, UnaryHandler

if TYPE_CHECKING:
    from ostraka.node.keyspaces.sharded import OpenKeyspace

MakeWork = Callable[[Coordinator, Any], Work[Any]]
"""Makes the work of a call from its parsed request."""

PackResult = Callable[["OpenKeyspace", Packer, Any], bytes]
"""Packs the response from the result of the work."""

_SERVICE: Final = "/ostraka.v1.Keyspaces"
DEFAULT_DATA_GROUPS: Final = 2  # Number of data groups of a new keyspace, if the request has none.
MAX_LISTED: Final = 100  # Maximum number of transactions in the description of a group.
NOT_SHARDED: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: only sharded keyspaces can be created: set the field sharded; the only other one is the default "
    "keyspace, which each cluster has; nothing was done",
)


class Keyspaces:
    """The Keyspaces service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._create: Final = member.tally(f"{_SERVICE}/Create")
        self._delete: Final = member.tally(f"{_SERVICE}/Delete")
        self._list: Final = member.tally(f"{_SERVICE}/List")
        self._list_newest: Final = linearizable_handler(member, self._list.path, etcd.KeyspaceListRequest, self.list)

    def register(self, router: Router) -> None:
        member = self.member
        router.unary(self._create.path, when_available(member, self._is_too_early, self.create))
        router.unary(self._delete.path, self.delete)
        router.unary(self._list.path, self._serve_list)
        for name, kind, work_of, pack in (
            ("Describe", etcd.KeyspaceDescribeRequest, lambda coordinator, ask: coordinator.snapshot(), _description),
            ("Split", etcd.KeyspaceSplitRequest, _split, _changed),
            ("Merge", etcd.KeyspaceMergeRequest, _merge, _changed),
            ("Move", etcd.KeyspaceMoveRequest, _move, _changed),
            ("Raise", etcd.KeyspaceRaiseRequest, self._raise, lambda keyspace, packer, done: packer.header(done)),
        ):
            router.unary(f"{_SERVICE}/{name}", self._handler(name, kind, work_of, pack))

    def _is_too_early(self) -> bool:
        """True if a member of this cluster may not know sharded keyspaces yet."""
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        return overview is not None and overview.cluster_version < VERSION_11

    def create(self, call: ServerCall, message: bytes) -> None:
        """Create a sharded keyspace."""
        ask = parse_request(self.member, self._create, call, etcd.KeyspaceCreateRequest, message)
        if ask is None:
            return
        group = self.member.group
        if not ask.sharded:
            refuse(call, self._create, NOT_SHARDED)
        elif group.byzantine:
            refuse(call, self._create, refusal_of(NO_KEYSPACES_WITH_PBFT))
        elif self._is_too_early():
            refuse(call, self._create, refusal_of(NO_KEYSPACES_YET))
        else:
            data_groups = ask.data_groups or DEFAULT_DATA_GROUPS
            command = CreateKeyspace(ask.name, data_groups, tuple(ask.splits), group.meta.members.voters)
            group.propose(Request(encode(command)), _Create(self.member, self._create, call).answered)

    def delete(self, call: ServerCall, message: bytes) -> None:
        """Delete a sharded keyspace."""
        ask = parse_request(self.member, self._delete, call, etcd.KeyspaceDeleteRequest, message)
        if ask is None:
            return
        if self.member.group.byzantine:
            refuse(call, self._delete, refusal_of(NO_KEYSPACES_WITH_PBFT))
        elif self._is_too_early():
            refuse(call, self._delete, refusal_of(NO_KEYSPACE_CHANGES_YET))
        else:
            self.member.group.read_index(
                partial(call.attempt, _Delete(self.member, self._delete, call).begin, ask.name)
            )

    def _serve_list(self, call: ServerCall, message: bytes) -> None:
        """List the keyspaces after a read index, or at once at the level eventual."""
        if call.head.metadata.get(CONSISTENCY) != Consistency.EVENTUAL:
            self._list_newest(call, message)
            return
        ask = parse_request(self.member, self._list, call, etcd.KeyspaceListRequest, message, learner=True)
        if ask is not None:
            answer(call, self._list, self.list(call, ask))

    def list(self, call: ServerCall, ask: Any) -> bytes | Refusal:
        """List the sharded keyspaces by name."""
        known = self.member.query(ListKeyspaces())
        if known is None:
            return SERVER_STOPPED
        keyspaces = [_message(each) for each in sorted(known, key=lambda each: each.name)]
        response = etcd.KeyspaceListResponse(keyspaces=keyspaces)
        return self.member.packer.header(0) + bytes(response.SerializeToString())

    def _raise(self, coordinator: Coordinator, ask: Any) -> Work[Timestamp]:
        """Raise the revision of a keyspace, and compact its history. Returns the new revision."""
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        if overview is None or overview.cluster_version < VERSION_12:
            raise Refused("a revision can be raised only when all members are upgraded; nothing was done")
        if not 0 <= ask.revision <= MAX_RAISED_CLOCK:
            raise Refused(f"the revision must be between 0 and {MAX_RAISED_CLOCK}; nothing was done")
        raised = yield from propose(coordinator.ledger, RaiseClock(ask.revision))
        assert isinstance(raised, Outcome), "the ledger never refuses this command"
        yield from coordinator.compact(raised.timestamp)  # It fails only if this revision is compacted already.
        return raised.timestamp

    def _handler(self, name: str, kind: Any, work_of: MakeWork, pack: PackResult) -> UnaryHandler:
        """A handler for a method about one keyspace, which `kind.name` names."""
        member, tally = self.member, self.member.tally(f"{_SERVICE}/{name}")

        def handle(call: ServerCall, message: bytes) -> None:
            ask = parse_request(member, tally, call, kind, message)
            if ask is not None:
                member.group.read_index(_KeyspaceCall(member, tally, call, ask, work_of, pack).ready)

        return handle


class _Create(PendingCall):
    __slots__ = ()

    def replied(self, done: KeyspaceCreated | Failure) -> None:
        if isinstance(done, Failure):
            self.refuse(refusal_of(done))
        else:
            response = etcd.KeyspaceCreateResponse(keyspace=_message(done.keyspace))
            finish(self.call, self.tally, self.member.packer.header(0) + response.SerializeToString(), True)


class _Delete(PendingCall):
    __slots__ = ()

    def begin(self, name: str, error: OstrakaError | None) -> None:
        """Delete the keyspace that has this name after a read index."""
        member = self.member
        if self not in member.pending_calls:
            return  # The call was refused after its timeout.
        status: DatabaseStatus | None = member.query(ReadStatus())
        keyspace = find_keyspace(member, name) if error is None else member.refusal(error)
        if status is not None and status.cluster_version < VERSION_12:
            member.group.propose(Request(encode(DeleteKeyspace(name))), self.answered)
        elif status is not None and any(kind == AlarmKind.CORRUPT for kind, _ in status.alarms):
            self.answered(encode(CORRUPT), None)  # It could be closed, but not deleted.
        elif keyspace == OPENING and error is None:
            clock = member.host.clock
            clock.call_at(clock.now() + OPENING_CHECK_INTERVAL, self.call.guarded(partial(self.begin, name, None)))
        elif isinstance(keyspace, tuple):
            self.ended()
            self.refuse(keyspace)
        else:
            assert member.keyspaces is not None, "it has this keyspace"
            member.keyspaces.delete(keyspace, self._deleted)

    def _deleted(self, error: OstrakaError | None) -> None:
        self.answered(encode(Done()) if error is None else None, error)

    def replied(self, done: Done | Failure) -> None:
        if isinstance(done, Failure):
            self.refuse(refusal_of(done))
        else:
            finish(self.call, self.tally, self.member.packer.header(0), True)


class _KeyspaceCall(PendingCall):
    """A call about one keyspace, which waits until this member knows all keyspaces."""

    __slots__ = ("ask", "pack", "work_of")

    def __init__(
        self, member: Member, tally: Tally, call: ServerCall, ask: Any, work_of: MakeWork, pack: PackResult
    ) -> None:
        super().__init__(member, tally, call)
        self.ask = ask
        self.work_of = work_of
        self.pack = pack

    def read(self) -> None:
        keyspace = find_keyspace(self.member, self.ask.name)
        if isinstance(keyspace, tuple):
            self.refuse(keyspace)
        else:
            waiting = ShardedCall(self.member, self.tally, self.call, partial(self.pack, keyspace), writes=False)
            waiting.run(keyspace, self.work_of(keyspace.coordinator, self.ask))


def _split(coordinator: Coordinator, ask: Any) -> Work[RangeChanged]:
    return coordinator.change_ranges(Split(ask.key))


def _merge(coordinator: Coordinator, ask: Any) -> Work[RangeChanged]:
    return coordinator.change_ranges(Merge(ask.key))


def _move(coordinator: Coordinator, ask: Any) -> Work[RangeChanged]:
    snapshot = yield from coordinator.snapshot()
    owned = next((each for each in snapshot.ranges if each.start == ask.key), None)
    if owned is None:
        raise Refused(f"no range begins with {ask.key[:64]!r}: split the range at this key first; nothing was done")
    if ask.group not in coordinator.data:
        groups = ", ".join(map(str, coordinator.data))
        raise Refused(f"{ask.group} is no data group of this keyspace: give one of {groups}; nothing was done")
    return (yield from coordinator.change_ranges(BeginMove(owned.start, owned.epoch, ask.group)))


def _message(keyspace: Keyspace) -> Any:
    return etcd.Keyspace(name=keyspace.name, id=keyspace.number, data_groups=len(keyspace.data))


def _description(keyspace: OpenKeyspace, packer: Packer, snapshot: Snapshot) -> bytes:
    known = keyspace.keyspace
    response = etcd.KeyspaceDescribeResponse(
        keyspace=_message(known),
        groups=[
            etcd.KeyspaceGroup(
                id=each,
                ledger=each == known.ledger,
                leader=keyspace.groups[each].leader,
                transactions=[
                    etcd.KeyspaceTransaction(revision=txn.start, member=txn.node, number=txn.number)
                    for txn in (keyspace.groups[each].query(ListPrepared()) if each in known.data else ())[:MAX_LISTED]
                ],
            )
            for each in known.groups
        ],
        ranges=[
            etcd.KeyspaceRange(key=each.start, range_end=each.end, group=each.owners[-1][1], moving_to=each.moving_to)
            for each in snapshot.ranges
        ],
    )
    return packer.header(snapshot.timestamp) + bytes(response.SerializeToString())


def _changed(keyspace: OpenKeyspace, packer: Packer, done: RangeChanged) -> bytes:
    return packer.header(done.timestamp)
