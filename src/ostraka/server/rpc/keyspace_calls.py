"""Calls on sharded keyspaces: they name their keyspace in the metadata `ostraka-keyspace`.

`Guard` passes them on to `sharded_routes`. These check the caller, find the keyspace, and call the method's handler for
sharded keyspaces. A port of a keyspace adds the metadata to all calls (`port_router`). Methods that concern the whole
cluster, such as those for members and users, ignore the metadata.

Evidence: tests/server/test_sharded_keyspaces.py.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

from ostraka.api.packing import Packer
from ostraka.api.services import KEYSPACE, METHODS
from ostraka.database.commands import Failure, ListKeyspaces
from ostraka.database.error_messages import FUTURE_REVISION
from ostraka.errors import Conflict, FutureRevision, OstrakaError, Refused
from ostraka.model.consistency import CONSISTENCY, Consistency
from ostraka.model.ids import MILLISECOND, Duration
from ostraka.server.auth.access import refusal_of
from ostraka.server.auth.second_check import SecondCheck, WaitingStream
from ostraka.server.rpc.calls import PendingCall, Tally, finish, refuse
from ostraka.server.rpc.catching_up import (
    any_behind,
    call_after_catching_up,
    stream_after_catching_up,
)
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.unimplemented import UnimplementedMethod
from ostraka.sharding.commands import ReadClock, Snapshot, Timestamp
from ostraka.sharding.permissions import PermissionsChanged
from ostraka.sharding.steps import Work
from ostraka.translation.refusals import NO_LEADER, SERVER_STOPPED, TIMED_OUT, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import Receiver, Route, Router, ServerCall, StreamHandler, UnaryHandler

if TYPE_CHECKING:
    from ostraka.node.keyspaces.sharded import OpenKeyspace

DEFAULT: Final = "default"
"""The name of the keyspace that is not sharded."""

OPENING: Final[Refusal] = NO_LEADER
"""The refusal of calls on a keyspace that was just created: this member has not opened its groups yet."""
OPENING_CHECK_INTERVAL: Final[Duration] = 20 * MILLISECOND
MAX_OPENING_CHECKS: Final = 150
"""Maximum number of checks if a keyspace is open, before a call is refused. They take three seconds."""

MAX_NAME_LENGTH: Final = 80  # Maximum number of characters of an unknown name in an error.

_NOT_SHARDED: Final = {
    "/etcdserverpb.KV/RangeStream": "sharded keyspaces don't stream ranges yet: use KV/Range with a limit",
    "/etcdserverpb.Lease/": "leases don't work with sharded keyspaces yet: use them in the default keyspace",
    "/v3lockpb.Lock/": "locks don't work with sharded keyspaces yet: use them in the default keyspace",
    "/v3electionpb.Election/": "elections don't work with sharded keyspaces yet: use them in the default keyspace",
    "/etcdserverpb.Maintenance/Hash": "sharded keyspaces have no hash yet",
    "/ostraka.v1.Sessions/": "sharded keyspaces have no sessions yet: use Transactions/Commit, which is executed at "
    "most once",
    "/ostraka.v1.Signed/": "PBFT clusters have no sharded keyspaces yet",
}
"""Methods that sharded keyspaces don't have, by the beginning of their paths, with the reason and the next step."""

METHODS_FOR_USERS: Final = frozenset(
    (
        *(f"/etcdserverpb.KV/{name}" for name in ("Range", "Put", "DeleteRange", "Txn")),
        "/etcdserverpb.Watch/Watch",
        "/ostraka.v1.Transactions/Commit",
        "/ostraka.v1.Transactions/Reserve",
        "/ostraka.v1.Transactions/Run",
    )
)
"""Methods of sharded keyspaces that need permissions for keys, which the services check. Others need the role root."""

_WATCH: Final = "/etcdserverpb.Watch/Watch"
_LOCAL_READS: Final = ("/etcdserverpb.KV/Range", "/ostraka.v1.Transactions/Run", _WATCH)
"""The methods that can answer from the local state."""
_MEMBER_LIST: Final = "/etcdserverpb.Cluster/MemberList"
_MEMBERS_ARE_ELSEWHERE: Final = (
    "ostraka: the port of a keyspace does not list members, since their client URLs lead to the default keyspace: use "
    "the default port"
)

StreamOpener = Callable[["OpenKeyspace", ServerCall], Receiver]
"""Serves a new stream on a sharded keyspace."""

ShardedHandler = Callable[["OpenKeyspace", ServerCall, bytes], None]
"""Serves a unary call on a sharded keyspace."""

_packer: Final = lru_cache(maxsize=64)(Packer)

Pack = Callable[[Packer, Any], bytes]
"""Packs the response from the result of a work."""


def sharded_routes(
    member: Member, handlers: Mapping[str, ShardedHandler], streams: Mapping[str, StreamOpener]
) -> dict[str, Route]:
    """The routes of calls that name a sharded keyspace.

    `handlers`, `streams`: the unary and the streaming methods that sharded keyspaces have.
    """
    routes = {path: Route(_ShardedMethod(member, path, handler).serve, None) for path, handler in handlers.items()}
    routes |= {path: Route(None, _ShardedStream(member, path, opener).open) for path, opener in streams.items()}
    for path in METHODS:
        reason = next((text for start, text in _NOT_SHARDED.items() if path.startswith(start)), "")
        if reason and path not in routes:
            missing = UnimplementedMethod(member, path, f"ostraka: {reason}; nothing was done")
            routes[path] = Route(missing.refuse_unary, missing.refuse)
    return routes


class _ShardedMethod:
    """A unary method of sharded keyspaces."""

    def __init__(self, member: Member, path: str, handler: ShardedHandler) -> None:
        self._member: Final = member
        self._tally: Final = member.tally(path)
        self._handler: Final = handler

    def serve(self, call: ServerCall, message: bytes, checks: int = MAX_OPENING_CHECKS) -> None:
        """Pass the call to the handler with its keyspace. A refused call is checked again after a read index."""
        found = keyspace_of(self._member, call)
        if found == OPENING and checks and not call.over:
            clock = self._member.host.clock
            later = partial(call.attempt, self.serve, call, message, checks - 1)
            clock.call_at(clock.now() + OPENING_CHECK_INTERVAL, later)
        elif isinstance(found, tuple):
            again = partial(self.serve, call, message, checks)
            SecondCheck(self._member, self._tally, call, lambda: self._refusal(call, checks > 0), again).begin()
        elif _must_catch_up(found, call):
            call_after_catching_up(self._member, call, found.groups.values(), partial(self.serve, call, message))
        else:
            self._handler(found, call, message)

    def _refusal(self, call: ServerCall, may_wait: bool) -> Refusal | None:
        found = keyspace_of(self._member, call)
        return found if isinstance(found, tuple) and not (found == OPENING and may_wait) else None


class _ShardedStream:
    """A streaming method of sharded keyspaces."""

    def __init__(self, member: Member, path: str, opener: StreamOpener) -> None:
        self._member: Final = member
        self._tally: Final = member.tally(path)
        self._opener: Final = opener

    def open(self, call: ServerCall) -> Receiver:
        """Pass the stream to the opener with its keyspace. A refused one is checked again after a read index."""
        found = keyspace_of(self._member, call)
        if not isinstance(found, tuple):
            if _must_catch_up(found, call):
                return stream_after_catching_up(self._member, call, found.groups.values(), self.open)
            return self._opener(found, call)
        waiting = WaitingStream(call, self.open)
        SecondCheck(self._member, self._tally, call, lambda: self._refusal(call), waiting.begin).begin()
        return waiting

    def _refusal(self, call: ServerCall) -> Refusal | None:
        found = keyspace_of(self._member, call)
        return found if isinstance(found, tuple) else None


def _must_catch_up(keyspace: OpenKeyspace, call: ServerCall) -> bool:
    """True if the call could show an older state of the keyspace than this member has shown before its start."""
    head = call.head
    return (
        head.path in _LOCAL_READS
        and any_behind(keyspace.groups.values())
        and (head.path == _WATCH or head.metadata.get(CONSISTENCY) != Consistency.EVENTUAL)
    )


def keyspace_of(member: Member, call: ServerCall) -> OpenKeyspace | Refusal:
    """The sharded keyspace that the call names, or the reason to refuse the call."""
    name, access = call.head.metadata[KEYSPACE], member.access
    if access.enabled:
        is_for_users = call.head.path in METHODS_FOR_USERS
        refusal = access.keyspace_refusal(call, name) if is_for_users else access.root_refusal(call)
        if refusal is not None:
            return refusal
    return find_keyspace(member, name)


def find_keyspace(member: Member, name: str) -> OpenKeyspace | Refusal:
    """The sharded keyspace with this name, or the refusal of calls that name it."""
    found = None if member.keyspaces is None else member.keyspaces.get(name)
    if found is not None:
        return found
    known = member.query(ListKeyspaces())
    if known is None:
        return SERVER_STOPPED
    if any(each.name == name for each in known):
        return OPENING
    names = ", ".join(sorted(each.name for each in known))
    shown = name[:MAX_NAME_LENGTH]
    there = f"the sharded keyspaces are {names}" if names else "there are none yet"
    return (
        Status.NOT_FOUND,
        f"ostraka: there is no sharded keyspace {shown!r}: {there}; `ostraka keyspace create NAME --sharded` creates "
        "one; nothing was done",
    )


class ShardedCall(PendingCall):
    """A call that waits for a work on a sharded keyspace."""

    __slots__ = ("pack", "writes")

    def __init__(self, member: Member, tally: Tally, call: ServerCall, pack: Pack, writes: bool) -> None:
        """`writes`: the work may change data."""
        super().__init__(member, tally, call)
        self.pack = pack
        self.writes = writes

    def run(self, keyspace: OpenKeyspace, work: Work[Any]) -> None:
        """Run the work, and answer the call with its result."""
        keyspace.run(work, partial(self.call.attempt, self._done, keyspace), self.abort)

    def _done(self, keyspace: OpenKeyspace, result: Any, error: OstrakaError | None) -> None:
        if self.ended():
            return
        if error is not None:
            refusal, reason = self._refusal_of(error), str(error)
            refuse(self.call, self.tally, refusal, "" if reason in refusal[1] else reason)
        elif isinstance(result, Failure):
            refuse(self.call, self.tally, (result.code, result.message))
        else:
            finish(self.call, self.tally, self.pack(packer_of(self.member, keyspace), result), self.writes)

    def _refusal_of(self, error: OstrakaError) -> Refusal:
        match error:
            case Conflict():
                return Status.ABORTED, f"ostraka: {error}"
            case FutureRevision():
                return refusal_of(FUTURE_REVISION)
            case Refused():
                text = str(error)
                return Status.FAILED_PRECONDITION, text if text.startswith("ostraka: ") else f"ostraka: {text}"
            case _:
                return self.member.refusal(error)

    def timeout_refusal(self) -> Refusal:
        return TIMED_OUT


class UserCall(ShardedCall):
    """A call on a sharded keyspace whose user needs permissions.

    If the user lacks one, or if users or roles change during the call, the permissions are checked again after a read
    index.
    """

    __slots__ = ("begin_work", "check", "keyspace")

    def begin(
        self, keyspace: OpenKeyspace, check: Callable[[], Refusal | None], begin_work: Callable[[int], Work[Any]]
    ) -> None:
        """Execute the call if `check` finds no reason to refuse it.

        `begin_work` creates its steps. It gets the present version of users and roles, for `sharding.permissions`.
        """
        self.keyspace, self.check, self.begin_work = keyspace, check, begin_work
        if check() is None:
            self._run()
        else:
            self._check_again()

    def _run(self) -> None:
        self.run(self.keyspace, self.begin_work(self.member.access.state.version))

    def _check_again(self) -> None:
        self.member.group.read_index(self.call.guarded(self._checked))

    def _checked(self, error: OstrakaError | None) -> None:
        if self not in self.member.pending_calls:
            return  # The call was refused after its timeout.
        refusal = self.check() if error is None else self.member.refusal(error)
        if refusal is None:
            self._run()
        else:
            self.denied(refusal)

    def denied(self, refusal: Refusal) -> None:
        """Refuse the call by the newest permissions."""
        self.ended()
        self.refuse(refusal)

    def _done(self, keyspace: OpenKeyspace, result: Any, error: OstrakaError | None) -> None:
        if isinstance(error, PermissionsChanged):
            self._check_again()
        else:
            super()._done(keyspace, result, error)


def packer_of(member: Member, keyspace: OpenKeyspace) -> Packer:
    """Packs replies with the present term of the keyspace's ledger in their headers."""
    return _packer(member.cluster_id, member.id, keyspace.groups[keyspace.keyspace.ledger].epoch)


def clock_of(keyspace: OpenKeyspace) -> Timestamp:
    """The keyspace's revision, as far as this member knows."""
    snapshot: Snapshot = keyspace.groups[keyspace.keyspace.ledger].query(ReadClock())
    return snapshot.timestamp


def port_router(member: Member, router: Router, keyspace: str) -> Router:
    """The methods of a port that belongs to a keyspace: each call gets the keyspace's name as metadata."""
    port = Router()
    port.fields, port.on_error = router.fields, router.on_error

    def add_name(call: ServerCall) -> None:
        head = call.head
        metadata = {**head.metadata, KEYSPACE: keyspace}
        call.head = RequestHead(head.path, metadata, head.encoding, head.content_length)

    def unary(serve: UnaryHandler, call: ServerCall, message: bytes) -> None:
        add_name(call)
        serve(call, message)

    def stream(serve: StreamHandler, call: ServerCall) -> Receiver:
        add_name(call)
        return serve(call)

    for path, route in router.routes.items():
        if path == _MEMBER_LIST:
            port.unary(path, UnimplementedMethod(member, path, _MEMBERS_ARE_ELSEWHERE).refuse_unary)
        elif route.unary is not None:
            port.unary(path, partial(unary, route.unary))
        elif route.stream is not None:
            port.stream(path, partial(stream, route.stream))
    return port
