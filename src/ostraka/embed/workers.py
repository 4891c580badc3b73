"""Several processes of one program that share a member: `Node(shared=True)`.

The process that holds a lock in the data directory runs the member. The others call it over its socket, and try the
lock regularly. The kernel releases it when its holder ends.

Design:   docs/decisions/0074-workers-share-a-member.md.
Evidence: tests/embed/test_workers.py, tests/soak/deploys.py.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from ostraka.client import AsyncClient
from ostraka.embed.calling.calls import Call, CallQueue, Queue
from ostraka.embed.calling.remote import RemoteQueue
from ostraka.errors import ConfigurationError, NotExecuted, OstrakaError, Refused
from ostraka.model.consistency import ReadLevel, SessionToken
from ostraka.server.process.server import full_disk_advice
from ostraka.server.process.shared_directory import PROGRAMS_LOCK, SECRET_FILE, WORKERS_LOCK
from ostraka.system.links import open_checked
from ostraka.system.locks import lock, unlock, unlock_before_close
from ostraka.system.processes import parent_ids
from ostraka.text import escaping_logger
from ostraka.transport import clocks

LOCK_INTERVAL: Final = 0.05  # Seconds between two attempts to get the lock.
RESTART_PAUSE = 1.0  # Seconds after a failure of the member, in which another worker can take over.
SECRET_BYTES: Final = 16
_YIELD: Final = b"yield"  # In the lock file: the holder's child asks for the member.

log = escaping_logger("ostraka.server")


class Worker:
    """One of the processes. Implements `calls.Queue`."""

    def __init__(
        self,
        data_dir: Path,
        socket: str,
        timeout: float,
        code: str,
        start_member: Callable[[bytes], Awaitable[CallQueue]],
        stop_member: Callable[[], Awaitable[None]],
        gives_way: Callable[[bool], bool] = lambda runs_member: False,
        is_command: bool = False,
    ) -> None:
        """`gives_way`: returns True while another process has precedence. Raises ConfigurationError."""
        self.refusal: OstrakaError | None = None
        try:
            with ExitStack() as files:
                self._secret: Final = _secret(data_dir / SECRET_FILE)
                self._lock: Final = files.enter_context(open(data_dir / WORKERS_LOCK, "a+b", 0, opener=open_checked))
                self._lock_status: Final = os.fstat(self._lock.fileno())
                self._presence: Final = files.enter_context(open(data_dir / PROGRAMS_LOCK, "ab", opener=open_checked))
                if not is_command:
                    lock(self._presence, shared=True, wait=True)
                files.pop_all()
        except OSError as error:
            advice = full_disk_advice(str(error), data_dir) or "; run all workers as the user who owns it"
            raise ConfigurationError(f"data_dir: {error}{advice}") from error
        self._timeout: Final = timeout
        self._code: Final = code.encode()
        self._start_member: Final = start_member
        self._stop_member: Final = stop_member
        self._gives_way: Final = gives_way
        self._client: Final = AsyncClient([socket], timeout=timeout)
        self._remote: Final = RemoteQueue(self._client._calls, self._secret)
        self._local: CallQueue | None = None  # Set while this process runs the member.
        self.has_forks = False  # True if children may be forks, which can't take the member over.
        self._has_yielded = False  # True if it leaves the member to its children, until it makes a call itself.
        self._watching: asyncio.Task[None] | None = None

    async def start(self, in_background: bool = False) -> None:
        """Run the member, unless another process does. Raises the errors of its start, or logs them `in_background`."""
        if not in_background and not await self._try_member():
            await self._replace_outdated_parent()
        self._watching = asyncio.create_task(self._watch())

    async def wait_until_ready(self, has_objects: bool) -> None:
        clock = asyncio.get_running_loop().time
        next_warning = clock() + self._timeout
        while self.refusal is None:
            try:
                if has_objects:
                    deadline = clock() + self._timeout
                    await self._remote.check_rollout(deadline)
                    await self._remote.session(deadline)
                else:
                    with suppress(Refused):  # It needs a user, but the member has answered.
                        await self._client.members()
                return
            except (Refused, ConfigurationError):
                raise
            except OstrakaError as error:
                if clock() >= next_warning:
                    next_warning = clock() + self._timeout
                    log.warning("the shared member is not ready: %s", error)
                await clocks.sleep(LOCK_INTERVAL)
        raise self.refusal

    async def close(self) -> None:
        self.refusal = NotExecuted("this node has stopped: it was closed")
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.wait([self._watching])
        await self._client.close()
        await self._stop_member()
        for file in (self._lock, self._presence):
            unlock_before_close(file)
            file.close()

    def forked(self) -> None:
        """Only call the member from now on. This child lacks the member's threads."""
        self._local = None
        self._lock.close()
        self._presence.close()

    # Calls.

    def call(self, call: Call) -> None:
        self._queue().call(call)

    def read(self, call: Call) -> None:
        self._queue().read(call)

    def read_at(self, level: ReadLevel, call: Call) -> None:
        self._queue().read_at(self._remote.in_session(level), call)

    def token(self) -> SessionToken:
        own = self._queue().token()
        return own if own.revision >= self._remote.seen.revision else self._remote.seen

    def _queue(self) -> Queue:
        if self.refusal is not None:
            raise self.refusal
        self._has_yielded = False
        return self._local if self._local is not None and self._local.refusal is None else self._remote

    # The lock.

    def has_lost_directory(self) -> bool:
        """True if the path no longer leads to the lock file that this worker has opened."""
        try:
            return not os.path.samestat(self._lock_status, os.stat(self._lock.name))
        except OSError:
            return True

    async def _watch(self) -> None:
        reported = ""
        while True:
            await clocks.sleep(LOCK_INTERVAL)
            if self._local is None:
                try:
                    if not self._has_yielded:
                        await self._try_member()
                except Exception as error:  # noqa: BLE001 - a start runs the user's classes.
                    self._remote.blocker = f"this worker can't start the member: {error}"
                    if str(error) != reported:
                        reported = str(error)
                        log.error("this worker can't take over the member, and will try again: %s", error)
                    await clocks.sleep(RESTART_PAUSE)
            elif self._local.refusal is not None:
                await self._release()
                await clocks.sleep(RESTART_PAUSE)
            elif self._gives_way(True):
                await self._release()
            elif not self.has_forks and self._holder().endswith(_YIELD):
                self._has_yielded = True
                await self._release()

    async def _try_member(self) -> bool:
        try:
            lock(self._lock)
        except BlockingIOError:
            return False
        if self._gives_way(False):  # Under the lock, since a server starts as soon as it has found it free.
            unlock(self._lock)
            return False
        try:
            self._lock.truncate(0)
            self._lock.write(b"%d %s\n" % (os.getpid(), self._code))
            self._local = await self._start_member(self._secret)
        except BaseException:
            await self._release()
            raise
        return True

    async def _release(self) -> None:
        self._local = None
        await self._stop_member()
        unlock(self._lock)

    def _holder(self) -> bytes:
        self._lock.seek(0)
        return self._lock.read()

    async def _replace_outdated_parent(self) -> None:
        """Take the member from a parent with other code.

        A reloader, such as Flask's, imports the program once, and then starts a child after each edit.
        """
        process, _, code = self._holder().partition(b"\n")[0].partition(b" ")
        if process not in [b"%d" % parent for parent in parent_ids()] or code in (self._code, b""):
            return  # A server has no code.
        self._lock.write(_YIELD)
        clock = asyncio.get_running_loop().time
        deadline = clock() + self._timeout
        while not await self._try_member() and self._holder().endswith(_YIELD) and clock() < deadline:
            await clocks.sleep(LOCK_INTERVAL)


def _secret(path: Path) -> bytes:
    """The secret of all workers. The first one creates it."""
    with open(open_checked(path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
        lock(file, wait=True)
        secret = file.read()
        if len(secret) != SECRET_BYTES or not any(secret):  # A power cut may leave zeros.
            secret = secrets.token_bytes(SECRET_BYTES)
            file.seek(0)
            file.truncate()
            file.write(secret)
        return secret
