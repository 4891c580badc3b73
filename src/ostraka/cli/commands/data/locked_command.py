"""A command that runs while `ostraka lock` holds a lock.

The command has its own process group. Signals are forwarded to the whole group. The lock is released when all processes
of the group have ended. If the lock is lost, the whole group is killed. Three processes take part:

    ostraka lock    holds the lock, forwards signals, and waits for the group
    COMMAND         leads the group; it is forked before the client starts a thread, and waits until the lock is held
    the watchdog    kills the group if `ostraka lock` is killed or stopped: see `watchdog`

A terminal has one foreground group, which may read from it, and which gets the signals of Ctrl-C and Ctrl-Z. At first
this is the group of `ostraka lock`. If the command reads from the terminal, the kernel stops it; then `ostraka lock`
puts the command's group into the foreground, and continues it.

Departs:  a process that leaves the group, as a daemon does, is neither waited for nor killed.
Evidence: tests/cli/test_locked_command.py.
"""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import FrameType
from typing import Final, NoReturn, Self

from ostraka.cli.exit_codes import NOT_DONE
from ostraka.client import Lock
from ostraka.client.lease import clock

assert sys.platform != "win32"  # Type checkers skip the rest there.

LOSS_CHECK_INTERVAL: Final = 0.2  # Seconds between checks for the loss of the lock.
KILL_DELAY: Final = 5.0  # Seconds between SIGTERM and SIGKILL after the lock was lost.
WATCHDOG: Final = Path(__file__).with_name("watchdog.py")

NOT_FORWARDED: Final = {
    *(signal.SIGKILL, signal.SIGSTOP),  # These signals can't be caught.
    *(signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL),  # These signals report an error in this process.
    *(signal.SIGCHLD, signal.SIGTTIN, signal.SIGTTOU),  # These signals are about this process's children and terminal.
}
"""Signals that are not forwarded to the command."""
IGNORED_BY_PYTHON: Final = (signal.SIGPIPE, signal.SIGXFSZ)
"""Signals that Python ignores. For the command, their default behaviour is restored."""
SET_CHILD_SUBREAPER: Final = 36  # An option of Linux's `prctl`.


class CommandGroup:
    """The process group of one command. Create it before any thread is started, because it forks."""

    def __init__(self, command: list[str]) -> None:
        self._name: Final = command[0]
        self._exit_code: int | None = None  # None while the command runs; -n if signal n has ended it.
        self._deadline = 0.0  # The last deadline that was sent to the watchdog.
        adopt_orphans()
        start_reader, start_writer = os.pipe()
        self._id: Final = os.fork()
        if not self._id:
            os.close(start_writer)
            _run_when_locked(command, start_reader)
        os.close(start_reader)
        os.setpgid(self._id, self._id)
        self._start_pipe: Final = open(start_writer, "wb", buffering=0)  # noqa: SIM115
        self._watchdog: Final = subprocess.Popen(
            [sys.executable, "-I", "-S", WATCHDOG, str(self._id)],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            start_new_session=True,  # So that signals to this group or terminal do not reach it.
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self._start_pipe.close()
        self.kill()
        self._watchdog.kill()
        self._watchdog.communicate()

    def kill(self) -> None:
        """Kill all processes of the group, and wait for their end."""
        while self._runs():
            self._send(signal.SIGKILL)
            select.select([], [], [], 0.01)

    def run(self, held: Lock, names: Mapping[str, str]) -> int:
        """Run the command until its group has ended. Returns the exit code.

        `names`: additional environment variables.
        """
        lost = 0.0  # The time when the loss of the lock was detected, by `clock`; 0: it is held.
        with self._forwarded_signals() as signals:
            try:
                self._start_pipe.write(json.dumps(dict(names)).encode())
                self._start_pipe.close()
                while self._runs():
                    if not lost and held.lost.is_set():
                        lost = clock()
                        print(
                            f"ostraka: the lock is lost, so {self._name} is terminated: {held.lost.reason}",
                            file=sys.stderr,
                        )
                        self._send(signal.SIGTERM)
                        self._send(signal.SIGCONT)  # Stopped processes do not handle SIGTERM.
                    if lost and clock() >= lost + KILL_DELAY:
                        self._send(signal.SIGKILL)  # The watchdog also does this, but it may have been killed.
                    self._set_deadline((lost or held.lost.deadline) + KILL_DELAY)
                    if select.select([signals], [], [], LOSS_CHECK_INTERVAL)[0]:
                        os.read(signals, 4096)
            finally:
                self.kill()  # The group must end before the lock is released, even after an exception.
            if self._change_foreground(self._id, os.getpgrp()) and self._exit_code in (-signal.SIGINT, -signal.SIGQUIT):
                os.killpg(0, -self._exit_code)  # Ctrl-C must also end a script that called `ostraka lock`.
        if lost or self._exit_code is None:
            return NOT_DONE
        return self._exit_code if self._exit_code >= 0 else 128 - self._exit_code

    def _runs(self) -> bool:
        """True if a process of the group still runs. Ended processes are reaped."""
        with contextlib.suppress(ChildProcessError):
            while (waited := os.waitpid(-self._id, os.WNOHANG | os.WUNTRACED))[0]:
                process, status = waited
                if os.WIFSTOPPED(status):
                    self._on_command_stopped(os.WSTOPSIG(status))
                elif process == self._id:
                    self._exit_code = os.waitstatus_to_exitcode(status)
        try:
            os.killpg(self._id, 0)
        except ProcessLookupError:
            return False
        except PermissionError:  # The group runs as another user.
            return True
        return True

    def _send(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._id, number)

    def _set_deadline(self, deadline: float) -> None:
        """Tell the watchdog when to kill the group."""
        assert self._watchdog.stdin is not None, "it is a pipe"
        if deadline != self._deadline:
            self._deadline = deadline
            with contextlib.suppress(BrokenPipeError):
                self._watchdog.stdin.write(b"%r\n" % deadline)

    def _on_command_stopped(self, number: int) -> None:
        """Handle a stop of the command by the terminal: bring it to the foreground, or stop `ostraka lock`, too."""
        ours = os.getpgrp()
        if number in (signal.SIGTTIN, signal.SIGTTOU) and (
            self._change_foreground(ours, self._id) or self._change_foreground(self._id, self._id)
        ):
            self._send(signal.SIGCONT)
        elif number in (signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU):
            # The shell gets the terminal back. When it continues this process with SIGCONT, the signal is forwarded.
            os.kill(os.getpid(), signal.SIGSTOP)

    def _change_foreground(self, current: int, target: int) -> bool:
        """Give the terminal to the process group `target`. Returns False if the foreground group is not `current`."""
        try:
            with open("/dev/tty", "rb", buffering=0) as terminal:
                if os.tcgetpgrp(terminal.fileno()) != current:
                    return False
                os.tcsetpgrp(terminal.fileno(), target)
                return True
        except OSError:  # There is no terminal.
            return False

    @contextlib.contextmanager
    def _forwarded_signals(self) -> Iterator[int]:
        """Forward signals to the group. Yields a file descriptor with one byte for each signal, also for SIGCHLD."""

        def forward(number: int, frame: FrameType | None) -> None:
            if number != signal.SIGCHLD:
                self._send(number)

        reads, writes = os.pipe()
        os.set_blocking(writes, False)
        signal.set_wakeup_fd(writes, warn_on_full_buffer=False)
        caught = [
            number for number in signal.valid_signals() - NOT_FORWARDED if signal.getsignal(number) != signal.SIG_IGN
        ]
        before = {number: signal.signal(number, forward) for number in (*caught, signal.SIGCHLD)}
        # SIGTTOU would stop `_change_foreground`.
        before[signal.SIGTTOU] = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        try:
            yield reads
        finally:
            for number, handler in before.items():
                signal.signal(number, handler)
            signal.set_wakeup_fd(-1)
            os.close(reads)
            os.close(writes)


def _run_when_locked(command: list[str], start_reader: int) -> NoReturn:
    """In the forked process: wait until the lock is held, then run the command.

    `start_reader`: the pipe from which the command's environment variables come when the lock is held.
    """
    try:
        os.setpgid(0, 0)
        if signal.getsignal(signal.SIGINT) == signal.default_int_handler:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
        for number in IGNORED_BY_PYTHON:
            signal.signal(number, signal.SIG_DFL)
        with open(start_reader, "rb") as file:
            names = file.read()
        if names:  # The pipe is empty if the lock was not acquired.
            os.execvpe(command[0], command, {**os.environ, **json.loads(names)})
    except OSError as error:
        print(f"ostraka: {command[0]} can't be run: {error.strerror}", file=sys.stderr, flush=True)
    finally:
        os._exit(NOT_DONE)


def adopt_orphans() -> None:
    """Become the parent of orphaned descendants, to reap them: a container may have no `init` that does."""
    with contextlib.suppress(ImportError):  # Some builds of Python lack ctypes.
        from ostraka.system.c_library import c_function

        if (prctl := c_function("prctl")) is not None:
            prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0)
