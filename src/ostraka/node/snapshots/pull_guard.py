"""The limits of a replica's pulls: a snapshot must fit on the disk, and must help. Otherwise the node says why.

A pull never fills the disk, because that could stop the node, and all its other replicas with it.

A source's refusal is not final. Its estimate may be far too high, since groups share files, and with PBFT it may lie.
So a refused replica sometimes makes a *trial*: a pull that ignores estimates, and may take half of the free space.

Evidence: tests/node/test_room_for_snapshots.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.model.ids import DEFAULT_GROUP, SECOND, Duration, Index, Instant, NodeId
from ostraka.node.driver import Driver
from ostraka.node.host_core import HostCore, Problem
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.transport.peers import wire

MIN_SPACE_WAIT: Final[Duration] = 10 * SECOND  # Without space, a replica asks again after this time: data may shrink.
SPACE_WAIT_FACTOR: Final = 10  # After an abandoned pull, it waits at least this multiple of the pull's time.
FIRST_TRIAL_WAIT: Final[Duration] = 30 * SECOND  # Each later trial waits `SPACE_WAIT_FACTOR` times as long.
MAX_FUTILE_PULLS: Final = 3  # Pulls in a row that no applied entry has followed, until that is reported.

SPACE_ADVICE: Final = (
    "enlarge its disk, which must hold the old and the new data at once; or replace the node by an empty one"
)
_OUTRUN_ADVICE: Final = "give the other nodes more disk space for their logs, or reduce the writes"


class PullGuard:
    """Watches the pulls of one replica."""

    def __init__(self, host: HostCore, group: Driver) -> None:
        self.lacks_space = False  # True from a pull that did not fit until the replica makes progress.
        self._host: Final = host
        self._group: Final = group
        self._applied: Index = 0  # The applied index when the last pull began or was installed.
        self._futile = 0
        self._trial_wait = FIRST_TRIAL_WAIT
        self._lacks_since: Instant = 0
        # Of the last pull:
        self.is_trial = False
        self._old_size = 0  # Bytes of the state that it replaces.
        self._sources: tuple[NodeId, ...] = ()
        self._began: Instant = 0
        self._received = 0  # Bytes.
        self._refusals: Final[dict[NodeId, int]] = {}  # The free space that each source has demanded.

    def begin(self, sources: tuple[NodeId, ...], old_size: int) -> None:
        self.check_progress()
        if self._received and not self.lacks_space:
            self._futile += 1
        self._applied = self._group.applied
        self._sources = sources
        self._began = self._host.clock.now()
        self.is_trial = self.lacks_space and self._began >= self._lacks_since + self._trial_wait
        self._old_size = old_size
        self._received = 0
        self._refusals.clear()
        if self._futile >= MAX_FUTILE_PULLS and not self.lacks_space:
            self._report("each snapshot is outdated or withdrawn before it has arrived", _OUTRUN_ADVICE)

    def usable_bytes(self) -> int:
        """The bytes that the pull may still take."""
        free = self._host.store_free()
        usable = free - self._host.disk_margin
        if self.is_trial:
            return usable - self._received
        # A snapshot that is smaller than the old state frees space, so it may use a part of the margin.
        return max(usable, min((free + self._received) // 3, self._old_size) - self._received)

    def missing_space(self, sender: NodeId, frame: wire.Chunk | wire.NoChunk) -> int:
        """Note a response. Returns the free bytes that the pull needs if it must end now, and otherwise 0."""
        if sender not in self._sources:
            return 0
        if isinstance(frame, wire.NoChunk):
            if frame.needed > 0 and not self.is_trial:
                self._refusals[sender] = frame.needed
            # With PBFT, some sources may lie.
            return min(self._refusals.values()) if 2 * len(self._refusals) > len(self._sources) else 0
        # The source's size is an estimate, and other writers share the disk.
        self._received += len(frame.pairs)
        if self.usable_bytes() < len(frame.pairs):
            return 2 * self._received
        if self.lacks_space and not self.is_trial:
            self.withdraw()
        return 0

    def wait_for_room(self, needed: int) -> Waits[None]:
        """Report the lack of space, and wait until another pull is worth trying."""
        host = self._host
        now = host.clock.now()
        if self.is_trial:
            self._trial_wait *= SPACE_WAIT_FACTOR
        if not self.lacks_space:
            self.lacks_space = True
            self._lacks_since = now
            self._trial_wait = FIRST_TRIAL_WAIT
            self._report(f"its disk has no room for a snapshot of about {(needed >> 20) + 1} MiB", SPACE_ADVICE)
        deadline = now + max(MIN_SPACE_WAIT, SPACE_WAIT_FACTOR * (now - self._began))
        while True:
            yield Pause(host.flush_policy.check_interval)
            if host.store_free() - host.disk_margin >= needed or host.clock.now() >= deadline:
                return

    def installed(self) -> None:
        self._applied = self._group.applied
        if self.lacks_space:
            self.withdraw()

    def check_progress(self) -> None:
        """End the report once the replica applies entries again."""
        if self._sources and self._group.applied > self._applied:
            self._applied = self._group.applied
            self._futile = self._received = 0
            self.withdraw()

    def withdraw(self) -> None:
        self.lacks_space = False
        self._host.report(f"lag {self._group.id}", None)

    def _report(self, reason: str, advice: str) -> None:
        subject = "it" if self._group.id == DEFAULT_GROUP else f"its replica of the group {self._group.id}"
        self._host.report(
            f"lag {self._group.id}", Problem(FindingKind.LAG, f"{subject} can't catch up: {reason}", advice)
        )
