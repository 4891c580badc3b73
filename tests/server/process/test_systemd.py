"""systemd learns when a server is ready, that it still runs, and when it stops."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from ostraka.errors import StorageError
from ostraka.server.process.systemd import SystemdNotifier
from tests.server.ports import TEST_TIMEOUT
from tests.server.running import Run, configuration

pytestmark = pytest.mark.real("systemd's socket for datagrams")


@pytest.fixture
def systemd(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[socket.socket]:
    """The socket on which systemd would listen."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
        listener.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        yield listener


async def messages_until(listener: socket.socket, last: str) -> list[str]:
    """All messages up to this one."""
    messages: list[str] = []
    async with asyncio.timeout(TEST_TIMEOUT):
        while last not in messages:
            messages.append((await asyncio.get_running_loop().sock_recv(listener, 100)).decode())
    return messages


@pytest.mark.parametrize("process", ["", "own", "1"])
async def test_systemd_learns_when_the_server_is_ready_runs_and_stops(
    systemd: socket.socket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, process: str
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "2000")
    monkeypatch.setenv("WATCHDOG_PID", str(os.getpid()) if process == "own" else process)
    async with Run(configuration(tmp_path)):
        messages = await messages_until(systemd, "READY=1")
        if process != "1":
            await messages_until(systemd, "WATCHDOG=1")  # systemd gets this message again and again.
    messages += await messages_until(systemd, "STOPPING=1")
    assert ("WATCHDOG=1" in messages) == (process != "1"), "the watchdog of process 1 is not for this server"


async def test_systemd_is_not_told_of_a_stop_before_the_restart_after_a_full_disk(
    systemd: socket.socket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with Run(configuration(tmp_path)) as run:
        await messages_until(systemd, "READY=1")
        run.server.host.fail(StorageError(os.strerror(errno.ENOSPC)))
    monkeypatch.setenv("WATCHDOG_USEC", "2000")
    SystemdNotifier().sleep(1)  # The process waits in this way until the disk has space.
    assert await messages_until(systemd, "WATCHDOG=1") == ["WATCHDOG=1"]


async def test_a_server_works_although_systemd_does_not_listen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "nobody"))
    async with Run(configuration(tmp_path)) as run:
        await run.published()
