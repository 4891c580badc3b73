"""Signals, forks and child processes."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from subprocess import Popen
from typing import TYPE_CHECKING, Any, Final, NoReturn

if TYPE_CHECKING:
    import asyncio

if sys.platform != "win32":
    HANGUP: Final = signal.SIGHUP
    """The signal of a closed terminal."""
    STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
    INTERRUPT_INTERVAL: Final[float] = -1
    """The timeout of a lock's `acquire` with which Ctrl-C interrupts a thread that repeats it."""
    OWN_GROUP: Final[Mapping[str, Any]] = {"start_new_session": True}
    """Options of `Popen` for a child that does not get the terminal's Ctrl-C."""
    MAX_POOL_PROCESSES: Final[int] = sys.maxsize
    """The largest size of a `ProcessPoolExecutor`."""

    def needs_posix(feature: str, advice: str) -> str:
        """The refusal of a feature that Windows lacks; "" on other systems."""
        return ""

    def on_signal(
        loop: asyncio.AbstractEventLoop, number: int, callback: Callable[..., object], *arguments: Any
    ) -> None:
        """Call this function in the loop after each such signal."""
        loop.add_signal_handler(number, callback, *arguments)

    def at_fork(**callbacks: Callable[[], object]) -> None:
        """See `os.register_at_fork`."""
        os.register_at_fork(**callbacks)

    def exists(process: int) -> bool:
        """True if a process has this id."""
        with suppress(OSError, OverflowError):
            os.getpgid(process)
            return True
        return False

    def parent_ids() -> list[int]:
        """The process that has started this program, and any launcher between them."""
        return [os.getppid()]

    def block_signals(numbers: Iterable[int]) -> Callable[[], object]:
        """Delay these signals in this thread, around a fork. Returns the function that ends this."""
        return partial(signal.pthread_sigmask, signal.SIG_SETMASK, signal.pthread_sigmask(signal.SIG_BLOCK, numbers))

    def restart() -> NoReturn:
        """Run this program again, with the same arguments."""
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])

    def child_options(command: Sequence[str], variables: Mapping[str, str]) -> dict[str, Any]:
        """Options of `Popen` for a child that prints UTF-8, and has ended when `wait` returns."""
        return {"args": command, "env": variables}

    def ask_to_stop(child: Popen[bytes]) -> None:
        """Ask a child that was started with `OWN_GROUP` for an orderly stop."""
        child.send_signal(signal.SIGTERM)

    def end_after_cpu_time(seconds: float) -> None:
        """Let the system end this process after so much more CPU time. It replaces an earlier limit."""
        signal.setitimer(signal.ITIMER_VIRTUAL, seconds)

    def kill_group(child: Popen[bytes]) -> None:
        """Kill a child that was started with `OWN_GROUP`, and the processes that it has started in that group."""
        with suppress(ProcessLookupError, PermissionError):  # All have ended.
            os.killpg(child.pid, signal.SIGKILL)

    def set_paused(child: Popen[bytes], is_paused: bool) -> None:
        """Suspend a child, or let it continue."""
        child.send_signal(signal.SIGSTOP if is_paused else signal.SIGCONT)

    def wait_for_end_of_input() -> None:
        """Block until the standard input, a pipe to which nobody writes, is closed."""
        os.read(0, 1)  # With `sys.stdin`, this thread would hold a lock that Python needs when the program ends.

    async def start_child(
        protocol: asyncio.SubprocessProtocol, command: Sequence[str], variables: Mapping[str, str]
    ) -> None:
        """Start a child with three pipes, as `loop.subprocess_exec` does. Raises OSError."""
        import asyncio  # `ostraka serve --help` loads this module, and is faster without it.

        await asyncio.get_running_loop().subprocess_exec(lambda: protocol, *command, env=variables)

else:
    import _winapi
    import ctypes
    import msvcrt

    HANGUP: Final = signal.SIGBREAK  # Ctrl-Break. A closed console ends the process before it can react.
    STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
    INTERRUPT_INTERVAL: Final[float] = 0.1  # Seconds.
    OWN_GROUP: Final[Mapping[str, Any]] = {"creationflags": subprocess.CREATE_NEW_PROCESS_GROUP}
    MAX_POOL_PROCESSES: Final[int] = 61
    _QUERY_LIMITED_INFORMATION: Final = 0x1000

    def needs_posix(feature: str, advice: str) -> str:
        return f"{feature} needs Linux or macOS: {advice}"

    def on_signal(
        loop: asyncio.AbstractEventLoop, number: int, callback: Callable[..., object], *arguments: Any
    ) -> None:
        def handle(number: int, frame: object) -> None:
            if loop.is_closed():
                signal.signal(number, before)
                signal.raise_signal(number)
            else:
                loop.call_soon_threadsafe(callback, *arguments)

        before = signal.signal(number, handle)

    def at_fork(**callbacks: Callable[[], object]) -> None:
        """There are no forks."""

    def exists(process: int) -> bool:
        with suppress(OSError, OverflowError), ExitStack() as stack:  # `os.kill` would end it.
            return _winapi.GetExitCodeProcess(_open_process(process, stack)) == _winapi.STILL_ACTIVE
        return False

    def parent_ids() -> list[int]:
        parent = _parent_of(os.getpid())
        # The python.exe of a virtual environment starts the real one.
        return [parent] if sys.prefix == sys.base_prefix else [parent, _parent_of(parent)]

    def _parent_of(process: int) -> int:
        """0 if the process has ended."""
        information = (ctypes.c_size_t * 6)()  # PROCESS_BASIC_INFORMATION, which ends with the id of the parent.
        with suppress(OSError), ExitStack() as stack:
            handle = ctypes.c_void_p(_open_process(process, stack))
            ctypes.WinDLL("ntdll").NtQueryInformationProcess(handle, 0, information, ctypes.sizeof(information), None)
        return int(information[-1])

    def _open_process(process: int, stack: ExitStack) -> int:
        handle = _winapi.OpenProcess(_QUERY_LIMITED_INFORMATION, False, process)
        stack.callback(_winapi.CloseHandle, handle)
        return handle

    def block_signals(numbers: Iterable[int]) -> Callable[[], object]:
        return lambda: None

    def restart() -> NoReturn:
        for number in STOP_SIGNALS:  # `os.execv` would return to the shell at once. The child gets Ctrl-C itself.
            signal.signal(number, lambda *_: None)
        sys.exit(subprocess.call([sys.executable, *sys.orig_argv[1:]]))

    def child_options(command: Sequence[str], variables: Mapping[str, str]) -> dict[str, Any]:
        variables = {**variables, "PYTHONIOENCODING": "utf-8"}
        # Skip the launcher, as multiprocessing does.
        if command[0] == sys.executable and sys.prefix != sys.base_prefix:
            command = [getattr(sys, "_base_executable", sys.executable), *command[1:]]
            variables["__PYVENV_LAUNCHER__"] = sys.executable
        return {"args": command, "env": variables}

    def ask_to_stop(child: Popen[bytes]) -> None:
        if not ctypes.WinDLL("kernel32").GenerateConsoleCtrlEvent(signal.CTRL_BREAK_EVENT, child.pid):
            child.kill()  # Only a console can pass the request.

    def end_after_cpu_time(seconds: float) -> None:
        """There is no such timer."""

    def kill_group(child: Popen[bytes]) -> None:
        child.kill()  # A group can't be killed as a whole.

    def set_paused(child: Popen[bytes], is_paused: bool) -> None:
        assert not is_paused, "see `needs_posix`"

    def wait_for_end_of_input() -> None:
        with suppress(OSError):  # A waiting read would block each library that inspects the input while it is loaded.
            while True:
                _winapi.PeekNamedPipe(msvcrt.get_osfhandle(0), 0)
                time.sleep(INTERRUPT_INTERVAL)

    async def start_child(
        protocol: asyncio.SubprocessProtocol, command: Sequence[str], variables: Mapping[str, str]
    ) -> None:
        from ostraka.system.piped_child import PipedChild

        PipedChild(protocol, **child_options(command, variables))
