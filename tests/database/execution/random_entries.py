"""Random entries of the log, with all kinds of requests, and their execution."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from ostraka.database import commands as c
from ostraka.database.machine import Database
from ostraka.model.buckets import Ring, RingMember, ValueType
from ostraka.model.ids import SECOND, Index
from ostraka.model.requests import Entry, Kind, Members, Request
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase, entry

ALICE = c.MemberInfo(1, "alice", ("http://a:2380",), ("http://a:2379",))
BOB = c.MemberInfo(2**64 - 1, "bob", (), (), learner=True)


def random_command(rng: Random) -> c.Command:
    key, end, lease = rng.choice((b"a", b"b", b"\0")), rng.choice((b"", b"\0", b"c")), rng.randrange(1, 4)
    return rng.choice(
        (
            c.Put(key, bytes([rng.randrange(256)]), prev_kv=bool(rng.getrandbits(1))),
            c.Put(key, ignore_value=True),
            c.DeleteRange(key, end, True),
            c.Range(key, end, rng.randrange(3), rng.randrange(20)),
            c.RegisterSession(rng.getrandbits(64)),
            c.Publish(rng.choice((ALICE, BOB)), rng.randrange(2)),
            c.ClusterVersion(rng.choice(c.RELEASED_VERSIONS)),
            c.Txn((c.Compare(key, end, rng.randrange(5), rng.randrange(4), 2),), (c.Put(key),), (c.DeleteRange(end),)),
            c.Compact(rng.randrange(30)),
            c.Sweep(),
            c.LeaseGrant(lease, rng.randrange(1, 9)),
            c.LeaseRevoke(lease),
            c.LeaseRenew((lease, 1)),
            c.LeaseExpire((lease, 2)),
            c.LeaseTimeToLive(lease, True),
            c.Put(key, b"leased", lease),
            c.Put(key, b"leased", lease),
            c.InitialMembers(((1, ("http://a",)), (2, ("http://b",)))),
            c.AddMember(rng.randrange(4), (f"http://{rng.randrange(3)}",), bool(rng.getrandbits(1))),
            c.UpdateMember(rng.randrange(4), (f"http://{rng.randrange(3)}",)),
            c.CreateKeyspace(rng.choice("ab"), rng.randrange(3), (b"k",), (rng.randrange(3),)),
            c.DeleteKeyspace(rng.choice("ab")),
            c.CreateBucket(rng.choice("bc"), ValueType.ADD_WINS_SET, rng.randrange(3), 1, 1, 1, True, (1, 2)),
            c.DeleteBucket(rng.choice("bc")),
            c.ChangeRing(Ring(rng.randrange(4), (RingMember(rng.randrange(3)),))),
        )
    )


def random_entries(seed: int, count: int) -> list[Entry]:
    """Random entries with all kinds of requests, in three sessions that the first entry begins."""
    rng, probe = Random(seed), LocalDatabase(DictTable())
    begin = tuple(Request(c.encode(c.RegisterSession(nonce))) for nonce in range(3))
    clients = [reply.client for reply in probe.submit(*begin)]
    entries = [entry(1, begin)]
    for index in range(2, count):
        batches = []
        for _ in range(rng.randrange(3)):
            batch = []
            for _ in range(rng.randrange(5)):
                payload = c.encode(random_command(rng)) if rng.randrange(9) else rng.randbytes(rng.randrange(9))
                client, number = rng.choice((0, *clients, 5)), rng.randrange(1, 12)
                batch.append(Request(payload, client, number, rng.randrange(number)))
            batches.append(tuple(batch))
        entries.append(entry(index, *batches, stamp=index * SECOND))
        if not rng.randrange(9):
            entries[-1] = Entry(index, 1, 0, Kind.MEMBERS, members=Members((1, 2)))
    return entries


def run(entries: Sequence[Entry], restarts: set[Index]) -> tuple[dict[bytes, bytes], list[object], bytes]:
    """Apply the entries. At the indexes in `restarts`, a new machine continues with the same table."""
    table = DictTable()
    database, seen = Database(table), []
    for each in entries:
        if each.index in restarts:
            database = Database(table)
        outcome = database.apply(each, table)
        seen.append((outcome.replies, outcome.changes))
    return table.rows, seen, database.digest(table)
