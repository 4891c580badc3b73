"""Interactive transactions in a sharded keyspace, while its ranges split, merge and move.

An operation's program yields functions that get a node's `Coordinator` and return its work, and receives the results.
`sharded_histories` has the workloads.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, ClassVar, Final

from ostraka.checkers.history import Type, Value
from ostraka.database.commands import (
    Command,
    CreateKeyspace,
    CreatePlacedKeyspace,
    Failure,
    Range,
    RangeDone,
    ReadStatus,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import ConfigurationError, Conflict, NotExecuted, OstrakaError, OutcomeUnknown, Refused
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Rng, roll
from ostraka.model.placement import DEFAULT_REPLICAS
from ostraka.model.requests import Request
from ostraka.node.placement.planner import first_nodes
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.sharding.commands import BeginMove, EndMove, KeyRange, ListPrepared, Merge, Snapshot, Split, Write
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.steps import Work
from ostraka.sharding.writes.interactive import Committed
from ostraka.simulation.faults.fault_plan import PlannedFault, draw_faults
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.commit_times import CommitTimes
from ostraka.simulation.workloads.histories import Call, OperationFailed, RecordedWorkload
from ostraka.simulation.workloads.permission_changes import PermissionChanges

MAX_ATTEMPTS: Final = 10
"""Attempts of a transaction, and calls for each attempt."""

RANGE_CHANGE_INTERVAL: Final[Duration] = 200 * MILLISECOND

Program = Generator[Callable[[Coordinator], Work[Any]], Any, Any]


class Transaction:
    """One attempt of an interactive transaction, as in the client library. The first read sets its start."""

    def __init__(self) -> None:
        self.start = 0
        self.reads: Final[dict[KeyRange, dict[bytes, bytes]]] = {}
        self.writes: Final[dict[bytes, bytes | None]] = {}

    def range(self, first: bytes, end: bytes) -> Program:
        """The keys and values from `first` up to `end`; of the key `first` if `end` is empty."""
        query = Range(first, end)
        reply: RangeDone | Failure = yield lambda coordinator: coordinator.read(query, self.start)
        if isinstance(reply, Failure):
            raise Refused(reply.message)
        self.start = self.start or reply.revision
        where = KeyRange(first, end or first + b"\0")
        self.reads[where] = {pair.key: pair.value for pair in reply.kvs}
        merged: dict[bytes, bytes | None] = {**self.reads[where]}
        merged.update((key, value) for key, value in self.writes.items() if where.start <= key < where.end)
        return {key: value for key, value in sorted(merged.items()) if value is not None}

    def get(self, key: bytes) -> Program:
        """The value of a key; b"" if it does not exist."""
        if key in self.writes:
            return self.writes[key] or b""
        return (yield from self.range(key, b"")).get(key, b"")

    def commit(self, request: bytes, first_start: int) -> Program:
        """Commit, and repeat the call until it has a result. Returns the commit timestamp.

        Only a conflict says that no earlier call was executed.
        """
        reads = tuple(self.reads)
        writes = [Write(key, value, 0) for key, value in self.writes.items()]
        unknown = False
        for _ in range(MAX_ATTEMPTS):
            try:
                committed: Committed = yield lambda coordinator: coordinator.commit(
                    self.start, reads, writes, request, first_start
                )
            except Conflict:
                raise
            except (NotExecuted, OutcomeUnknown) as error:
                unknown = unknown or isinstance(error, OutcomeUnknown)
            else:
                return committed.timestamp
        raise OutcomeUnknown("no answer") if unknown else NotExecuted("refused")


def change_any_range(coordinator: Coordinator, rng: Rng, keys: Sequence[bytes]) -> Work[None]:
    """Split, merge or move any range, or cancel its move. `keys`: where ranges may be split."""
    snapshot = yield from coordinator.snapshot()
    owned = snapshot.ranges[roll(rng, len(snapshot.ranges))]
    others = [group for group in coordinator.data if group != owned.owners[-1][1]]
    what = roll(rng, 5)
    if owned.moving_to:
        if not what:
            yield from coordinator.change_ranges(EndMove(owned.start, owned.epoch, cancel=True))
    elif not what:
        yield from coordinator.change_ranges(Merge(owned.start))
    elif what == 1:
        yield from coordinator.change_ranges(Split(keys[roll(rng, len(keys))]))
    else:
        yield from coordinator.change_ranges(BeginMove(owned.start, owned.epoch, others[roll(rng, len(others))]))


class ShardedWorkload(RecordedWorkload):
    """The base class of the workloads. The keys are in two groups, between which their ranges move."""

    uses_data_nodes = True
    KEYSPACE = "sharded"
    CHANGES_USERS = True
    KEYS: ClassVar[tuple[bytes, ...]]  # The second group begins with the second key. Ranges may be split at each.

    def __init__(self, world: Simulation, rng: Rng) -> None:
        if not Feature.SHARDED_KEYSPACES.works_with(world.consensus.signs):
            raise ConfigurationError("PBFT has no sharded keyspaces; use raft or multipaxos for this workload")
        super().__init__(world, rng)
        self.min_fault_duration = 4 * SECOND if world.scenario.data_nodes else 0  # Repairs take some seconds.
        self._only_reads = False
        self._permissions: Final = PermissionChanges(world, rng)
        self._commits: Final = CommitTimes(world.trace)
        self._running = 0  # The call whose program runs now, by its id in the trace.

    def begin(self) -> None:
        super().begin()
        self._world.member_churn.expects_keyspace = True
        self._create_keyspace()
        self._change_ranges()
        if self.CHANGES_USERS:
            self._permissions.run()

    def operation(self) -> tuple[str, Value, Any]:
        """Choose an operation that writes only until the faults have ended. See `RecordedWorkload`."""
        raise NotImplementedError

    def at_rest(self) -> bool:
        """True if no transaction has locks any more."""
        return all(
            not group.query(ListPrepared())
            for member in self._world.members.values()
            if member.keyspaces is not None and (keyspace := member.keyspaces.get(self.KEYSPACE)) is not None
            for number, group in keyspace.groups.items()
            if number in keyspace.keyspace.data
        )

    def verdict(self) -> None:
        """Let clients read at each node, and check the history."""
        self.served.clear()
        self._over, self._only_reads = False, True
        self._schedule_call(self._new_client())
        self._world.wait_until(lambda: len(self.served) == len(self._world.all_nodes), "nodes have answered a read")
        self._over = True
        self._world.wait_until(lambda: not self.under_way(), "reads were answered")
        super().verdict()

    # With data nodes, this is a `registers.StagedWorkload`.

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        return draw_faults(self._world.rng, tolerated)

    def set_up(self) -> None:
        self._world.wait_until(lambda: any(map(self._is_served, self._world.nodes)), "keyspaces were created")

    # The keyspace.

    def _keyspace(self, node: int) -> OpenKeyspace | None:
        """The keyspace on a node; None if it is not open there."""
        keyspaces = self._world.members[node].keyspaces
        return None if keyspaces is None else keyspaces.get(self.KEYSPACE)

    def _is_served(self, node: int) -> bool:
        return self._keyspace(node) is not None

    def _create_keyspace(self) -> None:
        """Let any node create the keyspace, again and again until one has it."""
        node = self._any_node()
        if self._keyspace(node) is None:
            self._world.members[node].post(partial(self._propose_keyspace, node))
            self._world.at(self._world.now + 100 * MILLISECOND, self._create_keyspace)
            if self._world.faults_ended:
                self._world.upgrade_members(Feature.SHARDED_KEYSPACES.version)

    def _propose_keyspace(self, node: int) -> None:
        """With data nodes, the keyspace has three replicas. Otherwise it has one on every member."""
        group, keyspaces = self._world.members[node].group, self._world.members[node].keyspaces
        if group is None or keyspaces is None or not group.query(ReadStatus()).knows(Feature.SHARDED_KEYSPACES):
            return
        command: Command = CreateKeyspace(self.KEYSPACE, 2, self.KEYS[1:2], group.meta.members.voters)
        if self._world.scenario.data_nodes:
            if not self._world.data_nodes.are_registered():
                return
            nodes = tuple(first_nodes(keyspaces.placer.overview(), 2, DEFAULT_REPLICAS))
            command = CreatePlacedKeyspace(self.KEYSPACE, self.KEYS[1:2], DEFAULT_REPLICAS, nodes)
        elif self._world.member_churn.may_remove_one_of_two(group.meta.members.voters):
            return  # A server would refuse this command: see `TWO_VOTERS`.
        group.propose(Request(encode(command)), _ignore)

    def _change_ranges(self) -> None:
        """Let any node change a range, until the faults have ended."""
        if not self._world.faults_ended:
            node = self._any_node()
            self._world.members[node].post(partial(self._change_range, node))
            self._world.at(self._world.now + 1 + roll(self._rng, 2 * RANGE_CHANGE_INTERVAL), self._change_ranges)

    def _change_range(self, node: int) -> None:
        keyspace = self._keyspace(node)
        if keyspace is not None:
            keyspace.run(change_any_range(keyspace.coordinator, self._rng, self.KEYS), _ignore)

    def _any_node(self) -> int:
        return self._world.nodes[roll(self._rng, len(self._world.nodes))]

    # Transactions.

    def _transact(self, function: Callable[[Transaction], Program]) -> Program:
        """Run a function as a transaction, until it is committed. All attempts have one request id."""
        request = self._rng.getrandbits(128).to_bytes(16, "big")
        first_start = 0
        self._commits.began(request, self._running)
        for _ in range(MAX_ATTEMPTS):
            transaction = Transaction()
            result = yield from function(transaction)
            if transaction.writes and not transaction.start:
                # Otherwise, nothing would show that a repeated call is more than an hour old.
                snapshot: Snapshot = yield Coordinator.snapshot
                transaction.start = snapshot.timestamp
            first_start = first_start or transaction.start
            try:
                if transaction.writes:
                    yield from transaction.commit(request, first_start)
                else:
                    self._commits.has_read(self._running, transaction.start)
            except Conflict:
                self._world.counts["a conflict"] += 1
            else:
                return result
        raise OperationFailed

    def _continue_program(self, call: Call, reply: Any, error: OstrakaError | None = None) -> None:
        """Continue the program until it needs the coordinator or returns."""
        keyspace = self._keyspace(call.node)
        program: Any = call.program
        for node in self._world.all_nodes:
            self._commits.observe(self._keyspace(node))
        self._running = call.trace_id
        try:
            if keyspace is None:
                raise OperationFailed
            work = program.send(reply) if error is None else program.throw(error)
        except StopIteration as done:
            self._answered(call, Type.OK, done.value)
        except (OperationFailed, NotExecuted):
            self._answered(call, Type.FAIL)
        except OutcomeUnknown:
            self._answered(call, Type.INFO)
        else:
            self._permissions.serve(
                call.node, keyspace, work(keyspace.coordinator), partial(self._continue_program, call)
            )


def _ignore(result: object, error: OstrakaError | None) -> None:
    """The result is not needed: the next change tries again."""
