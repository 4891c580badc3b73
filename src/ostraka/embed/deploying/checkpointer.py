"""Checkpoints that members request through the log: those of idle objects, and all of PBFT's."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import SaveObjects
from ostraka.database.objects.code import ActiveCode
from ostraka.database.objects.methods import UnknownMethods
from ostraka.embed.deploying.deploy_context import DeployContext
from ostraka.embed.deploying.offers import Offer
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.node.host_core import Problem
from ostraka.node.tasks.steps import Waits

IDLE_TIME: Duration = SECOND  # Without calls for this time, the objects are saved, so that a crash leaves no journal.
IDLE_BYTES: Final = 256 << 10  # Each of these in the objects adds `IDLE_TIME`, so saving takes at most 5% of the time.
MAX_PASSIVE_BYTES = 64 << 20  # A member that can't execute a journal of this size asks for a checkpoint.

_DISAGREEMENT: Final = Problem(
    "the members can't agree on a checkpoint of the replicated objects, so their journal grows",
    "make the states and results of all methods deterministic; see docs/use/deploying.md#if-members-differ",
)


class Checkpointer:
    """One member's steps while the active code stays."""

    def __init__(self, context: DeployContext) -> None:
        self._context: Final = context
        self._offer: Offer | None = None
        self._idle: tuple[int, Instant] = (-1, 0)  # The last position, and the time at which it was first seen.
        self._saved_position = -1  # A checkpoint that has failed is not tried again before the next call.

    def note_step(self, active: ActiveCode) -> None:
        """Forget the work of earlier steps."""
        if self._offer is not None and self._offer.command.step != active.step:
            self._offer = None
        if not active.is_saving:
            self._context.host.report("objects checkpoint", None)

    def shorten_journal(self, active: ActiveCode) -> Waits[None]:
        """Take the next step of a member that executes the calls."""
        objects = self._context.objects
        if active.is_saving and (objects.confirmed.pending or objects.journal.is_postponed):
            yield from self._send_checkpoint(active)
        elif objects.journal.wants_checkpoint or self._is_idle(active):
            yield from self._ask_for_checkpoint(active)

    def needs_state(self) -> bool:
        """True if a member that executes no calls must get a checkpoint from the others."""
        objects = self._context.objects
        if self._context.group.byzantine or any(each.objection for each in objects.codes.counted().values()):
            return False
        is_long = objects.journal.size > max(MAX_PASSIVE_BYTES, objects.journal.checkpoint_size)
        return is_long or isinstance(objects.executor.failure, UnknownMethods)

    def _is_idle(self, active: ActiveCode) -> bool:
        """True if the last calls are old enough for a checkpoint, and lack one."""
        objects, now = self._context.objects, self._context.host.clock.now()
        if self._idle[0] != active.position:
            self._idle = active.position, now
        if not objects.journal.is_unsaved or (objects.journal.is_postponed and self._saved_position == active.position):
            return False
        return now - self._idle[1] >= IDLE_TIME * (1 + objects.journal.checkpoint_size // IDLE_BYTES)

    def _ask_for_checkpoint(self, active: ActiveCode) -> Waits[None]:
        if not self._context.transfer().has_voted(self._context.member):
            yield self._context.proposal(SaveObjects(self._context.member, active.step))
            self._saved_position = active.position

    def _send_checkpoint(self, active: ActiveCode) -> Waits[None]:
        pending, transfer = self._context.objects.confirmed.pending, self._context.transfer()
        self._offer = self._offer or Offer(self._context.member, active.step, 0, pending.encoded if pending else b"")
        offers = transfer.offers()
        if len(offers) > 2 * self._context.liars and not any(map(transfer.is_confirmed, offers)):
            self._context.host.report("objects checkpoint", _DISAGREEMENT)
            if pending is None or self._context.objects.journal.size > 2 * pending.replaced.size:
                yield from self._ask_for_checkpoint(active)
        yield from self._offer.send(self._context.transfer, self._context.proposal)
