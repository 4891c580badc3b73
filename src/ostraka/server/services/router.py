"""The router with all services of a member."""

from __future__ import annotations

from functools import partial

from ostraka.database.watches.watch import WatchLimits
from ostraka.model.ids import Duration
from ostraka.model.signing import ATTESTED_BY
from ostraka.node.sharding.reservations import Reservations
from ostraka.server.rpc.keyspaces.interface import ServedKeyspaces
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.services.auth import Auth
from ostraka.server.services.buckets import Buckets
from ostraka.server.services.cluster.hashing import Hashing
from ostraka.server.services.cluster.joining import Joining
from ostraka.server.services.cluster.maintenance import Maintenance, PassOn
from ostraka.server.services.cluster.nodes import NodesService
from ostraka.server.services.cluster.service import Cluster
from ostraka.server.services.cluster.snapshot import Snapshots
from ostraka.server.services.health import Health
from ostraka.server.services.history import History
from ostraka.server.services.keyspaces.default import DefaultKeyspace
from ostraka.server.services.keyspaces.service import Keyspaces
from ostraka.server.services.kv.service import KV
from ostraka.server.services.kv.transactions import Transactions
from ostraka.server.services.leases.service import Lease
from ostraka.server.services.locks.election import Election
from ostraka.server.services.locks.lock import Lock
from ostraka.server.services.locks.lock_queue import LockQueue
from ostraka.server.services.mirror import Mirror
from ostraka.server.services.monitoring import Monitoring
from ostraka.server.services.objects import Objects
from ostraka.server.services.reflection import Reflection
from ostraka.server.services.routing import Routing
from ostraka.server.services.sessions import Sessions
from ostraka.server.services.sharding.keyspace import ShardedKeyspace
from ostraka.server.services.signed import Signed
from ostraka.server.services.watch.service import PATH
from ostraka.transport.http2.server import Router


def router_of(
    member: Member, objects: Objects, pass_on: PassOn, progress_interval: Duration, limits: WatchLimits | None
) -> Router:
    """Make the member's keyspaces, and route every method to its handler. The last two arguments are for watches."""
    methods = Methods(member)
    if member.group.byzantine:
        methods.router.fields.append((ATTESTED_BY, b"%x" % member.id))
    queue = LockQueue(member.host, member.group, member.access)
    member.on_stop.append(queue.stop)
    member.host.health.on_changed.append(queue.end_if_stalled)
    reservations = Reservations(member.host.clock)
    member.group.notice_observers.append(reservations.applied)
    default = DefaultKeyspace(member, reservations, progress_interval, limits)
    member.served = ServedKeyspaces(default, partial(ShardedKeyspace, member))
    methods.stream(PATH, lambda rpc: rpc.keyspace.watch.open(rpc.call))
    keys = (KV(member), Transactions(member), History(), Routing())
    data = (*keys, Lease(member), Sessions(), Keyspaces(member), Buckets(member), Mirror(member), objects)
    waiting = (Signed(member, default.watch, reservations), Election(member, queue), Lock(queue))
    cluster = (Cluster(member), Joining(member), Maintenance(member, pass_on), Hashing(), Snapshots(member))
    others = (Auth(member), NodesService(member), Health(member), Monitoring(member), Reflection())
    for service in (*data, *waiting, *cluster, *others):
        service.register(methods)
    return methods.router
