"""Ostraka's Buckets service: creates buckets, and reads and changes their values.

A member serves the values without a leader, with the buckets, users and roles that it knew last. Changes of the
buckets themselves become log entries.

Evidence: tests/server/services/test_buckets.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec

from ostraka.api import etcd
from ostraka.buckets.causality import Seen
from ostraka.buckets.placement import PARTITIONS, Placement
from ostraka.buckets.requests import BucketRequest, Change, Changed, Found, Get, Scan, Scanned, Session
from ostraka.buckets.ring_changes import drop, join, leave
from ostraka.buckets.sessions import RECEIPTS
from ostraka.database.access.users import Caller
from ostraka.database.cluster.buckets import candidates, not_found, quorum_error
from ostraka.database.commands import (
    BucketConfigured,
    BucketCreated,
    BucketSettings,
    ChangeRing,
    Command,
    CreateBucket,
    CreateGrowingBucket,
    DeleteBucket,
    Failure,
    FindNode,
    KnownBuckets,
    ListBuckets,
    ListNodes,
    NodeState,
    Put,
    Reply,
    UpdateBucket,
)
from ostraka.database.features import Feature
from ostraka.errors import (
    Conflict,
    NoSpace,
    NotExecuted,
    OstrakaError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    StorageError,
)
from ostraka.model import refusal_texts
from ostraka.model.buckets import Bucket, Ring, RingMember, ValueType
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.model.placement import DEFAULT_REPLICAS
from ostraka.server.auth.access import refusal_of
from ostraka.server.auth.announcements import Announcements
from ostraka.server.monitoring.actors import Actor
from ostraka.server.rpc.calls import CANCELLED, Rpc
from ostraka.server.rpc.commands import read_index_for_root, wait_for_feature
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import CallRefused, CallTimedOut, Pause, Propose, ReadIndex, Result, Steps, Wait
from ostraka.translation.buckets import Tokens, bucket_message, operation_of, pack_found, type_named, value_message
from ostraka.translation.refusals import TOO_LARGE, Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall

_SERVICE: Final = "/ostraka.v1.Buckets"
REQUEST_ID_BYTES: Final = 16
MAX_AGE: Final[Duration] = 1 << 61  # Older retries count as this old: 73 years.
MAX_TTL: Final[Duration] = 1 << 61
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

_OLD_PERMISSIONS: Final[Refusal] = (
    Status.UNAVAILABLE,
    f"{refusal_texts.NOT_EXECUTED}users or roles have changed, and this node can't get them from the members: "
    "use another node",
)
_NO_SPACE: Final = (
    Status.RESOURCE_EXHAUSTED,
    "ostraka: a member has no space left on its disk or in its quota: delete values or buckets, and return their space "
    "with `etcdctl defrag`; nothing was done",
)

ValuesRequest: TypeAlias = "etcd.BucketGetRequest | etcd.BucketChangeRequest | etcd.BucketScanRequest"

MakeRequest = Callable[[Bucket, Any], BucketRequest]
"""Makes the request to the replica from a call's message. Raises Refused."""

PackReply = Callable[[Bucket, Any], bytes]
"""Packs the response, without its header."""


class Buckets:
    """The Buckets service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self._announced: Final = Announcements(member.host, member.group, member.access)
        self._sessions: Final = Tokens(member.cluster_id, "session", Session)
        self._contexts: Final = Tokens(member.cluster_id, "context", Seen)

    def register(self, methods: Methods) -> None:
        methods.unary(f"{_SERVICE}/Create", partial(self._execute, self.create))
        methods.unary(f"{_SERVICE}/Update", partial(self._execute, self.update))
        methods.unary(f"{_SERVICE}/Delete", partial(self._execute, self.delete))
        methods.unary(f"{_SERVICE}/ChangeRing", partial(self._execute, self.change_ring))
        methods.unary(f"{_SERVICE}/List", self.list, ServedBy.LEARNERS)
        for name, make, pack in (
            ("Get", self._get, self._found),
            ("Change", self._change, self._found),
            ("Scan", self._scan, self._scanned),
        ):
            methods.unary(f"{_SERVICE}/{name}", partial(self._serve_values, make, pack), ServedBy.LEARNERS)

    # The buckets and their ring.

    def _execute(self, command_of: Callable[[Any], Command], rpc: Rpc, request: Any) -> Steps[Result]:
        """Change the buckets or the ring. `command_of` sees the newest state, and may raise Refused."""
        member, buckets = self.member, self.member.buckets
        if refused := (yield from wait_for_feature(rpc, Feature.BUCKETS)):
            return refused
        if _needs_settings(request) and (refused := (yield from wait_for_feature(rpc, Feature.BUCKET_SETTINGS))):
            return refused
        yield from read_index_for_root(rpc)
        try:
            command = command_of(request)
        except Refused as error:
            return Status.INVALID_ARGUMENT, f"ostraka: {error}"
        actor = Actor(rpc)
        before = _known(member).buckets
        if isinstance(command, CreateBucket | CreateGrowingBucket):
            yield Wait(buckets.with_session_key)
        done: Reply = yield Propose(command)
        if isinstance(done, Failure):
            return done
        if isinstance(command, CreateBucket | CreateGrowingBucket):
            actor.record("keyspace", f"create the bucket {command.name}")
        elif isinstance(command, DeleteBucket):
            actor.record("keyspace", f"delete the bucket {command.name}")
            yield Wait(partial(buckets.announce_deletion, before), has_timeout=False)
        response = b""
        if isinstance(done, BucketCreated | BucketConfigured):  # The response of an update has the same fields.
            bucket = Bucket(*msgspec.structs.astuple(done.bucket))
            response = etcd.BucketCreateResponse(bucket=bucket_message(bucket)).SerializeToString()
        return member.packer.header(0) + response

    def create(self, request: etcd.BucketCreateRequest) -> Command:
        """The command that creates a bucket. Quorums that are missing in the request are majorities."""
        voters = self.member.group.meta.members.voters
        kind = type_named(request.type) if request.type else ValueType.MULTI_VALUE_REGISTER
        if self.member.group.supports(Feature.BUCKET_SETTINGS):
            settings = BucketSettings(
                request.replicas,
                request.read,
                request.write,
                request.durable_write,
                not request.strict,
                request.available,
                _ttl(request.ttl_ms),
            )
            return CreateGrowingBucket(_short(request.name), kind, settings, voters)
        replicas = request.replicas or min(DEFAULT_REPLICAS, len(candidates(self.member.read(ListNodes()), voters)))
        write = request.write or replicas // 2 + 1
        quorums = replicas, request.read or replicas // 2 + 1, write, request.durable_write or write
        return CreateBucket(_short(request.name), kind, *quorums, not request.strict, voters)

    def update(self, request: etcd.BucketUpdateRequest) -> Command:
        settings = BucketSettings(
            request.replicas,
            request.read,
            request.write,
            request.durable_write,
            not request.strict if request.HasField("strict") else None,
            request.available if request.HasField("available") else None,
            _ttl(request.ttl_ms) if request.HasField("ttl_ms") else None,
        )
        return UpdateBucket(_short(request.name), settings, self.member.buckets.agreed_time())

    def delete(self, request: etcd.BucketDeleteRequest) -> Command:
        return DeleteBucket(_short(request.name))

    def change_ring(self, request: etcd.BucketChangeRingRequest) -> Command:
        """The command that adds a member to the ring, or removes it."""
        ring = _known(self.member).ring
        if ring is None:
            raise Refused("there are no buckets, so there is no ring: create a bucket first; nothing was done")
        node = self.member.query(FindNode(request.member))
        in_cluster = node is not None and node.state is not NodeState.REMOVED
        present = request.member in [owner.member for owner in (*ring.members, *ring.before)]
        if request.action == etcd.BucketChangeRingRequest.JOIN and node is not None and in_cluster:
            if node.zone and request.domain not in ("", node.zone):
                raise Refused(f"the domain of {node.id:x} is its zone: change its --zone instead; nothing was done")
            joining = RingMember(request.member, node.zone or _short(request.domain))
            if joining in ring.members:
                raise Refused(f"{refusal_texts.RING_HAS_CHANGE}; nothing was done")
            return ChangeRing(join(ring, joining))
        is_repeated = request.action == etcd.BucketChangeRingRequest.LEAVE or request.member not in ring.holders
        if request.action != etcd.BucketChangeRingRequest.JOIN and request.member in ring.left and is_repeated:
            raise Refused(f"{refusal_texts.RING_HAS_CHANGE}; nothing was done")
        if request.action == etcd.BucketChangeRingRequest.LEAVE and present:
            return ChangeRing(leave(ring, request.member))
        if request.action == etcd.BucketChangeRingRequest.DROP and present:
            others = candidates(self.member.read(ListNodes()), self.member.group.meta.members.voters)
            return ChangeRing(drop(ring, request.member, others))
        what = "member of the cluster" if request.action == etcd.BucketChangeRingRequest.JOIN else "member of the ring"
        raise Refused(f"{request.member:x} is no {what}: see `ostraka bucket ring`; nothing was done")

    def list(self, rpc: Rpc, request: etcd.BucketListRequest) -> Steps[Result]:
        """List the buckets and the ring: the newest state, or without a leader the last one that this member knew."""
        member = self.member
        if member.group.leader:
            with suppress(CallTimedOut):
                yield Wait(partial(self._try_read_index, lambda: True))
        known = _known(member)
        visible = [bucket for bucket in known.buckets if _is_visible(member, rpc.call, bucket.name)]
        response = etcd.BucketListResponse(
            buckets=[bucket_message(bucket) for bucket in sorted(visible, key=lambda bucket: bucket.name)],
            members=[] if known.ring is None else _members(known.ring, visible),
            handing_over=known.ring is not None and bool(known.ring.before),
            replica=self._replica(),
        )
        return member.packer.header(0) + bytes(response.SerializeToString())

    def _try_read_index(self, gives_up: Callable[[], bool], done: Callable[[], None]) -> None:
        """Call `done` after a read index, even a failed one, or after `MAX_STATE_WAIT` if this member `gives_up`."""
        clock = self.member.host.clock
        self.member.group.read_index(lambda error: done())
        clock.call_at(clock.now() + MAX_STATE_WAIT, lambda: done() if gives_up() else None)

    def _replica(self) -> Any:
        status = self.member.buckets.status()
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

    def _serve_values(self, make: MakeRequest, pack: PackReply, rpc: Rpc, message: ValuesRequest) -> Steps[Result]:
        """Pass a request about the values of one bucket to the replica."""
        member, most = self.member, self.member.max_request_bytes
        if member.group.byzantine and (refused := Feature.BUCKETS.engine_refusal(byzantine=True)):
            return refused
        if message.min_owners and (too_early := (yield from wait_for_feature(rpc, Feature.BUCKET_OWNERS))):
            return too_early
        if self._announced.is_outdated:
            yield from self._update_permissions()
        if member.access.enabled and _permission_error(member, rpc.call, message) is not None:
            yield from self._check_permission_again(rpc, message)
        if member.served.default.refusal() is not None and not (
            isinstance(message, etcd.BucketChangeRequest) and message.restores
        ):
            yield ReadIndex()  # The restore may just have ended.
            if (restoring := member.served.default.refusal()) is not None:
                return restoring
        if rpc.size > most and _content_size(message) > most:
            return TOO_LARGE
        if isinstance(message, etcd.BucketChangeRequest):
            rpc.begin_write()
            if _needs_space(message.operation) and member.space.buckets_lack_space(rpc.call, rpc.size):
                raise CallRefused(_NO_SPACE, error=NoSpace.__name__)
        try:
            bucket = self._open_bucket(message.bucket)
            if bucket is None:
                bucket = yield from self._find_bucket(message.bucket)
                self._check_caller(rpc, message)
            try:
                _check_quorum(bucket, "min_owners", message.min_owners)
                request = make(bucket, message)
            except Refused as invalid:
                return Status.INVALID_ARGUMENT, f"ostraka: {invalid}"
            reply: object = yield Wait(partial(member.buckets.ask, request, requester=rpc))
        except CallTimedOut:
            done = "it may have been executed" if rpc.writes else "nothing was changed"
            return Status.UNAVAILABLE, f"ostraka: the replicas have not answered in time: {done}"
        except StorageError:
            raise
        except OstrakaError as error:
            status = next((status for kind, status in _STATUS if isinstance(error, kind)), Status.UNAVAILABLE)
            advice = _retry_advice(message) if isinstance(error, OutcomeUnknown) else ""
            raise CallRefused((status, f"ostraka: {error}{advice}"), error=type(error).__name__) from None
        if self._announced.is_outdated and not rpc.writes:  # The values may have come over a new link.
            yield from self._update_permissions()
            self._check_caller(rpc, message)
        return member.packer.header(0) + pack(bucket, reply)

    def _update_permissions(self) -> Steps[None]:
        heard = self._announced.heard
        try:
            yield ReadIndex()
        except (NotExecuted, CallTimedOut):
            raise CallRefused(_OLD_PERMISSIONS) from None
        if self._announced.heard == heard:  # If it is still higher, the members have gone back to an older state.
            self._announced.heard = self.member.access.state.version

    def _check_permission_again(self, rpc: Rpc, request: ValuesRequest) -> Steps[None]:
        """A member that is cut off decides by the permissions that it knew last. With a leader, it is only slow."""
        late: Refusal | None = None
        try:
            yield Wait(partial(self._try_read_index, lambda: not self.member.group.leader))
        except CallTimedOut as error:
            late = error.refusal
        self._check_caller(rpc, request)
        if late is not None:
            raise CallRefused(late)

    def _check_caller(self, rpc: Rpc, request: ValuesRequest) -> None:
        """After a wait, raise CallRefused if the caller lacks the permission or is gone."""
        refusal = _permission_error(self.member, rpc.call, request) if self.member.access.enabled else None
        if refusal is not None or rpc.call.over:
            raise CallRefused(refusal or CANCELLED)

    def _open_bucket(self, name: str) -> Bucket | None:
        return self.member.buckets.get(name)

    def _find_bucket(self, name: str) -> Steps[Bucket]:
        """Look for a bucket that this member does not know in the newest state."""
        missing = refusal_of(not_found(name))
        try:
            yield ReadIndex()
        except OstrakaError:
            reason = f"this member knows no bucket {name[:80]!r}, and can't reach a leader"
            missing = Status.UNAVAILABLE, f"ostraka: {reason} to look for it; nothing was done"
        yield Pause(0)  # The replica gets the new state first.
        while (bucket := self._open_bucket(name)) is None:
            if name not in [listed.name for listed in _known(self.member).buckets]:
                raise CallRefused(missing)
            yield Pause(OPENING_PAUSE)  # This member is still opening its replica for the first bucket.
        return bucket

    def _get(self, bucket: Bucket, request: etcd.BucketGetRequest) -> Get:
        _check_quorum(bucket, "read", request.read)
        return Get(bucket.number, _key(request), request.read, self._session(request), request.min_owners)

    def _change(self, bucket: Bucket, request: etcd.BucketChangeRequest) -> Change:
        _check_quorum(bucket, "write", request.write)
        write = request.write or bucket.write
        durable_write = request.durable_write or min(bucket.durable_write, write)
        if reason := quorum_error(bucket.replicas, 1, write, durable_write):
            raise Refused(f"{reason}; nothing was done")
        if len(request.request) not in (0, REQUEST_ID_BYTES):
            raise Refused(
                f"the field request must be a random id of {REQUEST_ID_BYTES} bytes, or empty; nothing was done"
            )
        return Change(
            bucket.number,
            _key(request),
            operation_of(request.operation),
            self._contexts.unpack(request.context, bucket.number),
            request.write,
            request.durable_write,
            self._session(request),
            request.request,
            min(request.age_ms * MILLISECOND, MAX_AGE),
            self._observed(bucket, request.observed),
            request.restores,
            request.omit_value,
            request.min_owners,
            bool(request.request)
            and not request.retries_have_age
            and self.member.group.supports(Feature.BUCKET_CLAIMS),
        )

    def _observed(self, bucket: Bucket, token: bytes) -> Seen | None:
        try:
            observed: Seen | None = self._contexts.unpack(token, bucket.number)
        except Refused:
            return None  # It is from a deleted bucket, or another cluster. So the client has observed nothing here.
        return observed

    def _scan(self, bucket: Bucket, request: etcd.BucketScanRequest) -> Scan:
        _check_quorum(bucket, "read", request.read)
        if request.part >= PARTITIONS:
            raise Refused(f"a bucket has the parts 0 to {PARTITIONS - 1}, and no part {request.part}; nothing was done")
        limit = min(request.limit or MAX_SCANNED_KEYS, MAX_SCANNED_KEYS)
        read = request.read
        if request.complete:
            read = self.member.buckets.backup_quorum(bucket)
        elif read == bucket.replicas:
            # After the loss of a member, there may be fewer owners than replicas.
            read = self.member.buckets.owners_of(bucket)
        return Scan(
            bucket.number,
            request.part,
            request.after or None,
            limit,
            read,
            request.complete,
            self._session(request),
            request.min_owners,
        )

    def _session(self, request: ValuesRequest) -> Session | None:
        key, buckets = self._session_key(), self.member.buckets
        session: Session | None = self._sessions.unpack(request.session, 0, key)
        if session is None:
            return Session() if request.begin_session else None
        if not all(number < 1 << 32 and ~RECEIPTS <= part <= RECEIPTS for number, part, _ in session.seen):
            raise Refused("this session was changed: leave it empty to begin again; nothing was done")
        # Without users, all clients have the same rights. So none of them gains anything from an invented session.
        needs_check = key and self.member.access.enabled and not self._sessions.is_signed(request.session)
        if needs_check and not buckets.has_seen(session):
            raise Refused(
                "this session is older than the upgrade of the cluster, so it has no signature, and this member lacks "
                "some of its writes: leave it empty to begin again; nothing was done"
            )
        return session

    def _session_key(self) -> bytes:
        return self.member.buckets.session_key

    def _session_token(self, session: Session | None) -> bytes:
        return b"" if session is None else self._sessions.pack(session, 0, self._session_key())

    def _found(self, bucket: Bucket, reply: Found | Changed) -> bytes:
        context = self._contexts.pack(reply.seen, bucket.number)
        return pack_found(bucket.type, reply.value, context, self._session_token(reply.session), reply.owners)

    def _scanned(self, bucket: Bucket, reply: Scanned) -> bytes:
        pairs = [
            etcd.BucketPair(
                key=key, value=value_message(bucket.type, value), context=self._contexts.pack(seen, bucket.number)
            )
            for key, value, seen in reply.rows
        ]
        session = self._session_token(reply.session)
        response = etcd.BucketScanResponse(pairs=pairs, next=reply.next, session=session, owners=reply.owners)
        return bytes(response.SerializeToString())


def _retry_advice(request: ValuesRequest) -> str:
    """The end of an error with an unknown outcome, for a client that may not know how to retry."""
    if not isinstance(request, etcd.BucketChangeRequest):
        return ""
    if not request.request:
        return "; this call had no id in its field request, so a retry may count twice"
    return "" if request.retries_have_age else "; in a retry, set age_ms to the milliseconds since the first attempt"


def _permission_error(member: Member, call: ServerCall, request: ValuesRequest) -> Refusal | None:
    """The reason why the caller may not make this call, or None.

    The key `k` of the bucket `cart` has the permissions of the key `/buckets/cart/k` in the default keyspace.
    """
    access, (prefix, end) = member.access, _permission_range(request.bucket)
    if isinstance(request, etcd.BucketScanRequest):
        return access.read_refusal(call, prefix, end)
    if isinstance(request, etcd.BucketChangeRequest) and request.restores:
        return access.root_refusal(call)
    refusal = access.read_refusal(call, prefix + request.key)  # A change returns the new value.
    return (
        access.command_refusal(call, Put(prefix + request.key))
        if refusal is None and isinstance(request, etcd.BucketChangeRequest)
        else refusal
    )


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


def _content_size(request: ValuesRequest) -> int:
    """The size of a request without its tokens and the bucket's name. So each value can be removed, and restored."""
    if isinstance(request, etcd.BucketScanRequest):
        return len(request.after)
    size: int = len(request.key) + (
        request.operation.ByteSize() if isinstance(request, etcd.BucketChangeRequest) else 0
    )
    return size


def _needs_settings(request: object) -> bool:
    """True if a request needs `Feature.BUCKET_SETTINGS`."""
    if isinstance(request, etcd.BucketCreateRequest):
        return bool(request.available or request.ttl_ms)
    return isinstance(request, etcd.BucketUpdateRequest)


def _ttl(milliseconds: int) -> Duration:
    if milliseconds * MILLISECOND > MAX_TTL:
        raise Refused("a TTL is at most 73 years: give 0 for keys that never expire; nothing was done")
    return milliseconds * MILLISECOND


def _short(name: str) -> str:
    """A name for the log. Raises Refused."""
    if len(name) > MAX_NAME_LENGTH:
        raise Refused(f"the name {name[:80]!r} has more than {MAX_NAME_LENGTH} characters; nothing was done")
    return name


def _needs_space(operation: etcd.BucketOperation) -> bool:
    """False if a `BucketOperation` only removes something. A full member accepts it."""
    match operation.WhichOneof("operation"):
        case "delete":
            return False
        case "change_set":
            return bool(operation.change_set.add)
        case "change_map":
            return any(_needs_space(update.operation) for update in operation.change_map.update)
    return True


def _known(member: Member) -> KnownBuckets:
    known: KnownBuckets | None = member.query(ListBuckets())
    return known or KnownBuckets()


def _members(ring: Ring, buckets: Sequence[Bucket]) -> list[Any]:
    """The `BucketMember` messages of a ring."""
    now, before = ({owner.member: owner for owner in part} for part in (ring.members, ring.before))
    placement = Placement(ring)
    sole_holders = {bucket.name: placement.sole_holders(bucket) for bucket in buckets}
    possible = {bucket.name: placement.possible_sole_holders(bucket) - sole_holders[bucket.name] for bucket in buckets}
    return [
        etcd.BucketMember(
            id=node,
            domain=(now.get(node) or before[node]).domain,
            leaving=node not in now,
            joining=bool(before) and node not in before,
            last_copies=[name for name in sorted(sole_holders) if node in sole_holders[name]],
            possible_last_copies=[name for name in sorted(possible) if node in possible[name]],
        )
        for node in sorted({*now, *before})
    ]


def _key(request: etcd.BucketGetRequest | etcd.BucketChangeRequest) -> bytes:
    if not request.key:
        raise Refused("the key is empty; nothing was done")
    key: bytes = request.key
    return key


def _check_quorum(bucket: Bucket, name: str, quorum: int) -> None:
    if quorum > bucket.replicas:
        raise Refused(
            f"the {name} quorum is {quorum}, and the bucket {bucket.name!r} has {bucket.replicas} replicas: give 1 to "
            f"{bucket.replicas}, or 0 for the bucket's own; nothing was done"
        )
