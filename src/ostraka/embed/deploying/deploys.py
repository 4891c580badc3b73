"""One member's part in deploys: it announces its code and its stop, and holds calls that must wait.

`database.objects.code` has the rules. Each round of the task looks at the table, and takes the next step, so any member
may crash at any time. `code_change` has the steps during a change of the code, and `checkpointer` those in between.

After a member has announced its clean stop, the others confirm that they will keep running, since a frozen member keeps
its connections open. If too few confirm, they stop proposing calls, so that the stopping member's saved state stays the
newest.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ostraka.database.commands import AdoptObjects, AnnounceCode, Fingerprint, OfferObjects, SaveObjects, SendObjects
from ostraka.database.features import Feature
from ostraka.database.objects.choice import CodeVersion
from ostraka.database.objects.code import ActiveCode
from ostraka.embed.deploying.checkpointer import Checkpointer
from ostraka.embed.deploying.code_change import CodeChange
from ostraka.embed.deploying.deploy_context import DeployContext
from ostraka.embed.deploying.load_trial import LoadTrial, TrialState
from ostraka.embed.replica.clean_stops import NO_POSITION
from ostraka.embed.replica.executor import Diverged
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Wait, Waits
from ostraka.text import escaping_logger

CHECK_INTERVAL: Final[Duration] = 500 * MILLISECOND
RETRY_PAUSE: Final[Duration] = 20 * MILLISECOND
CONFIRM_TIME: Final[Duration] = 200 * MILLISECOND  # After an announced stop, for the others to confirm that they stay.
DRAIN_TIME: Final[Duration] = 400 * MILLISECOND  # After that, for the calls that are still on their way.
MAX_STOPPED_RUNS: Final = 64  # While a web server stops, each of its workers may run the member for a moment.

log = escaping_logger("ostraka.server")


class Deploys:
    """The task of one member."""

    def __init__(self, host: Host, group: Group, replay: str = "") -> None:
        """`replay`: an earlier code whose calls this one may execute, if nobody has their effects."""
        self._host: Final = host
        self._group: Final = group
        self._member: Final = host.identity.member
        self._run: Final = host.rng.getrandbits(62) + 1
        self._is_on = False
        self._has_values = False
        self._is_leaving = False
        self._last_stop: tuple[int, Instant] = (0, 0)  # Its number, and the time at which it was first seen.
        self._is_stopping = False
        self._code: CodeVersion | None = None  # The active code in the last round.
        self._task: Final = Task(host, self._round, every=CHECK_INTERVAL, retry=RETRY_PAUSE)
        self._context: Final = DeployContext(host, group)
        self._checkpointer: Final = Checkpointer(self._context)
        self._change: Final = CodeChange(self._context, replay, self._task.wake)
        self._trial: Final = LoadTrial(self._context)
        group.notice_observers.append(self._observe)
        self._task.wake()

    @property
    def objects(self) -> ReplicatedObjects:
        return self._context.objects

    @property
    def failure(self) -> OstrakaError | None:
        """The reason why this member can't continue the current change."""
        return self._change.failure

    @property
    def is_on(self) -> bool:
        """True if all members know the commands for deploys."""
        self._is_on = self._is_on or self._group.supports(Feature.OBJECT_DEPLOYS)
        return self._is_on

    def is_announced(self) -> bool:
        """True if the log knows this run. Until then it must show no results: see `ActiveCode.needed_position`."""
        own = self.objects.codes.announcement(self._member)
        if own is not None and own.run == self._run and own.fingerprint.name == self._fingerprint().name:
            return not self._is_stopping
        if not self._task.is_running:
            self._task.wake()
        return False

    def _fingerprint(self) -> Fingerprint:
        """The fingerprint in the form that the database stores."""
        self._has_values = self._has_values or self._group.supports(Feature.VALUES_AS_CODE)
        return self.objects.fingerprint if self._has_values else self.objects.fingerprint.former()

    def own_code(self) -> str:
        """The name of this member's code in its calls. The first call makes a code active."""
        objects = self.objects
        first = None if objects.mode.active_code else objects.codes.choice().first()
        return first.name if first is not None and first.matches(objects.fingerprint) else objects.mode.code

    def knows_codes(self) -> bool:
        """False while too few members have announced their codes to choose the first active one."""
        return self._code is not None or self._is_quorum(self.objects.codes.announcements())

    @property
    def max_faulty(self) -> int:
        return self._context.max_faulty

    def blocker(self) -> str:
        """The reason why calls wait, with the way out; "" if it is not the code."""
        if failure := self.failure or self.objects.executor.failure:
            return str(failure)
        active = self.objects.codes.active()
        if active is not None and active.next_code is not None:
            return "the members are changing to another code"
        if self.is_on and not self.knows_codes():
            return "most members have not announced their code: start them with ostraka.Node"
        needs_code = active is None or len(active.runs) <= self.max_faulty
        if needs_code and self.is_on and self.objects.codes.choice().first() is None:
            return "too few members run the same code: give them the same classes, or the same Node(…, code=…)"
        if active is not None and self._misses_leaver(active):
            return "a member has stopped, and the others lack a quorum or its code: start it again"
        if self._code is None or self.objects.executes:
            return ""
        if self.max_faulty:
            return (
                f"no {self.max_faulty + 1} members with the active code {self._code.name} have given the same answer "
                "in time: they are busy or down, or this is a read whose result differs between processes"
            )
        return f"no member with the active code {self._code.name} answers: start one, or finish the deploy"

    def is_ready(self) -> bool:
        """True if this member may propose calls."""
        if self._is_leaving or not self.is_announced() or not self.knows_codes():
            return False
        active = self.objects.codes.active()
        if active is None:
            return True
        if self._lacks_runners(active):
            return False
        # The others usually confirm at once that they stay, so calls don't wait for that.
        return not (active.next_code or (self._misses_leaver(active) and self._age_of_stop(active) >= CONFIRM_TIME))

    def may_continue_rollout(self) -> bool:
        """True if the next member may be stopped. Raises the reason why this code can't load the objects."""
        if failure := self._trial.failure or (self.failure if self._change.objection else None):
            raise failure.with_traceback(None)
        return self.is_ready() and (self.objects.mode.may_execute or self._trial.state is TrialState.PASSED)

    def _lacks_runners(self, active: ActiveCode) -> bool:
        """True if too few of PBFT's members would have the state after a call to confirm it for the next code."""
        return 0 < len(active.runs) <= self.max_faulty

    def _misses_leaver(self, active: ActiveCode) -> bool:
        """True if calls need a member that stops. A call after its stop would outdate the state that it leaves."""
        if active.staying is None:
            return False
        return not self._is_quorum(active.staying) or len(active.runs.keys() & active.staying) <= self.max_faulty

    def _age_of_stop(self, active: ActiveCode) -> Duration:
        now = self._host.clock.now()
        if self._last_stop[0] != active.stops:
            self._last_stop = active.stops, now
        return now - self._last_stop[1]

    def _is_quorum(self, members: Iterable[int]) -> bool:
        voters = self._group.meta.members.voters
        return 2 * len(set(members).intersection(voters)) > len(voters) + self.max_faulty

    def give_up_objects(self, reason: Diverged) -> None:
        """Pass all calls to the other members, and ask for their objects."""
        self.objects.executor.fail(reason)
        self._task.wake()

    def leave(self) -> bool:
        """Announce a clean stop, since the next code may need this member's state. True once it may stop."""
        active, others = self.objects.codes.active(), self._host.connected
        if active is None or not (self.is_on and self.objects.executes):
            return True
        if not others or not self._is_quorum({self._member, *others}):
            return True
        self._is_leaving = True
        self._task.wake()
        if self._must_announce(None) or (active.next_code and self.failure is None):
            return False
        return not self._misses_leaver(active) or self._age_of_stop(active) >= CONFIRM_TIME + DRAIN_TIME

    def save_at_stop(self) -> None:
        """Leave the objects for the next code. From now on, the member shows no results."""
        self._is_stopping = True
        self._task.stop()
        active = self.objects.codes.active()
        runs = (*self.objects.stops.last().runs, self._run)[-MAX_STOPPED_RUNS:]
        self.objects.save_at_stop(runs, NO_POSITION if active is None else active.position)

    def _observe(self, entry: Entry, outcome: Outcome) -> None:
        for notice in outcome.notices:
            if isinstance(notice, SaveObjects) and not (self._group.byzantine and self.objects.journal.checkpoint_code):
                # After a crash, other code could not write this checkpoint again. With PBFT it need not, but it would
                # execute the calls from before the first active code.
                self._host.flusher.flush_soon()
            if isinstance(notice, AnnounceCode) and (active := self.objects.codes.active()) is not None:
                self._age_of_stop(active)  # Its time runs from now on.
            if isinstance(notice, AnnounceCode | SaveObjects | OfferObjects | SendObjects | AdoptObjects):
                self._task.wake()

    def _round(self) -> Waits[None]:
        codes = self.objects.codes
        active = codes.active()
        if not self.is_on or not (active or self.objects.mode.code or codes.announcements()):
            return
        if active is not None:
            self._note(active)
        if self._must_announce(active):
            yield self._announcement()
        elif active is None:
            return
        elif self._group.byzantine and self._member not in codes.voters():
            self._trial.advance(active)
        elif active.next_code is not None:
            yield from self._change.advance(active, active.next_code)
        else:
            self._change.clear_failure()
            self._trial.advance(active)
            if self.objects.executes:
                yield from self._checkpointer.shorten_journal(active)
            elif self._checkpointer.needs_state() or self._trial.state is TrialState.NEEDS_STATE:
                yield self._announcement(needs_state=True)

    def _note(self, active: ActiveCode) -> None:
        self._change.note_step(active)
        self._checkpointer.note_step(active)
        if active.code != self._code:
            self._code = active.code
            self._change.reset()
            self._log_code(active.code)

    def _log_code(self, code: CodeVersion) -> None:
        if code.excluded and len(self._group.meta.members.everyone()) > 1:
            log.warning(
                "these parts of the replicated classes differ between members, and must not change what calls do: %s",
                ", ".join(map(ascii, code.excluded)),
            )
        if self.objects.executes:
            log.info("this member executes the calls of replicated objects, with the code %s", code.name)
        elif len(self._group.meta.members.everyone()) > 1:
            log.warning(
                "this member runs the code %s, and passes calls of replicated objects to those with the active code "
                "%s; outside of a deploy, see the argument `code` of Node",
                self.objects.mode.code,
                code.name,
            )

    def _must_announce(self, active: ActiveCode | None) -> bool:
        own = self.objects.codes.announcement(self._member)
        current = self._run, self._fingerprint().name, self._change.objection, self._is_leaving
        if own is None or (own.run, own.fingerprint.name, own.objection, own.is_leaving) != current:
            return True
        # A restore brings another active code, and a removal another majority.
        return active is not None and not self.objects.codes.is_current(active, own)

    def _announcement(self, needs_state: bool = False) -> Wait:
        stop = self.objects.stops.last()
        announcement = AnnounceCode(
            self._member,
            self.objects.fingerprint.swapped(),
            self._run,
            stopped_runs=stop.runs,
            stopped_at=max(stop.position, 0),
            objection=self._change.objection,
            needs_state=needs_state,
            is_unstorable=self._change.is_unstorable,
            is_leaving=self._is_leaving,
        )
        return self._context.proposal(announcement)
