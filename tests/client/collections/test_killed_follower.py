"""The manual's consumer is killed again and again, beside writers and compactions. Its copy equals the collection."""

import ast
import json
import sqlite3
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import closing, suppress
from dataclasses import dataclass
from random import Random

import pytest

from ostraka.client.collections import following
from ostraka.errors import Compacted
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace
from tests.releases import BLOCK, ROOT
from tests.seeds import IS_SOAK

pytestmark = [pytest.mark.slow, *ON_OSTRAKA]

KILLS = 100 if IS_SOAK else 3
ROWS = 300
MAIN = """
import sys
from ostraka.client.collections import following

following.BATCH_ROWS, following.PROGRESS_INTERVAL = 7, 0.1
endpoint, keyspace, path = sys.argv[1:]
db = sqlite3.connect(path)
db.execute("PRAGMA synchronous = OFF")
with Client(endpoint, keyspace=keyspace) as client:
    for batch in copy_orders(client.collection("orders", Order, key="id"), db):
        print(batch.revision, batch.is_complete, flush=True)
"""


@dataclass
class Order:
    id: int
    customer: str


def consumer():
    [example] = BLOCK.findall((ROOT / "docs/reference/follow.md").read_text())
    return ast.unparse(ast.parse(example).body[:-1]) + MAIN


def rows_in(path):
    with closing(sqlite3.connect(path)) as db:
        return [Order(*row) for row in db.execute("SELECT * FROM orders ORDER BY id")]


def test_the_copy_of_a_killed_consumer_equals_the_collection(client, endpoint, keyspace, tmp_path):
    rng, orders, is_done, seen = Random(1), client.collection("orders", Order, key="id"), threading.Event(), Counter()
    orders.put_many(Order(number, "ann") for number in range(ROWS))

    @client.transactional
    def change(t, rng):
        for number in rng.sample(range(ROWS), 5):
            if rng.random() < 0.3:
                orders.within(t).delete(number)
            else:
                orders.within(t).put(Order(number, str(rng.random())))

    def write(rng):
        while not is_done.wait(0.05):
            change(rng)

    def run_until(is_enough):
        command = [sys.executable, "-c", consumer(), endpoint, keyspace, tmp_path / "copy.db"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                batches = (line.split() for line in process.stdout)
                assert any(is_enough(count, int(revision), state) for count, (revision, state) in enumerate(batches))
                time.sleep(rng.uniform(0, 0.01))
            finally:
                process.kill()

    def check_saved_position():
        """The copy has exactly the rows that its position names, unless that revision is compacted."""
        with closing(sqlite3.connect(tmp_path / "copy.db")) as db:
            at = following._parse(db.execute("SELECT position FROM progress").fetchone()[0])
        seen["complete" if at.copied is None else "copying"] += 1
        with suppress(Compacted):
            pairs = client.scan(prefix="orders/@row/", revision=at.revision)
            rows = [pair.value for pair in pairs if at.copied is None or pair.key <= b"orders/@row/" + at.copied]
            assert rows_in(tmp_path / "copy.db") == [Order(**json.loads(row)) for row in rows]
            seen["compared"] += 1

    writers = [threading.Thread(target=write, args=[Random(seed)]) for seed in range(2)]
    for writer in writers:
        writer.start()
    try:
        for kill in range(KILLS):
            batches = rng.randrange(30)
            run_until(lambda count, *_, batches=batches: count >= batches)
            check_saved_position()
            if kill % 7 == 1:
                time.sleep(0.2 if kill % 2 else 0)  # Without it, the position may just survive.
                client.compact(client.put("other").revision)
                time.sleep(6 if IS_SOAK else 0)  # A sharded keyspace keeps the events for five more seconds.
    finally:
        is_done.set()
        for writer in writers:
            writer.join()
    last = client.put("other").revision
    run_until(lambda _, revision, is_complete: is_complete == "True" and revision >= last)
    assert rows_in(tmp_path / "copy.db") == list(orders.scan()) and seen["compared"], seen
    print(seen)
