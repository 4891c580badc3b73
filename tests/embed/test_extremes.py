"""No call stops a member, whatever its arguments, its result, its exception, or the state that it leaves."""

from __future__ import annotations

import asyncio
import sys
from contextlib import AsyncExitStack, nullcontext
from dataclasses import dataclass
from decimal import Decimal
from functools import partial
from random import Random
from typing import Any

import pytest

from ostraka.database.commands import ReadApplication
from ostraka.embed import Node, read, replicate
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.errors import ConfigurationError, NotExecuted, OutcomeUnknown, Refused
from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys
from tests.embed.addresses import free_addresses
from tests.embed.quick_settings import QUICK

pytestmark = pytest.mark.medium


@dataclass(frozen=True)
class Pair:
    first: Any
    second: Any = None


@dataclass
class Picky:
    def __post_init__(self):
        raise KeyError("this can't be decoded")


class Speechless(Exception):
    def __str__(self):
        raise TypeError


class Demanding(Exception):
    def __init__(self, *arguments):
        super().__init__(*arguments[0]["key"][:0], 1)


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


def cycle():
    value = []
    value.append(value)
    return value


def extreme(seed):
    """A value that depends only on the seed."""
    rng = Random(seed)
    scalars = [2**63, 2**64, -(2**63) - 1, 10**5000, float("nan"), float("inf"), "\ud800", "\0é", Decimal("sNaN"), None]
    inner = rng.getrandbits(32)
    return rng.choice(
        [
            *[lambda: rng.choice(scalars)] * 5,
            lambda: nested(rng.choice([99, 100, 197, 198, 199, 200, 201, 400, 900, 975, 5000])),
            lambda: [*range(5000)],
            lambda: {"a", "b", (1, frozenset("cd")), rng.choice(scalars[:4])},
            lambda: {Pair(frozenset("ab")): extreme(inner)},
            lambda: [extreme(inner), extreme(inner + 1)],
            lambda: Pair(extreme(inner), {"a", "b"}),
            lambda: rng.choice([cycle(), object(), print]),
        ]
    )()


class Anything:
    count: int

    def __init__(self):
        self.values, self.count, self.calls = {}, 0, 0

    def add(self, number: int) -> None:
        self.count += number

    def keep(self, place: int, value: Any) -> None:
        self.values[place] = value

    def keep_extreme(self, place: int, seed: int) -> None:
        self.values[place] = extreme(seed)

    def give(self, seed: int):
        self.calls += 1
        return extreme(seed)

    def give_picky(self) -> Picky:
        return {}

    def fail(self, kind: int, seed: int):
        self.count += 1
        kinds = (ValueError, KeyError, StopIteration, GeneratorExit, asyncio.CancelledError, Speechless)
        raise (kinds[kind](extreme(seed)) if kind < len(kinds) else Demanding({"key": []}))

    @read
    def look(self, place: int):
        return next(each for key, each in self.values.items() if key == place)

    @read
    def counts(self) -> tuple[str, int]:
        return hex(self.count), self.calls


def draw(rng, replicated):
    seed, place = rng.getrandbits(32), rng.randrange(2)
    return rng.choice(
        [
            partial(replicated.add, 2**63),
            partial(replicated.keep, place, extreme(seed)),
            partial(replicated.keep_extreme, place, seed),
            *[partial(replicated.give, seed), partial(replicated.fail, rng.randrange(7), seed)] * 2,
            partial(replicated.give_picky),
            partial(replicated.look, rng.randrange(3)),
        ]
    )


async def start(stack, directory, peers):
    objects, nodes = [replicate(Anything) for _ in peers], []
    for name, each in zip("abc", objects, strict=True):
        node = Node(each, name=name, peers=peers, data_dir=directory / name, settings=QUICK, timeout=30)
        node._make_application = partial(ReplicatedObjects, [each._definition], checkpoint_bytes=200)
        nodes.append(await stack.enter_async_context(node))
    return objects, nodes


async def agreed_state(objects, nodes):
    """The counts and the checksum, which must be the same on all members."""
    counts = [await each.counts() for each in objects]
    checksums = [node._server.group.query(ReadApplication()).checksum for node in nodes]
    [state] = set(zip(counts, checksums, strict=True))
    return state


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.real("embedded nodes with real threads and sockets")
def test_members_run_agree_and_restart_after_extreme_calls(seed, tmp_path):
    rng, peers = Random(seed), [f"{name}={each}" for name, each in zip("abc", free_addresses(3), strict=True)]

    async def run():
        count = calls = 0
        async with AsyncExitStack() as stack:
            objects, nodes = await start(stack, tmp_path, peers)
            for _ in range(120):
                replicated = rng.choice(objects)
                call = draw(rng, replicated)
                try:
                    await call()
                    is_executed = True
                except Exception as error:  # noqa: BLE001
                    assert type(error) is Refused or not isinstance(error, NotExecuted | OutcomeUnknown)
                    is_executed = "was executed" in str(error.args[:1] if type(error) is TypeError else "")
                count += 2**63 * (is_executed and call.func is replicated.add)
                calls += is_executed and call.func is replicated.give
            state = await agreed_state(objects, nodes)
            assert state[0] == (hex(count), calls), "failed calls change nothing"
        async with AsyncExitStack() as stack:
            assert await agreed_state(*await start(stack, tmp_path, peers)) == state

    asyncio.run(run())


@pytest.mark.parametrize("depth", [100, 975, 5 * sys.getrecursionlimit()])
def test_a_deep_argument_is_refused_before_it_enters_the_log(depth):
    keep = replicate(Anything)._method("keep")
    assert keep.encode_call((0, nested(99)), {})
    with pytest.raises(TypeError, match="more than 100 levels"):
        keep.encode_call((0, nested(depth)), {})


class Careless:
    def __init__(self):
        self.things = {}

    def keep(self, is_data: bool, padding: str = "") -> None:
        self.things["it"] = {1} if is_data else print

    @read
    def kept(self) -> str:
        return repr(self.things["it"])

    @read
    def leave(self, kind: int):
        raise (SystemExit, asyncio.CancelledError)[kind]


@pytest.mark.parametrize("kind", range(2))
@pytest.mark.real("embedded nodes with real threads and sockets")
def test_a_read_that_ends_the_program_fails_only_itself(tmp_path, kind):
    async def run():
        careless = replicate(Careless)
        async with Node(careless, data_dir=tmp_path):
            with pytest.raises(Refused, match="leave has raised"):
                await careless.leave(kind)
            await careless.keep(True)

    asyncio.run(run())


@pytest.mark.real("embedded nodes with real threads and sockets")
def test_calls_are_refused_when_the_journal_is_full_until_the_class_is_mended(tmp_path, monkeypatch):
    class Mended(Careless):
        def __getstate__(self):
            return {"things": {}}

    async def run(cls):
        careless = replicate(cls, name="it")
        async with Node(careless, data_dir=tmp_path):
            for _ in range(12):
                await careless.keep(False, "x" * 100_000)

    monkeypatch.setattr("ostraka.embed.replica.objects.MAX_UNSTORED_BYTES", 500_000, raising=False)
    for _ in range(2):
        with pytest.raises(Refused, match=r"Careless.things can't be stored.*nothing was done"):
            asyncio.run(run(Careless))
    asyncio.run(run(Mended))


@pytest.mark.parametrize("padding", [0, 300_000])
@pytest.mark.parametrize("is_held", [False, True])
@pytest.mark.real("embedded nodes with real threads and sockets")
def test_with_pbft_storing_never_changes_an_object_silently(tmp_path, padding, is_held, quick_deploys):
    make_keys(tmp_path, "a")
    keys = {"node_key": tmp_path / "a.key", "cluster_keys": tmp_path / CLUSTER_KEYS_FILE}
    options = {"name": "a", "data_dir": tmp_path / "data", "consensus": "pbft", "holds_version": is_held, **keys}

    async def run():
        async with Node(careless := replicate(Careless), **options) as node:
            await careless.keep(True, "x" * padding)
            while not is_held and node._queue.application.journal.is_unsaved:
                await asyncio.sleep(0.01)
        async with Node(careless := replicate(Careless), **options) as node:
            assert await careless.kept() == "{1}" and not node._queue.application.journal.size

    with (
        pytest.raises(ConfigurationError, match=r"Careless.things changes when it is stored")
        if is_held
        else nullcontext()
    ):
        asyncio.run(asyncio.wait_for(run(), 60))
