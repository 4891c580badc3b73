"""A change of the active code: members hand the objects over, and those with the next code adopt them.

The state comes from the active code. The next code replays the journal only if no such state can be expected, and
the calls reach no edit (`classes.reach`), or the user permits it. If they reach changed values, their outcome decides.

With PBFT, a crash can leave f or fewer members that can confirm the old state. Members with the new code then replay
the journal. If they get exactly the states and replies of every such member that they can reach, they confirm their own
result. Otherwise calls are refused until f + 1 members run the old code.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from functools import cached_property
from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.commands import AdoptObjects
from ostraka.database.objects.choice import CodeVersion
from ostraka.database.objects.code import ActiveCode
from ostraka.database.objects.values import agreed_names
from ostraka.embed.classes.program import VALUE
from ostraka.embed.deploying.deploy_context import STEP_TIMEOUT, DeployContext
from ostraka.embed.deploying.load_trial import load_failure
from ostraka.embed.deploying.offers import Offer
from ostraka.embed.replica.checkpoints import Checkpoint
from ostraka.embed.replica.clean_stops import NO_POSITION, Stop
from ostraka.embed.replica.executor import Diverged
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.errors import ConfigurationError, OstrakaError
from ostraka.model.ids import Instant
from ostraka.node.host_core import Problem
from ostraka.node.tasks.steps import Waits
from ostraka.text import escaping_logger

MAX_NAMED_CHANGES: Final = 3

_UNVERIFIED_ADVICE: Final = (
    "that is harmless if the values are only logged, for example. Otherwise check the objects' state, and see "
    "docs/reference/class-changes.md#repeated-calls"
)

log = escaping_logger("ostraka.server")


class Phase(Enum):
    """A member's part in a change. The table decides it, so that a member may crash in each."""

    HANDING_OVER = auto()  # The log has no whole state yet.
    ADOPTING = auto()  # It has one, and this member runs the next code.
    WAITING = auto()  # This member has objected or voted, or has nothing to give or take.


class Replay(Enum):
    """The reasons for which the next code may repeat the calls of the active one."""

    PERMITTED = auto()  # The user has said so, or the objects can't be stored.
    UNAFFECTED = auto()  # The calls reach no edit, but perhaps changed values.
    VOUCHING = auto()  # Too few of PBFT's members offer a state. If this code reaches the same, that counts, too.


class _Step:
    """A member's work for one step of the active code. Meanwhile the journal gets no calls."""

    def __init__(self, context: DeployContext, number: int) -> None:
        self._context: Final = context
        self.number: Final = number
        self.offer: Offer | None = None
        self.stuck_since: Instant | None = None
        self.replayed: Final[dict[Replay, Offer | None]] = {}  # The result of each attempt.

    @cached_property
    def changes_in_reach(self) -> list[str] | None:
        return self._context.objects.changes_in_reach()

    def named_changes(self) -> str:
        return ", ".join(map(ascii, (self.changes_in_reach or [])[:MAX_NAMED_CHANGES]))


class CodeChange:
    """One member's steps while the active code changes."""

    def __init__(self, context: DeployContext, replay: str, announce: Callable[[], None]) -> None:
        """`replay`: see `Deploys`. `announce` is called after a new objection."""
        self.failure: OstrakaError | None = None  # The reason why this member can't continue the current change.
        self.objection = ""
        self.is_unstorable = False  # True if it objects because the objects can't be stored.
        self._context: Final = context
        self._replay: Final = replay
        self._announce: Final = announce
        self._step = _Step(context, -1)

    def note_step(self, active: ActiveCode) -> None:
        """Forget the work of earlier steps."""
        if self._step.number != active.step:
            self._step = _Step(self._context, active.step)

    def reset(self) -> None:
        """Forget the objection, since another code is active."""
        self.objection = ""
        self.is_unstorable = False
        self.failure = None

    def clear_failure(self) -> None:
        """Forget the failure, unless this member has cancelled the change for it."""
        if not self.objection:
            self.failure = None

    def advance(self, active: ActiveCode, next_code: CodeVersion) -> Waits[None]:
        """Take the next step of the current change."""
        assert self._step.number == active.step, "each round notes its step first"
        phase = self._phase(next_code)
        if phase is Phase.HANDING_OVER:
            yield from self._hand_over(active)
        elif phase is Phase.ADOPTING:
            yield from self._adopt(active)

    def _phase(self, next_code: CodeVersion) -> Phase:
        objects, transfer = self._context.objects, self._context.transfer()
        if self.objection:
            return Phase.WAITING
        if transfer.complete_offer() is None:
            # A member that has diverged may also have a wrong checkpoint.
            return Phase.WAITING if isinstance(objects.executor.failure, Diverged) else Phase.HANDING_OVER
        may_vote = next_code.matches(objects.fingerprint) and not transfer.has_voted(self._context.member)
        return Phase.ADOPTING if may_vote else Phase.WAITING

    def _hand_over(self, active: ActiveCode) -> Waits[None]:
        if self._step.offer is None or self._step.offer.command.position < active.needed_position():
            self._step.offer = self._saved_state(active)
        if self._step.offer is not None:
            yield from self._step.offer.send(self._context.transfer, self._context.proposal)
        if not self._is_stuck(active):
            self.clear_failure()
            return
        if self._may_replay(active):
            if self._awaits_others():
                return
            if (replayed := self._replayed_state(active)) is not None:
                self._step.offer = replayed
                yield from replayed.send(self._context.transfer, self._context.proposal)
        if self._is_stuck(active):
            self._lack_state(active)

    def _awaits_others(self) -> bool:
        """True while other members may still offer the true state. A pause in the round would delay its adoption."""
        now = self._context.host.clock.now()
        if self._step.stuck_since is None:
            self._step.stuck_since = now
        return len(self._context.group.meta.members.everyone()) > 1 and now < self._step.stuck_since + STEP_TIMEOUT

    def _is_stuck(self, active: ActiveCode) -> bool:
        """True if this change is still under way, and no confirmed state can be expected."""
        transfer = self._context.transfer()
        if self._context.objects.codes.active() != active or self.objection or transfer.complete_offer():
            return False
        offers, runners = transfer.offers(), self._runners(active)
        if any(transfer.is_confirmed(offer) for offer in offers if offer.member in self._context.reachable()):
            return False
        return len(runners) <= self._context.max_faulty or runners <= {offer.member for offer in offers}

    def _saved_state(self, active: ActiveCode) -> Offer | None:
        """A state from the active code that the change can use. All members prefer the same one."""
        objects, stop = self._context.objects, self._last_stop(active)
        position = active.position - objects.journal.envelopes
        is_recent = position >= active.needed_position()
        if is_recent and objects.journal.checkpoint_code == active.code.name:
            return self._offer_of(active, position, objects.codes.rows.checkpoint())
        if objects.executes:
            return self._exported(active, objects)
        if stop.position >= active.needed_position() and (stored := objects.stops.checkpoint()):
            return self._offer_of(active, stop.position, stored)
        if is_recent and objects.journal.checkpoint_code and not self._awaits_others():
            return self._offer_of(active, position, objects.codes.rows.checkpoint())  # The active code began with it.
        return None

    def _last_stop(self, active: ActiveCode) -> Stop:
        stop = self._context.objects.stops.last()
        return stop if stop.code == active.code.name else Stop(position=NO_POSITION)

    def _offer_of(self, active: ActiveCode, position: int, stored: bytes) -> Offer:
        return Offer(self._context.member, active.step, position, stored, Checkpoint.decode(stored).outcome())

    def _exported(self, active: ActiveCode, objects: ReplicatedObjects) -> Offer | None:
        if (stored := objects.writer.exported()) is not None:
            return self._offer_of(active, active.position, stored)
        self.is_unstorable = True
        self._object(f"the objects can't be handed to other code: {objects.storing.mistakes()}")
        return None

    def _may_replay(self, active: ActiveCode) -> bool:
        objects = self._context.objects
        if objects.executes or active.next_code is None or not active.next_code.matches(objects.fingerprint):
            return False
        if self._has_permission(active) and not objects.codes.choice().is_run(active.code):
            return True
        if self._is_unaffected():
            return True
        # A faulty member's offer must not decide while a correct one is still busy with its own.
        offering = {offer.member for offer in self._context.transfer().offers()}
        return self._context.max_faulty > 0 and bool(offering) and self._runners(active) <= offering

    def _reason_for_replay(self, active: ActiveCode) -> Replay:
        if self._has_permission(active):
            return Replay.PERMITTED
        return Replay.UNAFFECTED if self._is_unaffected() else Replay.VOUCHING

    def _is_unaffected(self) -> bool:
        changes = self._step.changes_in_reach
        has_failed = self._step.replayed.get(Replay.UNAFFECTED, True) is None
        return changes is not None and all(change.startswith(VALUE) for change in changes) and not has_failed

    def _runners(self, active: ActiveCode) -> set[int]:
        """The voters that run the active code, and that this member can reach."""
        context = self._context
        own = {context.member} if context.objects.executes else set()  # It may have failed to decode a call.
        return own.union(context.host.connected).intersection(active.runs, context.objects.codes.voters())

    def _has_permission(self, active: ActiveCode) -> bool:
        """Objects that can't be stored have only their journal, which the corrected class must execute."""
        objects = self._context.objects
        is_unstorable = active.is_unstorable or objects.journal.is_postponed or self._last_stop(active).is_unstorable
        return is_unstorable or self._replay == active.code.name

    def _replayed_state(self, active: ActiveCode) -> Offer | None:
        """The state that this code gets from the journal, if it may replace that of the active code."""
        reason, attempts = self._reason_for_replay(active), self._step.replayed
        if reason not in attempts:
            is_permitted = reason is Replay.PERMITTED
            attempts[reason] = (
                self._permitted_replay(active) if is_permitted else self._tentative_replay(active, reason)
            )
        replayed = attempts[reason]
        if replayed is None or reason is not Replay.VOUCHING:
            return replayed
        outcomes = {offer.outcome for offer in self._context.transfer().offers()}
        return replayed if outcomes == {replayed.command.outcome} else None

    def _tentative_replay(self, active: ActiveCode, reason: Replay) -> Offer | None:
        try:
            replayed = self._context.objects.replayed()
        except Exception:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            return None
        if reason is Replay.VOUCHING:
            stored = replayed.writer.exported()
            return None if stored is None else self._offer_of(active, active.position, stored)
        if not self._accept_values(replayed):
            return None
        self._context.objects.executor.has_other_outcome |= replayed.executor.has_other_outcome
        return self._exported(active, replayed)

    def _accept_values(self, replayed: ReplicatedObjects) -> bool:
        """Accept a replay with this program's values, or return False. Calls that no checksum covers are reported."""
        changes, rows = self._step.changes_in_reach, replayed.journal.keys
        if not changes or not rows or replayed.executor.verified_row == rows[-1]:
            return True
        # Values that are known to be code need proof. Any other may be a process id, which no operator can bring back.
        agreed = agreed_names([report.fingerprint for report in replayed.codes.counted().values()])
        if replayed.executor.has_other_outcome or (agreed | replayed.program.former_values()).intersection(changes):
            return False
        what = f"calls of replicated objects were repeated with another {self._step.named_changes()}"
        problem = Problem(FindingKind.OBJECTS, f"{what}, and no checksum covers the last of them", _UNVERIFIED_ADVICE)
        self._context.host.report("objects unverified", problem)
        return True

    def _permitted_replay(self, active: ActiveCode) -> Offer | None:
        log.warning("calls that the code %s has executed are repeated with this code", active.code.name)
        is_explicit = self._replay == active.code.name
        try:
            replayed = self._context.objects.replayed(accepts_changes=is_explicit)
        except Exception as error:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            self._refuse_objects(active, error)
            return None
        stop = self._last_stop(active)
        has_other_results = stop.position == active.position and stop.checksum != replayed.checksum
        if not is_explicit and (has_other_results or replayed.executor.has_other_outcome):
            self._refuse_objects(
                active, ConfigurationError("it gives other results to their calls, so correct only the storing")
            )
            return None
        return self._exported(active, replayed)

    def _lack_state(self, active: ActiveCode) -> None:
        """Explain the wait to callers. Usually another member is about to offer the state."""
        name = active.code.name
        way_out = "start it once on any member, and stop it cleanly"
        if self._context.max_faulty:
            way_out = f"run it on {self._context.max_faulty + 1} members until calls work again"
        transfer = self._context.transfer()
        newest = [offer for offer in transfer.offers() if offer.position == active.position]
        if len(newest) > self._context.max_faulty and not any(map(transfer.is_confirmed, newest)):
            way_out = "its members offer different states, so roll back, and check that its methods are deterministic"
        changes = self._step.named_changes()
        cause = f" (they reach {changes}, which this program has changed)" if changes else ""
        self.failure = self._context.objects.executor.failure or ConfigurationError(
            f"only the earlier code {name} can repeat the last calls of the replicated objects, "
            f"as after a crash{cause}: "
            f'{way_out}. If the new code gives those calls the same effect, start it with Node(…, replay="{name}") '
            "instead; no data was lost"
        )

    def _adopt(self, active: ActiveCode) -> Waits[None]:
        transfer = self._context.transfer()
        offer = transfer.complete_offer()
        assert offer is not None, "only a whole state is adopted"
        self.failure = None
        try:
            self._context.objects.executor.objects_in(Checkpoint.decode(b"".join(transfer.parts(offer))))
        except Exception as error:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            self._refuse_objects(active, error)
        else:
            yield self._context.proposal(AdoptObjects(self._context.member, active.step))

    def _refuse_objects(self, active: ActiveCode, error: Exception) -> None:
        self.failure = load_failure(active, error)
        self._object(str(self.failure))

    def _object(self, reason: str) -> None:
        """Cancel the change, so that the active code continues."""
        log.error("%s", reason)
        self.objection = ascii(reason)
        self._announce()
