"""Execution of decided entries, in order.

Follows:  Castro and Liskov, OSDI '99, §4.2 (execution after committed-local), §4.3 (checkpoints).
Departs:  an entry keeps the view and the time stamp of its first proposal. At execution, both are raised at least to
          those of the previous entry.
Evidence: tests/consensus/pbft/test_agreement.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

import msgspec

from ostraka.consensus.pbft import agreement, checkpoint, requests
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Primary
from ostraka.model import effects
from ostraka.model.requests import Entry


def execute(replica: Replica) -> None:
    """Pass decided and durable entries to the state machine in order, up to the next checkpoint. (§4.2, §4.3)"""
    entries: list[Entry] = []
    named: list[effects.Named] = []
    while replica.awaited_checkpoint == 0 and replica.states.installing is None:
        slot = replica.log.get(replica.executed + 1)
        entry = None if slot is None else slot.decided
        if slot is None or entry is None or slot.kept > replica.now_saved:
            break
        replica.executed += 1
        entry = as_executed(replica, entry)
        entries.append(entry)
        named += requests.executed(replica, entry)
        if slot.committed is not None and slot.committed.view == replica.view:
            replica.view_timeout = replica.settings.election_timeout  # The view makes progress.
        if checkpoint.is_due_after(replica, entry):
            replica.awaited_checkpoint = entry.index
    if entries:
        agreement.correct_clock(replica)
        if isinstance(replica.role, Primary) and replica.role.next <= replica.executed + 1:
            replica.role.pace.end_rounds(replica.now)
        replica.effects.append(effects.Commit(tuple(entries), tuple(named), replica.executed_batches.encode()))
        if replica.awaited_checkpoint == replica.executed:
            replica.effects.append(effects.TakeSnapshot(replica.executed, exactly=True))


def as_executed(replica: Replica, entry: Entry) -> Entry:
    """The entry as it is executed: without repeated batches, and with a view and time that never decrease.

    The result is the same on every replica. If an entry has a lower view than the previous entry, its time stamp is
    ignored. Cluster time does not advance between views, and the primary of the lower view did not know of the higher
    one.
    """
    batches = []
    for batch in entry.batches:
        if replica.executed_batches.is_due(batch):
            replica.executed_batches.settle(batch)
            batches.append(batch)
        if isinstance(replica.role, Primary):
            replica.role.taken.discard((batch.origin, batch.life, batch.number))
    if entry.epoch >= replica.last_epoch:
        replica.last_epoch, replica.last_stamp = entry.epoch, max(replica.last_stamp, entry.stamp)
    return msgspec.structs.replace(entry, epoch=replica.last_epoch, stamp=replica.last_stamp, batches=tuple(batches))
