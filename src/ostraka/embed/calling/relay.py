"""Results for callers at a member that doesn't run the active code. It asks the other members through the log.

That takes two more entries than a call usually does, but only during a deploy. A read is executed at the entry of its
question, so it is linearizable. With PBFT, f + 1 voters must give the same response.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from ostraka.database.commands import AnswerObjects, AskObjects, encode
from ostraka.database.objects.transfer import hash_of
from ostraka.embed.deploying.deploys import Deploys
from ostraka.embed.replica.decoding import MALFORMED
from ostraka.embed.replica.envelopes import Envelope, unpack
from ostraka.embed.replica.results import Results, decode_results
from ostraka.errors import TimedOut
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Wait, Waits, within
from ostraka.transport.peers.wire import MAX_FRAME

FIRST_TIMEOUT: Final[Duration] = 200 * MILLISECOND  # For a response. It doubles with each repetition of the question.
MAX_SILENCE: Final[Duration] = SECOND  # Without a response for this time, the active code may not run anywhere.
MAX_RESPONSE_BYTES: Final = MAX_FRAME // 2
RESULTS_LOST: Final = "the call may have been executed, but no member has its result"


class _Question(NamedTuple):
    answered: Callable[[bytes], None]
    answers: dict[int, bytes]  # The last one of each member.


def results_of(envelope: Envelope, results: Results | None) -> Results | None:
    """These results, unless they belong to other calls."""
    return None if results is None or (results.calls and results.calls != envelope.digest()) else results


class Relay:
    """Asks for results, and answers the questions of other members."""

    def __init__(self, host: Host, group: Group, deploys: Deploys) -> None:
        self._host: Final = host
        self._group: Final = group
        self._deploys: Final = deploys
        self._waiting: Final[dict[bytes, _Question]] = {}  # By their hashes.
        self._trusted_until: Instant = 0
        group.notice_observers.append(self._observe)

    def may_propose(self) -> bool:
        """True if a call would be executed now. One that nobody executes would be in the way of the next code."""
        if not self._deploys.is_ready():
            return False
        now = self._host.clock.now()
        if self._deploys.objects.executes or now < self._trusted_until:
            return True
        spawn(self._host, self.results(now + MAX_SILENCE), key=self)
        return False

    def results(
        self, deadline: Instant, client: int = 0, number: int = 0, reads: Envelope | None = None
    ) -> Waits[Results | None]:
        """The results of a request that this member has applied, or of reads. None: lost. Raises TimedOut."""
        clock, timeout = self._host.clock, FIRST_TIMEOUT
        question = AskObjects(self._host.rng.getrandbits(62), client, number, reads.packed() if reads else b"")
        key = hash_of(encode(question))
        replies: dict[int, bytes] = {}

        def send_question(answered: Callable[[bytes], None]) -> None:
            self._waiting[key] = _Question(answered, replies)
            self._propose(question)

        try:
            while not self._deploys.objects.executes:
                if clock.now() >= deadline:
                    raise TimedOut(self._deploys.blocker())
                with suppress(TimedOut):
                    reply: bytes | None = yield within(clock, min(timeout, deadline - clock.now()), Wait(send_question))
                    return decode_results(reply) if reply else None
                timeout *= 2
        finally:
            self._waiting.pop(key, None)
        return self._own_results(question)

    def _own_results(self, question: AskObjects) -> Results | None:
        objects = self._deploys.objects
        if question.reads:
            return objects.executor.read(unpack(question.reads))
        return objects.executor.kept.get(question.client, question.number)

    def _propose(self, command: AskObjects | AnswerObjects) -> None:
        self._group.propose(Request(encode(command)), lambda reply, error: None)  # A question is repeated.

    def _observe(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices:
            if isinstance(notice, AnswerObjects) and notice.question in self._waiting:
                self._count(notice)
            elif isinstance(notice, AskObjects) and self._deploys.objects.executes and self._deploys.is_announced():
                with suppress(*MALFORMED):  # A faulty member may have sent it.
                    self._answer(notice)

    def _count(self, reply: AnswerObjects) -> None:
        if self._group.byzantine and reply.member not in self._group.meta.members.voters:
            return
        question = self._waiting[reply.question]
        question.answers[reply.member] = reply.results
        if list(question.answers.values()).count(reply.results) > self._deploys.max_faulty:
            del self._waiting[reply.question]
            self._trusted_until = self._host.clock.now() + MAX_SILENCE
            question.answered(reply.results)

    def _answer(self, question: AskObjects) -> None:
        results = self._own_results(question)
        encoded = encode(results) if results is not None and results.size() <= MAX_RESPONSE_BYTES else b""
        self._propose(AnswerObjects(self._host.identity.member, hash_of(encode(question)), encoded))
