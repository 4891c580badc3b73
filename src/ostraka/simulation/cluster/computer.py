"""A simulated computer. It runs one process at a time, and its disk survives the processes.

A process is an event loop like asyncio's: a turn runs all callbacks that are ready, and a callback that is added during
a turn runs in a later turn. Each call of the production code to the clock, the disk or the network is an *effect*. The
process may crash before any effect.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, Protocol

from ostraka.model.ids import Duration, Instant, NodeId, Rng, roll
from ostraka.simulation.trace import Trace

MICROSECOND: Final[Duration] = 1_000  # A microsecond in nanoseconds.
MILLION: Final = 1_000_000


class Crashed(BaseException):
    """Raised by an effect when the process has crashed. It ends the turn."""


class EventQueue(Protocol):
    """The simulation's queue of events in virtual time, with the methods that a computer needs."""

    now: Instant

    @property
    def counts(self) -> Counter[str]: ...
    @property
    def trace(self) -> Trace: ...

    def at(self, when: Instant, callback: Callable[[], None]) -> None: ...
    def note(self, line: str) -> None: ...


class SimulatedTimer:
    """A timer in virtual time. Implements `node.basics.clock.Timer`."""

    __slots__ = ("callback", "when")

    def __init__(self, when: Instant, callback: Callable[[], None] | None) -> None:
        self.when: Final = when
        self.callback = callback

    def cancel(self) -> None:
        self.callback = None


class Process:
    """One process of a simulated computer, with its event loop and its clock. Implements `node.basics.clock.Clock`."""

    def __init__(self, computer: Computer) -> None:
        self.alive = True
        # The next turn starts at this time or later. A pause sets it to the end of the pause.
        self.busy_until: Instant = 0
        self._computer: Final = computer
        self._world: Final = computer.world
        self._ready: deque[Callable[[], None]] = deque()
        self._turn_due = False

    def now(self) -> Instant:
        return self._computer.clock_now()

    def call_at(self, when: Instant, callback: Callable[[], None]) -> SimulatedTimer:
        self._computer.effect("call_at")
        timer = SimulatedTimer(when, callback)
        self._world.at(self._computer.instant_of(when), partial(self._expire, timer))
        return timer

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._computer.effect("call_soon")
        self.post(callback)

    def post(self, callback: Callable[[], None]) -> None:
        """Run the callback in a later turn of this process. If the process crashes first, the callback never runs."""
        self._ready.append(callback)
        if not self._turn_due and self.alive:
            self._turn_due = True
            self._world.at(max(self._world.now, self.busy_until), self._turn)

    def _expire(self, timer: SimulatedTimer) -> None:
        if self.now() + MICROSECOND < timer.when:  # The clock was set back, so the timer has not expired yet.
            self._world.at(self._computer.instant_of(timer.when), partial(self._expire, timer))
        elif timer.callback is not None and self.alive:
            self.post(timer.callback)
            timer.callback = None

    def _turn(self) -> None:
        if not self.alive:
            return
        if self._world.now < self.busy_until:  # The process was paused after this turn was scheduled.
            self._world.at(self.busy_until, self._turn)
            return
        self._computer.is_in_turn = True
        try:
            for _ in range(len(self._ready)):
                self._ready.popleft()()
        except self._computer.fatal_errors:
            self._computer.died()
            return
        finally:
            self._computer.is_in_turn = False
        self.busy_until = max(self._world.now, self._computer.works_until) + self._computer.turn_cost()
        self._turn_due = bool(self._ready)
        if self._turn_due:
            self._world.at(self.busy_until, self._turn)
        self._computer.turned()


class Computer:
    """The simulated computer of one member. It has its own clock, and runs at most one process at a time."""

    def __init__(self, world: EventQueue, node: NodeId, rng: Rng) -> None:
        self.world: Final = world
        self.node: Final = node
        self.incarnation = 0
        self.process: Process | None = None
        # The process crashes at this effect, counted from now. 0: no crash is planned.
        self.effects_until_crash = 0
        # The process crashes within four effects after one whose name has this prefix. "": no crash is planned.
        self.crash_after_effect = ""
        self.fatal_errors: tuple[type[BaseException], ...] = (Crashed,)  # Errors that end the process, but not the run.
        self.on_death: Callable[[], None] = lambda: None
        self.on_turn: Callable[[], None] = lambda: None
        self.is_in_turn = False
        self.worked: Duration = 0  # The sum of all `work`.
        self.works_until: Instant = 0
        self._rng: Final = rng
        self._offset: Duration = roll(rng, 1 << 50)
        self._drift = 0

    def drift(self, ppm: int) -> None:
        """Set the clock's drift in parts per million; a negative value makes it slow.

        Call this before the first process starts.
        """
        self._drift = ppm

    def jump(self, by: Duration) -> None:
        """Move the clock forward by this duration, or back if it is negative.

        A clock may be moved back only over a pause during which the process has not read it.
        """
        self._offset += by

    @property
    def ppm(self) -> int:
        """The clock's drift in parts per million. It is negative if the clock is slow."""
        return self._drift

    def work(self, duration: Duration) -> None:
        """Let time pass within a turn. The process sees it on its clock, and its next turn begins later."""
        if self.is_in_turn:  # Otherwise an oracle is at work.
            self.worked += duration
            self.works_until = max(self.works_until, self.world.now) + duration

    def clock_now(self) -> Instant:
        now = self.world.now if self.world.now > self.works_until else self.works_until
        return self._offset + now + now * self._drift // MILLION

    def instant_of(self, local: Instant) -> Instant:
        """Convert a time of the local clock to virtual time. The result is rounded up, and is never in the past."""
        elapsed = local - self._offset
        if self._drift:
            elapsed = elapsed * MILLION // (MILLION + self._drift) + 1
        return max(self.world.now, elapsed)

    def turn_cost(self) -> Duration:
        return 2 * MICROSECOND + roll(self._rng, 60 * MICROSECOND)

    def boot(self) -> Process:
        """Start a process. No other process may be running."""
        assert self.process is None, f"n{self.node} already has a running process"
        self.incarnation += 1
        self.process = Process(self)
        return self.process

    def effect(self, name: str) -> None:
        """Count an effect of the process.

        Raises `Crashed` if the process crashes before this effect, or has crashed already.
        """
        if self.process is None:
            raise Crashed
        if self.crash_after_effect and name.startswith(self.crash_after_effect):
            self.crash_after_effect, self.effects_until_crash = "", 1 + roll(self._rng, 4)
        elif self.effects_until_crash:
            self.effects_until_crash -= 1
            if not self.effects_until_crash:
                self.world.note(f"n{self.node} dies before: {name}")
                self.world.counts["a death during a turn"] += 1
                raise Crashed

    @contextmanager
    def without_crash(self) -> Iterator[None]:
        """Postpone a planned crash while code of the process runs outside its own turn."""
        planned = self.effects_until_crash, self.crash_after_effect
        self.effects_until_crash, self.crash_after_effect = 0, ""
        yield
        self.effects_until_crash, self.crash_after_effect = planned

    def after(self, delay: Duration, callback: Callable[[], None]) -> None:
        """Run the callback in a turn of the running process, after `delay` or a little later."""
        process = self.process
        assert process is not None, "only a running process schedules callbacks"
        self.world.at(self.world.now + delay, partial(self._post, process, callback))

    def count(self, event: str) -> None:
        self.world.counts[event] += 1

    def died(self) -> None:
        """Crash the running process, if there is one. Everything in its memory is lost."""
        if self.process is not None:
            self.process.alive = False
            self.process = None
            self.effects_until_crash, self.crash_after_effect = 0, ""
            self.on_death()

    def turned(self) -> None:
        self.on_turn()

    @staticmethod
    def _post(process: Process, callback: Callable[[], None]) -> None:
        if process.alive:
            process.post(callback)
