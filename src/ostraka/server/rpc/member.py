"""The state of a member that all its services share: the group, the identity, the limits, and the calls under way."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from ostraka.api.packing import Packer
from ostraka.database.access.users import Caller
from ostraka.database.mirror.actions import ReadMirror
from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import Duration, Epoch, Instant
from ostraka.model.machine import Query, QueryResult
from ostraka.model.requesters import GONE
from ostraka.node.basics.metrics import Histogram
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.server.auth.access import AccessControl
from ostraka.server.basics.config import ServerConfig
from ostraka.server.basics.records import Records
from ostraka.server.basics.store_readers import StoreReaders
from ostraka.server.rpc.admission.gates import Gates
from ostraka.server.rpc.backpressure import UnreadReplies
from ostraka.server.rpc.calls import MESSAGE_OVERHEAD_BYTES, MethodStats, PendingCall, Rpc, refusal_for_error
from ostraka.server.rpc.internal_errors import InternalErrors
from ostraka.server.rpc.keyspaces.copies import AwaitedCopies
from ostraka.server.rpc.keyspaces.interface import ServedKeyspaces, requires_leader
from ostraka.server.rpc.space import Space
from ostraka.server.rpc.steps import CallRefused
from ostraka.server.rpc.write_fence import WriteFence
from ostraka.translation.refusals import (
    DEPARTING,
    LOG_RECOVERY,
    NO_LEADER,
    NOT_FOR_LEARNERS,
    SERVER_STOPPED,
    STALLED,
    Refusal,
    suspended,
)
from ostraka.transport.http2.headers import RequestHead

if TYPE_CHECKING:
    from ostraka.node.buckets import Buckets
    from ostraka.node.sharding.keyspaces import Keyspaces
    from ostraka.server.audit.log import AuditLog
    from ostraka.server.rpc.keyspaces.backups import StartBackup
    from ostraka.server.services.watch.service import Watch

_DIAGNOSTIC_SERVICES: Final = "/grpc.", "/ostraka.v1.Monitoring/"
_SERVED_IF_STALLED: Final = "/grpc.", "/etcdserverpb.Maintenance/Status", "/etcdserverpb.Cluster/MemberList"
_SERVED_BEFORE_RESTORE: Final = (
    *_DIAGNOSTIC_SERVICES,
    *_SERVED_IF_STALLED,
    *("/ostraka.v1.Mirror/", "/ostraka.v1.Joining/", "/ostraka.v1.Nodes/List", "/etcdserverpb.Auth/Authenticate"),
)
AWAITS_RESTORE: Final = (
    "the cluster is empty, and first restores its backup, or is told to begin empty: see `ostraka doctor`"
)


CountRefusal = Callable[[Any, str, Refusal, Any, Caller | None], None]
"""Gets a refused request's call, path and refusal, the request, and its user if that is not the user of the call."""


class ServedBy(Enum):
    """The members that serve a call. Each value includes the earlier ones."""

    VOTERS = 0
    LEARNERS = 1
    RECOVERING = 2  # Members during log recovery.
    ALL = 3  # Members without a leader, although the call requires one.


class Member:
    """One member of the cluster, or a data node."""

    served: ServedKeyspaces  # All keyspaces. `router_of` sets it, since they need the complete member.
    is_departing = False  # True just before its removal: see `services.cluster.departure`.
    is_stopping = False  # True once `stop` was called.
    has_leader = True  # False if none was known for `leader_timeout`.

    def __init__(
        self,
        host: Host,
        group: Group,
        config: ServerConfig,
        *,
        space: Space,
        keyspaces: Keyspaces,
        buckets: Buckets,
        start_backup: StartBackup | None,
        ready: bool,
        why_unready: Callable[[], str],
        is_bootstrapping: bool,
        open_audit_log: Callable[[Member], AuditLog | None],
        call_last: Callable[[Callable[[], None]], object],
    ) -> None:
        self.host: Final = host
        self.group: Final = group
        self.ready = ready  # True once this member has a state and is registered: then it serves clients.
        self._why_unready: Final = why_unready
        self.is_bootstrapping = is_bootstrapping  # True until `backup.auto_restore` has ended.
        self.request_timeout: Final = config.request_timeout()
        self.leader_timeout: Final = 3 * config.settings.election_timeout  # For streams that require a leader.
        self.max_request_bytes: Final = config.max_request_bytes
        self.max_message_bytes: Final = config.max_request_bytes + MESSAGE_OVERHEAD_BYTES
        self.max_txn_ops: Final = config.max_txn_ops
        self.max_learners = config.max_learners
        self.checks_additions = config.strict_reconfig_check  # A member is added only while enough are connected.
        self.bars_removed: Final = config.bars_removed
        self.space: Final = space
        self.access: Final = AccessControl(host, group)
        self.id: Final = host.identity.member
        self.cluster_id: Final = host.identity.cluster
        self.pending_calls: Final[dict[PendingCall, Instant]] = {}  # Calls with their deadlines, the earliest first.
        self.fence: Final = WriteFence(host, group, self.pending_calls)
        self.start_backup = start_backup  # None: the data is only in memory.
        self.store_readers: Final = StoreReaders(host)
        self.keyspaces = keyspaces  # The groups of the sharded keyspaces, and their placement.
        self.watches: Final[list[Watch]] = []  # One for each keyspace that was watched.
        self.buckets = buckets
        self.awaited_copies: Final = AwaitedCopies(host, group, keyspaces, buckets)
        self.on_stop: Final[list[Callable[[], None]]] = []  # Called by `stop`, to end streams.
        self.slow_call_time = config.slow_call_time
        # Called with each unary call that took at least that time, its gRPC status and its duration.
        self.on_slow_call: Final[list[Callable[[Rpc, int, Duration], None]]] = []
        self.on_refusal: Final[list[CountRefusal]] = []
        self.method_stats: Final[dict[str, MethodStats]] = {}  # The metrics of each gRPC method, by its path.
        self.records: Final = Records(host.timeline.name)  # `Monitor` fills them.
        self.internal_errors: Final = InternalErrors(host, self.method_stats)
        self.range_successes: Final = Histogram()  # Durations of local reads.
        self.range_failures: Final = Histogram()
        self.call_last: Final = call_last  # Runs a callback before this turn's sync.
        self.unread: Final[UnreadReplies[Any]] = UnreadReplies()
        self._restored_term: Final = group.status().epoch  # `group.epoch` is known only from its first turn on.
        self._packer = Packer(self.cluster_id, self.id, self.term)
        self._leader_seen_at: Instant = host.clock.now()  # When a leader was last known.
        self.gates: Final[Gates] = Gates(self)
        self.audit: Final[AuditLog | None] = open_audit_log(self)  # None: without --audit-log.

    @property
    def failed(self) -> OstrakaError | None:
        """The error that ended this member's service, if any."""
        return self.host.failed

    @property
    def unready(self) -> str:
        """The reason why this member does not serve clients yet; "" if it does."""
        return "" if self.ready else self._why_unready()

    @property
    def term(self) -> Epoch:
        """The term that clients see. It never decreases, since Patroni would take that for a stale member.

        It is never 0, because JSON omits zeros, and PBFT's views begin with 0.
        """
        return max(self.group.epoch, self._restored_term) + self.group.byzantine

    @property
    def packer(self) -> Packer:
        """Packs replies with the current term in their headers."""
        term = self.term
        if self._packer.term != term:
            self._packer = Packer(self.cluster_id, self.id, term)
        return self._packer

    def stats_of(self, path: str) -> MethodStats:
        """The metrics of the gRPC method with this path."""
        return self.method_stats.setdefault(path, MethodStats(path, self.host.clock))

    @property
    def is_learner(self) -> bool:
        """True if this member doesn't vote. Then it refuses most calls, so that clients use other members."""
        return self.id in self.group.meta.members.learners

    @property
    def awaits_restore(self) -> bool:
        """True until an automatic restore begins. From then on, the state machine refuses clients."""
        mirror = self.query(ReadMirror()) if self.is_bootstrapping else None
        return mirror is not None and not mirror.epoch

    @property
    def admits_all(self) -> bool:
        """True if `admission_refusal` refuses no call on the default keyspace now, as usual."""
        group, host = self.group, self.host
        return group.leader != 0 and not (
            group.log_damage
            or self.is_learner
            or host.suspension
            or host.health.is_stalled
            or self.is_bootstrapping
            or self.is_departing
        )

    def suspension_refusal(self, head: RequestHead) -> Refusal | None:
        """The refusal of a call whose data another lineage or a pending restore puts in doubt, or None."""
        if self.is_bootstrapping and self.awaits_restore and not head.path.startswith(_SERVED_BEFORE_RESTORE):
            return suspended(AWAITS_RESTORE)
        if not self.host.suspension or head.path.startswith(_DIAGNOSTIC_SERVICES):
            return None
        return self.served.named_by(head).suspension()

    def admission_refusal(self, head: RequestHead, served_by: ServedBy) -> Refusal | None:
        """The reason why this member does not serve a call now, or None."""
        if (refusal := self.suspension_refusal(head)) is not None or served_by is ServedBy.ALL:
            return refusal
        if self.group.log_damage and served_by is not ServedBy.RECOVERING:
            return LOG_RECOVERY
        if self.host.health.is_stalled and not head.path.startswith(_SERVED_IF_STALLED):
            return STALLED
        if self.is_departing and not head.path.startswith(_DIAGNOSTIC_SERVICES):
            return DEPARTING
        if served_by is ServedBy.VOTERS and self.is_learner and not self.access.is_own_backup(head):
            return NOT_FOR_LEARNERS
        if requires_leader(head) and not self.served.named_by(head).has_leader():
            return NO_LEADER
        return None

    def begin_serving(self) -> None:
        """Serve clients from now on."""
        self.ready = True

    def end_bootstrap(self) -> None:
        """No restore is awaited any more."""
        self.is_bootstrapping = False

    def begin_departure(self) -> None:
        """Refuse new calls, since this member is about to be removed."""
        self.is_departing = True

    def cancel_departure(self) -> None:
        self.is_departing = False

    def stop(self) -> None:
        """End all streams and waiting calls that would not end by themselves, since this member is about to stop."""
        self.is_stopping = True
        for end in self.on_stop:
            end()
        for keyspace in self.served.all():
            keyspace.end_streams(SERVER_STOPPED)

    def query(self, query: Query[QueryResult]) -> QueryResult | None:
        """Read the applied state. Return None if it can't be read: then this member stops."""
        if self.group.has_partial_entry:
            return None
        try:
            return self.group.query(query)
        except StorageError as failure:
            self.host.fail(failure)
            return None

    def read(self, query: Query[QueryResult]) -> QueryResult:
        """Read the applied state for a handler. Raises CallRefused if it can't be read."""
        result = self.query(query)
        if result is None:
            raise CallRefused(SERVER_STOPPED)
        return result

    def count_ranges(self, duration: Duration, succeeded: bool, ranges: int = 1) -> None:
        """Count the time in which this number of ranges was read from the applied state."""
        if ranges:
            durations = self.range_successes if succeeded else self.range_failures
            durations.observe(duration * 1e-9 / ranges, ranges)

    def refusal(self, error: OstrakaError) -> Refusal:
        """The refusal that etcd gives for this error."""
        return refusal_for_error(error, self.failed)

    def report_refusal(self, call: Any, path: str, refusal: Refusal, request: Any, error: str = "") -> None:
        """Report a refused call, or a refused request on a stream, to the `DenialLog` and the `AuditLog`.

        `call`: a `ServerCall`, or the simulator's replacement for one.
        """
        for count in self.on_refusal:
            count(call, path, refusal, request, None)
        if self.audit is not None:
            self.audit.refused(call, path, refusal, request, error)

    def watch_held_writes(self, until: Instant) -> None:
        """Set a timer for each held write whose caller gives up before this time, so that it learns the outcome."""
        for waiting in self.pending_calls:
            if waiting.rpc.is_held and GONE < (due := waiting.rpc.send_before()) < until:
                self.host.clock.call_at(max(due, self.host.clock.now()), waiting.drop_if_held)

    def expire_calls(self, now: Instant) -> None:
        """Refuse the calls whose timeout has passed, or all if this node stalls. They may still be executed."""
        if self.group.leader:
            self._leader_seen_at = now
        self.has_leader = now - self._leader_seen_at < self.leader_timeout
        for keyspace in self.served.all():
            keyspace.check_streams()
        self.unread.retry_streams()
        late = []
        for waiting, deadline in self.pending_calls.items():
            if deadline > now and not self.host.health.is_stalled:
                break
            late.append(waiting)
        for waiting in late:
            del self.pending_calls[waiting]
            waiting.time_out()
