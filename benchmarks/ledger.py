"""Measures how many transactions one ledger can decide in a second, as far as its state machine is the limit.

    .venv/bin/python benchmarks/ledger.py [--decisions 20000] [--in-entry 64]

Each member applies all decisions of a keyspace, in one thread. So no cluster can commit more transactions in a second,
whatever the number of its data groups. The table is on the disk. The time is CPU time, and includes the writes to the
table, but not consensus: its messages and syncs are shared by all decisions of an entry.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from pathlib import Path

from versus.main import REPOSITORY, positive_int
from versus.usage import describe_machine

from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Batch, Entry, Kind, Request, pack
from ostraka.node.group import KEYSPACE_CACHE_BYTES
from ostraka.sharding.commands import Decide, Outcome, OwnedRange, TxnId, decode_reply, encode
from ostraka.sharding.groups.ledger import Ledger
from ostraka.storage.table.rocks_store import RocksStore

GROUP = 3  # The only data group.


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--decisions", type=positive_int, default=20_000)
    parser.add_argument("--in-entry", type=positive_int, default=64, help="decisions in each log entry")
    options = parser.parse_args()
    root = REPOSITORY / "build" / "bench"
    root.mkdir(parents=True, exist_ok=True)
    print(describe_machine(root))
    seconds = decide(root, options.decisions, options.in_entry)
    print(f"one ledger: {options.decisions / seconds:,.0f} decisions per second of CPU time", flush=True)


def decide(root: Path, decisions: int, in_entry: int) -> float:
    """Apply entries with this number of decisions. Returns the CPU time in seconds."""
    entries = [entry(index, in_entry) for index in range(1, decisions // in_entry + 1)]
    with tempfile.TemporaryDirectory(dir=root) as directory:
        store = RocksStore(Path(directory), post=lambda act: None)
        table = store.table(b"ledger", KEYSPACE_CACHE_BYTES)
        ledger = Ledger(table, (GROUP,), (OwnedRange(b"", b"", 1, ((0, GROUP),)),))
        start = time.process_time()
        for each in entries:
            [replies] = ledger.apply(each, table).replies
            table.commit()
        seconds = time.process_time() - start
        store.close()
    last = decode_reply(replies[-1])
    assert isinstance(last, Outcome) and last.timestamp > decisions - in_entry, f"not committed: {last}"
    return seconds


def entry(index: int, size: int) -> Entry:
    """A log entry with this number of decisions. Each has a request id, as from a client."""
    requests = []
    for number in range(index * size, (index + 1) * size):
        txn = TxnId(1, 1, 1, number)
        requests.append(Request(encode(Decide(txn, ((GROUP, index),), number.to_bytes(16, "big"), 1))))
    return Entry(index, 1, index * MILLISECOND, Kind.REQUESTS, (Batch(1, 1, index, pack(tuple(requests))),))


if __name__ == "__main__":
    main()
