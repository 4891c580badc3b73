"""The steps for which a task can wait. The handlers of calls have them, too, so both can share a generator.

A task yields a step, and `runner` resumes it with the step's result. A step that fails raises its error at the `yield`.

    def publish(group: Group, command: Command) -> Waits[None]:
        yield Wait(group.read_index)
        yield proposal(group, command)
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Protocol, TypeVar

import msgspec

from ostraka.database.commands import Command, encode
from ostraka.errors import TimedOut
from ostraka.model.ids import Duration
from ostraka.model.requests import Request
from ostraka.node.basics.clock import Clock

T = TypeVar("T")


class Pause(msgspec.Struct, frozen=True, gc=False):
    """Wait for this time; 0: for the next turn of the event loop. Result: None."""

    duration: Duration


class Wait(msgspec.Struct, frozen=True):
    """Call `begin` with a callback, and wait for the first call of this callback. Result: its first argument, if any.

    An `OstrakaError` in the first or second argument is raised. `has_timeout`: false stops the timeout of a call.
    """

    begin: Callable[[Callable[..., Any]], object]
    has_timeout: bool = True


Waits = Generator[Wait | Pause, Any, T]
"""A round of a task, or a part of one."""


class Proposer(Protocol):
    """A `Group`, which has tasks itself, and so can't be imported here."""

    def propose(self, request: Request, answer: Callable[..., None]) -> None: ...


def proposal(group: Proposer, command: Command) -> Wait:
    """Propose a command. Result: the encoded reply."""
    return Wait(partial(group.propose, Request(encode(command))))


def within(clock: Clock, limit: Duration, step: Wait) -> Wait:
    """The same step, but it raises TimedOut after this time. It may still be executed."""

    def begin(done: Callable[..., Any]) -> None:
        clock.call_at(clock.now() + limit, partial(done, TimedOut("there was no answer in time")))
        step.begin(done)

    return Wait(begin)
