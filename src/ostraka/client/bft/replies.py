"""One signed request, and the reply that f + 1 members have signed.

Follows:  Castro and Liskov, "Practical Byzantine Fault Tolerance" (OSDI '99), §4.1 "The Client".
Departs:  one member proposes the request, and f others only report its result. If they are slow or disagree, the
          other members propose it, too. The next request then goes to all, to find the fastest ones.
Evidence: tests/client/bft/test_quorum_calls.py, with faulty members.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.services import SIGNED_EXECUTE
from ostraka.client.bft.trusted_members import TrustedMembers, call_member
from ostraka.client.connections.backoff import MAX_PAUSE
from ostraka.client.connections.calls import Calls, attempt_timeout
from ostraka.client.connections.endpoints import Endpoint
from ostraka.client.connections.outcomes import error_of, is_retryable
from ostraka.database.commands import (
    Reply,
    decode_reply,
    encode,
)
from ostraka.errors import NotExecuted, OutcomeUnknown, Overloaded
from ostraka.model.requests import Request
from ostraka.model.signing import reply_to_sign
from ostraka.transport import clocks
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.errors import Status

FIRST_MEMBERS_TIMEOUT: Final = 0.25  # Seconds after which a request is sent to all members, not only to f + 1.
MAX_FIRST_MEMBERS_TIMEOUT: Final = 2.0
"""Its upper limit if the whole cluster is slow: asking all would add to the load."""
RETRY_PAUSE: Final = 0.05  # Seconds before a request to a member is repeated.


class Replies:
    """Sends signed requests, and compares the members' replies."""

    def __init__(self, calls: Calls, members: TrustedMembers) -> None:
        self._calls: Final = calls
        self._members: Final = members
        self._first: list[Endpoint] = []
        self._slow: list[Endpoint] = []  # The last members that were asked first, and were not enough.
        self._timeout = FIRST_MEMBERS_TIMEOUT

    async def agreed(self, request: Request, deadline: float) -> Reply | Outcome:
        """The reply of f + 1 members, or their unsigned refusal to propose the request. Raises OutcomeUnknown."""
        loop, endpoints, members = self._calls.loop, self._calls.endpoints, self._members
        first = [endpoint for endpoint in self._first if endpoint.connected]
        asks_all = len(first) <= members.voters.faulty
        replies = ReplyCollector(self._calls, members, request, deadline)
        asked: dict[Endpoint, asyncio.Task[None]] = {}
        began, is_broadcast = loop.time(), asks_all
        until = began + min(self._timeout, max(FIRST_MEMBERS_TIMEOUT, (deadline - began) / 2))
        try:
            while loop.time() < deadline and not endpoints.closed:
                for endpoint in endpoints.each if asks_all else first:
                    if endpoint not in asked:
                        asked[endpoint] = loop.create_task(
                            replies.ask(endpoint, not asks_all and endpoint is not first[0])
                        )
                pending = [task for task in asked.values() if not task.done()]
                timeout = min(until, deadline) - loop.time()
                if pending:
                    await asyncio.wait(pending, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                if (agreement := replies.agreed()) is not None:
                    reply, signers = agreement
                    self._learn(signers, loop.time() - began, is_broadcast)
                    if asks_all and not is_broadcast:
                        self._first, self._slow = [], first
                    return decode_reply(reply)
                silent = [endpoint for endpoint, task in asked.items() if endpoint.connected and not task.done()]
                if asks_all and len(silent) <= members.voters.faulty and (refusal := replies.refusal()) is not None:
                    return refusal
                if asks_all and not pending:
                    break
                if loop.time() >= until and not endpoints.closed:
                    until, asks_all = loop.time() + self._timeout, True
                    members.refresh()
                asks_all = asks_all or not pending or bool(replies.failures)
        finally:
            for task in asked.values():
                task.cancel()
        raise OutcomeUnknown(f"no {members.voters.faulty + 1} members sent the same reply in time ({replies})")

    def _learn(self, signers: list[Endpoint], took: float, is_broadcast: bool) -> None:
        """Choose the first members, and their timeout. `is_broadcast`: all were asked at once.

        Only a broadcast can raise the timeout, since f members can't delay it.
        """
        self._timeout = min(
            max(3 * took, FIRST_MEMBERS_TIMEOUT), MAX_FIRST_MEMBERS_TIMEOUT if is_broadcast else self._timeout
        )
        if is_broadcast:  # A member that has failed to propose may still be the fastest to reply.
            self._first = sorted(signers, key=lambda endpoint: endpoint in self._slow[:1])


class ReplyCollector:
    """The replies of single members to one request."""

    def __init__(self, calls: Calls, members: TrustedMembers, request: Request, deadline: float) -> None:
        self.replies: Final[dict[bytes, dict[bytes, Endpoint]]] = {}  # For each reply: its signers, by their keys.
        self.failures: Final[dict[str, str]] = {}
        self._refusals: Final[list[Outcome]] = []
        self._calls: Final = calls
        self._members: Final = members
        self._request: Final = request
        self._deadline: Final = deadline

    def __str__(self) -> str:
        failures = "; ".join(f"{name}: {reason}" for name, reason in self.failures.items())
        return failures or ("they disagree" if len(self.replies) > 1 else "too few have answered")

    def agreed(self) -> tuple[bytes, list[Endpoint]] | None:
        voters = self._members.voters
        for reply, signers in self.replies.items():
            current = [endpoint for key, endpoint in signers.items() if key in voters.keys]
            if len(current) > voters.faulty:
                return reply, current[: voters.faulty + 1]
        return None

    def refusal(self) -> Outcome | None:
        """The most frequent refusal, if f + 1 members have sent it."""
        for refusal, count in Counter([(refusal.status, refusal.message) for refusal in self._refusals]).most_common(1):
            if count > self._members.voters.faulty:
                return Outcome(*refusal, answered=True)
        return None

    async def ask(self, endpoint: Endpoint, only_waits: bool = False) -> None:
        """Send the request to a member until it answers."""
        loop = asyncio.get_running_loop()
        pause = RETRY_PAUSE
        while (left := self._deadline - loop.time()) > 0 and not self._calls.endpoints.closed:
            body = etcd.SignedRequest(request=encode(self._request), only_waits=only_waits).SerializeToString()
            outcome = await call_member(endpoint, SIGNED_EXECUTE, body, attempt_timeout(left, True))
            if outcome.status == Status.OK:
                await self._add(endpoint, outcome.body)
                return
            self.failures[endpoint.name] = outcome.message or Status(outcome.status).name
            error = error_of(endpoint.name, outcome, True, len(body))
            if isinstance(error, Overloaded):
                pause = min(2 * pause, MAX_PAUSE)
            elif not is_retryable(error):
                self._refusals.append(outcome)
                return
            only_waits = False
            await clocks.sleep(pause)

    async def _add(self, endpoint: Endpoint, body: bytes) -> None:
        members = self._members
        with contextlib.suppress(DecodeError, NotExecuted):  # NotExecuted: the client was closed.
            signed = etcd.SignedReply.FromString(body)
            reply = signed.reply
            verify = partial(members.signer_of, endpoint, reply_to_sign(self._request, reply), signed.signature)
            key = verify()
            if signed.configured > members.voters.since:
                survey = members.refresh()
                if key is None:
                    await asyncio.wait([survey])
                    key = verify()
            if key is not None:
                self.replies.setdefault(reply, {})[key] = endpoint
                return
        self.failures[endpoint.name] = "its reply has no valid signature by a key in cluster.pub"
