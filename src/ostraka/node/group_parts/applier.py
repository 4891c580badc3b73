"""The pace at which a group applies its committed entries: a long backlog is spread over several turns."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model import effects
from ostraka.model.ids import Index, Token
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.driver import Driver
from ostraka.node.group_parts.open_requests import OpenRequests
from ostraka.node.host_core import HostCore
from ostraka.node.scheduling.scheduler import TURN_TIME
from ostraka.node.turns import Turns

MAX_APPLY_TIME = TURN_TIME  # After this time, applying pauses before the next entry.
MAX_PAUSED_ENTRIES: Final = 1024
MAX_PAUSED_BYTES: Final = 8 << 20
"""Applying does not pause before more than this. The engine would accept new entries, and they would pile up."""

_NO_CALLERS: Final[dict[int, tuple[Token, ...]]] = {}

ApplyEntry = Callable[[Entry, bytes, dict[int, tuple[Token, ...]]], Outcome]
"""Executes an entry. It also gets `Commit.ledger`, and the tokens of local callers by the position of their batch."""


class Applier:
    """Applies entries in their order, and answers their callers."""

    def __init__(
        self,
        host: HostCore,
        turns: Turns,
        group: Driver,
        requests: OpenRequests,
        apply_entry: ApplyEntry,
        on_applied: Callable[[], None],
        byzantine: bool,
    ) -> None:
        """`on_applied` is called after the last entry of a turn."""
        self._host: Final = host
        self._turns: Final = turns
        self._group: Final = group
        self._requests: Final = requests
        self._apply_entry: Final = apply_entry
        self._on_applied: Final = on_applied
        self._byzantine: Final = byzantine
        self._unapplied: effects.Commit | None = None  # Committed entries before which applying has paused.

    def on_commit(self, effect: effects.Commit) -> None:
        earlier = self._unapplied
        if earlier is None:
            self._apply(effect, True)
            return
        self._unapplied = effects.Commit(earlier.entries + effect.entries, earlier.named + effect.named, effect.ledger)
        if not self._may_pause(self._unapplied, 0):
            self._continue_applying(True)

    def finish(self) -> None:
        """Apply all entries that wait, without a pause."""
        self._continue_applying(False)

    def stop(self) -> None:
        """Drop the entries that wait, since the group has ended."""
        self._set_unapplied(None)

    def _continue_applying(self, may_pause: bool) -> None:
        rest = self._unapplied
        if rest is not None:
            self._set_unapplied(None)
            self._apply(rest, may_pause)
            self._turns.schedule(self._group)

    def _set_unapplied(self, rest: effects.Commit | None) -> None:
        self._host.apply_costs.backlogs += (rest is not None) - (self._unapplied is not None)
        self._unapplied = rest

    def _may_pause(self, effect: effects.Commit, position: int) -> bool:
        """True if applying may pause before this position. A `ledger` fits only the state after the last."""
        if effect.ledger or self._byzantine or len(effect.entries) - position > MAX_PAUSED_ENTRIES:
            return False
        return sum([entry.size() for entry in effect.entries[position:]]) <= MAX_PAUSED_BYTES

    def _apply(self, effect: effects.Commit, may_pause: bool) -> None:
        """Apply entries. After a long turn, the rest waits for the next, so that heartbeats and probes get through."""
        awaited: dict[Index, dict[int, tuple[Token, ...]]] = {}
        for named in effect.named:
            awaited.setdefault(named.index, {})[named.batch] = named.tokens
        clock = self._host.clock
        began = clock.now()
        until = began + MAX_APPLY_TIME
        for position, entry in enumerate(effect.entries):
            if may_pause and position and began > until:
                if self._may_pause(effect, position):
                    rest = tuple([item for item in effect.named if item.index >= entry.index])
                    self._set_unapplied(effects.Commit(effect.entries[position:], rest))
                    clock.call_soon(partial(self._host.attempt, partial(self._continue_applying, True)))
                    break
                until = began + MAX_APPLY_TIME
            callers = awaited.get(entry.index, _NO_CALLERS)
            outcome = self._apply_entry(entry, effect.ledger, callers)
            ended = clock.now()
            self._group.unflushed_time += ended - began
            # Now, because the replies of all entries together may not fit into memory.
            self._requests.answer(callers, outcome, ended - began)
            began = clock.now() if callers and entry is not effect.entries[-1] else ended
        self._on_applied()
