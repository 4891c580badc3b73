"""A replica that applies encoded log entries. This module runs with the package of every release, and with this one."""

import importlib
import pickle
import sys
from functools import partial
from hashlib import sha256

import msgspec

from ostraka.database.machine import Database
from ostraka.model.requests import Entry
from tests.database.dict_table import DictTable

MAX_LITERAL_BYTES = 300  # A longer reply or row is stored as its hash.
MAX_LITERAL_ROWS = 100  # More rows of one entry are stored as one hash.
CHECKPOINT_BYTES = 100
LEDGER, OTHER_GROUP = 2, 3


class Setup(msgspec.Struct, frozen=True, array_like=True):
    byzantine: bool = False
    has_objects: bool = False  # True if the replica has a replicated `Shelf`.
    rows: dict[bytes, bytes] = {}  # The table before the first entry.
    is_sharded: bool = False  # True for the first group of a sharded keyspace: the ledger, with the keys before `m`.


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


def moved_module(name, earlier_name):
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError:
        return importlib.import_module(earlier_name)


def make_objects(table, byzantine):
    objects = moved_module("ostraka.embed.replica.objects", "ostraka.embed.objects")
    return objects.ReplicatedObjects([objects.Definition(Shelf, "shelf")], table, byzantine, CHECKPOINT_BYTES)


def make_sharded_group(table):
    commands = importlib.import_module("ostraka.sharding.commands")  # The first release lacks it.
    ledger = moved_module("ostraka.sharding.groups.ledger", "ostraka.sharding.ledger")
    shard = moved_module("ostraka.sharding.groups.shard", "ostraka.sharding.shard")
    own = commands.OwnedRange(b"", b"m", 1, ((0, LEDGER),))
    other = commands.OwnedRange(b"m", b"", 1, ((0, OTHER_GROUP),))
    make_ledger = partial(ledger.Ledger, groups=(LEDGER, OTHER_GROUP), ranges=[own, other])
    make_shard = partial(shard.Shard, group=LEDGER, ranges=[(commands.KeyRange(own.start, own.end), own.epoch)])
    return ledger.LedgerShard(table, make_ledger, make_shard)


def shortened(data):
    return data if data is None or len(data) <= MAX_LITERAL_BYTES else b"sha256:" + sha256(data).digest()[:8]


class TableOfAnyRelease(DictTable):
    append = DictTable.put  # The early releases write the history with it.


class Replica:
    def __init__(self, setup):
        self._table = TableOfAnyRelease(setup.rows)
        self._is_sharded = setup.is_sharded
        if setup.is_sharded:
            self._machine = make_sharded_group(self._table)
        else:
            self._machine = Database(self._table, setup.byzantine, *([make_objects] if setup.has_objects else []))

    def apply(self, entry):
        before = dict(self._table.rows)
        applied = self._machine.apply(msgspec.msgpack.decode(entry, type=Entry), self._table)
        after = self._table.rows
        changed = sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key))
        if self._is_sharded:  # Replicas compare only these rows. The others have more fields in later releases.
            changed = [key for key in changed if b"c" <= key < b"l"]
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
