"""The router with all services of a member. Methods of etcd that we don't have are refused by name."""

from __future__ import annotations

from ostraka.api.services import METHODS
from ostraka.model.ids import Duration
from ostraka.model.signing import ATTESTED_BY
from ostraka.server.auth.guard import Guard
from ostraka.server.kv.leveled_kv import LeveledKV
from ostraka.server.kv.service import KV
from ostraka.server.kv.sharded_kv import ShardedKV
from ostraka.server.kv.transactions import Transactions
from ostraka.server.process.config import WATCH_PROGRESS_INTERVAL
from ostraka.server.rpc.keyspace_calls import sharded_routes
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.unimplemented import UnimplementedMethod
from ostraka.server.services.auth import Auth
from ostraka.server.services.buckets import Buckets
from ostraka.server.services.cluster.hashing import Hashing
from ostraka.server.services.cluster.maintenance import Maintenance
from ostraka.server.services.cluster.service import Cluster
from ostraka.server.services.cluster.snapshot import Snapshots
from ostraka.server.services.health import Health
from ostraka.server.services.keyspaces import Keyspaces
from ostraka.server.services.leases.service import Lease
from ostraka.server.services.locks.election import Election
from ostraka.server.services.locks.lock import Lock
from ostraka.server.services.locks.lock_queue import LockQueue
from ostraka.server.services.reflection import Reflection
from ostraka.server.services.sessions import Sessions
from ostraka.server.services.signed import Signed
from ostraka.server.services.watch.service import Watch
from ostraka.server.services.watch.sharded import ShardedWatches
from ostraka.transport.http2.server import Router


def router_of(member: Member, progress_interval: Duration = WATCH_PROGRESS_INTERVAL) -> Router:
    """Route every method of etcd's services to its handler.

    `progress_interval`: the time between two progress notifications, for watches that request them.
    """
    router = Router()
    if member.group.byzantine:
        router.fields.append((ATTESTED_BY, b"%x" % member.id))
    queue = LockQueue(member.host, member.group, member.access)
    member.on_stop.append(queue.stop)
    watch = Watch(member, progress_interval)
    kv, transactions = KV(member), Transactions(member)
    data = (kv, Lease(member), watch, Sessions(member), Signed(member, watch), transactions)
    keyspaces = (Keyspaces(member), Buckets(member))
    services = (*data, *keyspaces, Election(member, queue), Lock(member, queue), Cluster(member), Maintenance(member))
    snapshots = Snapshots(member)
    for service in (*services, Hashing(member), snapshots, Auth(member), Health(member), Reflection(member)):
        service.register(router)
    for path in METHODS:
        member.tally(path)  # The metrics have all methods from the start.
        if path not in router.routes:
            router.stream(path, UnimplementedMethod(member, path).refuse)
    handlers = {**ShardedKV(member, kv).handlers(), **transactions.handlers(), **snapshots.handlers()}
    streams = {watch.tally.path: ShardedWatches(member, progress_interval).open, **transactions.streams(handlers)}
    sharded = sharded_routes(member, handlers, streams)
    Guard(member, sharded, LeveledKV(member, kv).handlers()).install(router)
    return router
