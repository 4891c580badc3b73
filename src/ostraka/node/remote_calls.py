"""Calls from one node to a group's replica on another node, over a network that loses, doubles and reorders frames.

Each call is carried out at most once. Otherwise the callee could refuse a proposal, and then execute a late copy of it.
So a caller first gets a *nonce*, and numbers its frames. The callee accepts each number once, and only with the last
nonce that it has given to this caller. A restart makes all nonces invalid.

All calls of a turn to one node share a frame, and so do the replies. Only `WINDOW_BYTES` are on their way in each
direction, so that calls can neither fill the memory nor delay the consensus messages on the same connection for long.

Evidence: tests/node/remote/test_calls.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model.ids import MILLISECOND, Duration, GroupId, Instant, NodeId
from ostraka.model.requesters import Requester, has_left
from ostraka.node.host_core import HostCore
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.transport.peers import wire

WINDOW_BYTES: Final = 4 << 20
"""Size of the unanswered calls to a node, or of the unconfirmed replies to it, above which later ones wait."""
MAX_WAITING_REPLIES: Final = 100_000
"""Maximum number of replies that wait for one caller. Later ones are lost."""
REMEMBERED_FRAMES: Final = 256
"""A frame may be dropped if this number of later frames have overtaken it."""
CHECK_INTERVAL: Final[Duration] = 100 * MILLISECOND
"""The time between two searches for calls that have timed out, and between two requests for a nonce."""

NO_REPLICA: Final = b""
"""The reply to a call that has certainly not reached a replica of its group, and never will."""

Respond = Callable[[Callable[[], bytes]], None]
"""Gets a function that builds the reply. It is called when the reply can be sent, so a large one never waits."""


class PeerCall:
    """A call that waits for its reply."""

    __slots__ = ("answered", "began", "deadline", "group", "is_queued", "request", "requester")

    def __init__(
        self,
        group: GroupId,
        request: bytes,
        began: Instant,
        deadline: Instant,
        answered: Callable[[bytes | None], None],
        requester: Requester | None,
    ) -> None:
        self.requester: Final = requester
        self.group: Final = group
        self.request: Final = request
        self.began: Final = began
        self.deadline: Final = deadline
        self.answered: Final = answered
        self.is_queued = True  # It has neither been sent, nor ended.

    def end_unsent(self) -> None:
        self.is_queued = False
        self.answered(NO_REPLICA)


class PeerCalls:
    """The calls of one node, and those that it serves. Without calls, it has no timer and sends nothing."""

    def __init__(self, host: HostCore, need_link: Callable[[NodeId], None]) -> None:
        self.servers: Final[dict[GroupId, Callable[[bytes, Respond], None]]] = {}
        self._host: Final = host
        self._need_link: Final = need_link
        self._callees: Final[dict[NodeId, Callee]] = {}
        self._callers: Final[dict[NodeId, _Caller]] = {}

    def to(self, node: NodeId) -> Callee:
        """The calls to another node."""
        if node not in self._callees:
            self._callees[node] = Callee(self._host, node, self._need_link)
        return self._callees[node]

    def link_up(self, peer: NodeId) -> None:
        if peer in self._callees:
            self._callees[peer].ask_for_nonce()

    def link_down(self, peer: NodeId) -> None:
        if peer in self._callees and not self._host.stopped:
            self._callees[peer].end_session()

    def received(self, sender: NodeId, frame: wire.Calls | wire.Replies) -> None:
        """Raises `msgspec.DecodeError` for an invalid call or reply."""
        if isinstance(frame, wire.Replies):
            if sender in self._callees:
                self._callees[sender].received(frame)
            return
        caller = self._callers.get(sender)
        if caller is None or caller.session != frame.session:
            caller = self._callers[sender] = _Caller(self._host, sender, frame.session)
        if frame.nonce != caller.nonce:
            caller.send([])
        elif caller.accepts(frame):
            for number, group, request in frame.calls:
                self.servers.get(group, _no_replica)(request, partial(caller.respond, number))


def _no_replica(request: bytes, respond: Respond) -> None:
    respond(lambda: NO_REPLICA)


class Callee:
    """Another node, and this node's calls to it."""

    def __init__(self, host: HostCore, node: NodeId, need_link: Callable[[NodeId], None]) -> None:
        self._host: Final = host
        self._node: Final = node
        self._need_link: Final = need_link
        self._session = host.rng.getrandbits(62)  # Replies for an earlier process have another one.
        self._nonce = 0
        self._frames = self._calls = 0  # The last numbers that were used.
        self._queued = deque[PeerCall]()
        self._sent: Final[dict[int, PeerCall]] = {}
        self._sent_bytes = 0
        self._received = self._confirmed = 0  # Bytes of replies in this session.
        self._heard_at = self._asked_at = host.clock.now() - CHECK_INTERVAL
        self._flush_is_due = False
        self._alarm: Final = Task(host, self._watch_deadlines)

    def is_ready(self) -> bool:
        """True if calls can be sent at once. Otherwise, it asks for a nonce."""
        if not self._nonce and self._host.clock.now() >= self._asked_at + CHECK_INTERVAL:
            self.ask_for_nonce()
        return self._nonce != 0

    def ask_for_nonce(self) -> None:
        if not self._host.stopped:
            self._asked_at = self._host.clock.now()
            self._need_link(self._node)
            self._send([])

    def call(
        self,
        group: GroupId,
        request: bytes,
        timeout: Duration,
        answered: Callable[[bytes | None], None],
        requester: Requester | None = None,
    ) -> PeerCall:
        """Send a call after this turn. `answered` gets the reply, or None: it may be carried out, also later."""
        now = self._host.clock.now()
        call = PeerCall(group, request, now, now + timeout, answered, requester)
        self._queued.append(call)
        self._flush_soon()
        if not self._alarm.is_running:
            self._alarm.start()
        return call

    def received(self, frame: wire.Replies) -> None:
        if frame.session != self._session:
            return
        if self._nonce and frame.nonce != self._nonce:  # The callee has restarted.
            self.end_session()
            self.ask_for_nonce()
            return
        self._nonce, self._heard_at = frame.nonce, self._host.clock.now()
        self._received = max(self._received, frame.sent)
        for number, result in frame.answers:
            self._end(number, result)
        if self._queued or self._must_confirm():
            self._flush_soon()

    def end_session(self) -> None:
        """End all calls, since the callee can't be reached or has forgotten them."""
        self._session += 1
        self._nonce = self._received = self._confirmed = 0
        self._end_queued(lambda _: True)
        for number in list(self._sent):
            self._end(number, None)

    def _end(self, number: int, result: bytes | None) -> None:
        call = self._sent.pop(number, None)
        if call is not None:
            self._sent_bytes -= len(call.request)
            call.answered(result)

    def _end_queued(self, is_over: Callable[[PeerCall], bool]) -> None:
        ended = [call for call in self._queued if is_over(call)]
        self._queued = deque([call for call in self._queued if not is_over(call)])
        for call in ended:
            call.end_unsent()

    def _must_confirm(self) -> bool:
        return self._received - self._confirmed >= WINDOW_BYTES // 2

    def _flush_soon(self) -> None:
        if not self._flush_is_due:
            self._flush_is_due = True
            self._host.clock.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_is_due = False
        if self._host.stopped or not self.is_ready():
            return
        calls = []
        abandoned = []
        now = self._host.clock.now()
        while self._queued and self._sent_bytes < WINDOW_BYTES:
            if has_left(self._queued[0].requester, now):
                abandoned.append(self._queued.popleft())
                continue
            self._calls += 1
            call = self._sent[self._calls] = self._queued.popleft()
            call.is_queued = False
            self._sent_bytes += len(call.request)
            calls.append((self._calls, call.group, call.request))
        if calls or self._must_confirm():
            self._send(calls)
        for call in abandoned:
            call.end_unsent()

    def _send(self, calls: list[tuple[int, GroupId, bytes]]) -> None:
        self._frames += 1
        self._confirmed = self._received
        frame = wire.Calls(self._session, self._nonce, self._frames, self._received, calls)
        self._host.network.send(self._node, wire.encode(frame))

    def _watch_deadlines(self) -> Waits[None]:
        while self._queued or self._sent:
            self._flush_soon()
            yield Pause(CHECK_INTERVAL)
            self._end_late_calls(self._host.clock.now())

    def _end_late_calls(self, now: Instant) -> None:
        """End the calls that have timed out. One slow group must not end the others, but a silent node does."""
        late = [number for number, call in self._sent.items() if call.deadline <= now]
        if late and self._heard_at <= self._sent[late[-1]].began:
            self.end_session()
        for number in late:
            self._end(number, None)
        self._end_queued(lambda call: call.deadline <= now or has_left(call.requester, now))


class _Caller:
    """Another node, and the replies to the calls of its current session."""

    def __init__(self, host: HostCore, node: NodeId, session: int) -> None:
        self.session: Final = session
        self.nonce: Final = 1 + host.rng.getrandbits(62)
        self._host: Final = host
        self._node: Final = node
        self._numbers: Final = [0] * REMEMBERED_FRAMES  # The highest accepted number with each remainder.
        self._waiting: Final = deque[tuple[int, Callable[[], bytes]]]()
        self._sent = self._confirmed = 0  # Bytes of replies.
        self._flush_is_due = False

    def accepts(self, frame: wire.Calls) -> bool:
        """True if this is certainly the first copy of the frame."""
        if frame.number <= self._numbers[frame.number % REMEMBERED_FRAMES]:
            return False
        self._numbers[frame.number % REMEMBERED_FRAMES] = frame.number
        self._confirmed = max(self._confirmed, frame.received)
        self._flush_soon()
        return True

    def respond(self, number: int, build: Callable[[], bytes]) -> None:
        if len(self._waiting) < MAX_WAITING_REPLIES:
            self._waiting.append((number, build))
            self._flush_soon()

    def _flush_soon(self) -> None:
        if self._waiting and not self._flush_is_due:
            self._flush_is_due = True
            self._host.clock.call_soon(partial(self._host.attempt, self._flush))

    def _flush(self) -> None:
        self._flush_is_due = False
        results = []
        while self._waiting and self._sent - self._confirmed < WINDOW_BYTES:
            number, build = self._waiting.popleft()
            result = build()
            self._sent += len(result)
            results.append((number, result))
        if results:
            self.send(results)

    def send(self, replies: list[tuple[int, bytes]]) -> None:
        self._host.network.send(self._node, wire.encode(wire.Replies(self.session, self.nonce, self._sent, replies)))
