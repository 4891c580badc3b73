"""Probation: a member with a blank disk ignores all messages until others have checked which disk is registered for it.

A member's votes and acknowledgements are on its first disk, so it may not use another one. Members that know of another
disk refuse the connection. So a member with a blank disk receives nothing until enough members have accepted it (see
`MemberLifecycle`).

The initial members alone may never be enough, because some may have been replaced before this member starts. So it also
asks the members that accepted it to check its disk with a linearizable read.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.quorum import Quorum
from ostraka.model.ids import NodeId
from ostraka.transport.peers import wire


class Probation:
    """The members that accepted a member with a blank disk, and the results of their checks."""

    def __init__(self, own_id: NodeId, enough: Quorum, checks: int = 1) -> None:
        """Probation ends once a quorum has accepted `own_id`, or once `checks` members reported the same result."""
        self.let_in_by: Final = {own_id}
        self.refusal = ""  # The reason if another disk is registered: then probation never ends.
        self._enough: Final = enough
        self._checks: Final = checks
        self._results: Final[dict[NodeId, str]] = {}

    def ends(self, sender: NodeId, frame: wire.AnyFrame) -> bool:
        """True if this frame ends the probation. Its sender has accepted this member."""
        self.let_in_by.add(sender)
        if isinstance(frame, wire.DiskChecked):
            self._results[sender] = frame.refusal
            alike = [bool(refusal) == bool(frame.refusal) for refusal in self._results.values()]
            if sum(alike) >= self._checks:
                self.refusal = frame.refusal
                return not frame.refusal
        return self._enough(self.let_in_by)
