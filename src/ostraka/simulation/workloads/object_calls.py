"""A workload of calls to a replicated object of the user's own class, by the programs that embed the members.

It runs the production code from the caller's queue to the object. The checks:

- Each call is executed at most once; an answered one exactly once, and a refused one never.
- All members return the same results as a second execution, and have the same state at the end.
- Processes with other hashes of strings get the same results and the same state.
- A call that begins after the reply to another one is executed after it, and a read sees all answered calls.

The class may have a static method `simulate(rng)`, which returns the next call as a tuple: the name of a method, and
its arguments. Otherwise calls are drawn from the annotations.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from typing import Any, Final, cast

from msgspec import Raw, inspect, msgpack

from ostraka.database import commands
from ostraka.database.call_journal import EXACT
from ostraka.database.features import Feature
from ostraka.embed.calling.calls import Call, CallQueue
from ostraka.embed.classes.definition import Definition, encode, error_of
from ostraka.embed.replica.envelopes import unpack
from ostraka.embed.replica.objects import ReplicatedObjects, decode_replies
from ostraka.embed.replica.results import LocalResults
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.ids import MILLISECOND, SECOND, NodeId, Rng, roll
from ostraka.model.machine import Outcome
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.simulation.cluster.workload import Workload
from ostraka.simulation.oracles import hash_orders
from ostraka.simulation.oracles.determinism import Determinism
from ostraka.simulation.simulation import Simulation
from ostraka.values.differences import differences

CHECKPOINT_BYTES: Final = 300  # So small that each run has many checkpoints.


class SimulatedCall:
    """A call of a program. Implements `embed.calling.calls.Promise`."""

    def __init__(self, text: str, node: NodeId, known: int, answered: Callable[[SimulatedCall], None]) -> None:
        self.text: Final = text
        self.node: Final = node
        self.known: Final = known  # The highest position of a call that was answered before this one began.
        self.trace_id = 0
        self.positions: list[int] = []  # Its positions in the order of all executed calls.
        self.expected: Any = None  # The result, or the exception, of the second execution.
        self.original: Any = None  # That result with the types that its reply lacks: see `LocalResults`.
        self.result: Any = None
        self.error: Exception | None = None
        self._is_done = False
        self._answered: Final = answered

    def done(self) -> bool:
        return self._is_done

    def set_result(self, result: Any, /) -> None:
        self._is_done, self.result = True, result
        self._answered(self)

    def set_exception(self, exception: Exception, /) -> None:
        self._is_done, self.error = True, exception
        self._answered(self)

    def __str__(self) -> str:
        return f"{self.text} at n{self.node}"


class _RecordingQueue(CallQueue):
    """The production queue. It also records the calls of each request."""

    def __init__(self, host: Host, group: Group, sent: dict[tuple[int, int], list[Call]]) -> None:
        super().__init__(host, group, timeout=2 * SECOND)
        self._sent: Final = sent

    def _propose(self, number: int) -> None:
        super()._propose(number)
        request = self._requests.get(number)
        if request is not None and request.session:
            self._sent[request.session, number] = request.calls


class ObjectCalls:
    """The workload. Implements `Workload`."""

    def __init__(self, cls: type, world: Simulation, rng: Rng) -> None:
        self.served: Final[dict[NodeId, int]] = {}
        self._world: Final = world
        self._rng: Final = world.rng("workload")
        self._definition: Final = Definition(cls)
        self._clients: Final = 2 + roll(rng, 5)
        self._pause: Final = (2, 5, 20)[roll(rng, 3)] * MILLISECOND
        self._queues: Final[dict[NodeId, CallQueue]] = {}
        self._open: Final[dict[NodeId, dict[SimulatedCall, None]]] = defaultdict(dict)
        self._sent: Final[dict[tuple[int, int], list[Call]]] = {}  # The calls of each request, by session and number.
        self._called = 0
        self._known = 0  # The highest position of an answered call.
        self._is_over = False
        self._reference: Final = hash_orders.new_replica(self._definition)
        self._position = 0  # The number of calls that the reference has executed.
        self._position_of: Final = {self._reference.checksum: 0}  # By the checksum of all replies up to there.
        world.make_application = partial(ReplicatedObjects, [self._definition], checkpoint_bytes=CHECKPOINT_BYTES)
        world.oracle.replay.on_calls = self._decided

    @cached_property
    def _determinism(self) -> Determinism:
        """The oracle of the class. It is created during the run, so that its first check can fail the run."""
        return Determinism(self._definition)

    # Methods that the world and the oracle call.

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        """Create the queue of the program that embeds this member."""
        self._queues[node] = _RecordingQueue(host, group, self._sent)

    def begin(self) -> None:
        for client in range(self._world.scenario.clients or self._clients):
            self._schedule_next(client)

    def end(self) -> None:
        self._is_over = True

    def under_way(self) -> Sequence[object]:
        return [call for calls in self._open.values() for call in calls]

    def at_rest(self) -> bool:
        return True

    def died(self, node: NodeId) -> None:
        """Forget the calls of a program that has crashed."""
        self._queues.pop(node, None)
        for call in self._open.pop(node, {}):
            self._world.trace.answered(call.trace_id, "the node died", None)

    def applied(self, outcome: Outcome) -> None:
        """Do nothing: `_decided` checks the calls."""

    def verdict(self) -> None:
        """Check that all nodes have the same object."""
        self._determinism.compare_other_hashes()
        expected = self._definition.snapshot(self._reference.objects[self._definition.name].value)
        for node in self._world.nodes:
            group = self._world.members[node].group
            assert group is not None, "all nodes are running"
            actual = self._definition.snapshot(self._state(group).objects[self._definition.name].value)
            assert encode(actual) == encode(expected), (
                f"the object of n{node} differs from a second execution: a method is not deterministic, or a read "
                f"changes the object. {self._determinism.explain(self._state(group))}"
            )

    # Calls.

    def _schedule_next(self, client: int) -> None:
        self._world.at(self._world.now + 1 + roll(self._rng, 2 * self._pause), partial(self._start_next, client))

    def _start_next(self, client: int) -> None:
        if self._is_over:
            return
        if self._world.faults_ended:
            self._world.upgrade_members(Feature.REPLICATED_OBJECTS.version)
        self._schedule_next(client)
        nodes = self._world.nodes
        node = nodes[roll(self._rng, len(nodes))]
        name, *arguments = self._draw_call()
        if node not in self._queues or not self._world.allows_call(self._called):
            return
        self._called += 1
        if self._world.is_left_out(self._called):
            return
        text = f"{name}({', '.join(map(repr, arguments))})"
        call = SimulatedCall(text, node, self._known, self._answered)
        call.trace_id = self._world.trace.called(f"client {client}", node, text)
        self._open[node][call] = None
        self._world.oracle.effects.began(call)
        self._world.members[node].post(partial(self._call, self._queues[node], call, name, tuple(arguments)))

    def _draw_call(self) -> tuple[Any, ...]:
        simulate = getattr(self._definition.cls, "simulate", None)
        if simulate is not None:
            return cast("tuple[Any, ...]", simulate(self._rng))
        methods = list(self._definition.methods.values())
        method = methods[roll(self._rng, len(methods))]
        return (method.name, *(draw_value(kind, self._rng) for kind in inspect.multi_type_info(method.types)))

    def _call(self, queue: CallQueue, call: SimulatedCall, name: str, arguments: tuple[Any, ...]) -> None:
        method = self._definition.methods[name]
        encoded = method.encode_call(arguments, {})
        if method.reads:
            self._determinism.read(f"{self._definition.name}.{call.text}", method, encoded)
        (queue.read if method.reads else queue.call)((self._definition, method, encoded, call))

    def _decided(self, request: Request, calls: bytes, payload: bytes | None) -> None:
        """Execute newly decided calls again. Check that each call has the same result.

        Without the replies in `payload`, `_answered` compares the results that the callers get.
        """
        if payload is None:
            calls = unpack(calls).calls
        self._reference.awaited.add(originals := LocalResults(calls))
        expected = decode_replies(encoded_replies := self._reference.execute(calls))
        actual = decode_replies(payload or encoded_replies)
        sent = self._sent[request.client, request.number]
        for index, executed in enumerate(msgpack.decode(calls.removeprefix(EXACT), type=list[Raw])):
            definition, method, encoded, promise = sent[index]
            call = cast(SimulatedCall, promise)
            self._position += 1
            assert bytes(executed) == encoded, f"{call} was executed with other arguments"
            self._determinism.write(f"{definition.name}.{call.text}", method, encoded, calls.startswith(EXACT))
            self._world.oracle.effects.took_effect(call, f"as call {self._position}")
            assert self._position > call.known, f"{call} was executed before a call that was answered earlier"
            call.positions.append(self._position)
            self._world.trace.took_effect(call.trace_id)
            results = [bytes(replies.results[index]) for replies in (actual, expected)]
            failures = [replies.failures.get(index) for replies in (actual, expected)]
            assert results[0] == results[1] and encode(failures[0]) == encode(failures[1]), (
                f"{call} returned {results[0]!r}, {failures[0]}, but {results[1]!r}, {failures[1]} in a second "
                "execution: the method is not deterministic"
            )
            failed = failures[1]
            call.expected = (
                error_of(definition, method, failed) if failed else method.decode_result(expected.results[index])
            )
            call.original = originals.of(encoded_replies).get(index, call.expected)
        instance = self._reference.objects[self._definition.name].value
        self._definition.require_same(instance, calls.startswith(EXACT))
        self._position_of[self._reference.checksum] = self._position

    def _answered(self, call: SimulatedCall) -> None:
        """Check that a call returns the result of its execution."""
        error, counts = call.error, self._world.counts
        del self._open[call.node][call]
        if isinstance(error, NotExecuted | OutcomeUnknown) and not call.positions:
            self._world.trace.answered(call.trace_id, type(error).__name__, None)
            counts[f"answered {type(error).__name__}"] += 1
            self._world.oracle.effects.failed(call, error)
            return
        if not isinstance(error, OutcomeUnknown):
            position = call.positions[0] if call.positions else self._read_position(call)
            if call.positions:
                actual = call.result if error is None else error
                is_original = error is None and not any(differences(call.original, actual, (Any,)))
                assert is_original or repr(actual) == repr(call.expected), (
                    f"{call} returned {actual!r}, but {call.expected!r} was executed"
                )
            self._known = max(self._known, position)
            self.served[call.node] = self.served.get(call.node, 0) + 1
        counts["answered" if error is None else f"answered {type(error).__name__}"] += 1
        self._world.trace.answered(call.trace_id, repr(call.result if error is None else error))

    def _read_position(self, call: SimulatedCall) -> int:
        """The position of a read in the order of all calls."""
        group = self._world.members[call.node].group
        assert group is not None, "called in a turn of its process"
        position = self._position_of[self._state(group).checksum]
        assert position >= call.known, f"{call} has read the state after call {position}, but knows call {call.known}"
        return position

    def _state(self, group: Group) -> ReplicatedObjects:
        return cast(ReplicatedObjects, group.query(commands.ReadApplication()))


def draw_value(kind: inspect.Type, rng: Rng) -> Any:
    """Draw a small value of this type, so that calls often concern the same things."""
    match kind:
        case inspect.BoolType():
            return rng.getrandbits(1) == 1
        case inspect.IntType():
            return roll(rng, 10)
        case inspect.FloatType():
            return roll(rng, 100) / 4
        case inspect.StrType() | inspect.AnyType():
            return "abcde"[roll(rng, 5)]
        case inspect.BytesType():
            return b"abcde"[: roll(rng, 5)]
        case inspect.ListType() | inspect.SetType() | inspect.FrozenSetType() | inspect.VarTupleType():
            return [draw_value(kind.item_type, rng) for _ in range(roll(rng, 3))]
        case inspect.TupleType():
            return tuple([draw_value(item_type, rng) for item_type in kind.item_types])
        case inspect.DictType():
            return {draw_value(kind.key_type, rng): draw_value(kind.value_type, rng) for _ in range(roll(rng, 3))}
        case inspect.UnionType():
            return draw_value(kind.types[roll(rng, len(kind.types))], rng)
        case inspect.NoneType():
            return None
        case inspect.LiteralType():
            return kind.values[roll(rng, len(kind.values))]
        case inspect.EnumType():
            return list(kind.cls)[roll(rng, len(kind.cls))]
        case _:
            raise TypeError(f"no value can be drawn for {kind}: define `simulate` in the class")


def as_workload(workload: Callable[..., Workload] | type) -> Callable[..., Workload]:
    """The workload that this function creates, or that calls the methods of this class."""
    if isinstance(workload, type) and not hasattr(workload, "under_way"):
        return partial(ObjectCalls, workload)
    return workload
