"""Machines keep nothing in memory that is not in their table: one that is rebuilt at any time behaves the same."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.sharding import commands as s
from tests.database.dict_table import DictTable
from tests.database.local_database import entry
from tests.seeds import share

from .local_group import make_ledger, make_ledger_shard, make_shard

KEYS = [bytes([letter]) for letter in b"abcdz"]


def random_txn(rng: Random, now: int) -> s.TxnId:
    return s.TxnId(max(0, now - rng.randrange(12)), 1, 1, rng.randrange(2))


def random_range(rng: Random) -> s.KeyRange:
    first, last = sorted((rng.choice(KEYS), rng.choice(KEYS)))
    return rng.choice((s.KeyRange(first, last + b"\0"), s.KeyRange(first, b""), s.KeyRange(first, first + b"\0")))


def ledger_command(rng: Random, now: int) -> c.Command:
    who, group = random_txn(rng, now), rng.randrange(2, 5)
    key, epoch = rng.choice((b"", b"c", b"m")), rng.randrange(1, 12)
    request = bytes([rng.randrange(9)]) if rng.randrange(2) else b""
    return rng.choice(
        (
            s.Decide(who, ((group, rng.randrange(99)),), request, rng.randrange(now + 1)),
            s.Decide(who, (), request, who.start),
            s.Abort(who),
            s.Sweep(),
            s.Floored(group, max(0, now - rng.randrange(9))),
            s.Split(key),
            s.Merge(key),
            s.BeginMove(key, epoch, group),
            s.EndMove(key, epoch, rng.randrange(3) == 0),
        )
    )


def data_command(rng: Random, now: int) -> c.Command:
    who, key, age = random_txn(rng, now), rng.choice(KEYS), rng.randrange(now + 1)
    writes = tuple(s.Write(each, rng.choice((None, b"1")), sub) for sub, each in enumerate(rng.sample(KEYS, 2)))
    outcomes = tuple((random_txn(rng, now), rng.choice((s.ABORTED, now + at))) for at in range(1, 3))
    put, delete = c.Put(key, b"2", prev_kv=True), c.DeleteRange(key, rng.choice((b"", b"d", b"\0")))
    moved, epoch = rng.choice((s.KeyRange(b"a", b"c"), s.KeyRange(b"b", b"m"), s.KeyRange(b"m", b""))), now // 8
    version = c.KeyValue(moved.start, now, now, 1, b"3")
    compare = c.Compare(rng.choice(KEYS), number=rng.randrange(2))
    return rng.choice(
        (
            s.Prepare(who, age, (random_range(rng),), writes[: rng.randrange(3)]),
            s.Execute(who, age, rng.choice((put, delete, c.Txn((compare,), (put,), (delete,))))),
            s.Resolve(outcomes),
            s.Resolve(outcomes),
            s.Resolve(outcomes),
            s.Floor(max(0, now - rng.randrange(20))),
            (s.CloseHistory if now % 2 else s.CompactHistory)(max(0, now - rng.randrange(20))),
            s.SweepCopies(),
            s.NarrowSweeps(),
            s.BeginCopy(moved, epoch),
            s.Freeze(moved, epoch, rng.randrange(2) == 0),
            s.Load(moved, epoch, (version,), (9,)),
            s.Adopt(moved, epoch, now // 2, now // 2),
            s.Leave(moved, epoch),
            s.Drop(moved, epoch),
        )
    )


def ledger_shard_command(rng: Random, now: int) -> c.Command:
    """A random command, but none with a timestamp, because the ledger must have assigned that before."""
    while True:
        command = rng.choice((ledger_command, data_command))(rng, now)
        if isinstance(command, s.Prepare) and rng.randrange(3):
            return s.PrepareAndDecide(command, s.Decide(command.txn, ()))
        if not isinstance(command, s.Resolve | s.CompactHistory | s.Load | s.Adopt | s.Floor):
            return command


@pytest.mark.parametrize(
    ("make_machine", "command"),
    [(make_ledger, ledger_command), (make_shard, data_command), (make_ledger_shard, ledger_shard_command)],
)
@pytest.mark.parametrize("seed", range(share(10)))
def test_a_machine_that_is_rebuilt_from_its_table_behaves_the_same(make_machine, command, seed, monkeypatch):
    monkeypatch.setattr("ostraka.sharding.groups.machine.RECENT_ROWS", 4)
    rng = Random(seed)
    table, other = DictTable(), DictTable()
    machine, rebuilt = make_machine(table), make_machine(other)
    kinds = set()
    for index in range(1, 300):
        requests = tuple(Request(s.encode(command(rng, index))) for _ in range(rng.randrange(1, 4)))
        each = entry(index, requests, stamp=index * 40 * SECOND)
        if rng.randrange(2):
            other = DictTable(other.rows)
            if rng.randrange(2):
                rebuilt = make_machine(other)
        outcome = machine.apply(each, table)
        assert rebuilt.apply(each, other) == outcome
        assert other.rows == table.rows
        kinds |= {type(s.decode_reply(reply)) for reply in outcome.replies[0]}
    assert len(kinds) >= 5, kinds
