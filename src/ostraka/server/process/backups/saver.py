"""Runs each scheduled backup in a new process of `admin.backup.scheduled`, which is a client of this member.

It has no certificate or password. For the time of a job, it gets a socket that only the member's user can reach, and a
token for `root`.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.backup.chains.checks import CheckedFile
from ostraka.backup.chains.writer import WriterMemory
from ostraka.backup.complete.schedule import (
    CALL_TIMEOUT,
    BackupJob,
    BackupRecord,
    ClusterFlags,
    MemberSpace,
    SaverCache,
    SaverOutput,
    read_record,
)
from ostraka.backup.complete.series import Writer
from ostraka.backup.complete.survey import Survey
from ostraka.database.commands import Series
from ostraka.database.mirror.actions import ReadChoice, ReadMirror
from ostraka.errors import NotExecuted
from ostraka.model.ids import SECOND
from ostraka.model.timeouts import extra_election_time
from ostraka.server.basics.config import ServerConfig
from ostraka.server.connections.detector import ProtocolDetector
from ostraka.server.connections.listener import Listener
from ostraka.server.connections.sockets import bind_until_closed
from ostraka.server.joining import backup_search
from ostraka.server.monitoring.needed_space import needed_space
from ostraka.server.process.backups.saver_process import SaverProcess
from ostraka.server.process.backups.surveys import Surveyor
from ostraka.server.services.cluster.service import known_members
from ostraka.storage.birth_record import FILE as BIRTH_FILE
from ostraka.storage.birth_record import Birth
from ostraka.system.files import free_bytes
from ostraka.system.loops import serve_socket
from ostraka.system.sockets import HAS_UNIX_SOCKETS
from ostraka.system.users import make_private_directory
from ostraka.transport.unix import short_path
from ostraka.transport.urls import BACKUP_SOCKET, UNIX

FOLDER: Final = "saved-backups"  # In the data directory.
SAVE_TIMEOUT: Final = 12 * 3600  # Seconds. A mount that hangs must not keep this member from trying again.


class ScheduledBackups:
    """Runs the jobs of scheduled backups. Implements `BackupSaver` and `Restorer`."""

    def __init__(self, listener: Listener, config: ServerConfig, birth: Birth) -> None:
        began_empty = birth.voters and not birth.index
        self._bootstrapped_at: Final = (config.data_dir / BIRTH_FILE).stat().st_mtime if began_empty else 0
        self._listener: Final = listener
        self._config: Final = config
        self._location: Final = str(config.backups.directory)
        self._record: Final = config.data_dir.absolute() / FOLDER / f"{listener.member.host.identity.disk:x}"
        self._task: asyncio.Task[None] | None = None
        self._opened: Final = ExitStack()
        self._surveyor: Final = Surveyor(self._location, listener.loop)
        self._inode: Final = (config.data_dir / BIRTH_FILE).stat().st_ino
        self._memory = b""  # See `SaverCache`.
        self._process: SaverProcess | None = None  # That of the last job.
        self._is_stopped = False
        self._steps = 0  # See `SaverOutput`.

    def record(self) -> BackupRecord:
        return read_record(self._record, self._location)

    def writer(self) -> Writer:
        backups = self._config.backups
        return Writer(
            secrets.token_hex(8), self._listener.member.id, self._inode, backups.keep, backups.interval // SECOND
        )

    def survey(self, done: Callable[[Survey | NotExecuted], None]) -> None:
        self._surveyor.survey(done)

    def save(
        self,
        time: float,
        heard: list[str],
        series: Series | None,
        is_settled: bool,
        midnights: int,
        done: Callable[[str, str], None],
    ) -> None:
        settings = self._config.backups.in_effect(series is not None)
        space = self.space(needed_space(self._listener.member, after_rewrite=True))
        job = replace(self._job(time, heard), series=series, is_settled=is_settled, member_space=space)
        job = replace(job, keep=settings.keep, is_incremental=settings.is_incremental, period=settings.period // SECOND)
        job = replace(job, midnights=midnights)
        self._task = self._listener.loop.create_task(self._run(job, done))

    def steps(self) -> int:
        return self._steps

    def abort(self, reason: str) -> None:
        if self._process is not None:
            self._process.abort(reason)

    def space(self, needed: int) -> MemberSpace:
        """`needed`: the free bytes beyond the margin that puts need."""
        member, config = self._listener.member, self._config
        for_merges = max(free_bytes(config.data_dir) - member.host.store_free(), 0)
        margin = member.space.free_for_puts + for_merges
        return MemberSpace(
            tuple([str(directory.absolute()) for directory in config.directories]), margin, margin + needed
        )

    def checked_files(self) -> dict[str, CheckedFile]:
        """The links that this member's saves have checked."""
        return msgspec.msgpack.decode(self._memory, type=WriterMemory).files if self._memory else {}

    def restore(self, is_ordered: bool, done: Callable[[str, str], None]) -> None:
        self._task = self._listener.loop.create_task(
            self._run(replace(self._job(0, []), restores=True, is_ordered=is_ordered), done)
        )

    def end_bootstrap(self) -> None:
        with suppress(OSError):  # The next start comes to the same result.
            backup_search.end(self._config)

    def _job(self, time: float, heard: list[str]) -> BackupJob:
        """A job without its endpoint and token."""
        config, member = self._config, self._listener.member
        voters = [url for info in known_members(member) or () if not info.learner for url in info.peer_urls[:1]]
        flags = ClusterFlags(f"{member.cluster_id:x}", config.token, voters)
        is_decided = member.group.query(ReadMirror()).epoch or member.group.query(ReadChoice()).choice
        founded_at = 0 if is_decided else self._bootstrapped_at
        own = config.name, str(self._record)
        timeout = CALL_TIMEOUT + extra_election_time(config.settings) / SECOND
        return BackupJob(
            self._location, config.backups.keep, *own, time, heard, "", "", flags, founded_at, call_timeout=timeout
        )

    def stop(self) -> None:
        """Abort a running job, and begin no other. The next backup deletes its files."""
        self._is_stopped = True
        self._opened.close()
        self._listener.member.access.backup_token = ""
        if self._task is not None:
            self._task.cancel()

    async def _run(self, job: BackupJob, done: Callable[[str, str], None]) -> None:
        if self._is_stopped:
            return
        access = self._listener.member.access
        description = ""
        self._steps = 0
        access.backup_token = token = secrets.token_hex()
        try:
            with self._opened:
                job = replace(job, endpoint=await self._listen(), token=token)
                cache = SaverCache(self._surveyor.manifests(), self._memory)
                self._process = SaverProcess(job, cache, self._take_output)
                self._opened.callback(self._process.stop)
                failure, description = await asyncio.wait_for(self._process.result(), SAVE_TIMEOUT)
        except (OSError, UnicodeError) as error:
            failure = str(error) or f"it has not ended within {SAVE_TIMEOUT // 3600} hours"
        access.backup_token = ""
        done(failure, description)

    def _take_output(self, output: SaverOutput) -> None:
        self._memory = output.memory or self._memory
        if output.progress:
            self._steps = output.steps
            timeline = self._listener.member.host.timeline
            timeline.record("backup", f"{timeline.name(self._listener.member.id)} {output.progress}")

    async def _listen(self) -> str:
        make_private_directory(self._record.parent)
        path, listener = self._record.with_name(BACKUP_SOCKET), self._listener
        detector = partial(ProtocolDetector, listener, False)
        server: asyncio.AbstractServer
        if HAS_UNIX_SOCKETS:
            address = short_path(path, self._opened)
            self._opened.callback(path.unlink, missing_ok=True)
            server = await listener.loop.create_unix_server(detector, address)
        else:
            server = await serve_socket(listener.loop, detector, bind_until_closed(self._opened, f"{UNIX}{path}", 0))
        self._opened.callback(server.close)
        return f"{UNIX}{path}"
