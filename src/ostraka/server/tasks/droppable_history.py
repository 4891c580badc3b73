"""The history that a node could drop for space. It is measured first, so that only as much goes as helps."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from ostraka.errors import OstrakaError
from ostraka.node.tasks.runner import rest
from ostraka.node.tasks.steps import Wait, Waits, within
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.obsolete_history import Obsolete, obsolete_rows

OnDropped = Callable[[ServedKeyspace, int], None]
"""Gets a keyspace, and the revision up to which its history goes early."""


class DroppableHistory:
    """The result of `measure_history`. Sizes are in bytes."""

    def __init__(self, member: Member, portions: Mapping[ServedKeyspace, Sequence[Obsolete]]) -> None:
        self._member: Final = member
        self._portions: Final = portions
        # The size as a quota counts it.
        self.size: Final = sum([portion.size for of_keyspace in portions.values() for portion in of_keyspace])

    def size_in_files(self) -> int:
        """The same after compression."""
        member = self._member
        files = member.space.live_size()
        return min(self.size * files // max(member.host.store.uncompressed_size(member.space.live_size), 1), files)

    def drop(self, share: float, on_dropped: OnDropped) -> Waits[None]:
        """Compact this part of each keyspace's history, the oldest first. Raises OstrakaError."""
        member = self._member
        failure = None
        for keyspace, portions in self._portions.items():
            revision = _revision_that_frees(share, portions)
            history = keyspace.history() if keyspace in member.served.all() else None
            if history is not None and revision > history.compacted:
                on_dropped(keyspace, revision)  # It may happen although no reply comes.
                compaction = Wait(partial(keyspace.auto_compact, revision))
                try:
                    yield within(member.host.clock, member.request_timeout, compaction)
                except OstrakaError as error:  # A keyspace without a quorum must not hold up the others.
                    failure = error
        if failure is not None:
            raise failure


def measure_history(member: Member, newest: Mapping[ServedKeyspace, int]) -> Waits[DroppableHistory]:
    """Find the rows that compactions up to these revisions would free."""
    keyspaces = [keyspace for keyspace in member.served.all() if keyspace in newest]
    histories = {keyspace: history for keyspace in keyspaces if (history := keyspace.history())}
    portions: dict[ServedKeyspace, list[Obsolete]] = {keyspace: [] for keyspace in histories}
    for keyspace, history in histories.items():
        for group in keyspace.replicas():
            for portion in obsolete_rows(group, history.compacted, newest[keyspace]):
                portions[keyspace].append(portion)
                yield from rest(member.host)
    return DroppableHistory(member, portions)


def _revision_that_frees(share: float, portions: Sequence[Obsolete]) -> int:
    missing = share * sum([portion.size for portion in portions])
    revision = 0
    for portion in sorted(portions):
        if missing > 0:
            revision = portion.revision
            missing -= portion.size
    return revision
