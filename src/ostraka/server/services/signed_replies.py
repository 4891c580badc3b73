"""The recent replies to signed requests, in the memory of one member.

A client compares the replies of several members, but only one of them proposes its request. The others may get the
request before or after they execute it. Sessions store no results of reads, so these are kept here for a short time.
If too many members have dropped one, the client reads again.

Evidence: tests/simulation/workloads/test_verifying.py.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import KEY_BYTES, Entry, Request, unpack
from ostraka.node.basics.clock import Clock
from ostraka.node.group_parts.open_requests import ReplyCallback

MAX_KEPT_BYTES: Final = 32 << 20  # The latest reply may be larger.
OVERHEAD_BYTES: Final = 400  # Memory for a reply besides its bytes.
REPLY_LIFETIME: Final[Duration] = 5 * SECOND


class RecentReplies:
    """Answers each signed request with the reply of its first occurrence in the log."""

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._replies: Final[dict[bytes, bytes]] = {}
        self._expiries: Final[deque[tuple[Instant, bytes]]] = deque()
        self._size = 0
        self._has_timer = False
        self._waiting: Final[dict[bytes, list[ReplyCallback]]] = {}

    def get(self, request: Request) -> bytes | None:
        return self._replies.get(_id_of(request))

    def wait(self, request: Request, on_reply: ReplyCallback) -> None:
        self._waiting.setdefault(_id_of(request), []).append(on_reply)

    def stop_waiting(self, request: Request, on_reply: ReplyCallback) -> None:
        name = _id_of(request)
        if others := [callback for callback in self._waiting.pop(name, []) if callback is not on_reply]:
            self._waiting[name] = others

    def applied(self, entry: Entry, outcome: Outcome) -> None:
        for batch, replies in zip(entry.batches, outcome.replies, strict=True):
            for request, reply in zip(unpack(batch.requests) if replies else (), replies, strict=True):
                if request.signature:
                    self._add(_id_of(request), reply)

    def _add(self, name: bytes, reply: bytes) -> None:
        if name not in self._replies:
            self._size += len(name) + len(reply) + OVERHEAD_BYTES
            while self._expiries and self._size > MAX_KEPT_BYTES:
                self._drop_oldest()
            self._replies[name] = reply
            self._expiries.append((self._clock.now() + REPLY_LIFETIME, name))
            if not self._has_timer:
                self._expire()
        for callback in self._waiting.pop(name, []):
            callback(reply, None)

    def _drop_oldest(self) -> None:
        name = self._expiries.popleft()[1]
        self._size -= len(name) + len(self._replies.pop(name)) + OVERHEAD_BYTES

    def _expire(self) -> None:
        now = self._clock.now()
        while self._expiries and self._expiries[0][0] <= now:
            self._drop_oldest()
        self._has_timer = bool(self._expiries)
        if self._has_timer:
            self._clock.call_at(now + SECOND, self._expire)


def _id_of(request: Request) -> bytes:
    payload = b"" if request.client else request.payload
    return b"%b%d %d %b" % (request.signature[:KEY_BYTES], request.client, request.number, payload)
