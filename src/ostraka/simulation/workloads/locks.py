"""A workload of leases, and of locks with fencing tokens. The simulator's clock shows whether a lock has two holders.

A worker gets a lease, renews it, acquires a lock, writes to the resource that the lock protects, and releases the lock.
It may stop after any of these steps.

A worker is *safe* while its lease can't have expired: for one TTL after it sent the last acknowledged renewal. The TTL
is measured by the fastest clock of the cluster. While a worker is safe, its lease must exist. If it also holds a lock,
no other worker may get the lock, and the resource must accept its token.
"""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from typing import Final

from ostraka.database import commands
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Instant, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.server.auth.access import AccessControl
from ostraka.server.services.leases.renewals import LeaseRenewals
from ostraka.server.services.locks.lock_queue import LockQueue, LockWaiter
from ostraka.simulation.cluster.computer import MILLION
from ostraka.simulation.simulation import Simulation
from ostraka.translation.locks import if_created_in

RESPONSE_TIMEOUT: Final = 300 * MILLISECOND
"""After this time without a reply, a worker asks another node."""


class NodeServices:
    """The production services for leases and locks on one node."""

    def __init__(self, host: Host, group: Group) -> None:
        self.renewals: Final = LeaseRenewals(host, group, timeout=SECOND)
        self.lock_queue: Final = LockQueue(host, group, AccessControl(host, group))


class Resource:
    """A resource that a lock protects. It refuses every fencing token below the highest one that it has seen."""

    def __init__(self) -> None:
        self.highest_token = 0

    def write(self, token: int) -> bool:
        if token < self.highest_token:
            return False
        self.highest_token = token
        return True


class WorkerLease:
    """A lease of a worker, and the state of the lock that the worker acquires with it."""

    def __init__(self, worker: int, lease_id: int, ttl: int, lock: int, lazy: bool) -> None:
        self.worker: Final = worker
        self.id: Final = lease_id
        self.ttl: Final = ttl
        self.lock: Final = lock
        self.lazy: Final = lazy  # True: the worker renews the lease at the last moment, or too late.
        self.renewed: Instant = 0  # Time at which the worker sent the last acknowledged renewal.
        self.granted = False  # True: the lease was granted.
        self.waiter: LockWaiter | None = None  # The worker's place in the queue for the lock.
        self.waits_at: NodeId = 0  # The node at which the worker waits for the lock.
        self.lock_requests = 0  # Count of the worker's requests for the lock.
        self.token = 0  # The fencing token of the held lock. 0: the worker holds no lock.
        self.writes = 0  # Remaining writes to the protected resource.
        self.stopped = False  # True: the worker sends no more requests with this lease.

    def __str__(self) -> str:
        return f"worker {self.worker}, lease {self.id} of {self.ttl} s"


class Locks:
    """The workload of leases and locks. Implements `Workload`."""

    trusts_clocks = True

    def __init__(self, world: Simulation, rng: Rng) -> None:
        self.served: Final[dict[NodeId, int]] = {}
        self._world: Final = world
        self._rng: Final = rng
        self._workers: Final = 2 + roll(rng, 4)
        self._locks: Final = 1 + roll(rng, 2)
        self._resources: Final = [Resource() for _ in range(self._locks)]
        self._services: Final[dict[NodeId, NodeServices]] = {}
        self._leases: Final[dict[int, WorkerLease]] = {}  # All leases, by id.
        self._tokens: Final[dict[tuple[int, int], WorkerLease]] = {}
        # Open requests of each node, with their ids in the trace.
        self._open: Final[dict[NodeId, dict[str, int]]] = defaultdict(dict)
        self._requests = 0
        self._ended = False

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        """Start the services for leases and locks on a node whose process has just started."""
        self._services[node] = NodeServices(host, group)

    def begin(self) -> None:
        for worker in range(self._workers)[: self._world.scenario.clients or None]:
            self._schedule(1 + roll(self._rng, 100), partial(self._request_lease, worker))

    @property
    def _fastest(self) -> int:
        """The drift of the fastest clock, in parts per million."""
        return max(0, *(member.computer.ppm for member in self._world.members.values()))

    def end(self) -> None:
        """Stop all workers. Their leases will expire."""
        self._ended = True
        for lease in self._leases.values():
            self._stop_using(lease)

    def under_way(self) -> list[str]:
        """The requests that running nodes have not answered yet."""
        return [request for requests in self._open.values() for request in requests]

    def at_rest(self) -> bool:
        """True if no node has a lease or a key of a lock any more."""
        for node in self._world.nodes:
            group = self._world.members[node].group
            if group is None or group.query(commands.ListLeases()).ids:
                return False
            reply = group.query(commands.Range(b"lock", b"locl", count_only=True))
            assert isinstance(reply, commands.RangeDone), reply
            assert not reply.count, f"n{node} has {reply.count} keys without a lease"
        return True

    def died(self, node: NodeId) -> None:
        """Forget the open requests of a crashed node. Its replies will never arrive."""
        self._services.pop(node, None)
        self._open[node].clear()

    # Requests.

    def _schedule(self, milliseconds: int, callback: partial[None]) -> None:
        self._world.at(self._world.now + milliseconds * MILLISECOND, callback)

    def _pick(self) -> NodeId | None:
        """Choose a random node, preferably one that has not served a client yet.

        Returns None if its process is down.
        """
        nodes = self._world.nodes
        if self._rng.getrandbits(1):
            nodes = [node for node in nodes if node not in self.served] or nodes
        node = nodes[roll(self._rng, len(nodes))]
        return node if self._world.members[node].group is not None else None

    def _new_request(self, node: NodeId, what: str) -> str:
        self._requests += 1
        request = f"{what} at n{node} (#{self._requests})"
        self._open[node][request] = self._world.trace.called(what.partition(",")[0], node, what)
        return request

    def _answered(self, node: NodeId, request: str, how: str) -> bool:
        """Check that each request gets at most one reply."""
        assert request in self._open[node], f"{request}: answered twice, or after a crash of the node"
        self._world.trace.answered(self._open[node].pop(request), how)
        return True

    def _propose(self, node: NodeId, command: commands.Command, what: str, then: partial[None]) -> None:
        """Propose a command. `then` receives the reply or the error."""
        request = self._new_request(node, what)

        def answered(reply: bytes | None, error: OstrakaError | None) -> None:
            result = error if reply is None else commands.decode_reply(reply)
            self._answered(node, request, type(result).__name__)
            then(result)

        def send() -> None:
            group = self._world.members[node].group
            assert group is not None, "called in a turn of its process"
            proposal = Request(commands.encode(command))
            self._world.trace.proposed(self._open[node][request], proposal)
            self._world.oracle.effects.propose(group, proposal, answered)

        self._world.members[node].post(send)

    # The lifecycle of one lease.

    def _request_lease(self, worker: int) -> None:
        if self._ended:
            return
        node = self._pick()
        if node is None or not self._world.allows_call(len(self._leases)):
            self._schedule(20, partial(self._request_lease, worker))
            return
        lease = self._new_lease(worker)
        self._leases[lease.id] = lease
        if self._world.is_left_out(lease.id):
            self._replace_lease(lease)
            return
        called = self._world.now
        grant = commands.LeaseGrant(lease.id, lease.ttl)
        self._propose(node, grant, f"{lease}: grant", partial(self._was_granted, lease, node, called))
        self._world.at(self._world.now + RESPONSE_TIMEOUT, partial(self._check_granted, lease))

    def _new_lease(self, worker: int) -> WorkerLease:
        ttl, lock, lazy = 1 + roll(self._rng, 2), roll(self._rng, self._locks), roll(self._rng, 2) == 0
        return WorkerLease(worker, len(self._leases) + 1, ttl, lock, lazy)

    def _was_granted(self, lease: WorkerLease, node: NodeId, called: Instant, result: object) -> None:
        if isinstance(result, commands.LeaseGranted):
            self.served[node] = self.served.get(node, 0) + 1
            self._acknowledged(lease, called)
            if lease.stopped:
                return
            lease.granted = True
            self._keep_alive(lease)
            self._request_lock(lease)

    def _check_granted(self, lease: WorkerLease) -> None:
        if not lease.granted:
            self._replace_lease(lease)

    def _replace_lease(self, lease: WorkerLease) -> None:
        if not lease.stopped:
            self._stop_using(lease)
            self._schedule(1 + roll(self._rng, 300), partial(self._request_lease, lease.worker))

    def _stop_using(self, lease: WorkerLease) -> None:
        """Send no more requests with this lease. The worker still believes that it holds its lock."""
        lease.stopped = True
        waiter, lease.waiter = lease.waiter, None
        if waiter is not None:
            self._world.members[lease.waits_at].post(partial(self._leave_queue, lease.waits_at, waiter))

    def _leave_queue(self, node: NodeId, waiter: LockWaiter) -> None:
        """Leave the queue for a lock, unless the queue was lost in a crash."""
        services = self._services.get(node)
        if services is not None and waiter.queue is services.lock_queue:
            waiter.cancel()

    def _acknowledged(self, lease: WorkerLease, called: Instant) -> None:
        lease.renewed = max(lease.renewed, called)

    def _is_safe(self, lease: WorkerLease) -> bool:
        """True if this lease can't have expired in virtual time."""
        lifetime = lease.ttl * SECOND * MILLION // (MILLION + self._fastest)
        return lease.renewed > 0 and self._world.now < lease.renewed + lifetime - MILLISECOND

    def _keep_alive(self, lease: WorkerLease) -> None:
        """Check that a lease is renewed only while it exists."""
        if lease.stopped:
            return
        wait = lease.ttl * (900 if lease.lazy else 100) + roll(self._rng, lease.ttl * (150 if lease.lazy else 200))
        self._schedule(wait, partial(self._keep_alive, lease))
        node = self._pick()
        if node is None:
            return
        request, called, epoch = self._new_request(node, f"{lease}: keep alive"), self._world.now, self._world.epoch

        def renewed(lease_id: int, revision: int, ttl: int, error: OstrakaError | None) -> None:
            self._answered(node, request, f"{ttl} s" if error is None else type(error).__name__)
            if error is not None:
                return
            if not ttl:
                assert not self._is_safe(lease), f"{lease} does not exist, but was renewed at {lease.renewed}"
                self._world.counts["a lease lost"] += 1
                self._replace_lease(lease)
                return
            assert ttl == lease.ttl, f"{lease} was renewed for {ttl} s"
            self._acknowledged(lease, called)
            self.served[node] = self.served.get(node, 0) + 1
            if epoch < self._world.epoch:
                self._world.counts["a renewal across a change of leader"] += 1

        self._world.members[node].post(lambda: self._services[node].renewals.renew(lease.id, renewed))

    def _request_lock(self, lease: WorkerLease) -> None:
        """Request the lock at a random node. If that node crashes, the worker asks another one."""
        if lease.stopped or lease.token:
            return
        node = self._pick()
        if node is None:
            self._schedule(20, partial(self._request_lock, lease))
            return
        self._world.note(f"{lease}: requests the lock at n{node}")

        lease.lock_requests += 1
        lock_request, incarnation = lease.lock_requests, self._world.members[node].computer.incarnation

        def settled(result: commands.Failure | OstrakaError | None) -> None:
            waiter = lease.waiter
            if lease.stopped or lock_request != lease.lock_requests or waiter is None:
                return
            lease.waiter = None
            if result is None:
                self._lock_acquired(lease, waiter.token)
            else:
                self._world.note(f"{lease}: the lock is refused: {result}")
                self._schedule(1 + roll(self._rng, 50), partial(self._request_lock, lease))

        def send() -> None:
            if not lease.stopped and lock_request == lease.lock_requests:
                lease.waits_at = node
                lease.waiter = LockWaiter(
                    self._services[node].lock_queue, b"lock%d" % lease.lock, lease.id, b"", settled
                )
                lease.waiter.begin()

        self._world.members[node].post(send)
        self._schedule(50, partial(self._check_lock_request, lease, lock_request, node, incarnation))

    def _check_lock_request(self, lease: WorkerLease, lock_request: int, node: NodeId, incarnation: int) -> None:
        """Request the lock again at another node if the process that received the request has crashed."""
        computer = self._world.members[node].computer
        if lease.stopped or lease.token or lock_request != lease.lock_requests:
            return
        if computer.process is None or computer.incarnation != incarnation:
            lease.waiter = None
            self._request_lock(lease)
        else:
            self._schedule(50, partial(self._check_lock_request, lease, lock_request, node, incarnation))

    def _lock_acquired(self, lease: WorkerLease, token: int) -> None:
        """Record that a worker has acquired a lock. Check that no other worker with a valid lease holds it."""
        world = self._world
        world.note(f"{lease}: holds lock {lease.lock} with token {token}")
        world.counts["a lock held"] += 1
        first = self._tokens.setdefault((lease.lock, token), lease)
        assert first is lease, f"{lease} and {first} were both granted token {token}"
        lease.token, lease.writes = token, 1 + roll(self._rng, 5)
        for other in self._leases.values():
            if other is not lease and other.token and other.lock == lease.lock:
                both = self._is_safe(other) and self._is_safe(lease)
                assert not both, f"{lease} and {other} hold lock {lease.lock}: tokens {token} and {other.token}"
        self._schedule(1, partial(self._write, lease))

    def _write(self, lease: WorkerLease) -> None:
        """Write to the protected resource, sometimes even after the lease has expired.

        Then release the lock, or stop.
        """
        accepted = self._resources[lease.lock].write(lease.token)
        if accepted:
            self._world.counts["a write under a lock"] += 1
        else:
            self._world.counts["a write fenced off"] += 1
            assert not self._is_safe(lease), f"{lease} is safe, but its token {lease.token} was refused"
        lease.writes -= 1
        if accepted and lease.writes > 0:
            self._schedule(1 + roll(self._rng, 200), partial(self._write, lease))
        elif self._rng.getrandbits(1) or lease.stopped:
            # The worker still believes that it holds the lock, so nobody may get the lock before the lease expires.
            self._world.counts["a lock holder that stopped"] += 1
            self._replace_lease(lease)
            self._schedule(roll(self._rng, 3000), partial(self._write_late, lease))
        else:
            self._release(lease)

    def _write_late(self, lease: WorkerLease) -> None:
        if not self._resources[lease.lock].write(lease.token):
            self._world.counts["a write fenced off"] += 1
            assert not self._is_safe(lease), f"{lease} is safe, but its token {lease.token} was refused"

    def _release(self, lease: WorkerLease) -> None:
        """Release the lock. The worker stops using the lock before it sends the request."""
        token, lease.token = lease.token, 0
        key = b"lock%d/%x" % (lease.lock, lease.id)
        node = self._pick()
        if node is not None:
            ignored = partial(self._ignore_result, lease)
            self._propose(node, if_created_in(key, token, commands.DeleteRange(key)), f"{lease}: release", ignored)
        self._replace_lease(lease)

    def _ignore_result(self, lease: WorkerLease, result: object) -> None:
        """Ignore the result. If the release has failed, the lease will expire."""

    # Methods that the oracle and the world call.

    def applied(self, outcome: Outcome) -> None:
        """Check the expired leases in a newly decided entry: none may belong to a safe worker."""
        for replies in outcome.replies:
            for reply in replies:
                done = commands.decode_reply(reply)
                if isinstance(done, commands.LeaseExpired):
                    for lease_id in done.expired:
                        lease = self._leases[lease_id]
                        self._world.counts["a lease expired"] += 1
                        self._world.note(f"{lease}: expired")
                        assert not self._is_safe(lease), f"{lease} expired, but was renewed at {lease.renewed}"

    def verdict(self) -> None:
        """Do nothing: all checks were made during the run."""
