"""Steps of a coordinator: its requests to the groups on its node.

A coordinator is a generator. It yields a step, and is resumed with the step's result; a step that fails raises its
error at the `yield`. `node.keyspaces.step_runner` carries out the steps in production and in the simulator, and tests
carry them out in any order, on state machines without a log.

A work has a time limit. After it, each step that would wait raises `TimedOut`; the others still work.

    def clock(ledger: GroupId) -> Work[Snapshot]:
        yield ReadIndex(ledger)
        return (yield Ask(ledger, ReadClock()))
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, TypeVar

import msgspec

from ostraka.database.commands import Command
from ostraka.model.ids import Duration, GroupId, Index
from ostraka.sharding.commands import TxnId

Result = TypeVar("Result")


class Propose(msgspec.Struct, frozen=True, gc=False):
    """Propose a command in a group. Result: the reply.

    Raises NotExecuted if it was not executed, and OutcomeUnknown if it may have been.
    """

    group: GroupId
    command: Command


class ReadIndex(msgspec.Struct, frozen=True, gc=False):
    """Wait until the local replica of a group has applied everything that was committed before. Result: None.

    Raises NotExecuted if no leader confirms that in time.
    """

    group: GroupId


class Applied(msgspec.Struct, frozen=True, gc=False):
    """Wait until the local replica of a group has applied the entry with this index. Result: None."""

    group: GroupId
    index: Index


class Ask(msgspec.Struct, frozen=True, gc=False):
    """Query the applied state of the local replica of a group. Result: the answer."""

    group: GroupId
    query: Any


class Pause(msgspec.Struct, frozen=True, gc=False):
    """Wait for this time. Result: None."""

    duration: Duration


class Released(msgspec.Struct, frozen=True, gc=False):
    """Wait until a transaction has no locks in the local replica of a group, but not longer than `duration`.

    Result: True if it has none, that is, the answer to `HasLocks` is False.
    """

    group: GroupId
    holder: TxnId
    duration: Duration


class Signal:
    """An event in another work of the same node, which happens once. See `Wait`."""

    __slots__ = ("happened", "listeners")

    def __init__(self) -> None:
        self.happened = False
        self.listeners: list[Callable[[], None]] = []

    def give(self) -> None:
        """Let all works continue that wait for this signal."""
        self.happened = True
        listeners, self.listeners = self.listeners, []
        for listener in listeners:
            listener()


class Wait(msgspec.Struct, frozen=True, gc=False):
    """Wait until another work has given the signal. Result: None."""

    signal: Signal


class Together(msgspec.Struct, frozen=True, gc=False):
    """Run several works at the same time. Result: their results in order, with an exception in place of a result."""

    works: tuple[Work[Any], ...]


class Start(msgspec.Struct, frozen=True, gc=False):
    """Run another work up to its first wait, and then independently of this one. Result: None, at once.

    The other work has its own time limit. Its result and its errors are ignored.
    """

    work: Work[Any]


Step = Propose | ReadIndex | Applied | Ask | Pause | Released | Wait | Together | Start

Work = Generator[Step, Any, Result]
"""A coordinator's work, which returns a `Result`."""
