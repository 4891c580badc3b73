"""One member's part in deploys: it announces its code, hands the objects over, and adopts them.

`database.object_code` has the rules. Each round of the task looks at the table, and takes the next step, so any member
may crash at any time.
"""

from __future__ import annotations

import logging
from hashlib import blake2b
from typing import Final, cast

from ostraka.database import object_code
from ostraka.database.commands import AdoptObjects, AnnounceCode, OfferObjects, ReadApplication, SaveObjects
from ostraka.database.features import Feature
from ostraka.database.object_code import ANY_CODE, ActiveCode, matches
from ostraka.database.object_methods import UnknownMethods
from ostraka.embed import checkpoints
from ostraka.embed.objects import ReplicatedObjects, parts_of
from ostraka.errors import ConfigurationError, NewerFormat, OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal, within

CHECK_INTERVAL: Final[Duration] = 500 * MILLISECOND
RETRY_PAUSE: Final[Duration] = 20 * MILLISECOND
STEP_TIMEOUT: Final[Duration] = 2 * SECOND
IDLE_TIME: Duration = SECOND  # Without calls for this time, the objects are saved, so that a crash leaves no journal.
IDLE_BYTES: Final = 256 << 10  # Each of these in the objects adds `IDLE_TIME`, so saving takes at most 5% of the time.
MAX_STOPPED_RUNS: Final = 64  # While a web server stops, each of its workers may run the member for a moment.
MAX_PASSIVE_BYTES = 64 << 20  # A member that can't execute a journal of this size asks for a checkpoint.

log = logging.getLogger("ostraka.server")


class Deploys:
    """The task of one member."""

    def __init__(self, host: Host, group: Group, replay: str = "") -> None:
        """`replay`: an earlier code whose calls this one may execute, if nobody has their effects."""
        self.failure: OstrakaError | None = None  # The reason why this member can't continue the present change.
        self._host: Final = host
        self._group: Final = group
        self._replay: Final = replay
        self._run: Final = host.dice.getrandbits(62) + 1
        self._is_on = False
        self._is_stopping = False
        self._code = ""  # The active code in the last round.
        self._objection = ""
        self._is_unstorable = False  # True if that is the reason of the objection.
        self._idle: tuple[int, Instant] = (-1, 0)  # The last position, and the time at which it was first seen.
        self._saved_position = -1  # A checkpoint that has failed is not tried again before the next call.
        self._task: Final = Task(host, self._round, every=CHECK_INTERVAL, retry=RETRY_PAUSE)
        if Feature.OBJECT_DEPLOYS.works_with(group.byzantine):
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
        own = object_code.announcements(self._group.table).get(self._host.identity.member)
        if own is not None and own.run == self._run:
            return not self._is_stopping
        if not self._task.is_running:
            self._task.wake()
        return False

    def knows_codes(self) -> bool:
        """False while too few members have announced their codes to choose the first active one."""
        if self._code:
            return True
        voters, announced = self._group.meta.members.voters, object_code.announcements(self._group.table)
        return 2 * len(announced.keys() & voters) > len(voters)

    def is_changing(self) -> bool:
        active = object_code.active_code(self._group.table)
        return active is not None and bool(active.next_code)

    def obstacle(self) -> str:
        """The reason why calls wait, with the way out; "" if it is not the code."""
        if failure := self.failure or self.objects.failure:
            return str(failure)
        if self.is_changing():
            return "the members are changing to another code"
        if self.is_on and not self.knows_codes():
            return "most members have not announced their code: start them with ostraka.Node"
        if not self.objects.executes:
            return f"no member with the active code {self._code} answers: start one, or finish the deploy"
        return ""

    def save_at_stop(self) -> None:
        """Leave the objects for the next code. From now on, the member shows no results."""
        self._is_stopping = True
        self._task.stop()
        active = object_code.active_code(self._group.table)
        runs = (*self.objects.stops.last().runs, self._run)[-MAX_STOPPED_RUNS:]
        self.objects.save_at_stop(runs, checkpoints.NO_POSITION if active is None else active.position)

    def _observe(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices:
            if isinstance(notice, SaveObjects):  # After a crash, other code could not write this checkpoint again.
                self._host.flusher.flush_soon()
            elif isinstance(notice, AnnounceCode | OfferObjects | AdoptObjects):
                self._task.wake()

    def _round(self) -> Waits[None]:
        active = object_code.active_code(self._group.table)
        if not self.is_on or not (active or self.objects.code or object_code.announcements(self._group.table)):
            return
        if active is not None and active.code != self._code:
            self._note_code(active.code)
        if self._must_announce(active):
            yield self._announcement()
        elif active is None:
            return
        elif not active.next_code:
            if not self._objection:
                self.failure = None
            yield from self._shorten_journal(active)
        elif not active.offer:
            yield from self._offer(active)
        elif matches(self.objects.code, active.next_code):
            yield from self._adopt(active)

    def _note_code(self, code: str) -> None:
        self._code = code
        self._objection = ""
        self._is_unstorable = False
        self.failure = None
        if code == ANY_CODE:
            log.warning(
                "no code of the replicated objects runs on most members, so each executes the calls with its own: "
                "before you edit their classes, give all members the same Node(…, code=…)"
            )
        elif self.objects.executes:
            log.info("this member executes the calls of replicated objects, with the code %s", code)
        elif len(self._group.meta.members.everyone()) > 1:
            log.warning(
                "this member runs the code %s, and passes calls of replicated objects to those with the active code "
                "%s; outside of a deploy, see the argument `code` of Node",
                self.objects.code,
                code,
            )

    def _must_announce(self, active: ActiveCode | None) -> bool:
        announced, member = object_code.announcements(self._group.table), self._host.identity.member
        own = announced.get(member)
        if own is None or own.run != self._run or own.objection != self._objection:
            return True
        if active is None:
            return False
        # A restore brings another active code, and a removal another majority.
        return not object_code.is_current(self._group.table, active, own)

    def _announcement(self, needs_state: bool = False) -> Wait:
        stop, member, code = self.objects.stops.last(), self._host.identity.member, self.objects.code
        stopped_at = max(stop.position, 0)
        return self._proposal(
            AnnounceCode(
                member, code, self._run, stop.runs, stopped_at, self._objection, needs_state, self._is_unstorable
            )
        )

    def _proposal(self, command: AnnounceCode | OfferObjects | AdoptObjects | SaveObjects) -> Wait:
        return within(self._host.clock, STEP_TIMEOUT, proposal(self._group, command))

    def _shorten_journal(self, active: ActiveCode) -> Waits[None]:
        objects, now = self.objects, self._host.clock.now()
        if self._idle[0] != active.position:
            self._idle = active.position, now
        if not objects.executes:
            has_objections = any(each.objection for each in object_code.announcements(self._group.table).values())
            is_long = objects.journal_size > max(MAX_PASSIVE_BYTES, objects.checkpoint_size)
            if (is_long or isinstance(objects.failure, UnknownMethods)) and not has_objections:
                yield self._announcement(needs_state=True)
        elif objects.is_unsaved and self._saved_position != active.position:
            idle_time = IDLE_TIME * (1 + objects.checkpoint_size // IDLE_BYTES)
            if now - self._idle[1] >= idle_time:
                yield self._proposal(SaveObjects())
                self._saved_position = active.position

    def _offer(self, active: ActiveCode) -> Waits[None]:
        found = self._saved_state(active)
        if found is None and self._may_replay(active):
            if len(self._group.meta.members.everyone()) > 1:
                yield Pause(STEP_TIMEOUT)  # Another member may have the true state.
            if object_code.active_code(self._group.table) != active:
                return
            found = self._replayed_state(active)
        if found is None:
            if not self._objection:
                self._lack_state(active)
            return
        position, stored = found
        digest, parts = blake2b(stored, digest_size=16).digest(), parts_of(stored)
        for number, part in enumerate(parts):
            yield self._proposal(OfferObjects(active.change, position, digest, number, number == len(parts) - 1, part))

    def _saved_state(self, active: ActiveCode) -> tuple[int, bytes] | None:
        """A checkpoint that the change can use, with its position."""
        table, objects = self._group.table, self.objects
        if objects.executes:
            return self._exported(active, objects)
        stop = objects.stops.last()
        if stop.position >= active.needed_position() and (stored := objects.stops.checkpoint()):
            return stop.position, stored
        position = active.position - objects.unsaved_requests
        if position >= active.needed_position() and objects.has_header:
            return position, checkpoints.stored_checkpoint(table)
        return None

    def _exported(self, active: ActiveCode, objects: ReplicatedObjects) -> tuple[int, bytes] | None:
        if (stored := objects.exported()) is not None:
            return active.position, stored
        self._is_unstorable = True
        self._object(f"the objects can't be handed to other code: {objects.mistakes()}")
        return None

    def _may_replay(self, active: ActiveCode) -> bool:
        """Objects that can't be stored have only their journal, which the corrected class must execute."""
        objects = self.objects
        is_allowed = self._replay == active.code or objects.is_postponed or objects.stops.last().is_unstorable
        return is_allowed and matches(objects.code, active.next_code) and not self._is_run_by_a_member(active)

    def _is_run_by_a_member(self, active: ActiveCode) -> bool:
        return any(matches(each.code, active.code) for each in object_code.announcements(self._group.table).values())

    def _replayed_state(self, active: ActiveCode) -> tuple[int, bytes] | None:
        log.warning("calls that the code %s has executed are repeated with this code", active.code)
        try:
            replayed = self.objects.replayed()
        except Exception as error:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            self._refuse_objects(active, error)
            return None
        stop = self.objects.stops.last()
        if self._replay != active.code and stop.position == active.position and stop.checksum != replayed.checksum:
            self._refuse_objects(
                active, ValueError("it gives other results to their calls, so correct only the storing")
            )
            return None
        return self._exported(active, replayed)

    def _lack_state(self, active: ActiveCode) -> None:
        """Explain the wait to callers. Usually another member is about to offer the state."""
        self.failure = self.objects.failure or ConfigurationError(
            f"only the earlier code {active.code} can repeat the last calls of the replicated objects, as after a "
            "crash: start it once on any member, and stop it cleanly. If this code gives those calls the same effect, "
            f'start it with Node(…, replay="{active.code}") instead; nothing was changed'
        )

    def _adopt(self, active: ActiveCode) -> Waits[None]:
        self.failure = None
        try:
            self.objects.try_loading(b"".join(object_code.offered_parts(self._group.table, active)))
        except Exception as error:  # noqa: BLE001 - this runs the user's `upgrade_state`.
            self._refuse_objects(active, error)
        else:
            yield self._proposal(AdoptObjects(active.change))

    def _refuse_objects(self, active: ActiveCode, error: Exception) -> None:
        kind = NewerFormat if isinstance(error, NewerFormat) else ConfigurationError
        self.failure = kind(
            f"this code can't load the replicated objects ({type(error).__name__}: {error}). They stay with the "
            f"code {active.code}: start that again, or raise state_version and convert them in upgrade_state"
        )
        self._object(str(self.failure))

    def _object(self, reason: str) -> None:
        """Cancel the change, so that the active code continues."""
        log.error("%s", reason)
        self._objection = ascii(reason)
        self._task.wake()
