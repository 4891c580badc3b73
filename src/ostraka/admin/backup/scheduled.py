"""The process that a member starts for each scheduled backup. It runs the ordinary save, and deletes old backups.

A slow or full backup disk therefore delays no request. Its output has the texts for events. The same program runs
the ordinary restore for `--auto-restore`.
"""

from __future__ import annotations

import errno
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from ostraka.admin.backup.lost_cluster import restore_lost
from ostraka.admin.backup.scheduled_saves import IncrementalSave, ScheduledSave
from ostraka.admin.reporter import Reporter, repeated
from ostraka.backup.chains.checks import ChainChecks
from ostraka.backup.chains.spool import Spool
from ostraka.backup.chains.writer import ChainWriter, WriterMemory, bases_of
from ostraka.backup.complete.links import Chains, chain_of
from ostraka.backup.complete.locations import Directory, Location, location_of
from ostraka.backup.complete.lost import own_backups
from ostraka.backup.complete.manifest import NEWEST_FORMAT, SECOND_FORMAT, Manifest, SavedMembers, ScheduleState
from ostraka.backup.complete.names import COMPLETE, INCOMPLETE, UNFINISHED, backup_name, backup_of, files_by_backup
from ostraka.backup.complete.schedule import (
    PROGRESS_INTERVAL,
    BackupJob,
    BackupRecord,
    SaverCache,
    SaverOutput,
    read_record,
)
from ostraka.backup.complete.series_time import next_schedule_state
from ostraka.backup.complete.survey import Survey, survey_of
from ostraka.backup.keeping.retention import Retention
from ostraka.backup.keeping.rules import Rule
from ostraka.backup.keeping.space import BackupSpace, reports_same_space
from ostraka.backup.pages import received_pages
from ostraka.client import Client
from ostraka.database.commands import Series
from ostraka.errors import NotExecuted, OstrakaError, Refused
from ostraka.model.paths import is_url
from ostraka.system.processes import wait_for_end_of_input
from ostraka.system.resources import lower_priority

MAX_NAME_DELAY: Final = 60  # Seconds by which a name may be later than its backup, if the earlier ones are taken.


class _Report(Reporter):
    """Collects the warnings for the backup's event, and reports the progress of a long one."""

    def __init__(self) -> None:
        self.warnings: Final[list[str]] = []
        self._step = "reading the location of backups"
        self._amount = ""
        self._steps = 0  # See `SaverOutput`. `say` is no step, since it also reports waits.
        self._lock: Final = threading.Lock()

    def say(self, text: str) -> None:
        self._step = text
        self._amount = ""

    def progress(self, title: str, total: int, unit: Literal["bytes", "keys"]) -> Callable[[int], None]:
        done = 0

        def advance(amount: int) -> None:
            nonlocal done
            with self._lock:
                done += amount
                self._steps += 1
                of_total = f" of {total:,}" if total else ""
                self._amount = f": {title} {done:,}{of_total} {unit}"

        return advance

    def print_progress(self, seconds: int) -> None:
        _print(SaverOutput(f"has worked on a backup for {seconds} s; {self._step}{self._amount}", self._steps))

    def warn(self, text: str) -> None:
        self.warnings.append(text)


def save_scheduled(job: BackupJob, cache: SaverCache | None = None, report: _Report | None = None) -> str:
    """Save a scheduled backup, and return its description. Raises OstrakaError or OSError, also if it is incomplete."""
    location, path = location_of(job.location), Path(job.record)
    record = _record_of(job, location)
    report = report or _Report()
    disk = path.name.encode()
    cache = cache or SaverCache()
    stamps = location.stamps()
    survey = survey_of(location, set(stamps), Survey(set(), cache.manifests, {}))
    series = job.series or Series(earlier=tuple(survey.without_series(record.own, job.heard)))
    if record.unrestored or not (series.newest or series.earlier or series.parent):
        record.unrestored = _unrestored(job, survey)
    if series.is_private:
        record.series = series
        record.write(path)
    name, retention = _begin(location, series, survey, job, msgspec.json.encode(series) if job.series else disk)
    coverage = retention.coverage(record.seen)  # Before this save deletes any backup for space.
    record.seen = coverage.seen()
    schedule_state = coverage.with_losses(
        next_schedule_state(list(retention.own().values()), int(job.time), job.period)
    )
    writer = _chain_writer(location, name, job, schedule_state, survey, stamps, cache)
    try:
        if any(name.endswith(UNFINISHED) for name in survey.names):
            with suppress(OSError):  # The store may forbid deletions.
                retention.delete_unfinished(disk, is_running=True)
        if job.series is None:
            record.own = [*series.earlier, name]
            record.write(path)  # Before the manifest, or a crash would leave a backup that nobody deletes.
        with Client([job.endpoint], timeout=job.call_timeout, token=job.token) as client:
            arguments = client, location, name, retention, job.member_space, report
            save = IncrementalSave(*arguments, writer) if writer else ScheduledSave(*arguments)
            manifest = save.run()
        manifest.is_empty = save.is_empty
        manifest.upkeep = replace(schedule_state, rows=writer.rows_of(manifest.parts) if writer else "")
        stamps = location.stamps()
        _require_files(location, name, manifest, set(stamps))
        _store_manifest(location, name, manifest, series, job)
    finally:
        with suppress(OSError):
            retention.delete_unfinished(disk, is_running=False)
    # Storing the manifest may have hung, too. A listing without the manifest is too old to tell.
    if _manifest_file(name, manifest) in retention.found.names:
        _require_files(location, name, manifest, retention.found.names)
    record.shares_disk = isinstance(location, Directory) and _is_lost_with_data(location.path, job)
    notes = [f"{name} in {job.location}, {manifest.added} bytes", *report.warnings]
    if series.id:
        notes.append(f"its series is {series.id}")
    notes += _delete_old(retention, job, record)
    record.damage = ""
    if writer:
        notes += writer.notes
        memory = writer.memory()
        writer.spool.keep_only(memory.spooled)
        cache.memory = msgspec.msgpack.encode(memory)
        record.damage = _damage(ChainChecks(location, stamps, memory.files), retention, stamps)
    _remember(record, name, manifest, job)
    if manifest.missing:
        raise NotExecuted(f"{name}{INCOMPLETE} is saved, but {manifest.failures}")
    return "; ".join(notes)


def _is_lost_with_data(directory: Path, job: BackupJob) -> bool:
    """True if a directory is on the member's disk. Quotas give one file system several free spaces."""
    is_same_file_system = directory.stat().st_dev == Path(job.record).parent.stat().st_dev
    return is_same_file_system or reports_same_space(directory, job.member_space)


def _chain_writer(
    location: Location,
    name: str,
    job: BackupJob,
    schedule_state: ScheduleState,
    survey: Survey,
    stamps: dict[str, str],
    cache: SaverCache,
) -> ChainWriter | None:
    if not job.is_incremental or job.series is None:
        return None
    memory = msgspec.msgpack.decode(cache.memory, type=WriterMemory) if cache.memory else WriterMemory()
    bases = bases_of(job.series, survey.manifests)
    spool = Spool(Path(job.record).with_name("spool"), memory.spooled)
    return ChainWriter(location, stamps, name, schedule_state, bases, memory, spool)


def _damage(checks: ChainChecks, retention: Retention, stamps: dict[str, str]) -> str:
    """The value for `BackupRecord.damage`."""
    kept = [backup for name, backup in retention.own().items() if name in stamps]
    problems = checks.known_problems(part for backup in kept for part in backup.parts if part.chain)
    broken = [backup for backup in kept if any(part.file in problems for part in backup.parts)]
    if not broken:
        return ""
    last = max(broken, key=lambda backup: backup.past.number)
    reason = next(problems[part.file] for part in last.parts if part.file in problems)
    return f"{reason}, so {len(broken)} of the backups up to {last.name} can't be restored"


def _begin(location: Location, series: Series, survey: Survey, job: BackupJob, marker: bytes) -> tuple[str, Retention]:
    """Reserve the name of a new backup, and prepare its deletions."""

    def retention_of(name: str) -> Retention:
        return Retention(location, series, name, survey, Rule(job.keep, job.period), job.midnights)

    try:
        name = _reserve_name(location, survey, job, marker)
    except OSError as error:
        if error.errno == errno.ENOSPC and isinstance(location, Directory):
            # Not even the marker fits. Without a deletion, no retry would get any further.
            retention = retention_of(backup_name(job.member, datetime.fromtimestamp(job.time, UTC)))
            checks = ChainChecks(location, location.stamps(), {})
            BackupSpace(location.path, job.member_space, retention, checks.is_restorable).require(0)
        raise
    return name, retention_of(name)


def _reserve_name(location: Location, survey: Survey, job: BackupJob, marker: bytes) -> str:
    """Create the file `UNFINISHED` of a new backup. Another cluster may have a member with the same name."""
    taken = files_by_backup(survey.names)
    for delay in range(MAX_NAME_DELAY):
        name = backup_name(job.member, datetime.fromtimestamp(job.time, UTC) + timedelta(seconds=delay))
        if name in taken:
            continue
        with suppress(FileExistsError):
            location.create(name + UNFINISHED, marker)
            if {name + COMPLETE, name + INCOMPLETE}.isdisjoint(location.names(name)):  # A save may have come between.
                return name
    raise Refused(f"{job.location} has a backup {name} already: give each cluster its own --backup-dir")


def _record_of(job: BackupJob, location: Location) -> BackupRecord:
    real_path = os.path.realpath(location.path) if isinstance(location, Directory) else ""
    record = read_record(Path(job.record), job.location, real_path)
    record.real_path = real_path
    return record


def _require_files(location: Location, name: str, manifest: Manifest, names: set[str]) -> None:
    chains = Chains(names)
    if any(chains.gap(part.file) if part.chain else part.file not in names for part in manifest.parts):
        if _manifest_file(name, manifest) in names:
            location.delete(_manifest_file(name, manifest))
        for part in manifest.parts:
            if not part.chain or part.chain.added:
                location.delete(part.file)
        raise NotExecuted(f"files of {name} were deleted during its save, as by a member that has taken over")


def _store_manifest(location: Location, name: str, manifest: Manifest, series: Series, job: BackupJob) -> None:
    if series.id:
        manifest.ostraka_backup = NEWEST_FORMAT
        manifest.series = series
    else:
        manifest.ostraka_backup = SECOND_FORMAT
        manifest.earlier = list(series.earlier)
    if job.flags is not None:
        manifest.members = SavedMembers(job.flags.token, job.flags.peer_urls)
    if manifest.is_incremental:
        manifest.name = name
    location.create(_manifest_file(name, manifest), manifest.encode())


def _manifest_file(name: str, manifest: Manifest) -> str:
    return name + (INCOMPLETE if manifest.missing else COMPLETE)


def _remember(record: BackupRecord, name: str, manifest: Manifest, job: BackupJob) -> None:
    if job.series is None:
        record.newest = name
    record.revisions = {part.name: part.chain.revision for part in manifest.parts if part.chain and part.chain.revision}
    if not manifest.missing:
        record.saved_at = job.time
        if job.series is not None:
            record.series = replace(job.series, newest=name)
    record.write(Path(job.record))


def _delete_old(retention: Retention, job: BackupJob, record: BackupRecord) -> list[str]:
    """Delete old backups after a save, and put the findings into the record. Returns notes for its event."""
    notes = []
    record.undeleted = ""
    try:
        retention.delete_old(job.is_settled)
    except OSError as error:
        record.undeleted = str(error)
        notes.append(f"old backups stay: {error}")
    coverage = retention.coverage(record.seen)
    record.seen = coverage.seen()
    record.shortfall = coverage.shortfall()
    if change := retention.pending_change():
        notes.append(change)
    survey = retention.found
    if survey.unreadable:
        notes.append(f"{len(survey.unreadable)} backups stay, since their manifests can't be read")
    if retention.evicted:
        notes.append(f"for lack of space, it has deleted {retention.evicted} backups that its settings would keep")
    own = {backup_of(name): backup for name, backup in retention.own().items()}
    chains = {chain_of(part.file) for backup in own.values() for part in backup.parts if part.chain}
    others = [name for backup, files in files_by_backup(survey.names).items() if backup not in own for name in files]
    if foreign := sum(chain_of(name) not in chains for name in others):
        notes.append(f"it never deletes {foreign} similar files, which may have other data")
    return notes


def _unrestored(job: BackupJob, survey: Survey) -> str:
    """The value for `BackupRecord.unrestored`."""
    if job.flags is None or not job.founded_at:
        return ""
    lost = reversed(own_backups(survey, job.flags).manifests.items())
    return next(
        (name for name, backup in lost if name in survey.unretired and backup.ended.timestamp() < job.founded_at), ""
    )


def _print(output: SaverOutput) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(output) + b"\n")
    sys.stdout.buffer.flush()


def _end_with_member() -> None:
    """End the process with the member, even if a location hangs."""
    wait_for_end_of_input()
    os._exit(1)


def _run(job: BackupJob, cache: SaverCache) -> None:
    """Run the job, and print its result. Raises OstrakaError or OSError."""
    description = ""
    if not job.restores:
        lower_priority()
    try:
        if is_url(job.location):  # With a fixed name, the files of killed processes don't add up.
            tempfile.tempdir = f"{tempfile.gettempdir()}/ostraka-backup-{Path(job.record).name}"
            shutil.rmtree(tempfile.tempdir, ignore_errors=True)
            os.mkdir(tempfile.tempdir, 0o700)
        report = _Report()
        with repeated(PROGRESS_INTERVAL, report.print_progress):
            if job.restores:
                description = "; ".join([restore_lost(job, report), *report.warnings])
            else:
                description = save_scheduled(job, cache, report)
    finally:
        _print(SaverOutput(description=description, memory=cache.memory))


def main() -> int:
    """Run the job in the standard input."""
    try:
        page = next(received_pages(sys.stdin.buffer, sys.stdout.buffer, "job"))
        threading.Thread(target=_end_with_member, daemon=True).start()
        _run(*msgspec.msgpack.decode(page, type=tuple[BackupJob, SaverCache]))
    except (OstrakaError, OSError) as error:
        sys.stderr.write(str(error))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
