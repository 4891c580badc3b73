"""A member with new code tries to load the objects at its start, so that a rollout stops at its first member.

The change of the code has its own trial, but only once a majority runs the new code.

Evidence: tests/embed/test_failed_deploys.py.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from ostraka.database.objects.code import ActiveCode
from ostraka.embed.deploying.deploy_context import DeployContext
from ostraka.embed.replica.checkpoints import Checkpoint
from ostraka.embed.state.error_texts import without_values
from ostraka.errors import ConfigurationError, NewerFormat, OstrakaError
from ostraka.text import escaping_logger

log = escaping_logger("ostraka.server")


class TrialState(Enum):
    UNTRIED = auto()
    NEEDS_STATE = auto()  # The member asks the others for a checkpoint.
    PASSED = auto()  # Also if there is nothing to try.
    FAILED = auto()


def load_failure(active: ActiveCode, error: Exception) -> OstrakaError:
    kind = NewerFormat if isinstance(error, NewerFormat) else ConfigurationError
    return kind(
        f"this code can't load the replicated objects ({type(error).__name__}: {without_values(error)}). They stay "
        f"with the code {active.code.name}: start that again, or correct this one; "
        "see docs/use/changing-classes.md#edits"
    )


class LoadTrial:
    """The trial of one run of a member."""

    def __init__(self, context: DeployContext) -> None:
        self.state = TrialState.UNTRIED
        self.failure: OstrakaError | None = None
        self._context: Final = context
        self._position = 0  # A recent state has the calls up to this position.

    def advance(self, active: ActiveCode) -> None:
        if self._context.objects.mode.may_execute:
            self._end(None)
        if self.state is TrialState.UNTRIED:
            self._begin(active)
        if self.state is TrialState.NEEDS_STATE:
            checkpoint = self._checkpoint(active)
            if checkpoint and active.position - self._context.objects.journal.envelopes >= self._position:
                self._end(self._try(active, checkpoint))
            elif not self._may_ask(active):
                self._end(self._try(active, self._state_at_stop(active) or checkpoint))
        assert (self.state is TrialState.FAILED) == (self.failure is not None), "a failure has a reason"

    def _begin(self, active: ActiveCode) -> None:
        """The state of a clean stop saves a transfer. It proves no failure, since calls may have removed the cause."""
        self._position = active.position
        stored = self._state_at_stop(active)
        if self._awaits_its_turn(active) or (stored and self._try(active, stored) is None):
            self._end(None)
        else:
            self.state = TrialState.NEEDS_STATE

    def _end(self, failure: OstrakaError | None) -> None:
        self.state = TrialState.PASSED if failure is None else TrialState.FAILED
        self.failure = failure
        if failure is not None:
            log.error("%s", failure)

    def _awaits_its_turn(self, active: ActiveCode) -> bool:
        """True if this member has restarted with its old code, while the rollout has passed the majority."""
        outcome_record = self._context.objects.outcome_record
        is_unedited = outcome_record is not None and not outcome_record.is_blank and not outcome_record.has_other_code
        return is_unedited and self._context.member not in active.former

    def _may_ask(self, active: ActiveCode) -> bool:
        """True if another member can be expected to send the objects. Calls wait meanwhile."""
        context, objects = self._context, self._context.objects
        if context.group.byzantine or any(report.objection for report in objects.codes.counted().values()):
            return False
        if objects.journal.is_postponed or objects.stops.last().is_unstorable:
            return False
        # A new member's request would make the others object for ever to objects that can't be stored.
        may_be_stored = context.member in active.former or objects.journal.checkpoint_size > 0
        return may_be_stored and not context.reachable().isdisjoint(active.runs)

    def _checkpoint(self, active: ActiveCode) -> bytes:
        journal = self._context.objects.journal
        return journal.rows.checkpoint() if journal.checkpoint_code == active.code.name else b""

    def _state_at_stop(self, active: ActiveCode) -> bytes:
        stops = self._context.objects.stops
        return (stops.checkpoint() or self._checkpoint(active)) if stops.last().code == active.code.name else b""

    def _try(self, active: ActiveCode, stored: bytes) -> OstrakaError | None:
        try:
            if stored:
                self._context.objects.executor.objects_in(Checkpoint.decode(stored))
        except Exception as error:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            return load_failure(active, error)
        return None
