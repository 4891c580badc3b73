"""The calls of one member, with a scripted consensus group."""

from __future__ import annotations

from asyncio import Future, new_event_loop
from contextlib import closing
from functools import partial

import pytest

from ostraka.database.commands import SessionBegun, encode
from ostraka.database.error_messages import EMPTY_KEY, SESSION_UNKNOWN
from ostraka.database.features import Feature
from ostraka.embed.calling import calls
from ostraka.embed.classes.definition import Definition
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.errors import OutcomeUnknown, Refused
from tests.embed.machines import Counter
from tests.server.scripted import World


class Program(World):
    """The calls of a program that embeds a member."""

    def __init__(self, loop):
        super().__init__(platform={"make_application": partial(ReplicatedObjects, [])})
        self.loop = loop
        self.queue, self.definition = calls.CallQueue(self.host, self.group), Definition(Counter, "Counter")

    def call(self):
        promise = Future(loop=self.loop)
        self.queue.call((self.definition, self.definition.methods["add"], b"\x90", promise))
        return promise

    def answer(self, reply, error=None):
        [(_, answered)] = self.engine.proposed
        answered(reply, error)


@pytest.fixture
def program(monkeypatch):
    monkeypatch.setattr(Feature.REPLICATED_OBJECTS, "version", 0)
    with closing(new_event_loop()) as loop:
        yield Program(loop)


def test_waiting_calls_are_sent_after_the_session_was_evicted(program, monkeypatch):
    monkeypatch.setattr(calls, "MAX_OPEN_REQUESTS", 1)
    first = program.call()
    program.clock.turn()
    program.answer(encode(SessionBegun(1)))
    program.answer(None, OutcomeUnknown("the leader is lost"))
    program.clock.pass_time(calls.RETRY_PAUSE)
    second = program.call()
    program.clock.turn()
    program.answer(encode(SESSION_UNKNOWN))
    program.clock.turn()
    assert isinstance(first.exception(), OutcomeUnknown) and not second.done()
    assert program.engine.proposed, "the second call should not wait for the deadline of the first"


def test_many_calls_are_sent_in_two_turns(program, monkeypatch):
    """The callers of the first part can continue while the second part is still written to the log."""
    monkeypatch.setattr(calls, "MIN_SPLIT_BYTES", 1)
    first = program.call()
    program.clock.turn()
    program.answer(encode(SessionBegun(1)))
    program.answer(encode(EMPTY_KEY))
    assert isinstance(first.exception(), Refused)
    for _ in range(10):
        program.call()
    for count in (1, 2, 2):
        program.clock.turn()
        assert len(program.engine.proposed) == count
