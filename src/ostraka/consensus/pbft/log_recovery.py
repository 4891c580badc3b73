"""Log recovery: a replica that has lost its votes abstains until none of them can matter.

Follows:  Castro and Liskov, TOCS '02, §4.3.2 (a recovering replica is correct again after a stable checkpoint beyond
          its old high water mark).
Departs:  the paper's replica estimates that mark. Here it is in the second copy of the hard state. The replica itself
          sends the null requests that lead there, so the others need not know of the recovery.
Evidence: tests/consensus/pbft/test_log_recovery.py.

The replica has voted only up to its high water mark. A new view alone would not be enough to vote again: its
view-change would omit entries that it has prepared, which could undo a decision.
"""

from __future__ import annotations

from ostraka.consensus.pbft import requests, view_change
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Changing
from ostraka.model.effects import LogRecovered


def begin(replica: Replica) -> None:
    """Abstain from now on. A primary can't request the next view, so it lets the others time out."""
    replica.lost_votes = (replica.configuration.number, replica.high)
    if replica.leader == replica.id:
        replica.role = Changing()


def proceed(replica: Replica) -> None:
    """Vote again once a stable checkpoint or a new configuration has settled all lost votes."""
    if replica.lost_votes is not None and (replica.configuration.number, replica.low) >= replica.lost_votes:
        replica.lost_votes = None
        replica.save_state()
        replica.effects.append(LogRecovered(replica.low))
        if isinstance(replica.role, Changing) and replica.change is None:
            view_change.request_view(replica, replica.view + 1)


def request_entry(replica: Replica) -> None:
    """Keep the log growing during the recovery, also in an idle cluster."""
    callers = replica.own_requests
    if replica.lost_votes is not None and replica.is_member and not callers.open and callers.has_capacity():
        requests.seal(replica, callers)
