"""Incremental backups of a database and a sharded keyspace in memory. Only the calls to a member are replaced."""

from contextlib import closing, contextmanager, nullcontext
from datetime import timedelta
from io import BytesIO

from msgspec.structs import replace

from ostraka.admin import Catalog
from ostraka.admin.backup import saving, scheduled, scheduled_saves
from ostraka.admin.backup.scheduled_saves import IncrementalSave
from ostraka.admin.reporter import LOG
from ostraka.backup.chains.stream import decode_header, decode_page, read_frames
from ostraka.backup.complete.locations import location_of
from ostraka.backup.complete.manifest import Manifest, Origin, Part
from ostraka.backup.complete.moment import KeyspaceMoment
from ostraka.backup.complete.schedule import BackupJob, MemberSpace, SaverCache, read_record
from ostraka.backup.complete.series import Writer, next_save
from ostraka.backup.complete.survey import survey
from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.keeping import space
from ostraka.backup.saving.export import changes_since, state_at
from ostraka.backup.saving.export_keyspace import KeyspaceState, ReceivedHistory, keyspace_changes
from ostraka.database.commands import Series
from ostraka.server.backup.keyspace_backup import BackupPages
from tests.backup.random_databases import APPLIED
from tests.backup.saver import MIDNIGHT
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.sharding.local_keyspace import LEDGER


class ChainSaver:
    def __init__(self, directory, monkeypatch):
        self.place = directory / "backups"
        self.database = LocalDatabase(DictTable())
        self.keyspace = None  # A `LocalKeyspace`.
        self.keyspace_id = 1
        self.has_replicas = True
        self.bucket = []  # Its lines.
        self.meanwhile = lambda: None  # Called between the moment and the save of the sharded keyspace.
        self.keep, self.time, self.series = 100, MIDNIGHT, Series()
        self.period, self.interval = 0, 60  # Seconds.
        self.location = str(self.place)
        self.member_space = MemberSpace()
        self.midnights = 0
        self._life, self._found = 0, None
        self.restart()
        monkeypatch.setattr("os.fsync", lambda descriptor: None)
        monkeypatch.setattr(scheduled, "Client", lambda *_, **__: nullcontext("default"))
        monkeypatch.setattr(scheduled_saves, "another_client", lambda _, keyspace: nullcontext(keyspace))
        monkeypatch.setattr(space, "MIN_FREE_BYTES", 0)
        monkeypatch.setattr(space, "ACCOUNTING_TIME", 0)
        monkeypatch.setattr(saving, "_keyspace_ids", lambda _: {})
        monkeypatch.setattr(IncrementalSave, "run", lambda save: ChainSaver._run(self, save))
        monkeypatch.setattr(IncrementalSave, "_changes", self._changes)
        monkeypatch.setattr(IncrementalSave, "_describe", lambda *_: [b"m"])

    def restart(self):
        self._life += 1
        self._caches = {}

    def save(self, member="a", minutes=1):
        """Returns the new backup."""
        self.time += timedelta(minutes=minutes)
        self._found = survey(location_of(self.location), self._found)
        writer = Writer(f"{member}{self._life}", ord(member), 1, self.keep, self.interval)
        self.series = next_save(self.series, writer, self._found, {})
        path = self.place.with_name(member)
        job = BackupJob(self.location, self.keep, member, str(path), self.time.timestamp(), [], "", "")
        job = replace(job, midnights=self.midnights)
        cache = self._caches.setdefault(member, SaverCache())
        cache.manifests = self._found.manifests
        self.text = scheduled.save_scheduled(
            replace(job, series=self.series, is_incremental=True, period=self.period, member_space=self.member_space),
            cache,
        )
        self.record = read_record(path, self.location)
        self.series = self.record.series
        return Catalog(f"{self.location}/{self.series.newest}.manifest.json").choose()

    def _run(self, save):
        save._save_default(Part("default", "default", ""))
        if self.keyspace:
            self.revision = self._complete()
            save._states = {"orders": KeyspaceMoment(self.keyspace_id, self.revision, {})}
            self.meanwhile()
            save._try(Part("keyspace", "orders", ""), save._save_keyspace)
        if self.bucket:
            save._parts.append(part := Part("bucket", "cart", "", id=1))
            save._writer.save_bucket(part, self.bucket[0], self.bucket[1:], iter)
        return Manifest(2, self.time, self.time, save._parts, missing=save._missing, origin=Origin("a1"))

    def _complete(self):
        return self.keyspace.run(self.keyspace.coordinator.complete_snapshot()).timestamp

    @contextmanager
    def _changes(self, name, option, since):
        if name == "default":
            stream = b"".join(changes_since(state_at(APPLIED, self.database.table), since))
        else:
            state = self._state(int(option[1]), since)
            with nullcontext() if self.has_replicas else closing(state._file):  # Otherwise it ends with its process.
                stream = b"".join(keyspace_changes(state, since))
        frames = read_frames(BytesIO(stream))
        yield decode_header(next(frames)), map(decode_page, frames)

    def _state(self, revision, since):
        complete = self._complete()
        if self.has_replicas:
            return KeyspaceState(lambda group: self.keyspace.groups[group].table, LEDGER, revision, (), complete)
        pages = BackupPages(LEDGER, revision, since)
        return ReceivedHistory(iter(lambda: self.keyspace.run(pages.next()), b""), revision)


def file_of(backup, number=0):
    """The snapshot that a restore reads for this part."""
    with backup._reading(backup._manifest.parts[number], LOG) as path:
        return open_backup(path)
