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


def random_txn(dice: Random, now: int) -> s.TxnId:
    return s.TxnId(max(0, now - dice.randrange(12)), 1, 1, dice.randrange(2))


def random_range(dice: Random) -> s.KeyRange:
    first, last = sorted((dice.choice(KEYS), dice.choice(KEYS)))
    return dice.choice((s.KeyRange(first, last + b"\0"), s.KeyRange(first, b""), s.KeyRange(first, first + b"\0")))


def ledger_command(dice: Random, now: int) -> c.Command:
    who, group = random_txn(dice, now), dice.randrange(2, 5)
    key, epoch = dice.choice((b"", b"c", b"m")), dice.randrange(1, 12)
    request = bytes([dice.randrange(9)]) if dice.randrange(2) else b""
    return dice.choice(
        (
            s.Decide(who, ((group, dice.randrange(99)),), request, dice.randrange(now + 1)),
            s.Decide(who, (), request, who.start),
            s.Abort(who),
            s.Sweep(),
            s.Floored(group, max(0, now - dice.randrange(9))),
            s.Split(key),
            s.Merge(key),
            s.BeginMove(key, epoch, group),
            s.EndMove(key, epoch, dice.randrange(3) == 0),
        )
    )


def data_command(dice: Random, now: int) -> c.Command:
    who, key, age = random_txn(dice, now), dice.choice(KEYS), dice.randrange(now + 1)
    writes = tuple(s.Write(each, dice.choice((None, b"1")), sub) for sub, each in enumerate(dice.sample(KEYS, 2)))
    outcomes = tuple((random_txn(dice, now), dice.choice((s.ABORTED, now + at))) for at in range(1, 3))
    put, delete = c.Put(key, b"2", prev_kv=True), c.DeleteRange(key, dice.choice((b"", b"d", b"\0")))
    moved, epoch = dice.choice((s.KeyRange(b"a", b"c"), s.KeyRange(b"b", b"m"), s.KeyRange(b"m", b""))), now // 8
    version = c.KeyValue(moved.start, now, now, 1, b"3")
    compare = c.Compare(dice.choice(KEYS), number=dice.randrange(2))
    return dice.choice(
        (
            s.Prepare(who, age, (random_range(dice),), writes[: dice.randrange(3)]),
            s.Execute(who, age, dice.choice((put, delete, c.Txn((compare,), (put,), (delete,))))),
            s.Resolve(outcomes),
            s.Resolve(outcomes),
            s.Resolve(outcomes),
            s.Floor(max(0, now - dice.randrange(20))),
            (s.CloseHistory if now % 2 else s.CompactHistory)(max(0, now - dice.randrange(20))),
            s.SweepCopies(),
            s.NarrowSweeps(),
            s.BeginCopy(moved, epoch),
            s.Freeze(moved, epoch, dice.randrange(2) == 0),
            s.Load(moved, epoch, (version,), (9,)),
            s.Adopt(moved, epoch, now // 2, now // 2),
            s.Leave(moved, epoch),
            s.Drop(moved, epoch),
        )
    )


def ledger_shard_command(dice: Random, now: int) -> c.Command:
    """A random command, but none with a timestamp, because the ledger must have assigned that before."""
    while True:
        command = dice.choice((ledger_command, data_command))(dice, now)
        if isinstance(command, s.Prepare) and dice.randrange(3):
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
    dice = Random(seed)
    table, other = DictTable(), DictTable()
    machine, rebuilt = make_machine(table), make_machine(other)
    kinds = set()
    for index in range(1, 300):
        requests = tuple(Request(s.encode(command(dice, index))) for _ in range(dice.randrange(1, 4)))
        each = entry(index, requests, stamp=index * 40 * SECOND)
        if dice.randrange(2):
            other = DictTable(other.rows)
            if dice.randrange(2):
                rebuilt = make_machine(other)
        outcome = machine.apply(each, table)
        assert rebuilt.apply(each, other) == outcome
        assert other.rows == table.rows
        kinds |= {type(s.decode_reply(reply)) for reply in outcome.replies[0]}
    assert len(kinds) >= 5, kinds
