"""A replica that applies encoded log entries. This module runs with the package of every release, and with this one."""

import importlib
import pickle
import sys
from hashlib import sha256

import msgspec

from ostraka.database.machine import Database
from ostraka.model.requests import Entry
from tests.database.dict_table import DictTable

MAX_LITERAL_BYTES = 300  # A longer reply or row is stored as its hash.
MAX_LITERAL_ROWS = 100  # More rows of one entry are stored as one hash.
CHECKPOINT_BYTES = 100


class Setup(msgspec.Struct, frozen=True, array_like=True):
    byzantine: bool = False
    has_objects: bool = False  # True if the replica has a replicated `Shelf`.
    rows: dict[bytes, bytes] = {}  # The table before the first entry.


class Outcome(msgspec.Struct, array_like=True):
    """The replies of an entry, and the rows that it has changed. None: it has deleted the row."""

    replies: list[bytes]
    rows: dict[bytes, bytes | None]


class Shelf:
    """Its state has no annotation, so only an exact checkpoint keeps the types in it."""

    def __init__(self):
        self.items = []

    def add(self, name: str) -> str:
        self.items.append((name, len(self.items)))
        return repr(self.items[0])


def make_objects(table, byzantine):
    try:
        objects = importlib.import_module("ostraka.embed.replica.objects")
    except ModuleNotFoundError:  # Its place up to 0.6.0.
        objects = importlib.import_module("ostraka.embed.objects")
    return objects.ReplicatedObjects([objects.Definition(Shelf, "shelf")], table, byzantine, CHECKPOINT_BYTES)


def shortened(data):
    return data if data is None or len(data) <= MAX_LITERAL_BYTES else b"sha256:" + sha256(data).digest()[:8]


class TableOfAnyRelease(DictTable):
    append = DictTable.put  # The early releases write the history with it.


class Replica:
    def __init__(self, setup):
        self._table = TableOfAnyRelease(setup.rows)
        self._database = Database(self._table, setup.byzantine, *([make_objects] if setup.has_objects else []))

    def apply(self, entry):
        before = dict(self._table.rows)
        applied = self._database.apply(msgspec.msgpack.decode(entry, type=Entry), self._table)
        after = self._table.rows
        changed = sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key))
        replies = [shortened(reply) for batch in applied.replies for reply in batch]
        rows = {key: shortened(after.get(key)) for key in changed}
        if len(rows) > MAX_LITERAL_ROWS:
            rows = {b"%d rows" % len(rows): shortened(msgspec.msgpack.encode(rows))}
        return Outcome(replies, rows)


def serve(requests, responses):
    """Send the command version, and then the outcome of each entry. A `Setup` begins the next log."""
    response = Database.version
    while True:
        pickle.dump(response, responses)
        responses.flush()
        if not requests.peek(1):
            return
        request = pickle.load(requests)
        if isinstance(request, Setup):
            replica, response = Replica(request), None
        else:
            response = replica.apply(request)


def main():
    serve(sys.stdin.buffer, sys.stdout.buffer)
