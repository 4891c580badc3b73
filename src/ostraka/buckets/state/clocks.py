"""A replica's knowledge of one partition: the writes that it has, and the writes whose tombstones were removed.

Each write names the actor's write before it in the same partition. So a replica notices a gap. It records the writes
after a gap separately, until anti-entropy has filled the gap.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from ostraka.buckets.causality import Actor, Context, Dot
from ostraka.buckets.contexts import joined, seen
from ostraka.model.ids import Count

MAX_WRITES_AFTER_GAPS: Final = 1000
"""The maximum number of writes after gaps that are recorded for each actor. Anti-entropy also finds the others."""


class Knowledge(msgspec.Struct, array_like=True):
    """The writes of one partition of a bucket that a replica has, or that were removed."""

    seen: Context = {}  # The replica has all writes in it, or later states of their keys.
    beyond: dict[Actor, dict[Count, Count]] = {}  # Writes after a gap: number, and the number of the write before it.
    purged: Context = {}  # Contains all writes of the keys whose tombstones were removed.
    purges: Count = 0  # The number of times that tombstones were removed.
    whole: bool = True  # False until a replica with an empty disk, or a new owner, has the data of the others.
    actor: Actor = 0  # The name of this replica in the dots of its writes; 0: the id of its disk.

    def add(self, actor: Actor, number: Count, previous: Count) -> None:
        """Note that the replica has this write. `previous`: the actor's write before it."""
        last = self.seen.get(actor, 0)
        if number <= last:
            return
        if previous <= last and actor not in self.beyond:
            self.seen[actor] = number
            return
        waiting = self.beyond.setdefault(actor, {})
        if len(waiting) < MAX_WRITES_AFTER_GAPS:
            waiting[number] = previous
        self._close_gaps(actor)

    def _close_gaps(self, actor: Actor) -> None:
        waiting, last = self.beyond.get(actor, {}), self.seen.get(actor, 0)
        for number in sorted(waiting):
            if number > last:
                if waiting[number] > last:
                    break
                last = number
            del waiting[number]
        if last:
            self.seen[actor] = last
        if not waiting:
            self.beyond.pop(actor, None)

    def adopt(self, seen: Context, purged: Context) -> None:
        """Note that the replica has merged all rows of another one, which had this knowledge before."""
        self.seen, self.purged = joined(self.seen, seen), joined(self.purged, purged)
        for actor in sorted(self.beyond):
            self._close_gaps(actor)

    def gaps(self) -> Context:
        """For each actor with a gap, its last write after it."""
        return {actor: max(self.beyond[actor]) for actor in sorted(self.beyond)}

    def newest(self) -> Context:
        """For each actor, the last write that the replica has, also after a gap."""
        return joined(self.seen, self.gaps())

    def note_row(self, context: Context) -> None:
        """Note the last writes in a merged row. Otherwise no clock would contain them if their actor's disk is lost."""
        for actor, number in context.items():
            if number > self.seen.get(actor, 0) and number > max(self.beyond.get(actor, ()), default=0):
                self.add(actor, number, number - 1)

    def give_up(self, gaps: Context) -> None:
        """Close gaps that remained after a comparison with all owners. The missing writes were lost with their disk."""
        for actor in sorted(gaps.keys() & self.beyond.keys()):
            self.seen[actor] = max(self.seen.get(actor, 0), gaps[actor])
            self._close_gaps(actor)

    def is_purged(self, dot: Dot, current: Context) -> bool:
        """True if the replica has had this write, and has removed its key with a tombstone. `present`: see below."""
        return self.whole and seen(self.seen, dot) and self.may_be_purged([dot], current)

    def may_be_purged(self, dots: Iterable[Dot], current: Context) -> bool:
        """True if one of these writes may belong to a key whose tombstone was removed. The key may exist again.

        `present`: the context of the key's row. The row has these writes, or has removed them.
        """
        return any(seen(self.purged, dot) and not seen(current, dot) for dot in dots)
