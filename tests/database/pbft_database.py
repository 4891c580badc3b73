"""The database of a PBFT cluster, whose members vote and whose users sign."""

from __future__ import annotations

from ostraka.database import commands as c
from ostraka.database import error_messages as errors
from ostraka.database.access.signed_commands import OpenSession
from ostraka.database.cluster.members import with_version
from ostraka.database.machine import Database
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, pack

from .dict_table import DictTable

LEARNER = 5
RISE = c.ClusterVersion(c.COMMAND_VERSION)
ANN, STRANGER = 10, 11


class Four:
    """The database of four voters and a learner."""

    def __init__(self, upgraded=(1, 2, 3, 4)):
        self.table, self.index, self.now, self.members = DictTable(), 0, 0, Members((1, 2, 3, 4), (LEARNER,))
        self.restart()
        for node in upgraded:
            self.start(node, c.COMMAND_VERSION)
        self.do(1, RISE)

    def restart(self):
        self.database = Database(self.table, byzantine=True)

    def start(self, node, version):
        assert self.do(node, c.Publish(with_version(c.MemberInfo(node, "n", ("url",), ()), version), 7)) == c.Done()

    def do(self, by, command):
        self.index += 1
        batch = Batch(by, 1, self.index, pack((Request(c.encode(command)),)))
        outcome = self.database.apply(Entry(self.index, 0, self.now, Kind.REQUESTS, (batch,), self.members), self.table)
        return c.decode_reply(outcome.replies[0][0])

    def read(self, query):
        return self.database.read(query, self.table)

    @property
    def status(self):
        return self.read(c.ReadStatus())


def key_of(signer):
    return bytes([signer]) * 32


class Signing(Four):
    def __init__(self, **options):
        super().__init__(**options)
        self.members = Members((1, 2, 3, 4), (LEARNER,), keys=tuple((node, key_of(node)) for node in range(1, 6)))
        self.sessions = {}

    def send(self, signer, command, *numbers):
        self.index += 1
        batch = Batch(1, 1, self.index, pack((Request(c.encode(command), *numbers, signature=key_of(signer) * 3),)))
        entry = Entry(self.index, 0, self.now, Kind.REQUESTS, (batch,), self.members)
        return c.decode_reply(self.database.apply(entry, self.table, awaited=()).replies[0][0])

    def sign(self, signer, command):
        if signer not in self.sessions:
            self.sessions[signer] = self.send(signer, OpenSession(1)).client
        return self.send(signer, command, self.sessions[signer], self.index, self.index - 1)

    def agree(self, *changes):
        for change in changes:
            assert self.sign(1, change) == errors.CONSENT_RECORDED
            assert isinstance(self.sign(2, change), c.AuthDone)
