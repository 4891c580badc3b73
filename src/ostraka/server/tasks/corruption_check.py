"""Compares the states of the members, to find damage that checksums don't detect, and bugs of the database.

The command `CompareStates` makes each member hash its replicated rows, in their state after this log entry. Each member
then reports its hash in the log, so all members see all hashes. The state of a member whose hash differs from that of a
majority is wrong. Such a member marks its table as damaged and stops. Its next start fills a new table from the log or
from the other members. If no majority agrees, the alarm CORRUPT is raised, as in etcd.

Depending on the flags, checks run at an interval, after compactions, and when a member starts. In the last case, the
member serves clients only after the comparison.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final
from zlib import crc32

from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import (
    VERSION_11,
    Command,
    CompareStates,
    DatabaseStatus,
    ReadStatus,
    ReportHash,
    SetAlarm,
    encode,
)
from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Index, Instant, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry, Request
from ostraka.server.process.config import CorruptionChecks
from ostraka.server.rpc.member import Member
from ostraka.storage.table.backing import Pair, Pinned

ROWS_PER_STEP: Final = 500
"""Number of rows that are hashed in one step, which takes about a millisecond."""
PAUSE: Final[Duration] = 3 * MILLISECOND
"""The time between two steps, in which the member serves requests."""
INITIAL_CHECK_TIMEOUT: Final[Duration] = 60 * SECOND
"""The time after which a member serves clients although its state could not be compared."""

log = logging.getLogger("ostraka.server")


class CorruptionCheck:
    """Compares this member's state with those of the others."""

    def __init__(self, member: Member, times: CorruptionChecks, repair: Callable[[str], StorageError]) -> None:
        """`repair` marks the table as damaged, and returns the error to stop with."""
        self._member: Final = member
        self._times: Final = times
        self._repair: Final = repair
        self._index: Index = 0  # The log index after which states are compared.
        self._hashes: dict[NodeId, int] = {}  # The other members' hashes for this index.
        self._own_hash: int | None = None
        self._checked_at: Instant = member.host.clock.now()
        self._compact_revision = -1  # The compacted revision at the last check.
        self._on_checked: Callable[[], None] | None = None  # Called when this member's state was found to be right.
        member.group.notice_observers.append(self._observe)

    def start(self) -> None:
        """Start the regular checks. They stop when the host stops."""
        # PBFT compares the states at each checkpoint.
        if (self._times.interval or self._times.after_compaction) and not self._member.group.byzantine:
            self._check_time()

    def check_first(self, serve: Callable[[], None]) -> None:
        """Call `serve` after this member's state was compared, or at once if no comparison is possible."""
        member = self._member
        status: DatabaseStatus | None = member.query(ReadStatus())
        if status is None or status.cluster_version < VERSION_11 or self._voters() < 2 or member.group.byzantine:
            serve()
            return
        self._on_checked = serve
        self._propose(CompareStates())
        member.host.clock.call_at(member.host.clock.now() + INITIAL_CHECK_TIMEOUT, self._give_up)

    def _give_up(self) -> None:
        if self._on_checked is not None and not self._member.host.stopped:
            log.warning("the state could not be compared with those of the other members: clients are served anyway")
            self._end_first_check()

    def _end_first_check(self) -> None:
        serve, self._on_checked = self._on_checked, None
        if serve is not None:
            serve()

    def _check_time(self) -> None:
        member, times = self._member, self._times
        status: DatabaseStatus | None = None if member.host.stopped else member.query(ReadStatus())
        if status is None:
            return
        now = member.host.clock.now()
        member.host.clock.call_at(now + SECOND, self._check_time)
        compacted = status.compact_revision > self._compact_revision and not status.is_sweeping
        due = times.interval and now - self._checked_at >= times.interval
        due = due or (compacted and times.after_compaction and now - self._checked_at >= times.after_compaction)
        if (
            due
            and not self._in_progress(now)
            and member.group.role == "leader"
            and status.cluster_version >= VERSION_11
        ):
            self._checked_at, self._compact_revision = now, status.compact_revision
            self._propose(CompareStates())

    def _in_progress(self, now: Instant) -> bool:
        """True if this member or a connected one has not reported its hash yet."""
        if not self._index or now - self._checked_at >= INITIAL_CHECK_TIMEOUT:
            return False
        return self._own_hash is None or not self._hashes.keys() >= self._member.host.connected

    def _observe(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices:
            if isinstance(notice, CompareStates) and self._voters() > 1:
                self._index, self._hashes, self._own_hash = entry.index, {}, None
                pinned = self._member.group.pin()
                self._hash(entry.index, pinned, pinned.scan(b"\x01", None), 0)
            elif isinstance(notice, ReportHash) and notice.index == self._index and notice.member != self._member.id:
                self._hashes[notice.member] = notice.hash
                self._compare()

    def _hash(self, index: Index, pinned: Pinned, rows: Iterator[Pair], crc: int) -> None:
        """Hash the next rows, and continue later. Report the hash at the end. A newer check replaces this one."""
        host = self._member.host
        if host.stopped or index != self._index:
            pinned.release()
            return
        try:
            for _ in range(ROWS_PER_STEP):
                key, row = next(rows)
                crc = crc32(row, crc32(key, crc))
        except StopIteration:
            pinned.release()
            self._own_hash = crc
            self._propose(ReportHash(self._member.id, index, crc))
            self._compare()
        except StorageError as failure:
            pinned.release()
            host.fail(failure)
        else:
            host.clock.call_at(host.clock.now() + PAUSE, partial(self._hash, index, pinned, rows, crc))

    def _voters(self) -> int:
        return len(self._member.group.meta.members.voters)

    def _compare(self) -> None:
        """Compare this member's hash with those that were reported so far."""
        own, member = self._own_hash, self._member
        if own is None:
            return
        hashes = {**self._hashes, member.id: own}
        voters = member.group.meta.members.voters
        votes = Counter([hashes[each] for each in voters if each in hashes])
        [(right, count)] = votes.most_common(1) or [(own, 0)]
        if 2 * count > len(voters):
            if own == right:
                self._end_first_check()
            else:
                # The majority that agrees is a quorum, so it can fill a new table.
                reason = f"the state after log entry {self._index} differs from that of {count} other members"
                member.host.clock.call_soon(lambda: member.host.fail(self._repair(reason)))
        elif votes.total() == len(voters):
            self._raise_alarm(f"the members' states after log entry {self._index} differ, and no majority agrees")

    def _raise_alarm(self, reason: str) -> None:
        log.critical("%s: writes are refused until `etcdctl alarm disarm`", reason)
        self._propose(SetAlarm(0, AlarmKind.CORRUPT, True, self._index))

    def _propose(self, command: Command) -> None:
        self._member.group.propose(Request(encode(command)), partial(self._answered, command))

    def _answered(self, command: Command, reply: bytes | None, error: OstrakaError | None) -> None:
        """Propose the command again if it failed, except if the next regular check has the same effect."""
        clock = self._member.host.clock
        waits = self._on_checked is not None or isinstance(command, SetAlarm)
        if error is not None and (waits or (isinstance(command, ReportHash) and command.index == self._index)):
            clock.call_at(clock.now() + SECOND, partial(self._repeat, command))

    def _repeat(self, command: Command) -> None:
        if not self._member.host.stopped:
            self._propose(command)
