"""Regular backups to the directory `--backup-dir`. Each member with this flag saves backups of its own state.

A backup of the default keyspace is followed by one of each sharded keyspace, and one of each bucket. Those that failed,
or that a restart has prevented, are due whenever the member looks again.
"""

from __future__ import annotations

import time
from functools import partial
from typing import Final

import msgspec

from ostraka.backup.directory import RECORDS, BackupReport
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.server.process.config import ServerConfig
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.backup_process import BackupProcess
from ostraka.server.tasks.backup_schedule import BackupEnded, record_event, report_failure
from ostraka.server.tasks.bucket_backup import BucketBackup
from ostraka.server.tasks.keyspace_backup import KeyspaceBackup
from ostraka.sharding.commands import Snapshot
from ostraka.storage.table.table import TABLE_DIRECTORY


class RegularBackups:
    """Starts a process for each backup. `BackupSchedule` begins the rounds."""

    def __init__(self, member: Member, config: ServerConfig) -> None:
        table, settings = config.data_dir / TABLE_DIRECTORY, config.backups
        self._member: Final = member
        self._settings: Final = settings
        seconds = settings.interval / SECOND
        self._arguments: Final = (str(table), str(settings.directory), config.name, str(seconds), str(settings.keep))
        self._records: Final = config.data_dir / RECORDS
        self._done: BackupEnded
        self._has_failed = False  # True if a backup of this round has failed.
        self._process: BackupProcess | BucketBackup | None = None
        self._output = b""
        self._keyspaces: list[str] = []  # The sharded keyspaces that still need a backup in this round.
        self._buckets: list[str] = []  # The buckets that still need a backup in this round.
        self._keyspace_interval = 0.0  # Seconds after which keyspaces and buckets need a new backup.
        self._pause: Duration = 0  # The time until the next round.

    def save(self, done: BackupEnded) -> None:
        """Begin a round, which saves the backups that are due."""
        self._done, self._pause, self._has_failed = done, self._settings.interval, False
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
            self._fail("the regular backup", failure)
        else:
            report = msgspec.json.decode(self._output, type=BackupReport)
            if report.saved:
                counts.backups_saved += 1
                record_event(
                    self._member, f"has saved the backup {report.saved}, {report.size} bytes{_foreign(report)}"
                )
            # After a backup of the default keyspace, the others are due in any case.
            self._keyspace_interval = interval / SECOND / (2 if report.saved else 1)
            self._keyspaces = [
                each.name for each in self._member.keyspaces.known() if self._member.keyspaces.get(each.name)
            ]
            self._buckets = [each.name for each in self._member.buckets.known().buckets]
            counts.last_backup = time.time() - (interval / SECOND - report.next_seconds)
            self._pause = int(report.next_seconds * SECOND) + MILLISECOND
        self._save_next_keyspace()

    def _save_next_keyspace(self) -> None:
        """Save a backup of the next sharded keyspace, or begin with the buckets."""
        host, keyspaces = self._member.host, self._member.keyspaces
        keyspace = None
        while keyspace is None and self._keyspaces:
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
        """Save a backup of the next bucket, or end the round."""
        buckets = self._member.buckets
        bucket = None
        while bucket is None and self._buckets:
            bucket = buckets.get(self._buckets.pop())  # None: it was deleted meanwhile.
        if bucket is None:
            self._done(self._pause, self._has_failed)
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
            self._fail(f"the regular backup of the {what}", failure)
        elif (done := msgspec.json.decode(report, type=BackupReport)).saved:
            record_event(self._member, f"has saved the backup {done.saved}{_foreign(done)}")

    def _fail(self, what: str, failure: str) -> None:
        self._has_failed = True
        report_failure(self._member, what, failure)


def _foreign(report: BackupReport) -> str:
    """The end of the event of a saved backup."""
    return f"; it never deletes {report.foreign} similar files, which may have other data" if report.foreign else ""
