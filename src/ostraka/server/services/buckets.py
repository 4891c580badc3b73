"""Ostraka's Buckets service: creates buckets, and reads and changes their values.

A member serves the values without a leader, with the buckets, users and roles that it knew last. Changes of the
buckets themselves become log entries.

Evidence: tests/server/test_buckets.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.api import etcd
from ostraka.buckets.causality import Seen
from ostraka.buckets.placement import PARTITIONS
from ostraka.buckets.requests import BucketReply, BucketRequest, Change, Changed, Found, Get, Scan, Scanned, Session
from ostraka.buckets.ring_changes import drop, join, leave
from ostraka.database.buckets import not_found, quorum_error
from ostraka.database.commands import (
    VERSION_11,
    BucketCreated,
    ChangeRing,
    Command,
    CreateBucket,
    DatabaseStatus,
    DeleteBucket,
    Failure,
    KnownBuckets,
    ListBuckets,
    Put,
    ReadStatus,
    encode,
)
from ostraka.database.error_messages import NO_BUCKETS_WITH_PBFT, NO_BUCKETS_YET
from ostraka.database.users import Caller
from ostraka.errors import Conflict, NoSpace, OstrakaError, Overloaded, Refused
from ostraka.model.buckets import Bucket, Ring, RingMember, ValueType
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.model.requests import Request
from ostraka.server.auth.access import refusal_of
from ostraka.server.auth.second_check import SecondCheck
from ostraka.server.rpc.calls import PendingCall, Tally, finish, parse_request, refuse, when_available
from ostraka.server.rpc.member import Member
from ostraka.translation.buckets import Tokens, bucket_message, operation_of, type_named, value_message
from ostraka.translation.refusals import TOO_LARGE, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router, ServerCall

_SERVICE: Final = "/ostraka.v1.Buckets"
DEFAULT_REPLICAS: Final = 3  # Number of replicas of a new bucket, if the request has none.
REQUEST_ID_BYTES: Final = 16
MAX_AGE: Final[Duration] = 1 << 61  # Older retries count as this old: 73 years.
MAX_NAME_LENGTH: Final = 255  # Maximum number of characters of a name or a failure domain in a request.
PERMISSION_PREFIX: Final = b"/buckets/"
MAX_SCANNED_KEYS: Final = 1000
"""Maximum number of keys that one scan looks at."""
OPENING_PAUSE: Final[Duration] = 10 * MILLISECOND
"""The time between two checks if a bucket that this member is opening is ready."""
MAX_STATE_WAIT: Final[Duration] = SECOND
"""The maximum wait for the newest buckets or permissions. After that, a member uses the last ones that it knew."""

_STATUS: Final[tuple[tuple[type[OstrakaError], Status], ...]] = (
    (Conflict, Status.ABORTED),
    (Refused, Status.FAILED_PRECONDITION),
    (Overloaded, Status.RESOURCE_EXHAUSTED),
)
"""The gRPC status of an error. Others have UNAVAILABLE."""

_NO_SPACE: Final = (
    Status.RESOURCE_EXHAUSTED,
    "ostraka: a member has no space left on its disk or in its quota: delete values or buckets, and return their space "
    "with `etcdctl defrag`; nothing was done",
)

MakeRequest = Callable[[Bucket, Any], BucketRequest]
"""Makes the request to the replica from a call's message. Raises Refused."""

PackReply = Callable[[Bucket, Any], bytes]
"""Packs the response, without its header."""


class Buckets:
    """The Buckets service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._sessions: Final = Tokens(member.cluster_id, "session", Session)
        self._contexts: Final = Tokens(member.cluster_id, "context", Seen)

    def register(self, router: Router) -> None:
        for name, kind, propose in (
            ("Create", etcd.BucketCreateRequest, self.create),
            ("Delete", etcd.BucketDeleteRequest, lambda ask: DeleteBucket(_short(ask.name))),
            ("ChangeRing", etcd.BucketChangeRingRequest, self.change_ring),
        ):
            handler = self._command_handler(name, kind, propose)
            router.unary(f"{_SERVICE}/{name}", when_available(self.member, self._is_too_early, handler))
        router.unary(f"{_SERVICE}/List", self.list)
        for name, kind, make, pack in (
            ("Get", etcd.BucketGetRequest, self._get, self._found),
            ("Change", etcd.BucketChangeRequest, self._change, self._found),
            ("Scan", etcd.BucketScanRequest, self._scan, self._scanned),
        ):
            router.unary(f"{_SERVICE}/{name}", self._data_handler(name, kind, make, pack))

    # The buckets and their ring.

    def _is_too_early(self) -> bool:
        """True if a member of this cluster may not know buckets yet."""
        overview: DatabaseStatus | None = self.member.query(ReadStatus())
        return overview is not None and overview.cluster_version < VERSION_11 and not self.member.group.byzantine

    def _command_handler(
        self, name: str, kind: Any, command_of: Callable[[Any], Command]
    ) -> Callable[[ServerCall, bytes], None]:
        """A handler for a method that becomes one command in the log. `command_of` may raise Refused."""
        member, tally = self.member, self.member.tally(f"{_SERVICE}/{name}")

        def handle(call: ServerCall, message: bytes) -> None:
            ask = parse_request(member, tally, call, kind, message)
            if ask is None:
                return
            if member.group.byzantine:
                refuse(call, tally, refusal_of(NO_BUCKETS_WITH_PBFT))
            elif self._is_too_early():
                refuse(call, tally, refusal_of(NO_BUCKETS_YET))
            else:
                member.group.read_index(_CommandCall(member, tally, call, partial(command_of, ask)).ready)

        return handle

    def create(self, ask: Any) -> Command:
        """The command that creates a bucket. Quorums that are missing in the request are majorities."""
        voters = self.member.group.meta.members.voters
        replicas = ask.replicas or min(DEFAULT_REPLICAS, len(voters))
        write = ask.write or replicas // 2 + 1
        quorums = replicas, ask.read or replicas // 2 + 1, write, ask.durable_write or write
        kind = type_named(ask.type) if ask.type else ValueType.MULTI_VALUE_REGISTER
        return CreateBucket(_short(ask.name), kind, *quorums, not ask.strict, voters)

    def change_ring(self, ask: Any) -> Command:
        """The command that adds a member to the ring, or removes it."""
        ring = _known(self.member).ring
        if ring is None:
            raise Refused("there are no buckets, so there is no ring: create a bucket first; nothing was done")
        in_cluster = ask.member in self.member.group.meta.members.everyone()
        present = ask.member in [each.member for each in (*ring.members, *ring.before)]
        if ask.action == etcd.BucketChangeRingRequest.JOIN and in_cluster:
            return ChangeRing(join(ring, RingMember(ask.member, _short(ask.domain))))
        if ask.action == etcd.BucketChangeRingRequest.LEAVE and present:
            return ChangeRing(leave(ring, ask.member))
        if ask.action == etcd.BucketChangeRingRequest.DROP and present:
            return ChangeRing(drop(ring, ask.member))
        what = "member of the cluster" if ask.action == etcd.BucketChangeRingRequest.JOIN else "member of the ring"
        raise Refused(f"{ask.member:x} is no {what}: see `ostraka bucket ring`; nothing was done")

    def list(self, call: ServerCall, message: bytes) -> None:
        """List the buckets and the ring: the newest state, or without a leader the last one that this member knew."""
        member, tally = self.member, self.member.tally(f"{_SERVICE}/List")
        if parse_request(member, tally, call, etcd.BucketListRequest, message, learner=True) is None:
            return
        if member.group.leader:
            waiting, clock = _ListCall(member, tally, call, self._list), member.host.clock
            member.group.read_index(call.guarded(waiting.ready))
            # This has no effect after the answer.
            clock.call_at(clock.now() + MAX_STATE_WAIT, partial(call.attempt, waiting.ready, None))
        else:
            self._list(call, tally)

    def _list(self, call: ServerCall, tally: Tally) -> None:
        member = self.member
        known = _known(member)
        visible = [each for each in known.buckets if _is_visible(member, call, each.name)]
        response = etcd.BucketListResponse(
            buckets=[bucket_message(each) for each in sorted(visible, key=lambda each: each.name)],
            members=[] if known.ring is None else _members(known.ring),
            replica=self._replica(),
        )
        finish(call, tally, member.packer.header(0) + response.SerializeToString())

    def _replica(self) -> Any:
        status = None if self.member.buckets is None else self.member.buckets.status()
        if status is None:
            return None
        return etcd.BucketReplica(
            hints=status.hints,
            hint_bytes=status.hint_bytes,
            siblings=status.siblings,
            tombstones=status.tombstones,
            repair_lag_ms=status.repair_lag // MILLISECOND,
            unreachable=status.unreachable,
        )

    # Values.

    def _data_handler(
        self, name: str, kind: Any, make: MakeRequest, pack: PackReply
    ) -> Callable[[ServerCall, bytes], None]:
        """A handler for a method about the values of one bucket, which `kind.bucket` names."""
        member, tally = self.member, self.member.tally(f"{_SERVICE}/{name}")

        def handle(call: ServerCall, message: bytes) -> None:
            ask = parse_request(member, tally, call, kind, message, learner=True)
            if ask is None:
                return
            if member.access.enabled and _permission_error(member, name, call, ask) is not None:
                tally.started -= 1  # The second check counts the call.
                again = partial(handle, call, message)
                _PermissionCheck(member, tally, call, lambda: _permission_error(member, name, call, ask), again).begin()
            elif len(message) > member.max_request_bytes and _content_size(name, ask) > member.max_request_bytes:
                refuse(call, tally, TOO_LARGE)
            elif name == "Change" and _needs_space(ask.operation) and member.lacks_space(call, len(message)):
                refuse(call, tally, _NO_SPACE, error=NoSpace.__name__)
            else:
                _DataCall(member, tally, call, ask, make, pack).begin()

        return handle

    def _get(self, bucket: Bucket, ask: Any) -> Get:
        _check_quorum(bucket, "read", ask.read)
        return Get(bucket.number, _key(ask), ask.read, self._session(ask))

    def _change(self, bucket: Bucket, ask: Any) -> Change:
        _check_quorum(bucket, "write", ask.write)
        write = ask.write or bucket.write
        durable_write = ask.durable_write or min(bucket.durable_write, write)
        if reason := quorum_error(bucket.replicas, 1, write, durable_write):
            raise Refused(f"{reason}; nothing was done")
        if len(ask.request) not in (0, REQUEST_ID_BYTES):
            raise Refused(
                f"the field request must be a random id of {REQUEST_ID_BYTES} bytes, or empty; nothing was done"
            )
        return Change(
            bucket.number,
            _key(ask),
            operation_of(ask.operation),
            self._contexts.unpack(ask.context, bucket.number),
            write,
            durable_write,
            self._session(ask),
            ask.request,
            min(ask.age_ms * MILLISECOND, MAX_AGE),
            self._observed(bucket, ask.observed),
            ask.restores,
            ask.omit_value,
        )

    def _observed(self, bucket: Bucket, token: bytes) -> Seen | None:
        try:
            observed: Seen | None = self._contexts.unpack(token, bucket.number)
        except Refused:
            return None  # It is from a deleted bucket, or another cluster. So the client has observed nothing here.
        return observed

    def _scan(self, bucket: Bucket, ask: Any) -> Scan:
        _check_quorum(bucket, "read", ask.read)
        if ask.part >= PARTITIONS:
            raise Refused(f"a bucket has the parts 0 to {PARTITIONS - 1}, and no part {ask.part}; nothing was done")
        limit = min(ask.limit or MAX_SCANNED_KEYS, MAX_SCANNED_KEYS)
        read = ask.read
        if ask.complete and self.member.buckets is not None:
            read = self.member.buckets.backup_quorum(bucket)
        elif read == bucket.replicas and self.member.buckets is not None:
            # After the loss of a member, there may be fewer owners than replicas.
            read = self.member.buckets.owners_of(bucket)
        return Scan(bucket.number, ask.part, ask.after or None, limit, read, ask.complete, self._session(ask))

    def _session(self, ask: Any) -> Session | None:
        key, buckets = self._session_key(), self.member.buckets
        session: Session | None = self._sessions.unpack(ask.session, 0, key)
        if session is None:
            return Session() if ask.begin_session else None
        if not all(number < 1 << 32 and -PARTITIONS <= part < PARTITIONS for number, part, _ in session.seen):
            raise Refused("this session was changed: leave it empty to begin again; nothing was done")
        # Without users, all clients have the same rights. So none of them gains anything from an invented session.
        needs_check = key and self.member.access.enabled and not self._sessions.is_signed(ask.session)
        if needs_check and buckets is not None and not buckets.has_seen(session):
            raise Refused(
                "this session is older than the upgrade of the cluster, so it has no signature, and this member lacks "
                "some of its writes: leave it empty to begin again; nothing was done"
            )
        return session

    def _session_key(self) -> bytes:
        return b"" if self.member.buckets is None else self.member.buckets.session_key

    def _session_token(self, session: Session | None) -> bytes:
        return b"" if session is None else self._sessions.pack(session, 0, self._session_key())

    def _found(self, bucket: Bucket, reply: Found | Changed) -> bytes:
        # Both responses have the same fields.
        response = etcd.BucketGetResponse(
            value=value_message(bucket.type, reply.value),
            context=self._contexts.pack(reply.seen, bucket.number),
            session=self._session_token(reply.session),
        )
        return bytes(response.SerializeToString())

    def _scanned(self, bucket: Bucket, reply: Scanned) -> bytes:
        pairs = [
            etcd.BucketPair(
                key=key, value=value_message(bucket.type, value), context=self._contexts.pack(seen, bucket.number)
            )
            for key, value, seen in reply.rows
        ]
        response = etcd.BucketScanResponse(pairs=pairs, next=reply.next, session=self._session_token(reply.session))
        return bytes(response.SerializeToString())


class _ListCall(PendingCall):
    """A call that lists the buckets. It is answered also if this member can't get the newest state."""

    __slots__ = ("answer",)

    def __init__(
        self, member: Member, tally: Tally, call: ServerCall, answer: Callable[[ServerCall, Tally], None]
    ) -> None:
        super().__init__(member, tally, call)
        self.answer = answer

    def ready(self, error: OstrakaError | None) -> None:
        if not self.ended():
            self.answer(self.call, self.tally)

    def refuse(self, refusal: Refusal) -> None:
        """Answer the call after its timeout."""
        self.answer(self.call, self.tally)


class _PermissionCheck(SecondCheck):
    """The second check of a refused call. A member that is cut off decides by the permissions that it knew last."""

    __slots__ = ()

    def begin(self) -> None:
        super().begin()
        clock = self.member.host.clock
        clock.call_at(clock.now() + MAX_STATE_WAIT, self.call.guarded(self._stop_waiting))

    def _stop_waiting(self) -> None:
        if not self.member.group.leader:  # Otherwise the cluster is only slow.
            self.ready(None)  # Without effect after the answer.

    def ready(self, error: OstrakaError | None) -> None:
        if not self.ended():
            self.call.attempt(self.read)

    def timeout_refusal(self) -> Refusal:
        return self.check() or super().timeout_refusal()


class _CommandCall(PendingCall):
    """A call that changes the buckets or the ring. The command is made from a state that is recent enough."""

    __slots__ = ("before", "make")

    def __init__(self, member: Member, tally: Tally, call: ServerCall, make: Callable[[], Command]) -> None:
        super().__init__(member, tally, call)
        self.make = make
        self.before: tuple[Bucket, ...] = ()  # The buckets before a deletion.

    def read(self) -> None:
        try:
            command = self.make()
        except Refused as error:
            self.refuse((Status.INVALID_ARGUMENT, f"ostraka: {error}"))
            return
        again, buckets = _CommandCall(self.member, self.tally, self.call, self.make), self.member.buckets
        if isinstance(command, DeleteBucket):
            again.before = _known(self.member).buckets
        propose = partial(self.member.group.propose, Request(encode(command)), again.answered)
        if isinstance(command, CreateBucket) and buckets is not None:
            buckets.with_session_key(propose)
        else:
            propose()

    def replied(self, done: Any) -> None:
        if isinstance(done, Failure):
            self.refuse(refusal_of(done))
            return
        response = b""
        if isinstance(done, BucketCreated):
            response = etcd.BucketCreateResponse(bucket=bucket_message(done.bucket)).SerializeToString()
        answer = partial(finish, self.call, self.tally, self.member.packer.header(0) + response, True)
        if self.before and self.member.buckets is not None:
            self.member.buckets.announce_deletion(self.before, partial(self.call.attempt, answer))
        else:
            answer()


class _DataCall(PendingCall):
    """A call about the values of a bucket."""

    __slots__ = ("ask", "make", "pack")

    def __init__(
        self, member: Member, tally: Tally, call: ServerCall, ask: Any, make: MakeRequest, pack: PackReply
    ) -> None:
        super().__init__(member, tally, call)
        self.ask = ask
        self.make = make
        self.pack = pack

    def begin(self) -> None:
        """Pass the request to the replica. A member that does not know the bucket first asks for newer settings."""
        buckets = self.member.buckets
        bucket = None if buckets is None else buckets.get(self.ask.bucket)
        if bucket is None:
            self.member.group.read_index(self._settings_read)
        else:
            self._run(bucket)

    def _settings_read(self, error: OstrakaError | None) -> None:
        self.member.host.clock.call_soon(partial(self.call.attempt, self._look_again, error))  # After the replica.

    def _look_again(self, error: OstrakaError | None) -> None:
        buckets = self.member.buckets
        bucket = None if buckets is None else buckets.get(self.ask.bucket)
        if bucket is not None:
            self._run(bucket)
        elif self in self.member.pending_calls and self._is_opening():
            clock = self.member.host.clock
            clock.call_at(clock.now() + OPENING_PAUSE, partial(self.call.attempt, self._look_again, error))
        elif self.ended():
            return
        elif error is not None:
            name = self.ask.bucket[:80]
            self.refuse(
                (
                    Status.UNAVAILABLE,
                    f"ostraka: this member knows no bucket {name!r}, and can't reach a majority of the members to look "
                    "for it; nothing was done",
                )
            )
        else:
            self.refuse(refusal_of(not_found(self.ask.bucket)))

    def _is_opening(self) -> bool:
        """True if the bucket exists, but this member is still opening its replica, because it is the first one."""
        return any(each.name == self.ask.bucket for each in _known(self.member).buckets)

    def _run(self, bucket: Bucket) -> None:
        assert self.member.buckets is not None, "it has found the bucket"
        try:
            request = self.make(bucket, self.ask)
        except Refused as error:
            if not self.ended():
                self.refuse((Status.INVALID_ARGUMENT, f"ostraka: {error}"))
            return
        self.call.on_cancel = self.member.buckets.ask(request, partial(self.call.attempt, self._done, bucket))

    def _done(self, bucket: Bucket, reply: BucketReply | None, error: OstrakaError | None) -> None:
        if self.ended():
            return
        if error is not None:
            status = next((status for kind, status in _STATUS if isinstance(error, kind)), Status.UNAVAILABLE)
            refuse(self.call, self.tally, (status, f"ostraka: {error}"), error=type(error).__name__)
        else:
            response = self.member.packer.header(0) + self.pack(bucket, reply)
            finish(self.call, self.tally, response, isinstance(reply, Changed))

    def timeout_refusal(self) -> Refusal:
        done = "it may have been executed" if self.tally.path.endswith("/Change") else "nothing was changed"
        return Status.UNAVAILABLE, f"ostraka: the replicas have not answered in time: {done}"


def _permission_error(member: Member, method: str, call: ServerCall, ask: Any) -> Refusal | None:
    """The reason why the caller may not make this call, or None.

    The key `k` of the bucket `cart` has the permissions of the key `/buckets/cart/k` in the default keyspace.
    """
    access, (prefix, end) = member.access, _permission_range(ask.bucket)
    if method == "Scan":
        return access.read_refusal(call, prefix, end)
    if method == "Change" and ask.restores:
        return access.root_refusal(call)
    refusal = access.read_refusal(call, prefix + ask.key)  # A change returns the new value.
    return access.command_refusal(call, Put(prefix + ask.key)) if refusal is None and method == "Change" else refusal


def _permission_range(bucket: str) -> tuple[bytes, bytes]:
    path = PERMISSION_PREFIX + bucket.encode()
    return path + b"/", path + b"0"  # "0" follows "/".


def _is_visible(member: Member, call: ServerCall, bucket: str) -> bool:
    """True if the caller may read any key of this bucket."""
    access = member.access
    if not access.enabled:
        return True
    caller = access.identify(call)
    return isinstance(caller, Caller) and bool(access.state.readable_parts(caller, *_permission_range(bucket)))


def _content_size(method: str, ask: Any) -> int:
    """The size of a request without its tokens and the bucket's name. So each value can be removed, and restored."""
    if method == "Scan":
        return len(ask.after)
    size: int = len(ask.key) + (ask.operation.ByteSize() if method == "Change" else 0)
    return size


def _short(name: str) -> str:
    """A name for the log. Raises Refused."""
    if len(name) > MAX_NAME_LENGTH:
        raise Refused(f"the name {name[:80]!r} has more than {MAX_NAME_LENGTH} characters; nothing was done")
    return name


def _needs_space(operation: Any) -> bool:
    """False if a `BucketOperation` only removes something. A full member accepts it."""
    match operation.WhichOneof("operation"):
        case "delete":
            return False
        case "change_set":
            return bool(operation.change_set.add)
        case "change_map":
            return any(_needs_space(each.operation) for each in operation.change_map.update)
    return True


def _known(member: Member) -> KnownBuckets:
    known: KnownBuckets | None = member.query(ListBuckets())
    return known or KnownBuckets()


def _members(ring: Ring) -> list[Any]:
    """The `BucketMember` messages of a ring."""
    now, before = ({each.member: each for each in part} for part in (ring.members, ring.before))
    return [
        etcd.BucketMember(
            id=node,
            domain=(now.get(node) or before[node]).domain,
            leaving=node not in now,
            joining=bool(before) and node not in before,
        )
        for node in sorted({*now, *before})
    ]


def _key(ask: Any) -> bytes:
    if not ask.key:
        raise Refused("the key is empty; nothing was done")
    key: bytes = ask.key
    return key


def _check_quorum(bucket: Bucket, name: str, quorum: int) -> None:
    if quorum > bucket.replicas:
        raise Refused(
            f"the {name} quorum is {quorum}, and the bucket {bucket.name!r} has {bucket.replicas} replicas: give 1 to "
            f"{bucket.replicas}, or 0 for the bucket's own; nothing was done"
        )
