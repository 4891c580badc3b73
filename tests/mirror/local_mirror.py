"""The state machine of a mirror, without processes."""

from __future__ import annotations

from ostraka.api import etcd
from ostraka.backup.etcd_file.contents import open_backup
from ostraka.database import commands as c
from ostraka.database.machine import Database
from ostraka.database.mirror import actions as a
from ostraka.mirror import snapshots
from ostraka.mirror.clusters import FIRST_PART_BYTES
from tests.backup.random_databases import saved
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

ALL = {"key": b"\0", "range_end": b"\0"}


class Mirror(LocalDatabase):
    """A mirror that restarts before each step. It has the methods of `Target` that a load needs."""

    steps_until_crash = -1
    keyspace = ""
    part_bytes = FIRST_PART_BYTES

    def __init__(self, *actions):
        super().__init__(DictTable())
        self.do(c.ClusterVersion(c.COMMAND_VERSION))
        self.number = 0
        for action in actions:
            assert self.step(action) == c.Done()

    def step(self, action, more=False):
        self.database = Database(self.table)
        self.database.digest(self.table)
        done = self.do(c.MirrorStep(1, self.number, action if isinstance(action, bytes) else c.encode(action), more))
        self.number += done == c.Done()
        assert self.database.digest(self.table) == Database(self.table).digest(self.table)
        return done

    def begin(self, action, copier=2):
        return self.do(c.MirrorStep(copier, 0, c.encode(action)))

    def ask(self, query):
        return self.database.read(query, self.table)

    @property
    def revision(self):
        return self.ask(c.ReadStatus()).revision

    @property
    def status(self):
        compacted = self.ask(c.ReadStatus()).compact_revision
        return etcd.MirrorStatus(
            phase=self.ask(a.ReadMirror()).phase, compact_revision=compacted, command_version=c.COMMAND_VERSION
        )

    async def send(self, action):
        self.steps_until_crash -= 1
        if self.steps_until_crash == 0:
            raise InterruptedError
        assert self.step(action) == c.Done()

    async def range(self, key, **fields):
        return self.read(key=key, **fields)

    async def pages(self):
        yield b"", b"", self.read(**ALL)


def created(key, revision, lease=0):
    return c.KeyValue(key, revision, revision, 1, b"value", lease)


def snapshot_of(source, path):
    saved(source, path)
    return snapshots.SourceSnapshot(open_backup(path))
