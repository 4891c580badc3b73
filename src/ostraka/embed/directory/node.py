"""The shared node of a process that knows only the path of the directory.

It reads the member's identity from the directory. It lacks the member's ports, keys and classes, so it runs only a
member that needs none, and only while no better informed process wants to: see `server.process.shared_directory`.

Evidence: tests/embed/test_connect.py, tests/cli/test_directories.py.
"""

from __future__ import annotations

import asyncio
import logging
import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Self, cast

from msgspec.structs import replace

from ostraka.buckets.background.handover import unfinished_deletions
from ostraka.client.waiting import waiting_findings
from ostraka.database.commands import COMMAND_VERSION, MarkTime, ReadStatus, encode
from ostraka.database.features import Feature
from ostraka.embed import blocking
from ostraka.embed.calling.calls import CallQueue
from ostraka.embed.node import OUTCOME_RECORD_FILE, VERSION_INTERVAL, Node
from ostraka.embed.options import converted
from ostraka.embed.workers import LOCK_INTERVAL
from ostraka.errors import ConfigurationError, OstrakaError, Unavailable
from ostraka.model.requests import Request
from ostraka.server.assembly.startup import ENDS_EXPIRED_LEASES
from ostraka.server.basics.config import DAY, Retention, ServerConfig, check
from ostraka.server.joining.adoption import has_etcd_data
from ostraka.server.joining.bootstrap import is_new
from ostraka.server.process.server import Server
from ostraka.server.process.shared_directory import PROGRAMS_LOCK, SERVER_LOCK, is_locked, other_files
from ostraka.server.tasks.disk_space import compaction_state
from ostraka.server.tasks.downtime import is_alone
from ostraka.storage.birth_record import read_birth
from ostraka.storage.disk import LOCK
from ostraka.storage.log.log_directory import DirectoryFiles, log_directory
from ostraka.text import escaping_logger
from ostraka.transport import clocks
from ostraka.transport.unix import connect_unix
from ostraka.transport.urls import UNIX

creation_log = escaping_logger("ostraka.created")
creation_log.setLevel(logging.WARNING)  # Also in a command, which hides the member's other warnings.


class DirectoryNode(Node):
    """The node of `ostraka.connect`, or of a command."""

    def __init__(
        self, directory: Path, is_command: bool = False, creates: bool = True, max_request_bytes: int | None = None
    ) -> None:
        """Raises ConfigurationError, Unavailable."""
        options: dict[str, Any] = {}
        if is_command:
            options["log_level"] = "error"  # Its findings would be about this process.
        if max_request_bytes is not None:
            options["max_request_bytes"] = max_request_bytes
        super().__init__(data_dir=directory, shared=True, retention=Retention.up_to(DAY), **options)
        self._is_command = is_command
        self._is_deputy = is_command  # True if the member's settings are those of another process.
        self._missing = ""  # The part of the member that only its own server or program has.
        self._check_directory(creates)

    def _check_directory(self, creates: bool) -> None:
        path = self.data_dir
        if os.path.lexists(path) and not os.path.isdir(path):
            raise ConfigurationError(f"{path} is not a directory: give a data directory, or unix://PATH for a socket")
        if has_etcd_data(path):
            raise ConfigurationError(f"{path} holds the data of an etcd: give the endpoints of its server")
        try:
            is_missing = is_new(self._config)
            others = other_files(path) if is_missing else []
        except NotADirectoryError:
            raise ConfigurationError(f"a part of {path} is not a directory: check the address") from None
        except OSError as error:
            raise ConfigurationError(f"{path} can't be read: {error.strerror}; run this as its owner") from None
        if is_missing and not creates:
            raise Unavailable(f"there is no database in {path}, and this command creates none: check the address")
        if others:
            raise ConfigurationError(
                f"{path} has no database, but other files, such as {min(others)!r}: check the address, or give a new "
                f"directory, such as {path / 'default.ostraka'}"
            )

    async def start(self) -> Self:
        """Start the member, or wait for the socket of the process that runs it."""
        await super().start()
        try:
            with suppress(TimeoutError):  # That process may be replaying a long log. Calls report it.
                async with asyncio.timeout(self._timeout):
                    await self._wait_for_socket()
            await self._wait_for_expiry()
        except BaseException:
            await self.close()
            raise
        return self

    async def _wait_for_socket(self) -> None:
        while not self._missing:
            with suppress(OSError):
                transport, _ = await connect_unix(asyncio.Protocol, self._socket.removeprefix(UNIX))
                transport.close()
                return
            await clocks.sleep(LOCK_INTERVAL)
        raise self._lacks(self._missing)

    async def _wait_for_expiry(self) -> None:
        """Wait while another process deletes the expired keys. That may take longer than the timeout of a call."""
        while self._server is None:
            if [finding.what for finding in await waiting_findings(self.client())] != [ENDS_EXPIRED_LEASES]:
                return
            await clocks.sleep(LOCK_INTERVAL)

    async def raise_limit(self, max_request_bytes: int) -> None:
        """Restart the member if it runs here with a lower limit. Raises ConfigurationError."""
        config = converted({"max_request_bytes": max_request_bytes})
        check(config)
        if config.max_request_bytes > self._config.max_request_bytes:
            self._config = replace(self._config, max_request_bytes=config.max_request_bytes)
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout):
                while self._has_outdated_limit():
                    await clocks.sleep(LOCK_INTERVAL)

    async def finish_removals(self) -> None:
        """Wait until compacted and deleted rows are gone, if the member runs here. Nobody else would remove them."""
        while (server := self._server) is not None and not server.outcome.done() and _is_removing(server):
            await clocks.sleep(LOCK_INTERVAL)

    def _has_outdated_limit(self) -> bool:
        return self._server is not None and self._server.config.max_request_bytes < self._config.max_request_bytes

    def _gives_way(self, runs_member: bool) -> bool:
        if runs_member and self._has_outdated_limit():
            return True
        has_server = is_locked(self.data_dir / SERVER_LOCK)
        self._is_deputy |= has_server
        if has_server or (not runs_member and is_locked(self.data_dir / LOCK)):
            self._missing = ""  # That process may change the members.
            return True
        # A waiting program may be unable to start the member. Then a command must find the reason by itself.
        return self._is_command and self._server is not None and is_locked(self.data_dir / PROGRAMS_LOCK, any_kind=True)

    async def _start_member(self, secret: bytes = b"") -> CallQueue:
        if self._missing:  # Opening the directory again would disturb an operator who repairs it.
            raise self._lacks(self._missing)
        creates = is_new(self._config)
        if not creates:
            self._config = self._stored_configuration()
        queue = await super()._start_member(secret)
        if creates:  # A relative address names another directory in each folder.
            creation_log.warning("created a new, empty database in %s", self.data_dir)
        assert self._server is not None, "it runs"
        # Later commands hold the version, so a short first run must not leave it low.
        group = self._server.group
        with suppress(TimeoutError):
            async with asyncio.timeout(0 if self._config.holds_version else self._timeout):
                while queue.refusal is None and group.query(ReadStatus()).cluster_version < COMMAND_VERSION:
                    await clocks.sleep(VERSION_INTERVAL)
        return queue

    async def _stop_member(self) -> None:
        try:
            if self._server is not None and not self._server.outcome.done():
                await _mark_times(self._server, self._timeout)
        finally:
            await super()._stop_member()

    def _stored_configuration(self) -> ServerConfig:
        config, birth = self._config, read_birth(DirectoryFiles(self.data_dir))
        if birth.machine:
            raise self._lacks("the other nodes of its cluster")
        if any(self.data_dir.glob("process-*")):
            raise self._lacks("its further processes")
        if birth.keys:
            raise self._lacks("its private key and the other members")
        if (self.data_dir / OUTCOME_RECORD_FILE).exists():
            raise self._lacks("the classes of its replicated objects")
        engine, _, quorum = birth.consensus.partition(":")
        return replace(
            config,
            name=birth.name,
            initial_cluster={birth.name: config.initial_advertise_peer_urls},
            token=birth.token,
            consensus=engine,
            settings=replace(config.settings, phase2_quorum=int(quorum or 0)),
            wal_dir=log_directory(self.data_dir),
            # The other process may keep more history, or have an earlier release, which must still open its data.
            retention=Retention.up_to(0 if self._is_deputy else DAY),
            holds_version=self._is_deputy,
        )

    def _check_server(self, server: Server) -> None:
        if not is_alone(server.group):
            server.close()
            raise self._lacks("the other nodes of its cluster")

    def _lacks(self, missing: str) -> Unavailable:
        self._missing = missing
        return Unavailable(
            f"the member in {self.data_dir} is not running, and needs {missing}: start its own server or program, or "
            "give the endpoints of running members"
        )


def _is_removing(server: Server) -> bool:
    member = server.member
    driver = member.buckets.driver
    return compaction_state(member)[1] or (driver is not None and bool(unfinished_deletions(driver.replica)))


async def _mark_times(server: Server, timeout: float) -> None:
    """Record the time of the last revisions. A script ends before the next regular mark of `tasks.time_marks`.

    Its writes would get the time of the next run, and `undo --to 1h` would also undo those of yesterday.
    """

    def answered(done: asyncio.Event, reply: bytes | None, error: OstrakaError | None) -> None:
        done.set()

    with suppress(TimeoutError, OstrakaError):
        async with asyncio.timeout(timeout):
            for keyspace in list(server.member.served.all()) if server.group.supports(Feature.TIME_MARKS) else ():
                history, done = keyspace.history(), asyncio.Event()
                if history is not None and history.led is not None and history.revision > 1:
                    mark = MarkTime(history.revision, server.platform.wall_clock())
                    history.led.propose(Request(encode(mark)), partial(answered, done))
                    await done.wait()


class BlockingDirectoryNode(blocking.Node):
    """A `DirectoryNode` in the background thread."""

    _wrapped_class = DirectoryNode

    def raise_limit(self, max_request_bytes: int) -> None:
        """See `DirectoryNode.raise_limit`."""
        self._running().wait(cast(DirectoryNode, self._wrapped).raise_limit(max_request_bytes))

    def finish_removals(self) -> None:
        """See `DirectoryNode.finish_removals`."""
        self._running().wait(cast(DirectoryNode, self._wrapped).finish_removals())

    @property
    def is_lost(self) -> bool:
        return self._wrapped._is_lost()

    @property
    def endpoints(self) -> list[str]:
        return self._wrapped.client()._calls.endpoints.names
