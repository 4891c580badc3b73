"""A member warns once about classes that refer to the clock, random numbers or the environment."""

import asyncio
import time

import pytest

from ostraka.embed import Node, replicate
from ostraka.embed.classes.outside_inputs import warn_of_outside_inputs
from tests.embed.banks import load

SOURCE = """
import dataclasses, datetime as dt, functools, logging, os, random, secrets, time, uuid
from datetime import date
from os import environ
from time import time as seconds
import msgspec, ostraka

@functools.cache
def helper(): return seconds() or helper()
@dataclasses.dataclass
class Coin:
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
class Note(msgspec.Struct):
    day: date = msgspec.field(default_factory=date.today)
class Proxy:
    def __getattribute__(self, name): raise RuntimeError
    def stamp(self): return time.time_ns()
request = Proxy()

class Base:
    @ostraka.write
    def pay(self, coin: Coin):
        {}
class Bank(Base): ...
"""


@pytest.mark.parametrize(
    ("body", "place", "name"),
    [
        ("time.time()", "Base.pay", "the clock"),
        ("dt.datetime.now(dt.UTC)", "Base.pay", "the clock"),
        ("[date.today() for _ in 'a']", "Base.pay", "the clock"),
        ("helper()", "helper", "the clock"),
        ("request.stamp()", "Proxy.stamp", "the clock"),
        ("Note()", "Note", "the clock"),
        ("Coin()", "Coin.id", "random numbers"),
        ("random.random()", "Base.pay", "random numbers"),
        ("secrets.token_hex()", "Base.pay", "random numbers"),
        ("import random as dice\n        dice.choice('ab')", "Base.pay", "random numbers"),
        ("from uuid import UUID, uuid4\n        uuid4()", "Base.pay", "random numbers"),
        ("os.environ.get('FEE')", "Base.pay", "the environment"),
        ("environ['FEE']", "Base.pay", "the environment"),
        ("os.getenv('FEE')", "Base.pay", "the environment"),
    ],
)
def test_the_warning_names_the_place(body, place, name, caplog):
    warn_of_outside_inputs([load(SOURCE.format(body))])
    [message] = caplog.messages
    assert message.startswith(place) and f"refers to {name}." in message and message.count("refers") == 1


@pytest.mark.parametrize(
    "body",
    [
        "return self.time.time(), coin.id, request.user",
        "seconds = 1\n        return seconds",
        "return dt.datetime.fromtimestamp(1), uuid.UUID(int=1), random.Random(1).random(), os.path.join('a')",
        "logging.info('time.time()')",
    ],
)
def test_similar_names_cause_no_warning(body, caplog):
    warn_of_outside_inputs([load(SOURCE.format(body))])
    assert not caplog.messages


class Clock:
    def now(self):
        return time.time()


def test_a_member_with_two_workers_warns_once(tmp_path, caplog):
    async def run():
        options = {"data_dir": tmp_path, "shared": True, "timeout": 60}
        async with Node(replicate(Clock), **options), Node(clock := replicate(Clock), **options):
            await clock.now()

    asyncio.run(run())
    assert caplog.text.count(f"Clock.now ({__file__}:{Clock.now.__code__.co_firstlineno + 1}) refers to the clock") == 1
