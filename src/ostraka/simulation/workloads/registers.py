"""A workload of puts and gets on a few keys. The history of each key must be linearizable.

Each put has a unique value, so the log and the results of reads show which put was executed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final, Protocol, runtime_checkable

from ostraka.checkers.history import Operation, Type
from ostraka.checkers.linearizability import check
from ostraka.database import commands
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown
from ostraka.model.ids import MILLISECOND, Duration, Epoch, Instant, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.simulation import Simulation

RESPONSE_TIMEOUTS: Final = (50, 200, 700)
"""Milliseconds after which a client stops waiting for a reply. Each run draws one value for all clients."""


class Undecided(Exception):
    """Raised when a check was not completed within its limits. The message has the reason."""


class Client:
    """A client with one operation at a time. With a session, it repeats an operation until it knows the outcome."""

    def __init__(self, number: int, uses_session: bool) -> None:
        self.number: Final = number
        self.uses_session: Final = uses_session  # True: the first operation of this client begins a session.
        self.session = 0
        self.requests = 0  # Count of requests in the session.


class ClientOperation:
    """An operation of a client. It puts a value, gets a value, or begins a session.

    For a get, `value` is None until the reply arrives. An operation that begins a session has no key.
    """

    def __init__(self, client: Client, key: int | None, write: bool, value: bytes | None, now: Instant) -> None:
        self.client: Final = client
        self.key: Final = key
        self.write: Final = write
        self.value = value
        self.called: Final = now
        self.number = 0  # The request's number in the session. 0: it has none.
        self.epoch: Epoch = 0  # The highest epoch that had a leader when the operation began.
        self.answered: Instant | None = None  # Time of the first successful reply.
        self.refused = False  # True: the operation was certainly never executed.

    @property
    def description(self) -> str:
        """A short description for the trace, such as "put k1 2.7"."""
        if self.key is None:
            return "begin a session"
        value = "" if self.value is None else f" {self.value.split()[0].decode()}"
        return f"{'put' if self.write else 'get'} k{self.key}{value}"

    @property
    def outcome(self) -> str:
        """A short description of the result, for the trace."""
        return "done" if self.write else self.description

    def __str__(self) -> str:
        return f"client {self.client.number}: {self.description}"


class Attempt:
    """One request for an operation, sent to one node."""

    def __init__(self, operation: ClientOperation, node: NodeId) -> None:
        self.operation: Final = operation
        self.node: Final = node
        self.call = 0  # The request's id in the trace.
        self.answered = False
        self.given_up = False  # True: the client has stopped waiting for the reply.
        self.node_died = False  # True: the node has crashed, so no reply will arrive.

    def __str__(self) -> str:
        return f"{self.operation} at n{self.node}"


@runtime_checkable
class StagedWorkload(Protocol):
    """A workload that creates buckets or keyspaces first. This needs a working cluster, so the faults begin later."""

    min_fault_duration: Duration  # 0: this run has no stages.

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        """Draw the faults of the run. `tolerated`: the kinds from which other workloads draw."""

    def set_up(self) -> None:
        """Run the cluster until all is created."""


class Registers:
    """The workload of puts and gets. Clients use any node. Implements `Workload`."""

    def __init__(self, world: Simulation, rng: Rng, clients: int, keys: int, size: int, pause: Duration) -> None:
        self.operations: Final[list[ClientOperation]] = []
        self.executed: Final[dict[bytes, int]] = {}  # The revision of each executed put, by value.
        self.served: Final[dict[NodeId, int]] = {}  # Count of successful replies, by node.
        self._world: Final = world
        self._rng: Final = rng
        self._clients: Final = [Client(number, rng.getrandbits(1) == 1) for number in range(1, clients + 1)]
        self._keys: Final = keys
        self._size: Final = size  # Maximum size of a value in bytes.
        self._pause: Final = pause
        self._open: Final[dict[NodeId, list[Attempt]]] = defaultdict(list)
        self._response_timeout: Final[Duration] = RESPONSE_TIMEOUTS[roll(rng, 3)] * MILLISECOND
        self._called = 0  # Count of operations.
        self._over = False

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        """Do nothing: the clients of this workload need no service."""

    def at_rest(self) -> bool:
        """Always True: this workload has no leases or watches."""
        return True

    def begin(self) -> None:
        for client in self._clients[: self._world.scenario.clients or None]:
            self._schedule_next(client)

    def end(self) -> None:
        """Let the clients make no more calls."""
        self._over = True

    def under_way(self) -> list[Attempt]:
        """The requests that running nodes have not answered yet."""
        return [attempt for attempts in self._open.values() for attempt in attempts]

    # Requests.

    def _schedule_next(self, client: Client, retry: ClientOperation | None = None) -> None:
        delay = 1 + roll(self._rng, 2 * self._pause)
        self._world.at(self._world.now + delay, partial(self._start_next, client, retry))

    def _start_next(self, client: Client, retry: ClientOperation | None) -> None:
        if self._over:
            return
        if retry is None and not self._world.allows_call(self._called):
            self._schedule_next(client)
            return
        nodes = self._world.nodes
        node = nodes[client.number % len(nodes) if self._rng.getrandbits(1) else roll(self._rng, len(nodes))]
        if self._world.members[node].group is None:
            self._schedule_next(client, retry)
            return
        operation = retry or self._new_operation(client)
        if retry is None:
            self._called += 1
            if self._world.is_left_out(self._called):
                self.operations[:] = [other for other in self.operations if other is not operation]
                self._schedule_next(client)
                return
        attempt = Attempt(operation, node)
        if retry is not None:
            self._world.counts["a retry under the same number"] += 1
        self._open[node].append(attempt)
        attempt.call = self._world.trace.called(f"client {client.number}", node, attempt.operation.description)
        self._world.members[node].post(partial(self._send, attempt))
        self._world.at(self._world.now + self._response_timeout, partial(self._give_up, attempt))

    def _new_operation(self, client: Client) -> ClientOperation:
        now = self._world.now
        if client.uses_session and not client.session:
            return ClientOperation(client, None, True, None, now)
        write = self._rng.getrandbits(1) == 1
        value = (
            (b"%d.%d " % (client.number, len(self.operations))).ljust(roll(self._rng, self._size)) if write else None
        )
        operation = ClientOperation(client, roll(self._rng, self._keys), write, value, now)
        operation.epoch = self._world.epoch
        if write and client.session:
            client.requests += 1
            operation.number = client.requests
        self.operations.append(operation)
        return operation

    def _send(self, attempt: Attempt) -> None:
        operation, group = attempt.operation, self._world.members[attempt.node].group
        assert group is not None, "called in a turn of its process"
        if operation.key is None:
            command: commands.Command = commands.RegisterSession(self._rng.getrandbits(32))
        elif operation.write:
            assert operation.value is not None, "a put has a value"
            command = commands.Put(b"k%d" % operation.key, operation.value)
        else:
            group.read_index(partial(self._read_index_ready, attempt))
            return
        session = operation.client.session if operation.number else 0
        request = Request(commands.encode(command), session, operation.number, max(operation.number - 1, 0))
        self._world.trace.proposed(attempt.call, request)
        self._world.oracle.effects.propose(group, request, partial(self._executed, attempt))

    # Replies.

    def _executed(self, attempt: Attempt, reply: bytes | None, error: OstrakaError | None) -> None:
        """Check that the reply to a put agrees with the log."""
        assert (reply is None) != (error is None), (
            f"{attempt}: got {reply!r} and {error!r}, but exactly one must be None"
        )
        operation = attempt.operation
        if reply is not None:
            done = commands.decode_reply(reply)
            if isinstance(done, commands.SessionBegun):
                operation.client.session = operation.client.session or done.client
            elif isinstance(done, commands.Failure) and done.outcome_unknown and operation.answered is not None:
                # This attempt is late: the client has received the reply to another attempt.
                error = OutcomeUnknown(done.message)
            else:
                assert isinstance(done, commands.PutDone) and operation.value is not None, f"{attempt}: answered {done}"
                revision = self.executed.get(operation.value)
                assert revision is not None, f"{attempt}: acknowledged before it was executed"
                assert revision == done.revision, (
                    f"{attempt}: answered with revision {done.revision}, but executed in {revision}"
                )
                self.served[attempt.node] = self.served.get(attempt.node, 0) + 1
        self._note_reply(attempt, error)

    def _read_index_ready(self, attempt: Attempt, error: OstrakaError | None) -> None:
        """Check that a get returns a value that was executed."""
        operation, group = attempt.operation, self._world.members[attempt.node].group
        if error is None:
            assert group is not None and operation.key is not None, "a read, answered in a turn of its process"
            reply = group.query(commands.Range(b"k%d" % operation.key))
            self._world.trace.has_read(attempt.call, group.applied)
            assert isinstance(reply, commands.RangeDone), f"{attempt}: answered {reply}"
            if reply.kvs:
                operation.value = reply.kvs[0].value
                revision = self.executed.get(operation.value)
                assert revision == reply.kvs[0].mod_revision, (
                    f"{attempt}: found {reply.kvs[0]}, which was executed in {revision}"
                )
            if operation.epoch < self._world.epoch:
                self._world.counts["a read across a change of leader"] += 1
        self._note_reply(attempt, error)

    def _note_reply(self, attempt: Attempt, error: OstrakaError | None) -> None:
        """Check that each request gets at most one reply."""
        assert not attempt.answered, f"{attempt}: answered a second time, with {error!r}"
        assert not attempt.node_died, f"{attempt}: answered after a crash of the node"
        attempt.answered = True
        self._open[attempt.node].remove(attempt)
        if error is None:
            self._world.trace.answered(attempt.call, attempt.operation.outcome)
        else:
            executed = False if isinstance(error, NotExecuted) else None
            self._world.trace.answered(attempt.call, type(error).__name__, executed)
        self._world.counts["answered" if error is None else f"answered {type(error).__name__}"] += 1
        if error is None and attempt.operation.answered is None:
            attempt.operation.answered = self._world.now
        attempt.operation.refused |= isinstance(error, NotExecuted) and not attempt.operation.number
        if not attempt.given_up:
            self._continue_client(attempt)

    def _give_up(self, attempt: Attempt) -> None:
        if not attempt.answered and not attempt.node_died:
            attempt.given_up = True
            self._world.trace.given_up(attempt.call)
            self._world.counts["given up"] += 1
            self._continue_client(attempt)

    def died(self, node: NodeId) -> None:
        """Mark the open requests of a crashed node. Their replies will never arrive."""
        attempts = self._open[node][:]
        self._open[node].clear()
        for attempt in attempts:
            attempt.node_died = True
            self._world.trace.answered(attempt.call, "the node died", None)
            if not attempt.given_up:
                self._continue_client(attempt)

    def _continue_client(self, attempt: Attempt) -> None:
        operation = attempt.operation
        self._schedule_next(operation.client, operation if operation.number and operation.answered is None else None)

    # Methods that the oracle and the world call.

    def applied(self, outcome: Outcome) -> None:
        """Record the puts of a newly decided entry. Check that none of them was executed before."""
        for change in outcome.changes:
            value, revision = change.new.value, change.revision
            before = self.executed.get(value)
            assert before is None, f"{value!r} was executed in revision {before}, and again in {revision}"
            self.executed[value] = revision

    def verdict(self) -> None:
        """Check that the history of each key is linearizable."""
        for key in range(self._keys):
            history = [
                _operation(operation) for operation in self.operations if operation.key == key and not operation.refused
            ]
            verdict = check(history)
            if verdict.holds is None:
                raise Undecided(f"k{key}: {verdict}")
            assert verdict.holds, f"k{key}: {verdict}"


def _operation(operation: ClientOperation) -> Operation:
    value = None if operation.value is None else operation.value.split()[0]
    outcome = Type.INFO if operation.answered is None else Type.OK
    if operation.write:
        return Operation(operation.client.number, "write", value, None, operation.called, operation.answered, outcome)
    return Operation(operation.client.number, "read", None, value, operation.called, operation.answered, outcome)
