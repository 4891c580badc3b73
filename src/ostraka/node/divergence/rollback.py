"""Detection of a rollback: a member has started from an older copy of its disk, such as a volume snapshot.

The copy is consistent, so the member itself can't see the loss. But each of its messages names the last durable record
of its write-ahead log, and the others remember that. If a later process of the member begins with a shorter log, they
tell it (`wire.RollbackReport`), and drop its messages until it has begun to recover its log.

The member compares each report with the log that it found at its start. An intact log has every record that was ever
durable, so a late or repeated report raises no false alarm. A log that has lost records continues in a higher
generation, which counts as longer than all logs of lower ones. So a known loss is not reported again.

Evidence: tests/node/test_rollback.py. Guarantees and limits: docs/decisions/0023-others-detect-a-rollback.md.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import DEFAULT_GROUP, NodeId
from ostraka.transport.peers.wire import ConsensusMessage, RollbackReport

OLDER_COPY: Final = "the data directory is an older copy"
"""The beginning of `Driver.log_damage` after a rollback."""

MAX_GENERATION_STEP: Final = 1000
"""Maximum increase of the generation after one report. With PBFT, a report may name any number."""


class OwnLog:
    """The description of this process's log, which its messages carry."""

    def __init__(self, incarnation: int, generation: int, began: int) -> None:
        self.life = incarnation  # Differs between all processes of this member, and between generations. Never 0.
        self.generation = generation
        self.began: Final = began  # Sequence number of the last record at the start of this process.
        self.was_told = False  # True once a rollback was reported to this process.
        self.loss = ""  # The damage after a rollback, until all groups that the lost log may have had are open again.

    def lacks(self, report: RollbackReport) -> bool:
        """True if an earlier process had durable records that this one has not found."""
        return report.life != self.life and (report.generation, report.durable) > (self.generation, self.began)

    def generation_after(self, report: RollbackReport) -> int:
        """The generation in which the log continues after this loss."""
        return min(report.generation, self.generation + MAX_GENERATION_STEP) + 1

    def enter(self, generation: int) -> None:
        """Continue in this generation, which is durable."""
        if generation != self.generation:
            self.life, self.generation = self.life + 1, generation


class RollbackDetector:
    """The longest logs that the other members have shown to this process."""

    def __init__(self) -> None:
        self.reports: Final[dict[NodeId, RollbackReport]] = {}

    def admits(self, sender: NodeId, message: ConsensusMessage) -> bool:
        """Note the sender's log. Returns False if another process of the sender has shown a longer one.

        Then the sender was rolled back, or this is a late message of an earlier process.
        """
        report = self.reports.get(sender)
        if report is not None and report.life == message.life:
            if message.durable > report.durable:
                report.durable = message.durable
        elif report is None or (message.generation, message.began) >= (report.generation, report.durable):
            self.reports[sender] = RollbackReport(DEFAULT_GROUP, message.life, message.generation, message.durable)
        else:
            return False
        return True
