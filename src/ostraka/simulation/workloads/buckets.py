"""A workload of buckets: sets, counters and bounded counters, with and without sessions.

Each member runs the production driver of buckets. The clocks of some members are wrong. After the faults, all replicas
must become equal, and `checkers.buckets` checks the history.

In some runs, the buckets have sloppy quorums. These end with a sustained partition, in which each write must succeed.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.buckets.causality import Seen
from ostraka.buckets.operations import Add, AnyOperation, ChangeSet
from ostraka.buckets.requests import BucketReply, Change, Changed, Found, Get, Session
from ostraka.buckets.serving.writing import Writing
from ostraka.buckets.state.peers import PEER_TIMEOUT
from ostraka.checkers.buckets import check_counters, check_sets
from ostraka.checkers.domain import Failure
from ostraka.checkers.history import Operation, Type, Value
from ostraka.database.commands import BucketSettings, Command, CreateBucket, CreateGrowingBucket, encode
from ostraka.database.features import Feature
from ostraka.errors import ConfigurationError, NotExecuted, OstrakaError
from ostraka.model.buckets import ValueType
from ostraka.model.ids import MILLISECOND, SECOND, Count, Duration, NodeId, Rng, roll
from ostraka.model.requests import Request
from ostraka.node.buckets import Buckets
from ostraka.node.group import Group
from ostraka.simulation.faults.data_loss import OlderDisks
from ostraka.simulation.faults.fault_plan import COMMON_FAULTS, STORAGE_FAULTS, PlannedFault, draw_faults
from ostraka.simulation.faults.faults import Fault, MemberChanges
from ostraka.simulation.faults.node_changes import NodeChanges, Replacement
from ostraka.simulation.faults.upgrades import Upgrades
from ostraka.simulation.oracles.buckets import differences
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.trace import node_name
from ostraka.simulation.workloads.histories import Call, RecordedWorkload

CONVERGENCE_TIMEOUT: Final[Duration] = 30 * SECOND
"""The time in which all replicas must become equal after the faults."""
BUCKET_FAULTS: Final = tuple([fault for fault in COMMON_FAULTS if fault is not Upgrades])
"""The faults that each run may draw. Older versions have no buckets."""


TYPES: Final = {
    "carts": ValueType.ADD_WINS_SET,
    "hits": ValueType.COUNTER,
    "stock": ValueType.BOUNDED_COUNTER,
}
"""The type of each bucket, by its name."""

KEYS: Final = ("carts 1", "carts 2", "hits 1", "stock 1")
"""A key in the history is the name of the bucket, and the key."""

Program = Generator[Get | Change, BucketReply, Value]


@dataclass
class Memory:
    """The state of a client between its operations."""

    session: Session | None  # None: its requests belong to no session.
    read: tuple[str, tuple[int, ...], Seen] | None = None  # The last set that it has read: key, elements and context.


class BucketClients(RecordedWorkload):
    """Clients of three buckets. Half of them have sessions. Implements `registers.StagedWorkload`."""

    min_fault_duration = 8 * SECOND  # The members notice changes of the ring once a second.
    uses_data_nodes = True

    def __init__(self, world: Simulation, rng: Rng) -> None:
        if not Feature.BUCKETS.works_with(world.consensus.signs):
            raise ConfigurationError("PBFT does not run this workload; use raft or multipaxos")
        super().__init__(world, rng)
        self.types = TYPES
        self.loses_disk = False  # True: one member will be dropped from the ring.
        self._memories: Final[dict[int, Memory]] = {}
        self._client = 0  # The client whose next operation is chosen.
        self.replicas = min(3, len(world.all_nodes))
        write = 1 + roll(rng, min(2, self.replicas))
        self._quorums = (1 + roll(rng, min(2, self.replicas)), write, 1 + roll(rng, write))
        self._is_sloppy: Final = not world.scenario.data_nodes or not roll(rng, 3)
        if not self._is_sloppy:  # Only such buckets survive the loss of a zone.
            self._quorums = (self._quorums[0], 2, 2)
        settings = world.rng("settings of buckets")
        self._grows: Final = bool(roll(settings, 4))
        # A sloppy quorum may be a single disk. With durable W = 1, no fault loses one.
        self.is_available = self._grows and self._quorums[2] == 1 and bool(roll(settings, 4))
        self._changes: Final[list[tuple[Call, Change]]] = []  # Changes that no coordinator has made yet, for the trace.
        self._traced: Final[set[Count]] = set()  # The numbers of the tasks that were checked for changes.

    def draw_faults(self, tolerated: Sequence[type[Fault]]) -> list[PlannedFault]:
        return draw_faults(self._world.rng, BUCKET_FAULTS)

    def begin(self) -> None:
        super().begin()
        if self._world.trace.is_kept:
            self._world.oracle.on_turn.append(self._trace_changes)
        self._create_buckets()

    def set_up(self) -> None:
        """Wait for the buckets, and plan the loss of disks that their quorums tolerate."""
        world = self._world
        world.wait_until(self.is_ready, "nodes have opened the buckets")
        may_lose_disk = self._quorums[2] > 1 and len(world.nodes) > 2
        victim = [world.all_nodes[roll(self._rng, len(world.all_nodes))]] if may_lose_disk else []
        if any(type(fault) in (*STORAGE_FAULTS, OlderDisks) for fault in world.faults):
            world.damage_limits.only = victim
        elif victim and not any(isinstance(fault, MemberChanges | NodeChanges) for fault in world.faults):
            self._lose_disk(victim[0])

    def _create_buckets(self) -> None:
        """Let any node create the buckets, again and again until all exist."""
        node = self._world.nodes[roll(self._rng, len(self._world.nodes))]
        self._world.members[node].post(partial(self._propose_missing, node))
        if not self.is_ready():
            self._world.at(self._world.now + 100 * MILLISECOND, self._create_buckets)

    def is_ready(self) -> bool:
        """True if all nodes serve all buckets."""
        return all(self._number(node, name) is not None for node in self._world.all_nodes for name in self.types)

    def _propose_missing(self, node: NodeId) -> None:
        group = self._world.members[node].group
        if group is None or not self._world.data_nodes.are_registered():
            return
        for name in self.types:
            if self._number(node, name) is None:
                group.propose(Request(encode(self._creation(group, name))), _ignore)

    def _creation(self, group: Group, name: str) -> Command:
        kind, voters = self.types[name], group.meta.members.voters
        if not self._grows or not group.supports(Feature.BUCKET_SETTINGS):
            return CreateBucket(name, kind, self.replicas, *self._quorums, self._is_sloppy, voters)
        available = self.is_available and kind is not ValueType.BOUNDED_COUNTER
        replicas = min(self.replicas, 2) if available else self.replicas  # So even three nodes have stand-ins.
        return CreateGrowingBucket(
            name, kind, BucketSettings(replicas, *self._quorums, self._is_sloppy, available), voters
        )

    def _number(self, node: NodeId, name: str) -> int | None:
        """The number of a bucket on a node; None if the node can't serve it."""
        buckets = self._buckets(node)
        bucket = None if buckets is None else buckets.get(name)
        return None if bucket is None else bucket.number

    def _buckets(self, node: NodeId) -> Buckets | None:
        return self._world.members[node].buckets

    # Lost disks.

    def _lose_disk(self, node: NodeId) -> None:
        """Lose one disk at some time. An operator then replaces its member."""
        self.loses_disk = True
        when = self._world.now + roll(self._rng, self.min_fault_duration // 2)
        self._world.at(when, partial(self._world.destroy, node))
        self._world.at(when + SECOND, Replacement(self._world, self._rng, node, SECOND).attempt)

    # Operations.

    def _new_client(self) -> int:
        client = super()._new_client()
        self._memories[client] = Memory(Session() if client % 2 else None)
        return client

    def _call(self, client: int) -> None:
        self._client = client
        super()._call(client)

    def operation(self) -> tuple[str, Value, Any]:
        key, memory = KEYS[roll(self._rng, len(KEYS))], self._memories[self._client]
        choice = roll(self._rng, 10)
        if choice < 4:
            return "read", key, self._read(key, memory)
        if not key.startswith("carts"):
            amount = roll(self._rng, 9) - 3
            return "add", (key, amount), self._change(key, memory, Add(amount), amount)
        if choice < 6 and memory.read is not None and memory.read[1]:
            key, elements, seen = memory.read
            removed = elements[: 1 + roll(self._rng, len(elements))]
            operation = ChangeSet(remove=tuple([b"%d" % element for element in removed]))
            return "remove", (key, removed), self._change(key, memory, operation, removed, seen)
        element = self._element()
        return "add", (key, element), self._change(key, memory, ChangeSet((b"%d" % element,)), element)

    def _read(self, key: str, memory: Memory) -> Program:
        reply: BucketReply = yield Get(0, key.encode(), session=memory.session)
        assert isinstance(reply, Found)
        if memory.session is not None:
            memory.session = reply.session
        if TYPES[bucket_of(key)] is not ValueType.ADD_WINS_SET:
            return reply.value or 0
        elements = tuple(sorted(map(int, reply.value or ())))
        memory.read = key, elements, reply.seen
        return elements

    def _change(
        self, key: str, memory: Memory, operation: AnyOperation, changed: Value, seen: Seen | None = None
    ) -> Program:
        done: BucketReply = yield Change(0, key.encode(), operation, seen, session=memory.session)
        assert isinstance(done, Changed)
        if memory.session is not None:
            memory.session = done.session
        return key, changed

    def _continue_program(self, call: Call, reply: Any) -> None:
        """Send the next request of the program, or record its result."""
        program: Any = call.program
        try:
            request: Get | Change = program.send(reply)
        except StopIteration as done:
            self._answered(call, Type.OK, done.value)
            return
        number, buckets = self._number(call.node, bucket_of(request.key.decode())), self._buckets(call.node)
        if number is None or buckets is None:
            self._answered(call, Type.FAIL)
            return
        request = msgspec.structs.replace(request, bucket=number)
        if isinstance(request, Change) and self._world.trace.is_kept:
            self._changes.append((call, request))
        buckets.ask(request, partial(self._replied, call))

    def _trace_changes(self, node: NodeId) -> None:
        """Add to the trace which changes this node has made as their coordinator. Reads can see them from now on."""
        buckets = self._buckets(node)
        for task in () if buckets is None or buckets.driver is None else buckets.driver.replica.tasks:
            if isinstance(task, Writing) and task.number not in self._traced:
                self._traced.add(task.number)
                made = msgspec.structs.replace(task.request, request=b"", age=0)  # Members add these fields.
                traced = next((change for change in self._changes if change[1] == made), None)
                if traced is not None:
                    self._changes.remove(traced)
                    self._world.trace.took_effect(traced[0].trace_id, f"on {node_name(node)}")

    def _replied(self, call: Call, reply: BucketReply | None, error: OstrakaError | None) -> None:
        # If a change was made and answered in the same turn, `_trace_changes` has not seen it.
        unseen = [change for change in self._changes if change[0] is call]
        if isinstance(reply, Found) or (isinstance(reply, Changed) and unseen):
            self._world.trace.took_effect(call.trace_id, f"on {node_name(call.node)}")
            self._changes[:] = [change for change in self._changes if change[0] is not call]
        if reply is not None:
            self._continue_program(call, reply)
        else:
            self._answered(call, Type.FAIL if isinstance(error, NotExecuted) else Type.INFO)

    # The checks after the run.

    def verdict(self) -> None:
        """Wait until all replicas are equal, read all keys at all nodes, and check the history."""
        world = self._world
        self.wait_until_equal()
        self._write_during_a_partition()
        for node in world.all_nodes:
            for key in KEYS:
                program: Any = self._read(key, Memory(None))
                self._begin(Call(self._new_client(), node, "final", key, program))
        world.wait_until(lambda: not self.under_way(), "reads were answered")
        super().verdict()

    def _write_during_a_partition(self) -> None:
        """Divide the nodes. With sloppy quorums, each one must accept each write, and read it back."""
        world, buckets = self._world, self._buckets(self._world.nodes[0])
        assert buckets is not None, "all nodes are running"
        listing = buckets.known()
        keys = [key for key in KEYS for bucket in listing.buckets if bucket.available and bucket.name == bucket_of(key)]
        if not keys or listing.ring is None:
            return
        sides = {node: roll(self._rng, 3) for node in sorted(listing.ring.holders)}
        for node in world.all_nodes:  # A node outside the ring needs one inside.
            sides.setdefault(node, sides[min(listing.ring.holders)])
        links = [(a, b) for a in sides for b in sides if sides[a] != sides[b]]
        world.network.cut(links, noticed=bool(roll(self._rng, 2)))
        lasts_at = world.now + PEER_TIMEOUT
        world.wait_until(lambda: world.now > lasts_at, "nodes have noticed the partition")
        first = len(self.history)
        for node in world.all_nodes:
            for key in keys:
                element = self._element()
                program: Any = self._write_and_read(key, element)
                self._begin(Call(self._new_client(), node, "add", (key, element), program))
        world.wait_until(lambda: not self.under_way(), "writes during a partition were answered")
        failed = [operation for operation in self.history[first:] if operation.type not in (Type.INVOKE, Type.OK)]
        assert not failed, f"with sloppy quorums, these writes have failed during a partition: {failed}"
        world.counts["writes on all sides of a lasting partition"] += 1
        world.network.heal()
        self.wait_until_equal()

    def _write_and_read(self, key: str, element: int) -> Program:
        is_set = TYPES[bucket_of(key)] is ValueType.ADD_WINS_SET
        yield from self._change(key, Memory(None), ChangeSet((b"%d" % element,)) if is_set else Add(element), element)
        elements: Any = yield from self._read(key, Memory(None))
        assert not is_set or element in elements, f"a node does not read back its own write of {element} to {key}"
        return key, element

    def wait_until_equal(self) -> None:
        self._world.wait_until(self._are_equal, "replicas are equal", timeout=CONVERGENCE_TIMEOUT)

    def _are_equal(self) -> bool:
        """True if the ring has settled on living nodes, and all owners of each partition have the same rows."""
        opened = {node: self._buckets(node) for node in self._world.all_nodes}
        drivers = {
            node: buckets.driver
            for node, buckets in opened.items()
            if buckets is not None and buckets.driver is not None
        }
        settled = [
            buckets
            for buckets in opened.values()
            if buckets is not None and _is_settled(buckets, self._world.destroyed)
        ]
        if len(drivers) < len(opened) or len(settled) < len(opened):
            return False
        return not differences({node: driver.replica for node, driver in drivers.items()}, settled[0].known().buckets)

    def check_history(self, history: Sequence[Operation]) -> None:
        last = [operation for operation in history if operation.f == "final"]
        assert all(operation.type is Type.OK for operation in last), f"a last read has failed: {last}"
        sessions = {client for client, memory in self._memories.items() if memory.session is not None}
        assert_none(check_sets(operations_of(history, "carts"), sessions))
        assert_none(check_counters(operations_of(history, "hits")))
        assert_none(check_counters(operations_of(history, "stock"), bounded=True))


def _is_settled(buckets: Buckets, lost: set[NodeId]) -> bool:
    ring = buckets.known().ring
    return ring is not None and not ring.before and lost.isdisjoint([member.member for member in ring.members])


def bucket_of(key: str) -> str:
    return key.partition(" ")[0]


def operations_of(history: Sequence[Operation], *buckets: str) -> list[Operation]:
    """The operations of these buckets."""
    keys: list[tuple[Any, Operation]] = [(operation.argument, operation) for operation in history]
    return [operation for key, operation in keys if bucket_of(key if isinstance(key, str) else key[0]) in buckets]


def assert_none(failures: Iterable[Failure]) -> None:
    for failure in failures:
        raise AssertionError(str(failure))


def _ignore(reply: bytes | None, error: OstrakaError | None) -> None:
    """The result is not needed: the next attempt sees it."""
