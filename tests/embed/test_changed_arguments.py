"""A call whose argument would arrive changed is refused, at a member and through a client."""

from collections import defaultdict, namedtuple
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from zoneinfo import ZoneInfo

import pytest

import ostraka
from ostraka.cli.__main__ import main

pytestmark = pytest.mark.medium

Kind = Enum("Kind", {"DEPOSIT": "deposit"})
Color = StrEnum("Color", "RED")
Rank = IntEnum("Rank", "FIRST")
Point = namedtuple("Point", "x y")


@dataclass
class Payment:
    cents: int


class Cash(Payment):
    pass


class Options(dict):
    pass


OWN_CLASSES = [Kind.DEPOSIT, Color.RED, Rank.FIRST, Point(1, 2), Payment(1), Options(a=1), defaultdict(lambda: 0)]
NESTED = [[Color.RED], {"a": (Kind.DEPOSIT,)}, {Rank.FIRST: 1}, {Color.RED}]
TOKYO = datetime(2030, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))
STANDARD = [(1, 2), {1}, Decimal(1), TOKYO, datetime(2030, 1, 1), {Decimal(1): [()]}]


class Log:
    def __init__(self):
        self.seen = []

    def _see(self, *values):
        self.seen.append(repr(values))
        return self.seen[-1]

    def untyped(self, value):
        return self._see(value)

    def default(self, kind=Kind.DEPOSIT):
        return self._see(kind)

    def containers(self, mapping: dict, items: set):
        return self._see(mapping, items)

    def typed(self, kind: Kind, colors: dict[Color, tuple[Rank, ...]], payment: Payment, at: datetime):
        return self._see(kind, colors, payment, at)

    def converted(self, color: str, number: float):
        return self._see(color, number)

    def enums(self):
        return Kind.DEPOSIT, [Color.RED], {Rank.FIRST: 1}

    def options(self):
        return [(1,), Options(a=1)]

    @ostraka.read
    def count(self, value=None):
        return len(self.seen)


@pytest.fixture(params=["raft", "pbft"])
def engine(request):
    return request.param


async def started(stack, tmp_path, engine):
    """The object at its member, and through a client."""
    options = {}
    if engine == "pbft":
        assert main(["keys", "init", str(tmp_path), "default"]) == 0
        options = {"node_key": tmp_path / "default.key", "cluster_keys": tmp_path / "cluster.pub"}
    own = ostraka.replicate(Log)
    node = await stack.enter_async_context(ostraka.Node(own, data_dir=tmp_path / "data", consensus=engine, **options))
    await node.wait_until_ready()
    return own, ostraka.replicate(Log, client=node.client())


async def assert_refused(method, *arguments):
    with pytest.raises(TypeError, match=r"the argument `\w+` would arrive changed.*nothing was done"):
        await method(*arguments)


async def test_an_argument_arrives_as_it_was_or_is_refused(tmp_path, engine):
    typed = Kind.DEPOSIT, {Color.RED: (Rank.FIRST,)}, Payment(1), TOKYO.astimezone(UTC)
    async with AsyncExitStack() as stack:
        for log in await started(stack, tmp_path, engine):
            count = await log.count()
            for value in OWN_CLASSES + NESTED + (STANDARD if engine == "pbft" else []):
                await assert_refused(log.untyped, value)
                await assert_refused(log.count, value)
            await assert_refused(log.default)
            await assert_refused(log.containers, {Color.RED: 1}, set())
            await assert_refused(log.containers, {}, {Color.RED})
            for payment in (Cash(1), {"cents": 1, "note": "would be lost"}):
                await assert_refused(log.typed, *typed[:2], payment, typed[3])
            if engine == "pbft":
                await assert_refused(log.typed, *typed[:3], TOKYO)
            assert await log.count() == count

            for value in [None, "a", [1.5, {"a": b"b"}], *(STANDARD if engine == "raft" else [])]:
                assert await log.untyped(value) == repr((value,))
            assert await log.typed(*typed) == repr(typed)
            assert await log.converted(Color.RED, 1) == "('red', 1.0)"


async def test_enums_in_a_result_keep_their_classes(tmp_path, engine):
    async with AsyncExitStack() as stack:
        for log in await started(stack, tmp_path, engine):
            assert repr(await log.enums()) == repr(Log().enums())
            assert await log.options() == [(1,), {"a": 1}]
