"""Finds one moment of all keyspaces, although they have no common clock.

The member reads the revision of each sharded keyspace, flushes a current state of the default one, and reads the
revisions again. If they are unchanged, all these states have existed together. Under load that would never happen, so
the ledgers pause their commits meanwhile. The result does not depend on the pause, nor on any clock.

The first attempt ends its pause once the flush has begun, since RocksDB has then usually fixed its content. If the
files have later entries after all, the backup's process asks again, and further attempts pause for the whole flush.

The member also reads the leases of the sharded keyspaces during the pause.

Evidence: tests/backup/test_moment.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.backup.complete.moment import KeyspaceMoment, Moment
from ostraka.backup.pages import framed
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.node.sharding.open_keyspace import OpenKeyspace
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.runner import answer
from ostraka.server.rpc.steps import CallRefused, Pause, ReadIndex, Result, Steps, Wait
from ostraka.sharding.commands import PauseCommits, ReadLeases
from ostraka.sharding.reads import fresh_snapshot
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import Work, ask

PAUSE_LIMITS: Final = (SECOND,) * 5 + (2 * SECOND,) * 2 + (4 * SECOND,)
"""The maximum pause of each attempt. A pause ends as soon as the table is flushed."""
FLUSH_START_TIME: Final[Duration] = 3 * MILLISECOND
RETRY_PAUSE: Final[Duration] = SECOND // 5  # Clients write between two attempts.
_CHANGING: Final = "its commits could not be paused until this member had flushed its table: try another member"


class MomentFinder:
    """Answers each request of a process of `backup.saving.export` with a new `Moment`."""

    def __init__(self, rpc: Rpc, send: Callable[[bytes], None]) -> None:
        self._rpc: Final = rpc
        self._member: Final = rpc.member
        self._send: Final = send
        self._limits: Final = iter(PAUSE_LIMITS)
        self._is_first = True
        self._failures: dict[str, str] = {}  # The keyspaces that this attempt leaves out, with the reasons.

    def find(self) -> None:
        answer(self._rpc, self._find())

    def _find(self) -> Steps[Result]:
        for limit in self._limits:
            if self._rpc.call.over:
                return None
            try:
                moment = yield from self._attempt(limit)
            except (OstrakaError, CallRefused):  # An election may be under way.
                moment = None
            if moment is not None:
                break
            yield Pause(RETRY_PAUSE)
        else:
            moment = Moment({keyspace.name: _CHANGING for keyspace in self._member.keyspaces.known()}, None)
        self._send(framed(msgspec.msgpack.encode(moment)))
        return None

    def _attempt(self, limit: Duration) -> Steps[Moment | None]:
        member, pause, self._failures = self._member, self._member.host.rng.getrandbits(62), {}
        ends_early, self._is_first = self._is_first, False
        # The slow steps come before the pause: the wait for keyspaces that are down, and the flush of much data.
        opened = list((yield from self._in_each(member.keyspaces.open(), _revision)))
        flushed = yield from self._begin_flush()
        yield flushed
        try:
            before = yield from self._in_each(opened, partial(_pause, PauseCommits(pause, limit)))
            yield ReadIndex()
            flushed = yield from self._begin_flush()
            yield Pause(FLUSH_START_TIME) if ends_early else flushed
            applied, keyspaces = member.group.applied, member.keyspaces.known()
            after = yield from self._in_each(list(before), _revision)
        finally:
            for keyspace in opened:
                keyspace.run(propose(keyspace.keyspace.ledger, PauseCommits(pause, 0)), lambda _reply, _error: None)
        if any(keyspace not in after or after[keyspace] != before[keyspace].revision for keyspace in opened):
            return None
        yield flushed
        states = {state.id: state for state in before.values()}
        by_name = {
            keyspace.name: states.get(keyspace.number) or self._failures.get(keyspace.name, "")
            for keyspace in keyspaces
        }
        return Moment(by_name, applied) if all(by_name.values()) else None  # A keyspace may be new.

    def _begin_flush(self) -> Steps[Wait]:
        """Returns a step that waits for the end of the flush."""
        host = self._member.host
        waiting: list[Callable[[], None]] = []
        has_ended = False

        def ended() -> None:
            nonlocal has_ended
            has_ended = True
            for done in waiting:
                done()

        yield Pause(0)  # No replica may be in the middle of a change.
        host.attempt(partial(host.flusher.flush, ended))
        return Wait(lambda done: done() if has_ended else waiting.append(done), has_timeout=False)

    def _in_each(
        self, keyspaces: list[OpenKeyspace], work: Callable[[OpenKeyspace], Work[Any]]
    ) -> Steps[dict[OpenKeyspace, Any]]:
        """Run a work in these keyspaces at once. Returns the results of those that have succeeded."""
        results: dict[OpenKeyspace, Any] = {}

        def ended(done: Callable[[], None], keyspace: OpenKeyspace, result: Any, error: OstrakaError | None) -> None:
            results[keyspace] = result
            if error is not None:
                self._failures[keyspace.keyspace.name] = str(error)
            if len(results) == len(keyspaces):
                done()

        def begin(done: Callable[[], None]) -> None:
            for keyspace in keyspaces:
                keyspace.run(work(keyspace), partial(ended, done, keyspace))

        if keyspaces:
            yield Wait(begin, has_timeout=False)
        return {keyspace: result for keyspace, result in results.items() if result is not None}


def _revision(opened: OpenKeyspace) -> Work[int]:
    return (yield from fresh_snapshot(opened.keyspace.ledger)).timestamp


def _pause(command: PauseCommits, opened: OpenKeyspace) -> Work[KeyspaceMoment]:
    ledger = opened.keyspace.ledger
    for _ in range(3):  # With the second entry, followers learn of the first. The third follows their last commands.
        yield from propose(ledger, command)
    revision = yield from _revision(opened)
    leases = yield from ask(ledger, ReadLeases(None))
    ttls = {number: lease.ttl for number, lease in leases.items()}
    ttl_leases = frozenset([number for number, lease in leases.items() if lease.is_ttl_lease])
    return KeyspaceMoment(opened.keyspace.number, revision, ttls, ttl_leases)
