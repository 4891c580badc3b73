"""A count within a transaction uses the index of key counts, also in the middle of a log entry."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database.ranges import key_counts
from ostraka.model.requests import Request
from tests.server.scripted import World

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("seed", range(3))
def test_a_count_equals_the_number_of_listed_keys(seed, monkeypatch):
    monkeypatch.setattr(key_counts, "BLOCK_KEYS", 4)
    monkeypatch.setattr(key_counts, "MIN_BLOCK_KEYS", 2)
    world, rng, replies = World(), Random(seed), []
    world.raise_version()
    world.group.observers.append(lambda entry, outcome: replies.extend(map(c.decode_reply, outcome.replies[0])))

    def key():
        return b"%02d" % rng.randrange(80)

    def write():
        return rng.choices([c.Put(key()), c.DeleteRange(key()), c.DeleteRange(key(), key())], [30, 10, 1])[0]

    def txn():
        span = key(), rng.choice([key(), b"\0"])
        return c.Txn((), (write(), write(), c.Range(*span, count_only=True), c.Range(*span), write()))

    for _ in range(150):
        world.engine.apply_together([Request(c.encode(rng.choice([write, txn])())) for _ in range(5)])
        assert world.group.query(c.Range(b"0", b"\0", count_only=True)).count == len(
            world.group.query(c.Range(b"0", b"\0")).kvs
        )
    reads = [each.responses[2:4] for each in replies if isinstance(each, c.TxnDone)]
    assert len(reads) > 200
    for count, listed in reads:
        assert count == c.RangeDone(listed.revision, (), False, len(listed.kvs))


def test_a_count_after_a_put_reads_no_more_rows_than_one_alone():
    world, count, rows = World(), c.Range(b"k", b"l", count_only=True), []
    world.raise_version()
    world.execute(c.Txn((), tuple(c.Put(b"k%d" % number) for number in range(2000))))
    world.group.commit_table()
    world.group.query(count)
    world.memory.on_row = lambda: rows.append(1)
    world.group.query(count)
    alone = len(rows)
    world.execute(c.Txn((), (c.Put(b"k new"), count)))
    assert len(rows) - alone <= alone < 500
