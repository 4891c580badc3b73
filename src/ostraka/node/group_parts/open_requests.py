"""The requests that a group has not answered yet. The engine knows each by a token, and each is answered once."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.errors import OstrakaError, OutcomeUnknown, StorageError
from ostraka.model import effects, events
from ostraka.model.events import Event
from ostraka.model.ids import Duration, Instant, Token
from ostraka.model.machine import Outcome
from ostraka.model.requesters import Requester
from ostraka.model.requests import Request
from ostraka.node.basics.rejections import rejection_error, stopped_error
from ostraka.node.group_parts.waiting_reads import ReadWaiters
from ostraka.node.host_core import HostCore

ReplyCallback = Callable[[bytes | None, OstrakaError | None], None]
"""Called once, with the reply, or with an error that says whether the request was executed."""

OperationDone = Callable[[OstrakaError | None], None]
"""Called once: with None when the operation is done, or with an error that says whether it was."""


class OpenRequests:
    """The proposals, operations and reads of one group."""

    def __init__(self, host: HostCore, reads: ReadWaiters) -> None:
        self._host: Final = host
        self._reads: Final = reads
        self._proposals: list[tuple[Token, Request]] = []  # The engine gets them in its next turn.
        self._token: Token = 0
        self._callbacks: dict[Token, ReplyCallback] = {}
        self.requesters: Final[dict[Token, Requester]] = {}
        self._operations: dict[Token, OperationDone] = {}

    def add_proposal(self, request: Request, on_reply: ReplyCallback, requester: Requester | None = None) -> None:
        self._token += 1
        if requester is not None:
            self.requesters[self._token] = requester
        self._callbacks[self._token] = on_reply
        self._proposals.append((self._token, request))

    def add_operation(self, done: OperationDone) -> Token:
        """Returns the token for the event that begins the operation."""
        self._token += 1
        self._operations[self._token] = done
        return self._token

    def take_abandoned(self, now: Instant) -> list[Token]:
        """Remove the new proposals whose callers have left. After a pause, a call arrives with its cancellation."""
        abandoned = []
        for token, _ in self._proposals:
            requester = self.requesters.get(token)
            if requester is not None and requester.send_before() <= now:  # Faster than `has_left`.
                abandoned.append(token)
        if abandoned:
            dropped = set(abandoned)
            self._proposals = [(token, request) for token, request in self._proposals if token not in dropped]
        return abandoned

    def add_events(self, arrived: list[Event], now: Instant) -> None:
        """Add the new proposals and reads to the events of a turn."""
        if self._proposals:
            arrived.append(events.Propose(tuple(self._proposals)))
            self._proposals.clear()
        if self._reads.new:
            self._token += 1
            self._reads.ask(self._token, now)
            arrived.append(events.Read((self._token,)))

    def answer(self, callers: dict[int, tuple[Token, ...]], outcome: Outcome, took: Duration) -> None:
        """Pass an entry's replies to their callers, each with its part of the time for which the entry was applied.

        `callers`: their tokens, by the position of their batch.
        """
        costs, efforts = self._host.apply_costs, outcome.efforts
        requests = sum(map(len, outcome.replies))
        self._host.metrics.proposals_applied += requests
        unit = took // max(requests + (sum(efforts.values()) if efforts else 0), 1)
        for batch, tokens in callers.items():
            position = sum(map(len, outcome.replies[:batch])) if efforts else 0
            for token, reply in zip(tokens, outcome.replies[batch], strict=True):
                position += 1
                costs.current = unit * (1 + efforts.get(position, 0)) if efforts else unit
                self.requesters.pop(token, None)
                self._callbacks.pop(token)(reply, None)
        costs.current = 0

    def on_done(self, effect: effects.Done) -> None:
        for token in effect.tokens:
            self._operations.pop(token)(None)

    def on_executed(self, effect: effects.Executed) -> None:
        self.requesters.pop(effect.token, None)
        self._callbacks.pop(effect.token)(effect.reply, None)

    def on_rejected(self, effect: effects.Rejected) -> None:
        self.refuse(effect.tokens, rejection_error(effect.why))

    def on_lost(self, effect: effects.Lost) -> None:
        self.refuse(effect.tokens, OutcomeUnknown("the leader changed before the outcome was known"))

    def refuse(self, tokens: tuple[Token, ...], error: OstrakaError) -> None:
        for token in tokens:
            if token in self._reads.asked:
                self._reads.end(token, error)
            elif token in self._operations:
                self._operations.pop(token)(error)
            else:
                self._host.metrics.proposals_failed += 1
                self.requesters.pop(token, None)
                self._callbacks.pop(token)(None, error)

    def end(self, failure: StorageError) -> None:
        """Answer all requests, since the group has ended."""
        unknown = OutcomeUnknown(f"this node ended before the outcome was known: {failure}")
        self._proposals.clear()  # Their answers are also in `_answers`.
        self.requesters.clear()
        callbacks, self._callbacks = self._callbacks, {}
        for token in sorted(callbacks):
            callbacks[token](None, unknown)
        operations, self._operations = self._operations, {}
        for token in sorted(operations):
            operations[token](unknown)
        for token in sorted(self._reads.asked):
            self._reads.end(token, stopped_error(failure))
