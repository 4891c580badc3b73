"""Calls of replicated objects, from the program that embeds a member to its consensus group.

The calls of one turn form a request, which belongs to a session. So it is repeated until its outcome is known, and the
cluster executes it once. Neither a call nor a request needs a task.

Many calls form several requests, sent in successive turns. So the callers of one request continue while the members
still replicate the next one.
"""

from __future__ import annotations

import contextlib
from bisect import bisect_right
from collections.abc import Callable, Iterator
from functools import partial
from itertools import accumulate
from operator import itemgetter
from typing import Any, Final, Protocol

from ostraka.database import error_messages
from ostraka.database.call_journal import EXACT
from ostraka.database.commands import (
    CallObjects,
    Calls,
    CallsDone,
    Failure,
    ReadStatus,
    RegisterSession,
    SessionBegun,
    decode_reply,
)
from ostraka.database.features import Feature
from ostraka.embed.calling.relay import RESULTS_LOST, Relay, results_of
from ostraka.embed.classes.definition import (
    CorrectedCall,
    Definition,
    Method,
    Parameters,
    encode,
    error_of,
    failure_of,
    fits_future,
)
from ostraka.embed.deploying.comparison import ObjectComparison
from ostraka.embed.deploying.deploys import RETRY_PAUSE as RETRY_PAUSE
from ostraka.embed.deploying.deploys import Deploys
from ostraka.embed.replica.envelopes import Envelope
from ostraka.embed.replica.objects import ReplicatedObjects, decode_replies
from ostraka.embed.replica.results import LocalResults, Results, copy_of, rebuilt_error, unfitting
from ostraka.embed.replica.signals import is_from_signal
from ostraka.embed.upgrading.methods import CommonMethods
from ostraka.errors import (
    NotExecuted,
    NotSupported,
    OstrakaError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    SessionExpired,
    TimedOut,
    TooLarge,
)
from ostraka.model.consistency import ReadLevel, SessionToken
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.requesters import GONE, RESERVE_DIVISOR
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.reads.levels import LeveledReads
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Waits, proposal
from ostraka.transport.peers.wire import MAX_FRAME
from ostraka.values.tagged import decode_tagged

MAX_WAITING_CALLS: Final = 100_000  # Above this, calls are refused.
MAX_OPEN_REQUESTS: Final = 16  # Unanswered requests. The cluster keeps more replies of a session.
MAX_REQUEST_BYTES: Final = 512 << 10  # A request has at least one call, which may be larger.
MIN_SPLIT_BYTES: Final = 512 << 10  # From this size on, the calls of one turn are sent as two requests.
MAX_CALL_BYTES: Final = 64 << 20  # Maximum size of one encoded call.
assert MAX_REQUEST_BYTES + MAX_CALL_BYTES < MAX_FRAME, "a request travels in one frame"
ARRAY: Final = b"\xdd"  # Begins a list in msgpack, before its length in four bytes.


class Promise(Protocol):
    """Receives the result of a call. `asyncio.Future` implements it."""

    def done(self) -> bool: ...
    def set_result(self, result: Any, /) -> None: ...
    def set_exception(self, exception: Exception, /) -> None: ...


Call = tuple[Definition, Method, bytes, Promise]
"""A call: its method, its encoded form, and the caller that waits for the result."""
_METHOD: Final[Callable[[Call], Method]] = itemgetter(1)
_ENCODED: Final[Callable[[Call], bytes]] = itemgetter(2)


class Queue(Protocol):
    """Takes the calls of a program. See `CallQueue`, which does that for a member in the same process."""

    refusal: OstrakaError | None

    def call(self, call: Call) -> None: ...
    def read(self, call: Call) -> None: ...
    def read_at(self, level: ReadLevel, call: Call) -> None: ...
    def token(self) -> SessionToken: ...


class _Request:
    """Calls that the cluster executes together, or reads that wait for the same read index."""

    __slots__ = ("attempts", "calls", "deadline", "level", "results", "session")

    def __init__(self, calls: list[Call], deadline: Instant, level: ReadLevel | None = None) -> None:
        """`level`: the consistency level of a read. None: linearizable."""
        self.calls = calls
        self.deadline = deadline
        self.level = level
        self.results: LocalResults | None = None
        self.session = 0  # The session in which the request was sent; 0: none yet.
        self.attempts = 0  # Number of attempts that may have been executed.

    def refuse(self, missing: set[str]) -> None:
        """End and remove the calls of these methods, which another member lacks."""
        for _, method, _, promise in self.calls:
            if method.key in missing and not promise.done():
                promise.set_exception(
                    NotSupported(
                        f"another member lacks {method.key}, or has other parameters: call it once all members have "
                        "it, including those that are down; nothing was done"
                    )
                )
        self.calls = [call for call in self.calls if call[1].key not in missing]

    def fail(self, error: Exception) -> None:
        """End all calls with this error, or with OutcomeUnknown if they may have been executed."""
        if self.attempts and type(error) is not OutcomeUnknown:
            error = OutcomeUnknown(f"{error}; but an earlier attempt may have been executed")
        for _, _, _, promise in self.calls:
            if not promise.done():
                promise.set_exception(error)


class _Attempt:
    """The `Requester` of one proposal."""

    def __init__(self, request: _Request, group: Group, deadline: Instant) -> None:
        self._request: Final = request
        self._group: Final = group
        self._deadline: Final = deadline

    def send_before(self) -> Instant:
        """With a leader it leaves soon. A withdrawal would only let later requests overtake its remaining calls."""
        if self._group.leader:
            return self._deadline
        cancelled = [promise.done() for _, _, _, promise in self._request.calls]
        may_change = self._request.attempts == 1
        return GONE if (any(cancelled) if may_change else all(cancelled)) else self._deadline


class CallQueue:
    """The calls of one member's program. It is used only in the turns of the member's event loop."""

    def __init__(self, host: Host, group: Group, timeout: Duration = 5 * SECOND, replay: str = "") -> None:
        """`timeout`: the time limit of a request. A call may first have to wait for earlier requests.

        `replay`: see `Deploys`.
        """
        self.deploys: Final = Deploys(host, group, replay)
        self.methods: Final = CommonMethods(host, group, self.deploys, timeout // 2)
        self.comparison: Final = ObjectComparison(host, group, self.deploys)
        self.relay: Final = Relay(host, group, self.deploys)
        self.refusal: OstrakaError | None = None  # The reason why no more calls are accepted.
        self._host: Final = host
        self._group: Final = group
        self._timeout: Final = timeout
        # Its tokens have indexes of the log as revisions, because calls don't change the database's revision.
        self.leveled_reads: Final = LeveledReads(host.clock, group, lambda: group.applied)
        self._new_calls: list[Call] = []
        self._new_reads: list[Call] = []
        self._is_due = False  # True if `_send` will be called.
        self._session = 0
        self._number = 0  # The number of the last request.
        self._requests: Final[dict[int, _Request]] = {}  # Unanswered requests by number, the oldest first.
        self._reads: Final[dict[_Request, None]] = {}  # Unanswered reads, the oldest first.
        self._alarm: Final = Task(host, self._watch_deadlines)
        self._version = 1  # The command version of the cluster, as far as calls depend on it.
        self._may_have_types: Final = Feature.TYPED_CALLS.works_with(group.byzantine)
        self._is_plain = False  # True if values without annotation are plain data, as before `Feature.TYPED_CALLS`.

    def call(self, call: Call) -> None:
        """Let all replicas execute a method. Raises NotExecuted."""
        if self.refusal is not None or len(self._new_calls) >= MAX_WAITING_CALLS:
            raise self._refusal()
        if len(call[2]) > MAX_CALL_BYTES:
            raise TooLarge(
                f"the arguments of {call[1].full_name} have {len(call[2])} bytes, and at most {MAX_CALL_BYTES} are "
                "allowed: make several calls; nothing was done"
            )
        self._new_calls.append(call)
        if not self._is_due:
            self._schedule()

    def read(self, call: Call) -> None:
        """Execute a method on this member's replica, once it has all earlier changes. Raises NotExecuted."""
        if self.refusal is not None or len(self._new_reads) >= MAX_WAITING_CALLS:
            raise self._refusal()
        self._new_reads.append(call)
        if not self._is_due:
            self._schedule()

    def read_at(self, level: ReadLevel, call: Call) -> None:
        """Execute a method on this member's replica, as soon as it is recent enough for this level.

        Raises NotExecuted.
        """
        if self.refusal is not None or len(self._reads) >= MAX_WAITING_CALLS:
            raise self._refusal()
        read = _Request([call], self._host.clock.now() + self._timeout, level)
        self._reads[read] = None
        self._ask_read_index(read)
        if not self._alarm.is_running:
            self._alarm.start()

    @property
    def is_supported(self) -> bool:
        """True if all members know the command `Calls`. In a new cluster, each of them must first start once."""
        return self._group.supports(Feature.REPLICATED_OBJECTS)

    @property
    def application(self) -> ReplicatedObjects:
        """This member's replicas. A snapshot replaces them."""
        return self.deploys.objects

    def token(self) -> SessionToken:
        """The position of this replica in the log: all that this program has called or read is before it."""
        if self.refusal is not None:
            raise self.refusal
        return SessionToken(self._host.identity.cluster, self._group.applied)

    def _read_now(self, definition: Definition, method: Method, encoded: bytes) -> Any:
        """Execute a method on this member's replica."""
        self._read_version()
        result = method.call_on(self.application.objects[definition.name].value, self._fitted(method, encoded))
        return copy_of(method, result, encode(result), self._is_plain)

    def _read_version(self) -> None:
        """Read which forms of values this cluster has. Once it knows typed calls, they stay the same."""
        if not Feature.TYPED_CALLS.is_in(self._version) and self._may_have_types:
            self._version = self._group.query(ReadStatus()).cluster_version
            is_old = Feature.REPLICATED_OBJECTS.is_in(self._version) and not Feature.TYPED_CALLS.is_in(self._version)
            self._is_plain = is_old or self.application.executor.has_plain_calls

    def _fitted(self, method: Method, call: bytes) -> bytes:
        """Return the call if its arguments arrive unchanged in this cluster. Raises TypeError."""
        if not isinstance(call, CorrectedCall):
            return call
        if not method.reads and not Feature.TYPED_CALLS.is_in(self._version):  # No other member decodes a read.
            raise TypeError(f"{method.full_name}: with PBFT or beside old members, {call.refusal}")
        # A read must not get exact keys where earlier writes have stored plain ones.
        if call.plain_refusal and (self._is_plain or not self._may_have_types):
            raise TypeError(f"{method.full_name}: with PBFT or old objects, {call.plain_refusal}")
        return bytes(call)

    def _fitting_calls(self, calls: list[Call]) -> Iterator[Call]:
        for definition, method, encoded, promise in calls:
            try:
                yield definition, method, self._fitted(method, encoded), promise
            except TypeError as error:
                if not promise.done():
                    promise.set_exception(error)

    def close(self, refusal: OstrakaError) -> None:
        """Refuse new calls, and end all open ones."""
        self.refusal = refusal
        for request in (*self._requests.values(), *self._reads, _Request(self._new_calls + self._new_reads, 0)):
            request.fail(refusal)
        self._requests.clear()
        self._reads.clear()
        self._new_calls, self._new_reads = [], []

    # Requests.

    def _refusal(self) -> OstrakaError:
        full = f"{MAX_WAITING_CALLS} calls wait for the cluster already; try again later"
        return self.refusal or Overloaded(full)

    def _schedule(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._host.clock.call_soon(self._send)

    def _send(self) -> None:
        """Send the new calls and reads."""
        self._is_due = False
        if self._host.stopped:
            return
        deadline = self._host.clock.now() + self._timeout
        if self._new_reads:
            reads, self._new_reads = _Request(self._new_reads, deadline), []
            self._reads[reads] = None
            self._ask_read_index(reads)
        if self._new_calls and (reason := self.application.storing.refusal):
            refused, self._new_calls = _Request(self._new_calls, deadline), []
            refused.fail(Refused(reason))
        if self._new_calls and len(self._requests) < MAX_OPEN_REQUESTS:
            count = _fitting(self._new_calls, is_first=not self._requests)
            self._number += 1
            self._requests[self._number] = _Request(self._new_calls[:count], deadline)
            self._new_calls = self._new_calls[count:]
            self._propose(self._number)
            if self._new_calls:  # Requests of the same turn would share a log entry, and be answered together.
                self._schedule()
        if not self._alarm.is_running:
            self._alarm.start()

    def _propose(self, number: int) -> None:
        """Propose a request, for the first time or again."""
        request = self._requests.get(number)
        if request is None:
            return
        send_before = request.deadline - self._timeout // RESERVE_DIVISOR
        if self._host.clock.now() >= send_before:
            return  # `_end_late_requests` tells the reason.
        awaited = [call for call in request.calls if not call[3].done()]
        if not awaited:
            del self._requests[number]
            self._schedule()
            return
        if not request.attempts:  # Otherwise the session may have stored the results, by the positions of the calls.
            request.calls = awaited
        request.session = request.session or self._session
        if not request.session:
            spawn(self._host, self._register(), key=self)
            return
        if not self.methods.are_known or (self.deploys.is_on and not self.relay.may_propose()):
            self._retry(partial(self._propose, number))
            return
        if not request.attempts and (missing := self.methods.missing()):
            if self.methods.may_arrive() and not missing.isdisjoint(_parameters(request.calls)):
                self._retry(partial(self._propose, number))
                return
            request.refuse(missing)
        calls = self._encoded_calls(request)
        if request.results is None or request.results.calls != calls:
            request.results = LocalResults(calls, self._is_plain)
        self.application.awaited.add(request.results)
        acked = next(iter(self._requests)) - 1
        request.attempts += 1
        command: Calls | CallObjects = Calls(calls)
        if self.deploys.is_on:
            code = self.deploys.own_code()
            envelope = Envelope(calls, _parameters(request.calls), code, False, request.session, number, acked)
            command = CallObjects(envelope.packed())
        proposed = Request(encode(command), request.session, number, acked)
        self._group.propose(proposed, partial(self._answered, number), _Attempt(request, self._group, send_before))

    def _encoded_calls(self, request: _Request) -> bytes:
        self._read_version()
        if CorrectedCall in map(type, map(_ENCODED, request.calls)):
            request.calls = [*self._fitting_calls(request.calls)]
        head = EXACT + ARRAY if Feature.EXACT_OBJECTS.is_in(self._version) or self.deploys.is_on else ARRAY
        return b"".join((head, len(request.calls).to_bytes(4, "big"), *map(_ENCODED, request.calls)))

    def _answered(self, number: int, reply: bytes | None, error: OstrakaError | None) -> None:
        request = self._requests.get(number)
        if request is None:
            return
        if reply is None:
            request.attempts -= isinstance(error, NotExecuted)
            self._retry(partial(self._propose, number))
            return
        done = decode_reply(reply)
        if done == error_messages.SESSION_UNKNOWN:
            self._evicted(number, request)
        elif done == error_messages.CODE_CHANGES:
            request.attempts -= 1
            self._retry(partial(self._propose, number))
        elif isinstance(done, CallsDone):
            self._finish(number, Results(done.payload))
        elif isinstance(done, Failure):
            if done == error_messages.REPLY_DISCARDED and self._session == request.session:
                self._session = 0  # A faulty member may have used up its numbers.
            request.attempts = int(done.outcome_unknown)
            self._finish(number, Refused(done.message.removeprefix("ostraka: ")))
        elif self.application.executes:
            self._finish(number, self.application.executor.kept.get(request.session, number))
        else:
            spawn(self._host, self._fetch_results(number, request))

    def _fetch_results(self, number: int, request: _Request) -> Waits[None]:
        self._finish(number, (yield from self.relay.results(request.deadline, request.session, number)))

    def _finish(self, number: int, results: Results | OstrakaError | None) -> None:
        request = self._requests.pop(number, None)
        if request is None:
            return
        assert request.results is not None, "it was proposed"
        if isinstance(results, Results) and results.calls:
            results = results_of(Envelope(request.results.calls, _parameters(request.calls)), results)
        if isinstance(results, Results):
            deliver(request.calls, results, request.results.of(results.replies))
        else:
            request.fail(results or OutcomeUnknown(RESULTS_LOST))
        if self._new_calls:
            self._schedule()

    def _evicted(self, number: int, request: _Request) -> None:
        """Repeat a request in another session, unless it may have been executed in the evicted one."""
        if self._session == request.session:
            self._session = 0
        request.attempts -= 1
        if request.attempts:
            del self._requests[number]
            request.fail(SessionExpired("the cluster has evicted the session of this program"))
            if self._new_calls:
                self._schedule()
        else:
            request.session = 0
            self._propose(number)

    def _retry(self, attempt: Callable[[], None]) -> None:
        """Repeat an attempt after a pause. If the member has stopped, `close` answers all callers."""
        if not self._host.stopped:
            self._host.clock.call_at(self._host.clock.now() + RETRY_PAUSE, attempt)

    def _watch_deadlines(self) -> Waits[None]:
        while deadlines := [request.deadline for request in (*self._requests.values(), *self._reads)]:
            yield Pause(min(deadlines) - self._host.clock.now())
            self._end_late_requests()

    def _end_late_requests(self) -> None:
        now, limit = self._host.clock.now(), self._timeout / SECOND
        reason = "this member could not reach a quorum"
        if not self.is_supported:
            reason = "not all members have started yet, or one has an older version of Ostraka"
        elif self._group.leader:
            reason = self.deploys.blocker() or reason
        error = TimedOut(f"no answer within {limit:g} s, since {reason}")
        for number, request in list(self._requests.items()):
            if request.deadline <= now:
                del self._requests[number]
                request.fail(error)
        for reads in list(self._reads):
            if reads.deadline <= now:
                del self._reads[reads]
                reads.fail(error)
        if self._new_calls:
            self._schedule()

    # The session.

    def _register(self) -> Waits[None]:
        """Begin a session, once all members know the command `Calls`."""
        while self._requests:
            with contextlib.suppress(OstrakaError):
                if self.is_supported:
                    done = decode_reply((yield proposal(self._group, RegisterSession(self._host.rng.getrandbits(62)))))
                    if isinstance(done, SessionBegun):
                        self._session = done.client
                        break
            yield Pause(RETRY_PAUSE)
        for number, request in list(self._requests.items()):
            if not request.session:
                self._propose(number)

    # Reads.

    def _ask_read_index(self, reads: _Request) -> None:
        if reads not in self._reads:
            return
        ready = partial(self._read_index_ready, reads)
        if reads.level is None:
            self._group.read_index(ready)
        else:
            self.leveled_reads.wait(reads.level, ready, self._timeout)

    def _read_index_ready(self, reads: _Request, error: OstrakaError | None) -> None:
        if reads not in self._reads:
            return
        if reads.level is None and (error is not None or (self.deploys.is_on and not self.deploys.is_announced())):
            self._retry(partial(self._ask_read_index, reads))
            return
        if error is None and not self.application.executes:
            spawn(self._host, self._read_elsewhere(reads))
            return
        del self._reads[reads]
        if error is not None:
            reads.fail(error)
            return
        for definition, method, encoded, promise in reads.calls:
            if promise.done():
                continue
            try:
                promise.set_result(self._read_now(definition, method, encoded))
            except BaseException as raised:
                if not isinstance(raised, Exception) and is_from_signal(raised):
                    raise
                if isinstance(raised, Exception) and fits_future(type(raised)):
                    promise.set_exception(raised)
                else:
                    promise.set_exception(error_of(definition, method, failure_of(raised)))

    def _read_elsewhere(self, reads: _Request) -> Waits[None]:
        envelope = Envelope(self._encoded_calls(reads), _parameters(reads.calls))
        results = yield from self.relay.results(reads.deadline, reads=envelope)
        self._reads.pop(reads, None)
        if results is None:
            reads.fail(TooLarge("the results are too large for another member: read less, or finish the deploy"))
        else:
            deliver(reads.calls, results, {})


def _parameters(calls: list[Call]) -> dict[str, Parameters]:
    return {method.key: method.parameters for method in dict.fromkeys(map(_METHOD, calls))}


def _fitting(calls: list[Call], is_first: bool) -> int:
    """The number of calls for the next request, at least one. `is_first`: there are no unanswered requests."""
    sizes = [*map(len, map(_ENCODED, calls))]
    total = sum(sizes)
    limit = min(total // 2, MAX_REQUEST_BYTES) if is_first and total >= MIN_SPLIT_BYTES else MAX_REQUEST_BYTES
    return len(calls) if total <= limit else max(1, bisect_right(list(accumulate(sizes)), limit))


def deliver(calls: list[Call], results: Results, local: dict[int, Any]) -> None:
    """Give each caller its result or exception. `local`: see `LocalResults`."""
    payload = results.replies
    for position in results.tagged.keys() - local.keys():
        with contextlib.suppress(Exception):  # This program lacks one of the classes.
            definition, method, _, _ = calls[position]
            local[position] = decode_tagged(results.tagged[position], method.module, definition.modules)
    if not local and len(set(map(_METHOD, calls))) == 1:  # Then all results have the same type.
        with contextlib.suppress(Exception):  # Then the loop below finds the result that does not fit.
            same = calls[0][1].decode_replies(payload)
            if not same.failures:
                for (_, _, _, promise), result in zip(calls, same.results, strict=True):
                    if not promise.done():  # Otherwise its caller was cancelled.
                        promise.set_result(result)
                return
    replies = decode_replies(payload)
    for position, ((definition, method, _, promise), encoded) in enumerate(zip(calls, replies.results, strict=True)):
        if promise.done():
            continue
        if position in replies.failures:
            exact = rebuilt_error(method, local.get(position)) if method.reads else None
            promise.set_exception(error_of(definition, method, replies.failures[position]) if exact is None else exact)
            continue
        try:
            result = local[position] if position in local else method.decode_result(encoded)
        except Exception as error:  # noqa: BLE001 - decoding runs the user's `__post_init__`.
            result = unfitting(method, error)
        if type(result) is TypeError:
            promise.set_exception(result)
        else:
            promise.set_result(result)
