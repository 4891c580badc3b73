"""Checkpoints that members request through the log: those of idle objects, and all of PBFT's."""

from __future__ import annotations

from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.commands import SaveObjects
from ostraka.database.objects.code import ActiveCode
from ostraka.database.objects.methods import UnknownMethods
from ostraka.embed.deploying.deploy_context import DeployContext
from ostraka.embed.deploying.offers import Offer
from ostraka.embed.replica.executor import Diverged
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.node.host_core import Problem
from ostraka.node.tasks.steps import Waits

IDLE_TIME: Duration = SECOND  # Without calls for this time, the objects are saved, so that a crash leaves no journal.
IDLE_BYTES: Final = 256 << 10  # Each of these in the objects adds `IDLE_TIME`, since calls wait for a checkpoint.
FREE_IDLE_BYTES: Final = 32 << 10  # A checkpoint of this size costs little more than the flush after it.
IDLE_BYTES_PER_SECOND: Final = 1 << 10  # The budget for the rest of the checkpoints of idle objects.
MAX_PASSIVE_BYTES = 64 << 20  # A member that can't execute a journal of this size asks for a checkpoint.

_DISAGREEMENT: Final = Problem(
    FindingKind.OBJECTS,
    "the members can't agree on a checkpoint of the replicated objects, so their journal grows",
    "make the states and results of all methods deterministic; see docs/reference/class-changes.md#if-members-differ",
)


class Checkpointer:
    """One member's steps while the active code stays."""

    def __init__(self, context: DeployContext) -> None:
        self._context: Final = context
        self._offer: Offer | None = None
        self._idle: tuple[int, Instant] = (-1, 0)  # The last position, and the time at which it was first seen.
        self._saved_position = -1  # A checkpoint that has failed is not tried again before the next call.
        self._step: tuple[int, Instant] = (-1, 0)  # The same as `_idle` for the step, which each `SaveObjects` ends.

    def note_step(self, active: ActiveCode) -> None:
        """Forget the work of earlier steps."""
        if self._step[0] != active.step:
            self._step = active.step, self._context.host.clock.now()
        if self._offer is not None and self._offer.command.step != active.step:
            self._offer = None
        if not active.is_saving:
            self._context.host.report("objects checkpoint", None)

    def shorten_journal(self, active: ActiveCode) -> Waits[None]:
        """Take the next step of a member that executes the calls."""
        objects = self._context.objects
        if active.is_saving and (objects.confirmed.pending or objects.journal.is_postponed):
            yield from self._send_checkpoint(active)
        elif objects.journal.wants_checkpoint or (self._is_idle(active) and self._is_affordable(active)):
            yield from self._ask_for_checkpoint(active)

    def needs_state(self) -> bool:
        """True if a member that executes no calls must get a checkpoint from the others."""
        objects = self._context.objects
        if self._context.group.byzantine or any(report.objection for report in objects.codes.counted().values()):
            return False
        is_long = objects.journal.size > max(MAX_PASSIVE_BYTES, objects.journal.checkpoint_size)
        return is_long or isinstance(objects.executor.failure, UnknownMethods | Diverged)

    def _is_idle(self, active: ActiveCode) -> bool:
        """True if the last calls are old enough for a checkpoint, and lack one."""
        objects, now = self._context.objects, self._context.host.clock.now()
        if self._idle[0] != active.position:
            self._idle = active.position, now
        if not objects.journal.is_unsaved or (objects.journal.is_postponed and self._saved_position == active.position):
            return False
        return now - self._idle[1] >= IDLE_TIME * (1 + objects.journal.checkpoint_size // IDLE_BYTES)

    def _is_affordable(self, active: ActiveCode) -> bool:
        """True if the time and the calls since the last checkpoint have paid for the next.

        Idleness alone would save a large object after each of its rare calls.
        """
        objects = self._context.objects
        elapsed = self._context.host.clock.now() - self._step[1]
        budget = FREE_IDLE_BYTES + IDLE_BYTES_PER_SECOND * elapsed // SECOND
        if objects.journal.is_postponed:  # A failed attempt leaves the journal, which must not pay twice.
            return objects.journal.checkpoint_size + objects.journal.size <= budget
        is_first = objects.journal.checkpoint_code != active.code.name and not objects.journal.stop_size
        return is_first or objects.journal.state_size <= budget + objects.journal.size

    def _ask_for_checkpoint(self, active: ActiveCode) -> Waits[None]:
        if not self._context.transfer().has_voted(self._context.member):
            yield self._context.proposal(SaveObjects(self._context.member, active.step))
            self._saved_position = active.position

    def _send_checkpoint(self, active: ActiveCode) -> Waits[None]:
        pending, transfer = self._context.objects.confirmed.pending, self._context.transfer()
        self._offer = self._offer or Offer(self._context.member, active.step, 0, pending.encoded if pending else b"")
        offers = transfer.offers()
        if len(offers) > 2 * self._context.max_faulty and not any(map(transfer.is_confirmed, offers)):
            self._context.host.report("objects checkpoint", _DISAGREEMENT)
            if pending is None or self._context.objects.journal.size > 2 * pending.replaced.size:
                yield from self._ask_for_checkpoint(active)
        yield from self._offer.send(self._context.transfer, self._context.proposal)
