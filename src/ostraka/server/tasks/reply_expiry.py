"""Expiry of the replies that sessions store. Only a client's next write acknowledges one, and that may never come.

The leader of each keyspace proposes `DropReplies` if that would change something. So an idle cluster stops writing.
With PBFT each member proposes it, and f + 1 of them decide.

Evidence: tests/server/tasks/test_reply_expiry.py. Reasons: docs/decisions/0098-writes-of-keys-use-sessions.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from ostraka.database.commands import DropReplies, RepliesDropped, decode_reply
from ostraka.database.features import Feature
from ostraka.database.sessions import ReadSessions
from ostraka.model.ids import MILLISECOND, SECOND, ClusterTime, Duration, Index, Instant
from ostraka.node.group import Group
from ostraka.node.tasks.runner import rest, spawn
from ostraka.node.tasks.steps import Pause, Waits, proposal
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member

SEARCH_INTERVAL: Duration = 20 * SECOND  # Between two searches through all sessions, while space is plentiful.
MIN_SEARCH_INTERVAL: Final[Duration] = 100 * MILLISECOND  # After a search without a result, while space is short.
HEADROOM_DIVISOR: Final = 4  # Space is short if a keyspace's replies take more than this part of the headroom.
FULL_IDLE_TIME: Final[Duration] = 2 * SECOND  # The time for a retry while puts are refused for lack of space.


@dataclass
class _Progress:
    """This node's observations of the group with a keyspace's sessions."""

    applied: Index = -1
    seen_at: Instant = 0  # When that entry was first seen: cluster time has advanced at least as much since.
    next_search: Instant = 0
    next_urgent_search: Instant = 0


class ReplyExpiry:
    """Drops the replies of idle sessions in the keyspaces that this node leads."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._progress: dict[ServedKeyspace, _Progress] = {}

    def check_after_start(self) -> None:
        """Search at once. A directory has just counted its downtime, and a script may end before the next check."""
        self._progress = {}
        self.check(is_full=False)

    def check(self, is_full: bool) -> None:
        """Call this after each check of the disk. A keyspace without a quorum holds up no other."""
        member = self._member
        if not member.group.supports(Feature.REPLY_EXPIRY):
            return
        self._progress = {keyspace: self._progress.get(keyspace) or _Progress() for keyspace in member.served.all()}
        for keyspace, progress in self._progress.items():
            history = keyspace.history()
            if history is not None and history.led is not None:
                spawn(member.host, self._expire(history.led, progress, is_full), key=("reply expiry", keyspace))

    def _expire(self, group: Group, progress: _Progress, is_full: bool) -> Waits[None]:
        host, space = self._member.host, self._member.space
        now = host.clock.now()
        sessions = group.query(ReadSessions())
        time = sessions.time_at(_cluster_time(group, progress, now))
        is_full = is_full or bool(space.full_members)
        allowed = 0 if is_full else space.headroom() // HEADROOM_DIVISOR
        if now < (progress.next_urgent_search if sessions.reply_bytes > allowed else progress.next_search):
            return
        large_before = time - FULL_IDLE_TIME if is_full else sessions.time_that_leaves(allowed)
        command = DropReplies(time, max(large_before, 0))
        progress.next_search = now + SEARCH_INTERVAL
        if not sessions.would_drop(command):
            progress.next_urgent_search = now + MIN_SEARCH_INTERVAL
            return
        while decode_reply((yield proposal(group, command))) == RepliesDropped(more=True):
            yield from rest(host)
        if group.byzantine:
            yield Pause(SECOND)  # Nothing may have changed yet, since other members must propose it, too.


def _cluster_time(group: Group, progress: _Progress, now: Instant) -> ClusterTime:
    """The time that the group's next entry would have at least. Cluster time advances only with entries."""
    if group.applied != progress.applied:
        progress.applied, progress.seen_at = group.applied, now
    return group.applied_stamp + now - progress.seen_at
