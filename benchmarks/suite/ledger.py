"""Measures how many transactions one ledger can decide in a second, as far as its state machine is the limit.

Each member applies all decisions of a keyspace, in one thread. So no cluster can commit more transactions in a second,
whatever the number of its data groups. The table is on the disk. The time is CPU time, and includes the writes to the
table, but not consensus: its messages and syncs are shared by all decisions of an entry. The keys are in another
group. Interactive transactions cost more than other writes, because the ledger stores the id of each request.
"""

from __future__ import annotations

import os
import tempfile
import time
from functools import partial
from pathlib import Path

from benchmarks.harness.cluster import DATA
from benchmarks.harness.options import new_parser, positive_int
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Batch, Entry, Kind, Request, pack
from ostraka.node.group import KEYSPACE_CACHE_BYTES
from ostraka.sharding.commands import (
    BatchCommitted,
    CommitBatch,
    Decide,
    OwnedRange,
    ReadClock,
    TxnId,
    decode_reply,
    encode,
)
from ostraka.sharding.groups.ledger import Ledger, LedgerShard
from ostraka.sharding.groups.shard import Shard
from ostraka.storage.rocks.store import RocksStore

GROUP = 3  # The only data group.


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--decisions", type=positive_int, default=20_000)
    parser.add_argument("--in-entry", type=positive_int, default=4, help="batches in each log entry")
    parser.add_argument("--in-batch", type=positive_int, default=40, help="transactions in each batch")
    options = parser.parse_args()
    indexes = range(1, options.decisions // (options.in_entry * options.in_batch) + 2)
    count = len(indexes) * options.in_entry * options.in_batch
    for name, has_ids in (("writes", False), ("interactive transactions", True)):
        seconds = decide(DATA, [entry(index, options.in_entry, options.in_batch, has_ids) for index in indexes], count)
        print(f"one ledger: {count / seconds:,.0f} {name} per second of CPU time", flush=True)


def decide(root: Path, entries: list[Entry], count: int) -> float:
    """Apply entries with this number of transactions. Returns the CPU time in seconds."""
    with tempfile.TemporaryDirectory(dir=root) as directory:
        store = RocksStore(Path(directory), post=lambda act: None)
        table = store.table(b"ledger", KEYSPACE_CACHE_BYTES)
        ranges = (OwnedRange(b"", b"", 1, ((0, GROUP),)),)
        ledger = LedgerShard(table, partial(Ledger, groups=(GROUP,), ranges=ranges), partial(Shard, group=2, ranges=()))
        start = time.process_time()
        for entry in entries:
            [replies] = ledger.apply(entry, table).replies
            table.commit()
        seconds = time.process_time() - start
        store.close()
    last = decode_reply(replies[-1])
    assert isinstance(last, BatchCommitted) and not last.skipped and ledger.answer(ReadClock()).timestamp > count, (
        f"not committed: {last}"
    )
    return seconds


def entry(index: int, size: int, in_batch: int, has_ids: bool) -> Entry:
    """A log entry with this number of batches."""
    requests = []
    for number in range(index * size, (index + 1) * size):
        ids = {index: (os.urandom(16), 1, 1) for index in range(in_batch * has_ids)}
        batch = Decide(TxnId(1, 1, 1, number), ((GROUP, index),))
        requests.append(Request(encode(CommitBatch(batch, 0, in_batch, (), (), (), (), (), ids, {}, (), {}))))
    return Entry(index, 1, index * MILLISECOND, Kind.REQUESTS, (Batch(1, 1, index, pack(tuple(requests))),))
