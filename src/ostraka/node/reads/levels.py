"""Reads of this node's own state at a consistency level: they wait until the state is recent enough.

- A *bounded* read needs a state of a limited age. The age is counted from the instant at which this node requested the
  last read index that it has applied. So it needs neither the clocks of other members nor new messages. While bounded
  reads come, the node requests the next read index in time, so that they need not wait.
- A *session* read waits until the state has the revision of its token. If that takes long, the node requests a read
  index: then it either gets the revision, or learns that the cluster does not have it. After a start, it also
  waits until the state has been current once.

Evidence: tests/node/test_leveled_reads.py; the workload `levels` of the simulator.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.consensus.shared.clock_drift import MILLION, outlasting
from ostraka.errors import FutureRevision, OstrakaError, Outdated
from ostraka.model import refusal_texts
from ostraka.model.consistency import Consistency, ReadLevel
from ostraka.model.durations import upper_bound
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.basics.clock import Clock, Timer
from ostraka.node.group import Group
from ostraka.node.group_parts.waiting_reads import Ready

REVISION_TIMEOUT: Final[Duration] = 100 * MILLISECOND
"""Time for which a session read waits for its revision before the node requests a read index."""

DEFAULT_MAX_WAIT: Final[Duration] = 2 * SECOND
"""Maximum time for which a bounded read or a session read waits, unless its level has another limit."""


class LeveledReads:
    """Decides when the state of one group on this node is recent enough for a read."""

    def __init__(self, clock: Clock, group: Group, revision: Callable[[], int]) -> None:
        """`revision`: returns the newest revision of the applied state."""
        self._clock: Final = clock
        self._group: Final = group
        self._revision: Final = revision
        # The newest revision seen in the applied state. Errors use it, because a failed node can't read its state.
        self._seen_revision = 0
        self._refreshing = False  # True while a read index is requested for later bounded reads.
        self._waiting: Final[dict[_WaitingRead, None]] = {}  # Reads that wait for a revision.
        self._lowest = 0  # The lowest of these revisions.

    def age(self) -> Duration | None:
        """The maximum age of the applied state. None: it is unknown."""
        return self.age_since(self._group.read_waiters.current_at)

    def age_since(self, current_at: Instant | None) -> Duration | None:
        """The maximum age of a state that was current at this instant, whatever this clock's drift. None: unknown."""
        if current_at is None:
            return None
        return outlasting(self._clock.now() - current_at, self._group.engine.settings.clock_drift)

    def is_served(self, level: ReadLevel) -> bool:
        """True if the applied state is recent enough for a read at this level."""
        consistency = level.consistency
        if consistency is Consistency.EVENTUAL:
            return True
        if consistency is Consistency.LINEARIZABLE or self._group.read_waiters.is_behind:
            return False
        if consistency is Consistency.BOUNDED:
            age = self.age()
            if age is None or age > level.max_staleness:
                return False
            if 2 * age > level.max_staleness and not self._refreshing:
                self._refreshing = True
                self._group.read_index(self._refreshed)
        return self._has_revision(level.revision)

    def _has_revision(self, revision: int) -> bool:
        """True if the applied state has this revision."""
        if revision > self._seen_revision:
            self._seen_revision = self._revision()
        return revision <= self._seen_revision

    def _refreshed(self, error: OstrakaError | None) -> None:
        self._refreshing = False

    def wait(self, level: ReadLevel, ready: Ready, time_left: Duration = DEFAULT_MAX_WAIT) -> None:
        """Call `ready` with None once the applied state is recent enough, or with an error.

        `time_left`: a second limit for the wait, in addition to the limit of the level.
        """
        if self.is_served(level):
            ready(None)
        elif level.consistency is Consistency.LINEARIZABLE:
            self._group.read_index(ready)
        else:
            read = _WaitingRead(level, ready)
            self._call_after(min(level.max_wait or DEFAULT_MAX_WAIT, time_left), read, self._give_up)
            if level.consistency is Consistency.BOUNDED:
                drift = self._group.engine.settings.clock_drift
                oldest = self._clock.now() - level.max_staleness * MILLION // (MILLION + drift)
                self._group.read_index(partial(self._is_recent, read), oldest)
            elif self._group.read_waiters.is_behind:
                self._group.read_index(partial(self._is_recent, read))
            else:
                self._wait_for_revision(read)

    def _is_recent(self, read: _WaitingRead, error: OstrakaError | None) -> None:
        """Continue a read after its read index. `error`: None, or why the read index failed."""
        if error is None:
            self._wait_for_revision(read)
        else:
            self._end(read, self._outdated(read.level, str(error)))

    def _wait_for_revision(self, read: _WaitingRead) -> None:
        if read.ended:
            return
        if self._has_revision(read.level.revision):
            self._end(read, None)
            return
        self._lowest = min(self._lowest, read.level.revision) if self._waiting else read.level.revision
        self._waiting[read] = None
        self._group.read_waiters.on_applied[self._applied] = None
        self._call_after(REVISION_TIMEOUT, read, self._request_revision)

    def _applied(self) -> None:
        """Serve the reads whose revision has just been applied."""
        if self._has_revision(self._lowest):
            for read in [waiter for waiter in self._waiting if waiter.level.revision <= self._seen_revision]:
                self._end(read, None)
            self._lowest = min([waiter.level.revision for waiter in self._waiting], default=0)

    def _request_revision(self, read: _WaitingRead) -> None:
        self._group.read_index(partial(self._has_newest, read))

    def _has_newest(self, read: _WaitingRead, error: OstrakaError | None) -> None:
        """Answer a session read after its read index. `error`: None, or why the read index failed."""
        revision = read.level.revision
        if error is not None:
            self._end(read, self._outdated(read.level, str(error)))
        elif self._has_revision(revision):
            self._end(read, None)
        else:
            text = (
                f"the session's token has revision {revision}, but the cluster has only {self._seen_revision}: it was "
                "restored from an older backup, or the token was changed; begin a new session"
            )
            self._end(read, FutureRevision(text))

    def _give_up(self, read: _WaitingRead) -> None:
        self._end(read, self._outdated(read.level, "no answer in time"))

    def _outdated(self, level: ReadLevel, reason: str) -> Outdated:
        """The error for a read that this node's state is too old for."""
        if self._seen_revision < level.revision:
            problem = f"its state has revision {self._seen_revision}, and the session needs {level.revision}"
        else:
            age = self.age()
            staleness = "of unknown age" if age is None else f"up to {upper_bound(age)} old"
            problem = f"its state is {staleness}, and the read allows {upper_bound(level.max_staleness)}"
        return Outdated(
            f"{refusal_texts.NO_NEWER_STATE} from the others ({reason}): {problem}; ask another member, or read "
            "with the consistency eventual"
        )

    def _call_after(self, duration: Duration, read: _WaitingRead, callback: Callable[[_WaitingRead], None]) -> None:
        read.timers.append(self._clock.call_at(self._clock.now() + duration, partial(callback, read)))

    def _end(self, read: _WaitingRead, error: OstrakaError | None) -> None:
        if read.ended:
            return
        read.ended = True
        for timer in read.timers:
            timer.cancel()
        self._waiting.pop(read, None)
        if not self._waiting:
            self._group.read_waiters.on_applied.pop(self._applied, None)
        read.ready(error)


class _WaitingRead:
    """A bounded read or a session read that waits until the state is recent enough."""

    __slots__ = ("ended", "level", "ready", "timers")

    def __init__(self, level: ReadLevel, ready: Ready) -> None:
        self.level: Final = level
        self.ready: Final = ready
        self.ended = False
        self.timers: Final[list[Timer]] = []
