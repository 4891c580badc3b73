"""The calls of a copier to its two clusters: the source, and the mirror."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable
from typing import Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.api.monitoring import NODES, NodeStatus
from ostraka.api.services import COPIER, MIRROR_STATUS, MIRROR_STEP
from ostraka.backup.restore import stored_pair
from ostraka.client.connections.calls import UNCOUNTED, Calls, secrets
from ostraka.client.connections.login import Tokens
from ostraka.client.connections.outcomes import error_of
from ostraka.client.kv import RANGE
from ostraka.client.watch import WATCH, EventKind, ResponseStream
from ostraka.database.commands import KeyValue, encode
from ostraka.database.mirror.actions import Action
from ostraka.database.mvcc import OPEN_END
from ostraka.errors import Compacted, NotExecuted, NotSupported, Refused, TooLarge

FIRST_KEY: Final = b"\0"
PART_BYTES: Final = 512 << 10  # Maximum size of one step, unless the mirror accepts less.
MIN_PART_BYTES: Final = 256
MAX_PAGE_KEYS: Final = 2000
PAGE_BYTES: Final = 2 << 20  # A page of keys that is smaller is followed by a longer one.
MAX_PARALLEL_CALLS: Final = 200
MAX_UNCOPIED_BYTES: Final = 256 << 20  # Maximum size of received changes that wait for the mirror.
OBJECTS: Final = "the replicated objects"
TXN: Final = "/etcdserverpb.KV/Txn"

_GRPC_OVERHEAD_BYTES: Final = 512 << 10  # A server receives messages that exceed its --max-request-bytes by this much.
_ALARM: Final = "/etcdserverpb.Maintenance/Alarm"


class Side:
    """One of the two clusters. All methods raise OstrakaError."""

    def __init__(self, calls: Calls) -> None:
        self.calls: Final = calls
        self.cluster = 0  # The id that all replies must have; 0: that of the first reply.

    def _checked(self, reply: Any) -> Any:
        found = reply.header.cluster_id
        self.cluster = self.cluster or found
        if found and found != self.cluster:
            names = ",".join(each.name for each in self.calls.endpoints.each)
            raise Refused(f"{names} leads to the cluster {found:x}, not to {self.cluster:x}: check the endpoints")
        return reply

    async def read(self, path: str, request: Any) -> Any:
        return self._checked(await self.calls.unary(path, request, writes=False))

    async def range(self, key: bytes = FIRST_KEY, timeout: float | None = None, **fields: Any) -> Any:
        metadata = [(COPIER, "1"), *(UNCOUNTED if "limit" in fields else ())]
        request = etcd.RangeRequest(key=key, **fields)
        return self._checked(await self.calls.unary(RANGE, request, timeout, writes=False, metadata=metadata))

    async def read_revision(self) -> int:
        return int((await self.range()).header.revision)

    async def _read_current(self, path: str, request: Any) -> Any:
        """A member answers this call even if it lags behind. So it must answer a linearizable read first."""
        current = set()
        while True:
            current |= {(await self.range()).header.member_id for _ in self.calls.endpoints.each}
            reply = await self.read(path, request)
            if reply.header.member_id in current:
                return reply

    async def lease_ids(self) -> set[int]:
        reply = await self._read_current("/etcdserverpb.Lease/LeaseLeases", etcd.LeaseLeasesRequest())
        return {each.ID for each in reply.leases}

    async def nodes(self) -> list[NodeStatus]:
        """The members and data nodes of an Ostraka cluster that have ever started."""
        reply = await self.calls.unary(NODES, etcd.MonitoringRequest(), writes=False)
        return [each for each in msgspec.json.decode(reply.json, type=list[NodeStatus]) if each.name]

    async def auth_version(self) -> tuple[int, bool]:
        """The auth revision, and True if a login is required. The pair rises with each change of users or roles."""
        reply = await self.read("/etcdserverpb.Auth/AuthStatus", etcd.AuthStatusRequest())
        return max(reply.authRevision, 1), reply.enabled


class Source(Side):
    """The cluster that is copied: etcd, or Ostraka."""

    _is_etcd = False  # True once it has refused one of Ostraka's own methods.

    async def is_etcd_3_5(self) -> bool:
        request = etcd.StatusRequest()
        replies = [await self.read("/etcdserverpb.Maintenance/Status", request) for _ in self.calls.endpoints.each]
        return any(each.version.startswith("3.5.") for each in replies)

    async def accepts_operations(self, count: int) -> bool:
        """True if a transaction may have this many operations."""
        read = etcd.RequestOp(request_range=etcd.RangeRequest(key=FIRST_KEY))
        return await self._accepts(TXN, etcd.TxnRequest(failure=[read] * count))

    async def has_request_limit_above(self, size: int) -> bool:
        return await self._accepts(RANGE, etcd.RangeRequest(key=bytes(size + _GRPC_OVERHEAD_BYTES)))

    async def _accepts(self, path: str, request: Any) -> bool:
        try:
            await self.read(path, request)
        except Refused:
            return False
        return True

    async def is_compacted(self, revision: int) -> bool:
        try:
            await self.range(revision=revision)
        except Compacted:
            return True
        return False

    async def ttls(self, leases: Iterable[int]) -> list[tuple[int, int]]:
        """The given leases that still exist, with their granted TTLs."""
        requests = [etcd.LeaseTimeToLiveRequest(ID=each) for each in sorted(leases)]
        found = []
        for start in range(0, len(requests), MAX_PARALLEL_CALLS):
            part = requests[start : start + MAX_PARALLEL_CALLS]
            replies = await asyncio.gather(*[self.read("/etcdserverpb.Lease/LeaseTimeToLive", each) for each in part])
            found += [(each.ID, each.grantedTTL) for each in replies if each.grantedTTL or each.TTL != -1]
        return found

    async def alarms(self, kind: str = "CORRUPT") -> set[int]:
        """The member ids of all alarms of this kind. "NONE": of any kind."""
        reply = await self.read(_ALARM, etcd.AlarmRequest(action="GET", alarm=kind))
        return {each.memberID for each in reply.alarms}

    async def set_alarm(self, member: int, raised: bool, kind: str = "CORRUPT") -> None:
        request = etcd.AlarmRequest(action="ACTIVATE" if raised else "DEACTIVATE", memberID=member, alarm=kind)
        self._checked(await self.calls.unary(_ALARM, request, repeatable=True))

    async def keyspaces_and_buckets(self) -> list[str]:
        """Descriptions of the sharded keyspaces and the buckets."""
        if self._is_etcd:
            return []
        try:
            sharded = await self.read("/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest())
        except NotSupported:
            self._is_etcd = True
            return []
        buckets = await self._read_current("/ostraka.v1.Buckets/List", etcd.BucketListRequest())
        parts = {"sharded keyspace": sharded.keyspaces, "bucket": buckets.buckets}
        return [f"{each.name} ({kind})" for kind, found in parts.items() for each in found]

    async def has_objects(self) -> bool | None:
        """True if it has replicated objects. None: it is an earlier release, so only a snapshot shows that."""
        if self._is_etcd:
            return False
        try:
            status = await self.read(MIRROR_STATUS, etcd.MirrorStatusRequest())
        except NotSupported:
            return None
        return status.has_objects if status.command_version else None

    async def not_copied(self) -> list[str]:
        """Descriptions of all data that a mirror does not copy."""
        parts = await self.keyspaces_and_buckets()
        return [*parts, OBJECTS] if await self.has_objects() else parts

    async def watch(self, after: int) -> ResponseStream:
        """Begin to receive all changes after this revision. The caller must close the stream.

        Unlike a client's watch, it ends with its connection: the next one may lead to a restored cluster.
        """
        calls = self.calls
        deadline = calls.loop.time() + calls.timeout
        token = await Tokens(calls, WATCH).next(deadline)
        endpoint = await calls.for_stream(deadline)
        stream = ResponseStream(endpoint.name, calls.loop, MAX_UNCOPIED_BYTES)
        stream.call = endpoint.stream(WATCH, stream, token)
        # It begins one revision early: etcd before 3.5.16 omits the deletions of a compacted first revision.
        # It has no fragments: etcd's work for each one is quadratic in its events, and takes minutes for small ones.
        create = etcd.WatchCreateRequest(key=FIRST_KEY, range_end=OPEN_END, start_revision=after)
        stream.call.send(etcd.WatchRequest(create_request=create).SerializeToString())
        return stream

    async def changes(self, stream: ResponseStream, after: int) -> AsyncGenerator[list[KeyValue]]:
        """The changes of a watch that come after this revision, in whole revisions.

        Raises TooLarge if a response exceeds the size of a message. etcd puts up to 1,000 revisions into one.
        """
        pairs: list[KeyValue] = []
        while (message := await stream.next()) is not None:
            response = self._checked(etcd.WatchResponse.FromString(message))
            if response.canceled:
                raise NotExecuted(f"{stream.endpoint} has ended the watch: {response.cancel_reason or 'compacted'}")
            pairs += [
                stored_pair(each.kv, each.kv.mod_revision, each.type == EventKind.DELETE)
                for each in response.events
                if each.kv.mod_revision > after
            ]
            if pairs and (len(pairs) >= MAX_PAGE_KEYS or not stream.has_messages):
                yield pairs
                pairs = []
        assert stream.outcome is not None, "the stream has ended"
        kind = TooLarge if " larger than max " in stream.outcome.message else NotExecuted
        raise kind(f"the watch has ended: {error_of(stream.endpoint, stream.outcome, writes=False)}")


class Target(Side):
    """The mirror."""

    def __init__(self, calls: Calls) -> None:
        super().__init__(calls)
        self.status: Any = etcd.MirrorStatus()  # The last one that was received.
        self.copier = 0
        self._number = 0  # The number of the next step.
        self._part_bytes = PART_BYTES
        self._sending: Final = asyncio.Lock()
        self._is_interrupted = False  # True if an action was sent, but not confirmed.

    @property
    def revision(self) -> int:
        return int(self.status.header.revision)

    async def read_status(self) -> Any:
        try:
            self.status = await self.read(MIRROR_STATUS, etcd.MirrorStatusRequest())
        except NotSupported as error:
            raise NotSupported(f"{error}: --endpoints must name the new Ostraka cluster") from None
        return self.status

    async def begin(self, action: Action) -> None:
        """Send an action as the first step of a new copier."""
        self.copier, self._number, self._is_interrupted = secrets.getrandbits(64), 0, False
        await self.send(action)

    async def send(self, action: Action) -> None:
        """Send an action, in as many steps as it needs. After an error, only `begin` continues."""
        data = memoryview(encode(action))
        # The last step executes all parts at once, which takes many seconds for a very large revision.
        last_timeout = self.calls.timeout * (1 + len(data) // PART_BYTES)
        async with self._sending:
            if self._is_interrupted:  # The mirror might take the next step for a repetition, or for another part.
                raise NotExecuted("an earlier step was not confirmed")
            self._is_interrupted = True
            while data:
                part, rest = bytes(data[: self._part_bytes]), data[self._part_bytes :]
                step = etcd.MirrorStepRequest(copier=self.copier, number=self._number, action=part, more=bool(rest))
                timeout = None if rest else last_timeout
                try:
                    self.status = self._checked(await self.calls.unary(MIRROR_STEP, step, timeout, repeatable=True))
                except TooLarge:
                    if len(part) < MIN_PART_BYTES:
                        raise
                    self._part_bytes = len(part) // 2
                else:
                    data, self._number = rest, self._number + 1
            self._is_interrupted = False

    async def pages(self) -> AsyncGenerator[tuple[bytes, bytes, Any]]:
        """All keys in pages, each at the revision of its moment: the start and end of its range, and the reply."""
        start, limit = FIRST_KEY, 1
        while True:
            try:
                page = await self.range(start, range_end=OPEN_END, limit=limit)
            except Refused:  # The values may be much larger than those of the previous page.
                if limit == 1:
                    raise
                limit = 1
                continue
            end = page.kvs[-1].key + b"\0" if page.more else OPEN_END
            yield start, end, page
            if not page.more:
                return
            start, limit = end, min(2 * limit, MAX_PAGE_KEYS) if page.ByteSize() < PAGE_BYTES else max(limit // 2, 1)
