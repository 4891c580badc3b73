"""One member's part in deploys: it announces its code, hands the objects over, and adopts them.

`database.objects.code` has the rules. Each round of the task looks at the table, and takes the next step, so any member
may crash at any time.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, cast

from ostraka.database.commands import (
    AdoptObjects,
    AnnounceCode,
    Command,
    OfferObjects,
    ReadApplication,
    SaveObjects,
    SendObjects,
)
from ostraka.database.features import Feature
from ostraka.database.objects.choice import CodeVersion
from ostraka.database.objects.code import ActiveCode
from ostraka.database.objects.methods import UnknownMethods
from ostraka.database.objects.transfer import ObjectTransfer
from ostraka.embed.checkpoints import NO_POSITION, Checkpoint, Stop
from ostraka.embed.objects import ReplicatedObjects
from ostraka.embed.offers import Offer
from ostraka.errors import ConfigurationError, NewerFormat, OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Wait, Waits, proposal, within

CHECK_INTERVAL: Final[Duration] = 500 * MILLISECOND
RETRY_PAUSE: Final[Duration] = 20 * MILLISECOND
STEP_TIMEOUT: Final[Duration] = 2 * SECOND
DRAIN_TIME: Final[Duration] = 300 * MILLISECOND  # For the calls that others have sent before they learned of a stop.
IDLE_TIME: Duration = SECOND  # Without calls for this time, the objects are saved, so that a crash leaves no journal.
IDLE_BYTES: Final = 256 << 10  # Each of these in the objects adds `IDLE_TIME`, so saving takes at most 5% of the time.
MAX_STOPPED_RUNS: Final = 64  # While a web server stops, each of its workers may run the member for a moment.
MAX_PASSIVE_BYTES = 64 << 20  # A member that can't execute a journal of this size asks for a checkpoint.

_DISAGREEMENT: Final = Problem(
    "the members can't agree on a checkpoint of the replicated objects, so their journal grows",
    "make the states and results of all methods deterministic; see docs/use/deploying.md#if-members-differ",
)

log = logging.getLogger("ostraka.server")


class Deploys:
    """The task of one member."""

    def __init__(self, host: Host, group: Group, replay: str = "") -> None:
        """`replay`: an earlier code whose calls this one may execute, if nobody has their effects."""
        self.failure: OstrakaError | None = None  # The reason why this member can't continue the present change.
        self._host: Final = host
        self._group: Final = group
        self._member: Final = host.identity.member
        self._replay: Final = replay
        self._run: Final = host.dice.getrandbits(62) + 1
        self._is_on = False
        self._is_leaving = False
        self._drained_at: Instant = 0
        self._is_stopping = False
        self._code: CodeVersion | None = None  # The active code in the last round.
        self._offer: Offer | None = None
        self._replayed: Offer | None = None  # The state that this code gets from the journal of the active one.
        self._replayed_step = -1
        self._objection = ""
        self._is_unstorable = False  # True if that is the reason of the objection.
        self._idle: tuple[int, Instant] = (-1, 0)  # The last position, and the time at which it was first seen.
        self._stuck: tuple[int, Instant] = (-1, 0)  # The same for the last step that lacked a state.
        self._saved_position = -1  # A checkpoint that has failed is not tried again before the next call.
        self._task: Final = Task(host, self._round, every=CHECK_INTERVAL, retry=RETRY_PAUSE)
        group.notice_observers.append(self._observe)
        self._task.wake()

    @property
    def objects(self) -> ReplicatedObjects:
        return cast("ReplicatedObjects", self._group.query(ReadApplication()))

    @property
    def is_on(self) -> bool:
        """True if all members know the commands for deploys."""
        self._is_on = self._is_on or self._group.supports(Feature.OBJECT_DEPLOYS)
        return self._is_on

    def is_announced(self) -> bool:
        """True if the log knows this run. Until then it must show no results: see `ActiveCode.needed_position`."""
        own = self.objects.codes.announcement(self._member)
        if own is not None and own.run == self._run:
            return not self._is_stopping
        if not self._task.is_running:
            self._task.wake()
        return False

    def knows_codes(self) -> bool:
        """False while too few members have announced their codes to choose the first active one."""
        return self._code is not None or self._is_quorum(self.objects.codes.announcements())

    def is_changing(self) -> bool:
        active = self.objects.codes.active()
        return active is not None and active.next_code is not None

    @property
    def liars(self) -> int:
        return self._group.max_liars(len(self._group.meta.members.voters))

    def obstacle(self) -> str:
        """The reason why calls wait, with the way out; "" if it is not the code."""
        if failure := self.failure or self.objects.failure:
            return str(failure)
        if self.is_changing():
            return "the members are changing to another code"
        if self.is_on and not self.knows_codes():
            return "most members have not announced their code: start them with ostraka.Node"
        active = self.objects.codes.active()
        if active is None and self.is_on and self.objects.codes.choice().first() is None:
            return "too few members run the same code: give them the same classes, or the same Node(…, code=…)"
        if active is not None and self._misses_leaver(active):
            return "a member has stopped, and the others lack a quorum or its code: start it again"
        if self._code is None or self.objects.executes:
            return ""
        if self.liars:
            return (
                f"no {self.liars + 1} members with the active code {self._code.name} give the same answer: start them, "
                "or finish the deploy. The result of a read must not depend on its process"
            )
        return f"no member with the active code {self._code.name} answers: start one, or finish the deploy"

    def is_ready(self) -> bool:
        """True if this member may propose calls."""
        if self._is_leaving or not self.is_announced() or not self.knows_codes():
            return False
        active = self.objects.codes.active()
        return active is None or not (active.next_code or self._misses_leaver(active))

    def _misses_leaver(self, active: ActiveCode) -> bool:
        """True if calls need a member that stops. One that followed its stop would outdate the state that it leaves."""
        if not active.has_leaver:
            return False
        leaving = [member for member, each in self.objects.codes.announcements().items() if each.is_leaving]
        staying = {self._member, *self._host.connected}.difference(leaving)
        return not self._is_quorum(staying) or len(staying.intersection(active.runs)) <= self.liars

    def _is_quorum(self, members: Iterable[int]) -> bool:
        voters = self._group.meta.members.voters
        return 2 * len(set(members).intersection(voters)) > len(voters) + self.liars

    def leave(self) -> bool:
        """Announce a clean stop, since the next code may need this member's state. True once it may stop."""
        active, others = self.objects.codes.active(), self._host.connected
        if active is None or not (self.is_on and self.objects.executes):
            return True
        if not others or not self._is_quorum({self._member, *others}):
            return True
        self._is_leaving = True
        self._task.wake()
        now = self._host.clock.now()
        if self._must_announce(None) or (active.next_code and self.failure is None):
            self._drained_at = now + DRAIN_TIME
            return False
        return not self._misses_leaver(active) or now >= self._drained_at

    def save_at_stop(self) -> None:
        """Leave the objects for the next code. From now on, the member shows no results."""
        self._is_stopping = True
        self._task.stop()
        active = self.objects.codes.active()
        runs = (*self.objects.stops.last().runs, self._run)[-MAX_STOPPED_RUNS:]
        self.objects.save_at_stop(runs, NO_POSITION if active is None else active.position)

    def _observe(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices:
            if isinstance(notice, SaveObjects) and not (self._group.byzantine and self.objects.checkpoint_code):
                # After a crash, other code could not write this checkpoint again. With PBFT it need not, but it would
                # execute the calls from before the first active code.
                self._host.flusher.flush_soon()
            if isinstance(notice, AnnounceCode | SaveObjects | OfferObjects | SendObjects | AdoptObjects):
                self._task.wake()

    def _round(self) -> Waits[None]:
        codes = self.objects.codes
        active = codes.active()
        if not self.is_on or not (active or self.objects.code or codes.announcements()):
            return
        if active is not None:
            self._note(active)
        if self._must_announce(active):
            yield self._announcement()
        elif active is None or (self._group.byzantine and self._member not in codes.voters()):
            return
        elif active.next_code is None:
            if not self._objection:
                self.failure = None
            yield from self._shorten_journal(active)
        elif (offer := self._transfer().complete_offer()) is None:
            yield from self._hand_over(active)
        elif active.next_code.matches(self.objects.fingerprint):
            yield from self._adopt(active, offer)

    def _note(self, active: ActiveCode) -> None:
        if self._offer is not None and self._offer.command.step != active.step:
            self._offer = None
        if self._replayed_step != active.step:
            self._replayed = None
        if not active.is_saving:
            self._host.report("objects checkpoint", None)
        if active.code != self._code:
            self._code = active.code
            self._objection = ""
            self._is_unstorable = False
            self.failure = None
            self._log_code(active.code)

    def _log_code(self, code: CodeVersion) -> None:
        if code.settings:
            log.warning(
                "these parts of the replicated classes differ between members, and must not change what calls do: %s",
                ", ".join(map(ascii, code.settings)),
            )
        if self.objects.executes:
            log.info("this member executes the calls of replicated objects, with the code %s", code.name)
        elif len(self._group.meta.members.everyone()) > 1:
            log.warning(
                "this member runs the code %s, and passes calls of replicated objects to those with the active code "
                "%s; outside of a deploy, see the argument `code` of Node",
                self.objects.code,
                code.name,
            )

    def _must_announce(self, active: ActiveCode | None) -> bool:
        own = self.objects.codes.announcement(self._member)
        if own is None or (own.run, own.objection, own.is_leaving) != (self._run, self._objection, self._is_leaving):
            return True
        # A restore brings another active code, and a removal another majority.
        return active is not None and not self.objects.codes.is_current(active, own)

    def _announcement(self, needs_state: bool = False) -> Wait:
        stop = self.objects.stops.last()
        announcement = AnnounceCode(
            self._member,
            self.objects.fingerprint,
            self._run,
            stopped_runs=stop.runs,
            stopped_at=max(stop.position, 0),
            objection=self._objection,
            needs_state=needs_state,
            is_unstorable=self._is_unstorable,
            is_leaving=self._is_leaving,
        )
        return self._proposal(announcement)

    def _proposal(self, command: Command) -> Wait:
        return within(self._host.clock, STEP_TIMEOUT, proposal(self._group, command))

    def _transfer(self) -> ObjectTransfer:
        codes = self.objects.codes
        active = codes.active()
        assert active is not None, "its row is never deleted"
        return codes.transfer(active)

    # Checkpoints.

    def _shorten_journal(self, active: ActiveCode) -> Waits[None]:
        objects = self.objects
        if not objects.executes:
            if self._needs_state():
                yield self._announcement(needs_state=True)
        elif active.is_saving and (objects.pending or objects.is_postponed):
            yield from self._send_checkpoint(active)
        elif objects.wants_checkpoint or self._is_idle(active):
            yield from self._ask_for_checkpoint(active)

    def _needs_state(self) -> bool:
        objects = self.objects
        if self._group.byzantine or any(each.objection for each in objects.codes.counted().values()):
            return False
        is_long = objects.journal_size > max(MAX_PASSIVE_BYTES, objects.checkpoint_size)
        return is_long or isinstance(objects.failure, UnknownMethods)

    def _is_idle(self, active: ActiveCode) -> bool:
        """True if the last calls are old enough for a checkpoint, and lack one."""
        objects, now = self.objects, self._host.clock.now()
        if self._idle[0] != active.position:
            self._idle = active.position, now
        if not objects.is_unsaved or (objects.is_postponed and self._saved_position == active.position):
            return False
        return now - self._idle[1] >= IDLE_TIME * (1 + objects.checkpoint_size // IDLE_BYTES)

    def _ask_for_checkpoint(self, active: ActiveCode) -> Waits[None]:
        if not self._transfer().has_voted(self._member):
            yield self._proposal(SaveObjects(self._member, active.step))
            self._saved_position = active.position

    def _send_checkpoint(self, active: ActiveCode) -> Waits[None]:
        pending, transfer = self.objects.pending, self._transfer()
        self._offer = self._offer or Offer(self._member, active.step, 0, pending.encoded if pending else b"")
        offers = transfer.offers()
        if len(offers) > 2 * self.liars and not any(map(transfer.is_confirmed, offers)):
            self._host.report("objects checkpoint", _DISAGREEMENT)
            if pending is None or self.objects.journal_size > 2 * pending.journal_size:
                yield from self._ask_for_checkpoint(active)
        yield from self._offer.send(self._transfer, self._proposal)

    # Changes of the code.

    def _hand_over(self, active: ActiveCode) -> Waits[None]:
        if self._objection:
            return
        if self._offer is None or self._offer.command.position < active.needed_position():
            self._offer = self._saved_state(active)
        if self._offer is not None:
            yield from self._offer.send(self._transfer, self._proposal)
        if not self._is_stuck(active):
            if not self._objection:
                self.failure = None
            return
        if self._may_replay(active):
            if self._awaits_others(active):
                return
            if (replayed := self._replayed_state(active)) is not None:
                self._offer = replayed
                yield from replayed.send(self._transfer, self._proposal)
        if self._is_stuck(active):
            self._lack_state(active)

    def _awaits_others(self, active: ActiveCode) -> bool:
        """True while other members may still offer the true state. A pause in the round would delay its adoption."""
        now = self._host.clock.now()
        if self._stuck[0] != active.step:
            self._stuck = active.step, now
        return len(self._group.meta.members.everyone()) > 1 and now < self._stuck[1] + STEP_TIMEOUT

    def _is_stuck(self, active: ActiveCode) -> bool:
        """True if this change is still under way, and no confirmed state can be expected."""
        transfer = self._transfer()
        if self.objects.codes.active() != active or self._objection or transfer.complete_offer():
            return False
        offers, witnesses = transfer.offers(), self._witnesses(active)
        if any(transfer.is_confirmed(each) for each in offers if each.member in {self._member, *self._host.connected}):
            return False
        return len(witnesses) <= self.liars or witnesses <= {each.member for each in offers}

    def _saved_state(self, active: ActiveCode) -> Offer | None:
        """A state from the active code that the change can use. All members prefer the same one."""
        objects, stop = self.objects, self._last_stop(active)
        position = active.position - objects.unsaved_requests
        is_recent = position >= active.needed_position()
        if is_recent and objects.checkpoint_code == active.code.name:
            return self._offer_of(active, position, objects.codes.rows.checkpoint())
        if objects.executes:
            return self._exported(active, objects)
        if stop.position >= active.needed_position() and (stored := objects.stops.checkpoint()):
            return self._offer_of(active, stop.position, stored)
        if is_recent and objects.checkpoint_code and not self._awaits_others(active):
            return self._offer_of(active, position, objects.codes.rows.checkpoint())  # The active code began with it.
        return None

    def _last_stop(self, active: ActiveCode) -> Stop:
        stop = self.objects.stops.last()
        return stop if stop.code == active.code.name else Stop(position=NO_POSITION)

    def _offer_of(self, active: ActiveCode, position: int, stored: bytes) -> Offer:
        return Offer(self._member, active.step, position, stored, Checkpoint.decode(stored).outcome())

    def _exported(self, active: ActiveCode, objects: ReplicatedObjects) -> Offer | None:
        if (stored := objects.exported()) is not None:
            return self._offer_of(active, active.position, stored)
        self._is_unstorable = True
        self._object(f"the objects can't be handed to other code: {objects.mistakes()}")
        return None

    def _may_replay(self, active: ActiveCode) -> bool:
        objects = self.objects
        if objects.executes or active.next_code is None or not active.next_code.matches(objects.fingerprint):
            return False
        if self._has_permission(active) and not objects.codes.choice().is_run(active.code):
            return True
        # A faulty member's offer must not decide while a correct one is still busy with its own.
        offering = {each.member for each in self._transfer().offers()}
        return self.liars > 0 and bool(offering) and self._witnesses(active) <= offering

    def _witnesses(self, active: ActiveCode) -> set[int]:
        """The voters that run the active code, and that this member can reach."""
        own = {self._member} if self.objects.executes else set()  # It may have that code, and fail to decode a call.
        return own.union(self._host.connected).intersection(active.runs, self.objects.codes.voters())

    def _has_permission(self, active: ActiveCode) -> bool:
        """Objects that can't be stored have only their journal, which the corrected class must execute."""
        is_unstorable = active.is_unstorable or self.objects.is_postponed or self._last_stop(active).is_unstorable
        return is_unstorable or self._replay == active.code.name

    def _replayed_state(self, active: ActiveCode) -> Offer | None:
        """The state that this code gets from the journal, if it may replace that of the active code."""
        is_permitted = self._has_permission(active)
        if self._replayed_step != active.step:
            self._replayed_step = active.step
            self._replayed = self._permitted_replay(active) if is_permitted else self._trial_replay(active)
        if is_permitted or self._replayed is None:
            return self._replayed
        # Too few of PBFT's members vouch for the old code's state. If this code reaches the same, it can vouch, too.
        outcomes = {each.outcome for each in self._transfer().offers()}
        return self._replayed if outcomes == {self._replayed.command.outcome} else None

    def _trial_replay(self, active: ActiveCode) -> Offer | None:
        with suppress(Exception):  # This runs the user's `upgrade_state`.
            if (stored := self.objects.replayed().exported()) is not None:
                return self._offer_of(active, active.position, stored)
        return None

    def _permitted_replay(self, active: ActiveCode) -> Offer | None:
        log.warning("calls that the code %s has executed are repeated with this code", active.code.name)
        is_explicit = self._replay == active.code.name
        try:
            replayed = self.objects.replayed(accepts_changes=is_explicit)
        except Exception as error:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            self._refuse_objects(active, error)
            return None
        stop = self._last_stop(active)
        if not is_explicit and stop.position == active.position and stop.checksum != replayed.checksum:
            self._refuse_objects(
                active, ValueError("it gives other results to their calls, so correct only the storing")
            )
            return None
        return self._exported(active, replayed)

    def _lack_state(self, active: ActiveCode) -> None:
        """Explain the wait to callers. Usually another member is about to offer the state."""
        name = active.code.name
        way_out = "start it once on any member, and stop it cleanly"
        if self.liars:
            way_out = f"run it on {self.liars + 1} members until calls work again"
        transfer = self._transfer()
        newest = [each for each in transfer.offers() if each.position == active.position]
        if len(newest) > self.liars and not any(map(transfer.is_confirmed, newest)):
            way_out = "its members offer different states, so roll back, and check that its methods are deterministic"
        self.failure = self.objects.failure or ConfigurationError(
            f"only the earlier code {name} can repeat the last calls of the replicated objects, as after a crash: "
            f'{way_out}. If the new code gives those calls the same effect, start it with Node(…, replay="{name}") '
            "instead; no data was lost"
        )

    def _adopt(self, active: ActiveCode, offer: OfferObjects) -> Waits[None]:
        transfer = self._transfer()
        if self._objection or transfer.has_voted(self._member):
            return
        self.failure = None
        try:
            self.objects.try_loading(b"".join(transfer.parts(offer)))
        except Exception as error:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            self._refuse_objects(active, error)
        else:
            yield self._proposal(AdoptObjects(self._member, active.step))

    def _refuse_objects(self, active: ActiveCode, error: Exception) -> None:
        kind = NewerFormat if isinstance(error, NewerFormat) else ConfigurationError
        self.failure = kind(
            f"this code can't load the replicated objects ({type(error).__name__}: {error}). They stay with the "
            f"code {active.code.name}: start that again, or raise state_version and convert them in upgrade_state"
        )
        self._object(str(self.failure))

    def _object(self, reason: str) -> None:
        """Cancel the change, so that the active code continues."""
        log.error("%s", reason)
        self._objection = ascii(reason)
        self._task.wake()
