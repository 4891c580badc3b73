"""Keys whose locks the batches of several nodes want. The nodes take turns, so each turn is one large batch.

A node leaves such a key alone while another one has it, and for a pause after its own turn. Its writers of the key
wait together meanwhile. This is only for speed: the data groups hold the locks.
"""

from __future__ import annotations

from typing import Final

from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.ids import MILLISECOND, Duration, GroupId
from ostraka.sharding.commands import Busy, Prepare, Timestamp, TxnId, Write
from ostraka.sharding.recovery import wait_for_holder
from ostraka.sharding.steps import Ask, Pause, Start, Work
from ostraka.sharding.tickets import BusyKey
from ostraka.sharding.writes.key_queues import BURST_PAUSE, MAX_BURST

MAX_TURN_PAUSE: Final[Duration] = 50 * MILLISECOND
"""The maximum pause after a turn. It is as long as this node's last turn took, and at least `BURST_PAUSE`."""


class BusyKeys:
    """The keys that one coordinator waits for."""

    def __init__(self, ledger: GroupId) -> None:
        self.awaited: Final[dict[bytes, BusyKey]] = {}
        self._ledger: Final = ledger
        self._pause = BURST_PAUSE

    def end_turn(self, keys: list[BusyKey], txn: TxnId, duration: Duration) -> Work[None]:
        """Leave the keys of a batch to the other nodes. `duration`: the time that the batch has taken."""
        self._pause = min(max(duration, BURST_PAUSE), MAX_TURN_PAUSE)
        for each in keys:
            yield from self.wait(each.key, each.group, Busy(txn, 0), (txn.start, txn), True)

    def wait(
        self, key: bytes, group: GroupId, busy: Busy, age: tuple[Timestamp, TxnId], is_newcomer: bool
    ) -> Work[BusyKey]:
        """Begin to wait until a key is free, unless this node already does. `age`: as in `wait_for_holder`."""
        if (wait := self.awaited.get(key)) is None:
            wait = self.awaited[key] = BusyKey(key, group)
            yield Start(self._wait(wait, busy, age, is_newcomer))
        return wait

    def _wait(self, wait: BusyKey, busy: Busy, age: tuple[Timestamp, TxnId], is_newcomer: bool) -> Work[None]:
        first_start, txn = age
        probe = Prepare(txn, first_start, (), (Write(wait.key, b"", 0),))
        try:
            for holders in range(3 * MAX_BURST):
                wait.has_rivals |= busy.holder != txn
                yield from wait_for_holder(self._ledger, wait.group, busy, age)
                if busy.holder == txn:
                    yield Pause(self._pause)
                elif is_newcomer and holders:  # The nodes that have tried in vain get a head start.
                    yield Pause(self._pause // 2)
                found = yield Ask(wait.group, probe)
                if not isinstance(found, Busy):
                    break
                busy = found
        except (NotExecuted, OutcomeUnknown):
            pass
        except Exception as unexpected:  # Not `finally`, which the garbage collector would run, too.
            self._end(wait)
            raise unexpected
        self._end(wait)

    def _end(self, wait: BusyKey) -> None:
        del self.awaited[wait.key]
        wait.unlocked.give()
