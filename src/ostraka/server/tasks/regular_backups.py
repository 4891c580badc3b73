"""Regular backups to the directory `--backup-dir`. Each member with this flag saves backups of its own state.

A backup of the default keyspace is followed by one of each sharded keyspace, and one of each bucket. Those that failed,
or that a restart has prevented, are due whenever the member looks again.
"""

from __future__ import annotations

import logging
import time
from functools import partial
from typing import Final

import msgspec

from ostraka.backup.directory import RECORDS, BackupReport
from ostraka.database.mirror.actions import Phase, ReadMirror
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.server.process.config import ServerConfig
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.backup_process import BackupProcess
from ostraka.server.tasks.bucket_backup import BucketBackup
from ostraka.server.tasks.keyspace_backup import KeyspaceBackup
from ostraka.sharding.commands import Snapshot
from ostraka.storage.table.table import TABLE_DIRECTORY

MAX_RETRY_INTERVAL: Final[Duration] = 600 * SECOND
"""Maximum time before a failed backup is repeated. The usual time is a tenth of the interval."""
READ_RETRY_INTERVAL: Final[Duration] = 100 * MILLISECOND  # Time between two attempts to get a read index.
USUAL_MIRROR_LAG: Final[Duration] = 60 * SECOND  # A mirror with this lag is current, even for a shorter interval.

log = logging.getLogger("ostraka.server")


class RegularBackups:
    """Starts a process for each backup, and schedules the next one."""

    def __init__(self, member: Member, config: ServerConfig) -> None:
        table, settings = config.data_dir / TABLE_DIRECTORY, config.backups
        self._member: Final = member
        self._settings: Final = settings
        seconds = settings.interval / SECOND
        self._arguments: Final = (str(table), str(settings.directory), config.name, str(seconds), str(settings.keep))
        self._records: Final = config.data_dir / RECORDS
        self._confirming: Instant | None = None  # The deadline of the present wait for a read index.
        self._process: BackupProcess | BucketBackup | None = None
        self._output = b""
        self._keyspaces: list[str] = []  # The sharded keyspaces that still need a backup in this round.
        self._buckets: list[str] = []  # The buckets that still need a backup in this round.
        self._keyspace_interval = 0.0  # Seconds after which keyspaces and buckets need a new backup.
        self._pause: Duration = 0  # The time until the next round.

    def start(self) -> None:
        """Save a backup if one is due, and repeat this at each interval until the host stops."""
        host = self._member.host
        self._confirming = deadline = host.clock.now() + self._member.request_timeout

        def ask() -> None:
            if self._confirming == deadline and not host.stopped:
                self._member.group.read_index(answered)

        def answered(error: OstrakaError | None) -> None:
            if error is None:
                end("")
            else:  # An election may be under way.
                host.clock.call_at(host.clock.now() + READ_RETRY_INTERVAL, ask)

        def end(failure: str) -> None:
            if self._confirming == deadline and not host.stopped:
                self._confirming = None
                host.clock.call_soon(partial(host.attempt, partial(self._begin, failure)))

        ask()
        if self._confirming == deadline:
            host.clock.call_at(deadline, partial(end, "this member can't reach a majority, so its data may be stale"))

    def _begin(self, failure: str) -> None:
        """Begin a round, unless its backups could be worse than those that they would replace."""
        mirror = self._member.group.query(ReadMirror())
        lag = time.time_ns() - mirror.complete_at * MILLISECOND
        if self._member.fence.alarms:
            failure = "the alarm CORRUPT is active, so this member's data may be wrong or stale"
        elif mirror.phase is Phase.FOLLOWING and lag > max(self._settings.interval, USUAL_MIRROR_LAG):
            failure = failure or "this mirror lags behind its source: see `ostraka mirror status`"
        if failure:
            self._ended(f"{failure}; the earlier backups stay, and `ostraka snapshot save` saves the data as it is")
        else:
            self._member.host.flusher.flush(self._flushed)

    def _series(self, kind: str, number: int = 0) -> str:
        """The name of a record. A keyspace or bucket that is created again has another number."""
        return f"{self._member.host.identity.disk:x}-{kind}-{number}"

    def stop(self) -> None:
        """Abort a running backup. The next one deletes its incomplete file."""
        if self._process is not None:
            self._process.stop()

    def _flushed(self) -> None:
        self._output = b""
        self._process = BackupProcess(
            "directory", (*self._arguments, self._series("default")), self._received, self._ended
        )

    def _received(self, data: bytes) -> None:
        self._output += data

    def _ended(self, failure: str) -> None:
        self._process = None
        counts, interval = self._member.host.metrics, self._settings.interval
        if failure:
            counts.backups_failed += 1
            log.error("the regular backup failed: %s", failure)
            self._record("could not save a regular backup: its log has the reason", warning=True)
            pause = self._retry_pause()
        else:
            report = msgspec.json.decode(self._output, type=BackupReport)
            if report.saved:
                counts.backups_saved += 1
                self._record(f"has saved the backup {report.saved}, {report.size} bytes{_foreign(report)}")
            # After a backup of the default keyspace, the others are due in any case.
            self._keyspace_interval = interval / SECOND / (2 if report.saved else 1)
            if (keyspaces := self._member.keyspaces) is not None:
                self._keyspaces = [each.name for each in keyspaces.known() if keyspaces.get(each.name)]
            if (buckets := self._member.buckets) is not None:
                self._buckets = [each.name for each in buckets.known().buckets]
            counts.last_backup = time.time() - (interval / SECOND - report.next_seconds)
            pause = int(report.next_seconds * SECOND) + MILLISECOND
        self._pause = pause
        self._save_next_keyspace()

    def _save_next_keyspace(self) -> None:
        """Save a backup of the next sharded keyspace, or begin with the buckets."""
        host, keyspaces = self._member.host, self._member.keyspaces
        keyspace = None
        while keyspace is None and keyspaces is not None and self._keyspaces:
            keyspace = keyspaces.get(self._keyspaces.pop())  # None: it was deleted meanwhile.
        if keyspace is None:
            self._save_next_bucket()
            return

        def complete(snapshot: Snapshot | None, error: OstrakaError | None) -> None:
            if snapshot is None:
                self._keyspace_ended(str(error))
                return
            table, directory, member, _, keep = self._arguments
            ledger = keyspace.keyspace.ledger if keyspace.holds(snapshot) else 0
            start = BackupProcess if ledger else partial(KeyspaceBackup, keyspace, snapshot.timestamp)
            state = keyspace.keyspace.name, str(ledger), str(snapshot.timestamp)
            arguments = (
                table,
                directory,
                member,
                str(self._keyspace_interval),
                keep,
                self._series("keyspace", keyspace.keyspace.number),
                *state,
            )

            def flushed() -> None:
                self._output = b""
                self._process = start("directory", arguments, self._received, self._keyspace_ended)

            host.attempt(partial(host.flusher.flush, flushed))

        keyspace.run(keyspace.coordinator.complete_snapshot(), complete)

    def _keyspace_ended(self, failure: str) -> None:
        self._note("sharded keyspace", failure, self._output)
        self._save_next_keyspace()

    def _save_next_bucket(self) -> None:
        """Save a backup of the next bucket, or schedule the next round."""
        host, buckets = self._member.host, self._member.buckets
        bucket = None
        while bucket is None and buckets is not None and self._buckets:
            bucket = buckets.get(self._buckets.pop())  # None: it was deleted meanwhile.
        if bucket is None:
            host.clock.call_at(host.clock.now() + self._pause, self.start)
            return
        _, directory, member, _, keep = self._arguments
        record = self._records / self._series("bucket", bucket.number)
        arguments = directory, member, str(self._keyspace_interval), keep, str(record)
        self._process = BucketBackup(self._member, bucket, arguments, partial(self._bucket_ended, bucket.name))

    def _bucket_ended(self, name: str, failure: str, report: bytes) -> None:
        self._note(f"bucket {name}", failure, report)
        self._save_next_bucket()

    def _note(self, what: str, failure: str, report: bytes) -> None:
        """Log the result of a backup."""
        self._process = None
        if failure:
            self._member.host.metrics.backups_failed += 1
            log.error("the regular backup of the %s failed: %s", what, failure)
            self._record("could not save a regular backup: its log has the reason", warning=True)
            self._pause = min(self._pause, self._retry_pause())
        elif (done := msgspec.json.decode(report, type=BackupReport)).saved:
            self._record(f"has saved the backup {done.saved}{_foreign(done)}")

    def _record(self, text: str, warning: bool = False) -> None:
        timeline = self._member.host.timeline
        timeline.record("backup", f"{timeline.name(self._member.id)} {text}", warning)

    def _retry_pause(self) -> Duration:
        return min(self._settings.interval // 10, MAX_RETRY_INTERVAL)


def _foreign(report: BackupReport) -> str:
    """The end of the event of a saved backup."""
    return f"; it never deletes {report.foreign} similar files, which may have other data" if report.foreign else ""
