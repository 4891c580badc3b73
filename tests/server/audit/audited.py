"""A scripted member whose audit log is kept in memory."""

import json

from ostraka.api.services import METHODS
from ostraka.model.ids import SECOND
from tests.server.scripted import World
from tests.server.sharded import ShardedWorld

PATHS = {path.rpartition(".")[2]: path for path in METHODS}


class FileInMemory:
    """Stands for an `AuditFile`. Only a fault makes the log drop a line here."""

    dropped = finished_batches = 0
    error = None
    is_busy = False

    def __init__(self):
        self.lines = []

    def append(self, lines):
        self.lines += lines

    def drop(self, count):
        raise AssertionError("a line could not be made")


class Audited:
    def __init__(self, *arguments, **options):
        self.file, self._taken = FileInMemory(), 0
        super().__init__(*arguments, platform={"audit_file": self.file}, **options)

    def send(self, method, metadata=(), **fields):
        """Send a request of any method, and let it take its course."""
        path = PATHS[method]
        self.now = self.clock.time
        stream = self.stream(path, METHODS[path].request(**fields), **dict(metadata))
        if not METHODS[path].client_streaming:
            stream.call.half_close()
            self.deliver()
        self.settle()
        return stream

    def lines(self):
        """The new lines, after the log's next check."""
        self.member.audit._check()
        self.member.audit._flush()
        new, self._taken = self.file.lines[self._taken :], len(self.file.lines)
        return [json.loads(each) for each in new]

    def line(self, method, metadata=(), **fields):
        """The only line of a call."""
        self.lines()
        self.send(method, metadata, **fields)
        [line] = self.lines()
        assert line["method"] == method
        return line

    def time_out(self):
        self.member.expire_calls(self.clock.now() + 60 * SECOND)
        self.deliver()


class AuditedWorld(Audited, World):
    """The test commits the writes."""


class AuditedShardedWorld(Audited, ShardedWorld):
    """It also has the keyspace `orders`."""
