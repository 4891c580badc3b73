"""The documents that a member's schedule and the process of a scheduled backup exchange."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import msgspec

from ostraka.backup.complete.manifest import Manifest
from ostraka.database.commands import Series
from ostraka.model.paths import is_url, parse_s3_url
from ostraka.system.whole_files import WholeFile

CALL_TIMEOUT: Final = 15.0  # Seconds for a call of the process to its member. It must outlast an election.
PROGRESS_INTERVAL = 30.0  # Seconds between two reports of a long save or restore.
LACKS_SPACE: Final = re.compile(r"lacks (\d+) MiB for the backup")  # In the error of a save, or of one of its parts.


class ClusterFlags(msgspec.Struct, frozen=True):
    """The names of a cluster that outlast its data."""

    cluster: str  # The hexadecimal id.
    token: str
    peer_urls: list[str]  # One of each voter.


class MemberSpace(msgspec.Struct, frozen=True):
    """The free bytes that a member needs on its own disks: see `server.monitoring.needed_space`."""

    directories: tuple[str, ...] = ()  # Of its data and its log.
    margin: int = 0  # With less free space, it could refuse writes.
    needed: int = 0  # With less, it could soon compact early, or lack the space for a snapshot.


class BackupJob(msgspec.Struct, frozen=True):
    """The order to save one backup, or to restore one."""

    location: str
    keep: int
    member: str  # The member's name.
    record: str  # The path of its `BackupRecord`. The file's name is the id of its data directory.
    time: float  # Seconds since 1970.
    heard: list[str]  # Without a series: the newest backup of each other member.
    endpoint: str
    token: str
    flags: ClusterFlags | None = None
    founded_at: float = 0  # The time when this cluster began empty. 0: unknown, or a restore or mirror has filled it.
    restores: bool = False
    series: Series | None = None  # The record of this save. None: the cluster is not upgraded.
    is_settled: bool = True  # See `Retention.delete_old`.
    is_ordered: bool = False  # True if an operator has asked for that restore.
    is_incremental: bool = False  # It needs a series.
    period: int = 0  # Seconds. Unless it is 0, it replaces `keep`.
    member_space: MemberSpace = MemberSpace()
    call_timeout: float = CALL_TIMEOUT  # Seconds. More with a long election timeout.
    midnights: int = 0  # Since the newest backup. For each, the save may replace a daily backup if it lacks space.


class SaverCache(msgspec.Struct):
    """The input that comes with the job, by which the process need not read a day's files again."""

    manifests: dict[str, Manifest] = {}  # By their files.
    memory: bytes = b""  # A `WriterMemory` in msgpack. A save replaces it.


class SaverOutput(msgspec.Struct, omit_defaults=True):
    """A line of JSON from the process."""

    progress: str = ""
    steps: int = 0  # With `progress`: a count that grows only while the job gets work done.
    description: str = ""  # For the event at the end of a job. Only a job that has succeeded has one.
    memory: bytes = b""  # For the next `SaverCache`.


class SeenBackups(msgspec.Struct, frozen=True):
    """The complete backups that a series had at a member's last save, or should have had. See `Coverage`."""

    series: str
    keep: int  # The settings at that time, as in `Rule`.
    period: int
    times: dict[str, int]  # The series time of each, by its manifest.


class BackupRecord(msgspec.Struct):
    """A member's memory of scheduled backups, in its data directory."""

    location: str
    own: list[str] = []  # The names of this cluster's backups from before its series.
    newest: str = ""  # The last of those that this member has saved.
    saved_at: float = 0.0  # The time of its last complete backup.
    shares_disk: bool = False  # True if it has saved the last one to the disk of its data.
    unrestored: str = ""  # The newest backup of a lost cluster, in whose place this one has begun empty.
    series: Series = Series()  # After its last save. With PBFT, this is the only copy.
    revisions: dict[str, int] = {}  # Of each keyspace in its last backup, if that was incremental.
    damage: str = ""  # The broken chains that this backup has found, as a text for users.
    undeleted: str = ""  # The error that has kept it from deleting old backups.
    shortfall: str = ""  # See `Coverage.shortfall`.
    seen: SeenBackups | None = None
    real_path: str = ""  # The location without symbolic links, if it is a directory.

    def write(self, path: Path) -> None:
        with WholeFile(path) as new:
            new.file.write(msgspec.json.encode(self))
            new.finish()


def read_record(path: Path, location: str, real_path: str = "") -> BackupRecord:
    """Read a member's record. If it is damaged, the member forgets its backups, which then stay.

    Only the process of a save gives `real_path`. The member must not wait for a mount that hangs.
    """
    try:
        record = msgspec.json.decode(path.read_bytes(), type=BackupRecord)
    except (OSError, ValueError):
        return BackupRecord(location)
    if _normalized(record.location) == _normalized(location) or (real_path and record.real_path == real_path):
        record.location = location
        return record
    return BackupRecord(location, record.own, series=record.series)


def _normalized(location: str) -> tuple[str, str] | Path | None:
    return parse_s3_url(location, "--backup-dir") if is_url(location) else Path(location).absolute()
