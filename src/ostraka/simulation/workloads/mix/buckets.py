"""The calls of the mix to buckets. The buckets, their clocks and their checks are those of `workloads.buckets`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final
from weakref import WeakKeyDictionary

from ostraka.api import etcd
from ostraka.checkers.buckets import check_counters, check_sets
from ostraka.checkers.history import Event, Operation, Type, Value
from ostraka.client import BucketSession
from ostraka.client.buckets import AsyncRegister
from ostraka.errors import NotExecuted
from ostraka.model.buckets import ValueType
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Rng, roll
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.buckets import BucketClients, assert_none, bucket_of, operations_of
from ostraka.simulation.workloads.mix.caller import Action, Caller, draw_weights, pick

TYPES: Final = {
    "carts": ValueType.ADD_WINS_SET,
    "tags": ValueType.REMOVE_WINS_SET,
    "users": ValueType.MAP,
    "titles": ValueType.MULTI_VALUE_REGISTER,
    "states": ValueType.LAST_WRITER_WINS_REGISTER,
    "hits": ValueType.COUNTER,
    "stock": ValueType.BOUNDED_COUNTER,
}
"""The type of each bucket, by its name. A run has some of them."""

_SERVICE: Final = "/ostraka.v1.Buckets"
_WITH_ENTRY_PER_WRITE: Final = ("carts", "users", "titles", "states")
INSPECTION_INTERVAL: Final[Duration] = 100 * MILLISECOND
KEYS_PER_BUCKET: Final = 3
BASE: Final = 4
DIGITS: Final = 26
"""Each addition to a counter is another power of `BASE`, so one digit of the sum counts its effects."""


@dataclass
class Memory:
    """The state of a caller between its calls. After a call with an unknown outcome, it gets a new one."""

    process: int  # Its id in the history.
    session: BucketSession | None
    values: dict[str, Any] = field(default_factory=dict)  # The client's object for each key. It has a context.
    seen: dict[str, Any] = field(default_factory=dict)  # The elements that each context covers.


class BucketCalls(BucketClients):
    """Calls of the Python client to buckets of all types.

    The history has a register as a set: an assignment adds its value, and removes those that the client has seen.
    """

    min_fault_duration = 4 * SECOND

    def __init__(self, world: Simulation, rng: Rng) -> None:
        super().__init__(world, rng)
        self.types = {name: TYPES[name] for name in draw_weights(rng, [pick(rng, [*TYPES]) for _ in range(4)])}
        self.keys = tuple(f"{name} {number}" for name in self.types for number in range(KEYS_PER_BUCKET))
        self.replicas = min(pick(rng, (2, 3, 3)), len(world.all_nodes))
        self._callers: Final[WeakKeyDictionary[Caller, Memory]] = WeakKeyDictionary()
        self._sessions: Final[set[int]] = set()  # The processes that have one.
        self._writes: Final[Counter[int]] = Counter()  # The most entries that one row has had for each element.
        self._additions: Final[list[str]] = []  # The names of all additions to plain counters.

    def begin(self) -> None:
        self._create_buckets()
        self._find_effects()

    def _find_effects(self) -> None:
        """Report the writes in the rows of all replicas, again and again.

        Reads can't show that an element was written twice. But its row has an entry for each write, until a removal.
        """
        world = self._world
        for buckets in filter(None, map(self._buckets, world.all_nodes)):
            for key in self.keys:
                bucket = buckets.get(bucket_of(key)) if bucket_of(key) in _WITH_ENTRY_PER_WRITE else None
                row = bucket and buckets.driver and buckets.driver.replica.data.row(bucket.number, key.encode())
                writes: Counter[int] = Counter()
                for path, _, content in row.cell.entries if row else ():
                    element = int(content if isinstance(content, bytes) else path[-1])
                    writes[element] += 1
                    if writes[element] > self._writes[element]:
                        self._writes[element] += 1
                        world.oracle.effects.took_effect(f"the write of {element}", f"in {key} at {world.now}")
        world.at(world.now + INSPECTION_INTERVAL, self._find_effects)

    def draw_actions(self, rng: Rng) -> list[Action]:
        """The calls of a run."""
        rare = [action for action in (self.change_ring, self.use_short_lived) if roll(rng, 2)]
        return [*[self.change] * 6, *draw_weights(rng, (self.change, self.read)), *rare]

    # The history.

    def _memory(self, caller: Caller) -> Memory:
        if caller not in self._callers:
            process = self._new_client()
            self._callers[caller] = Memory(process, BucketSession() if process % 2 else None)
            self._sessions.update([process] if process % 2 else [])
        return self._callers[caller]

    def _value(self, caller: Caller, key: str) -> Any:
        """The client's object for a key."""
        memory, name = self._memory(caller), bucket_of(key)
        if key not in memory.values:
            bucket = caller.client().bucket(name, session=memory.session)
            memory.values[key] = {
                "users": bucket.map(key).set("items"),
                **dict.fromkeys(("carts", "tags"), bucket.set(key)),
                **dict.fromkeys(("titles", "states"), bucket.register(key)),
                **dict.fromkeys(("hits", "stock"), bucket.counter(key)),
            }[name]
        return memory.values[key]

    @contextmanager
    def _recording(self, caller: Caller, process: int, f: str, argument: Value) -> Iterator[list[Value]]:
        """Record an operation. Its result may be put into the list."""
        self.history.append(Event(Type.INVOKE, process, f, argument, self._world.now))
        outcome, result = Type.INFO, [argument]
        try:
            yield result
            outcome = Type.OK
        except NotExecuted:
            outcome = Type.FAIL
            raise
        finally:
            self.history.append(Event(outcome, process, f, result[-1], self._world.now))
            if outcome is Type.INFO:
                self._callers.pop(caller, None)

    @contextmanager
    def _calling(self, caller: Caller, f: str, key: str, change: Value = None, name: str = "") -> Iterator[list[Value]]:
        argument = key if change is None else (key, change)
        with (
            caller.calling(f"bucket {f}", str(argument), name),
            self._recording(caller, self._memory(caller).process, f, argument) as result,
        ):
            yield result

    # Calls.

    async def read(self, caller: Caller) -> None:
        await self._read_key(caller, pick(caller.rng, self.keys))

    async def _read_key(self, caller: Caller, key: str, f: str = "read") -> Any:
        value = self._value(caller, key)
        with self._calling(caller, f, key) as result:
            content = await (value.siblings() if isinstance(value, AsyncRegister) else value.value())
            result.append(content if isinstance(content, int) else tuple(sorted(map(int, content))))
        self._memory(caller).seen[key] = result[-1]
        return result[-1]

    async def change(self, caller: Caller) -> None:
        """Change one key a few times, so that later changes depend on earlier ones."""
        key = pick(caller.rng, self.keys)
        for _ in range(1 + roll(caller.rng, 3)):
            match bucket_of(key):
                case "hits":
                    await self._count(caller)
                case "stock":
                    await self._change_stock(caller, key, roll(caller.rng, 9) - 3)
                case "titles" | "states":
                    await self._assign(caller, key)
                case _:
                    await self._change_set(caller, key)

    async def _change_set(self, caller: Caller, key: str) -> None:
        value, memory = self._value(caller, key), self._memory(caller)
        seen = memory.seen.get(key, ())
        if not seen or roll(caller.rng, 2):
            element = self._element()
            with self._calling(caller, "add", key, element, f"the write of {element}"):
                await value.add(str(element))
            memory.seen[key] = (*seen, element)
        elif roll(caller.rng, 4):
            kept = roll(caller.rng, len(seen))
            with self._calling(caller, "remove", key, seen[kept:]):
                await value.remove(*map(str, seen[kept:]))
            memory.seen[key] = seen[:kept]
        else:
            with self._calling(caller, "remove", key, await self._read_key(caller, key)):
                await value.delete()
            memory.seen[key] = ()

    async def _assign(self, caller: Caller, key: str) -> None:
        if key not in self._memory(caller).seen:
            await self._read_key(caller, key)
        value, seen, element = self._value(caller, key), self._memory(caller).seen[key], self._element()
        with self._recording(caller, self._new_client(), "remove", (key, seen)):  # noqa: SIM117
            with self._calling(caller, "add", key, element, f"the write of {element}"):
                await value.assign(str(element))
        self._memory(caller).seen[key] = (element,)

    async def _count(self, caller: Caller) -> None:
        number, digit = divmod(len(self._additions), DIGITS)
        key = f"hits {number}"
        self._additions.append(f"addition {digit} to {key}")
        self.keys += (key,) * (key not in self.keys)
        with self._calling(caller, "add", key, BASE**digit, self._additions[-1]):
            await self._value(caller, key).add(BASE**digit)

    async def _change_stock(self, caller: Caller, key: str, amount: int) -> None:
        with self._calling(caller, "add", key, amount):
            await self._value(caller, key).add(amount)

    async def change_ring(self, caller: Caller) -> None:
        """Let a member leave the ring if enough others remain, or let it join in any failure domain."""
        client, actions = caller.client(), etcd.BucketChangeRingRequest
        ring = (await client.call(f"{_SERVICE}/List", etcd.BucketListRequest())).members
        member = pick(caller.rng, self._world.all_nodes)
        leaves = len(ring) > self.replicas + self.loses_disk and roll(caller.rng, 3)
        action, domain = (actions.LEAVE, "") if leaves else (actions.JOIN, pick(caller.rng, ("", "a", "b")))
        if member not in self._world.destroyed:
            with caller.calling("leave the ring" if leaves else "join the ring", f"n{member} {domain}"):
                await client.call(f"{_SERVICE}/ChangeRing", actions(member=member, action=action, domain=domain))

    async def use_short_lived(self, caller: Caller) -> None:
        """Create, change or delete another bucket. This must not disturb the others."""
        client, name, choice = caller.client(), "short-lived", roll(caller.rng, 4)
        with caller.calling("another bucket", str(choice)):
            if choice == 0:
                await client.call(f"{_SERVICE}/Create", etcd.BucketCreateRequest(name=name, type="counter"))
            elif choice == 1:
                await client.call(f"{_SERVICE}/Delete", etcd.BucketDeleteRequest(name=name))
            else:
                await client.bucket(name).counter(str(caller.number)).add()

    # The checks after the run.

    async def read_all(self, caller: Caller) -> None:
        """Read all keys, after all replicas have become equal."""
        self._callers[caller] = Memory(self._new_client(), None)
        for key in self.keys:
            await self._read_key(caller, key, "final")

    async def take_all(self, caller: Caller) -> None:
        """Subtract the whole stock. Its rights must be with members that give them."""
        for key in self.keys:
            if bucket_of(key) == "stock" and (amount := await self._read_key(caller, key)):
                await self._change_stock(caller, key, -amount)

    def check_history(self, history: Sequence[Operation]) -> None:
        sums: dict[Value, Any] = {
            operation.argument: operation.result for operation in history if operation.f == "final" and operation.result
        }
        for index, name in enumerate(self._additions):
            number, digit = divmod(index, DIGITS)
            for _ in range(sums.get(f"hits {number}", 0) // BASE**digit % BASE):
                self._world.oracle.effects.took_effect(name, "in the last value")
        assert_none(check_counters(operations_of(history, "hits")))
        assert_none(check_counters(operations_of(history, "stock"), bounded=True))
        assert_none(check_sets(operations_of(history, "carts", "tags", "users", "titles"), self._sessions))
        assert_none(check_sets([*_may_be_overwritten(operations_of(history, "states"))]))


def _may_be_overwritten(history: Sequence[Operation]) -> Iterator[Operation]:
    """The history of last-writer-wins registers. Each value may be lost to another one, if the register has one."""
    yield from history
    filled = {operation.argument for operation in history if operation.f == "final" and operation.result}
    for add in history:
        added: Any = add.argument
        if add.f == "add" and added[0] in filled:
            yield Operation("another writer", "remove", (added[0], (added[1],)), None, add.called, None, Type.INFO)
