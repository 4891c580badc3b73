"""The router with all services of a member."""

from __future__ import annotations

from ostraka.model.signing import ATTESTED_BY
from ostraka.node.keyspaces.reservations import Reservations
from ostraka.server.kv.service import KV
from ostraka.server.kv.transactions import Transactions
from ostraka.server.process.config import WATCH_PROGRESS_INTERVAL
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.router import Methods
from ostraka.server.services.auth import Auth
from ostraka.server.services.buckets import Buckets
from ostraka.server.services.cluster.hashing import Hashing
from ostraka.server.services.cluster.joining import Joining
from ostraka.server.services.cluster.maintenance import Maintenance
from ostraka.server.services.cluster.nodes import NodesService
from ostraka.server.services.cluster.service import Cluster
from ostraka.server.services.cluster.snapshot import Snapshots
from ostraka.server.services.health import Health
from ostraka.server.services.keyspaces import Keyspaces
from ostraka.server.services.leases.service import Lease
from ostraka.server.services.locks.election import Election
from ostraka.server.services.locks.lock import Lock
from ostraka.server.services.locks.lock_queue import LockQueue
from ostraka.server.services.mirror import Mirror
from ostraka.server.services.monitoring import Monitoring
from ostraka.server.services.reflection import Reflection
from ostraka.server.services.sessions import Sessions
from ostraka.server.services.signed import Signed
from ostraka.server.services.watch.service import Watch
from ostraka.server.services.watch.sharded import KeyspaceWatches
from ostraka.transport.http2.server import Router


def router_of(member: Member, watch: Watch | None = None) -> Router:
    """Route every method to its handler. `watch`: the watches of the default keyspace, if others need them, too."""
    methods = Methods(member)
    if member.group.byzantine:
        methods.router.fields.append((ATTESTED_BY, b"%x" % member.id))
    queue = LockQueue(member.host, member.group, member.access)
    member.on_stop.append(queue.stop)
    watch = watch or Watch(member, WATCH_PROGRESS_INTERVAL)
    reservations = Reservations(member.host.clock)
    member.group.notice_observers.append(reservations.applied)
    keys = (KV(member, reservations), Transactions(member, reservations))
    data = (*keys, Lease(member), Sessions(member), Keyspaces(member), Buckets(member), Mirror(member))
    watches = KeyspaceWatches(watch)
    waiting = (watches, Signed(member, watch, reservations), Election(member, queue, watches), Lock(queue, watches))
    cluster = (Cluster(member), Joining(member), Maintenance(member), Hashing(member), Snapshots(member), Auth(member))
    for service in (*data, *waiting, *cluster, NodesService(member), Health(member), Monitoring(member), Reflection()):
        service.register(methods)
    return methods.router
