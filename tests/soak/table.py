"""Kills processes while they write to a table. `python -m tests.soak.table --processes 3000`.

Each process first checks the table that the previous process left. This table must show exactly one commit, which must
not be older than the last completed flush. Then the process writes more commits. Sometimes it moves a group's rows to
the next generation, as if it installed a snapshot, or lets the reads and writes of a file fail. The exit code is 1 if a
check fails.

The tables write stubs as soon as the store has the newest format.
"""

from __future__ import annotations

import argparse
import contextlib
import mmap
import os
import random
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue

from ostraka.database.rows.stubs import HAS_STUBS
from ostraka.database.rows.table import MvccTable
from ostraka.errors import OstrakaError, StorageError
from ostraka.node.basics.state_location import DESCRIPTORS, Descriptor
from ostraka.storage.stores import open_store
from ostraka.storage.table.table import Store
from tests.database.rows.change_rows import change_row, original_of

GROUPS = 0, 7
KEYS = 20
HISTORY = 300  # Number of changes that the history keeps, besides the last change of each key.
LONGEST_LIFE = 0.15  # Seconds of a process.
DELETION_INTERVAL = 13  # Each change whose number is a multiple of this deletes its key.
CACHE_BYTES = 1 << 20
PROCESSES_PER_TABLE = 6  # Few, so that many of them are killed near the change of the format.
# The stores' words for a file whose reads and writes fail. SQLite reports a failed read as damage.
BROKEN_FILE_ERRORS = "IO error", "Input/output error", "disk I/O error", "disk image is malformed"


def row(number: int) -> bytes:
    """The row that a change writes. Some are so large that their copies are stored as stubs."""
    value = b"%d " % number * (5000 if number % 50 == 0 else 20)
    return change_row(b"c%d" % (number % KEYS), number, value if number % DELETION_INTERVAL else None)[1]


def change(table: MvccTable, number: int) -> None:
    """Write the change with this number, and remove an old one from the history."""
    key = b"c%d" % (number % KEYS)
    if number % DELETION_INTERVAL:
        table.append_with_copy(original_of(number), key, row(number))
    else:
        table.delete(key)
        table.put(original_of(number), row(number))
    table.put(b"zlast", b"%d" % number)
    table.delete(original_of(max(0, number - HISTORY)))
    table.commit()


def last_change(table: MvccTable) -> int:
    """The number of the last change. Raises AssertionError unless the table shows all changes until then."""
    last = int(table.get(b"zlast") or 0)
    numbers = range(1, last + 1)
    expected = {original_of(number): row(number) for number in numbers[-HISTORY:]}
    expected |= {b"c%d" % (number % KEYS): row(number) for number in numbers[-KEYS:] if number % DELETION_INTERVAL}
    found = {key: value for key, value in table.scan(b"", None) if key not in (b"zlast", HAS_STUBS)}
    assert found.keys() == expected.keys(), f"change {last}: {sorted(found.keys() ^ expected.keys())[:5]} differ"
    assert found == expected, f"change {last}: a row has another value"
    return last


def open_group(store: Store, group: int, generation: int) -> MvccTable:
    return MvccTable(store, Descriptor(generation).prefix(group), CACHE_BYTES)


def move(store: Store, group: int, table: MvccTable) -> MvccTable:
    """Move a group's rows to its next generation. Returns the new table."""
    descriptors = store.table(DESCRIPTORS)
    generation = int(descriptors.get(b"%d" % group) or 0)
    moved = store.table(Descriptor(generation + 1).prefix(group))
    table.commit()
    pinned = store.pin(Descriptor(generation).prefix(group))
    for number, (key, value) in enumerate(pinned.scan(b"", None)):
        moved.put(key, value)
        if number % 50 == 0:
            moved.commit()
    pinned.release()
    moved.commit()
    descriptors.put(b"%d" % group, b"%d" % (generation + 1))
    descriptors.commit()
    store.drop(Descriptor(generation).prefix(group))
    return open_group(store, group, generation + 1)


def break_file(path: Path, chance: random.Random, broken: list[Path]) -> None:
    """Let all reads and writes of an open file of the table fail from now on, and list it. Works only on Linux."""
    memory = os.open("/proc/self/mem", os.O_RDWR)  # No memory is mapped at the low addresses.
    links = os.listdir("/proc/self/fd")
    for link in chance.sample(links, len(links)):
        with contextlib.suppress(OSError):
            if (file := Path(f"/proc/self/fd/{link}").readlink()).parent == path and file.name != "LOG":
                broken.append(file)
                os.dup2(memory, int(link))
                break
    os.close(memory)


def work(path: Path, chance: random.Random, flushed: mmap.mmap, broken: list[Path]) -> None:
    """Check the table, and write until this process is killed. `flushed`: the last change that must survive."""
    while True:
        loop: SimpleQueue[Callable[[], None]] = SimpleQueue()
        store = open_store(path, loop.put, memtable=chance.choice([100_000, 64 << 20]))
        generations = [int(store.table(DESCRIPTORS).get(b"%d" % group) or 0) for group in GROUPS]
        for group, generation in zip(GROUPS, generations, strict=True):
            store.drop(Descriptor(generation + 1).prefix(group))
        tables = [open_group(store, *place) for place in zip(GROUPS, generations, strict=True)]
        first, second = map(last_change, tables)
        assert first in (second, second + 1), f"the tables show the changes {first} and {second}"
        assert second >= int.from_bytes(flushed[:8], "big"), f"change {second} is older than the last flush"
        if first > second:
            change(tables[1], first)
        number, end = first, first + chance.randrange(2000)
        while number < end:
            number += 1
            for table in tables:
                change(table, number)
            match chance.randrange(500):
                case 0:
                    store.compact(lambda failure: None)
                case 1 | 2 | 3 | 4:
                    with contextlib.suppress(StorageError):  # A member tries again later, too.
                        store.use_newest_format()
                case 5 | 6 | 7 | 8:
                    group = chance.randrange(len(GROUPS))
                    tables[group] = move(store, GROUPS[group], tables[group])
                case 9 | 10 | 11 | 12 if sys.platform == "linux":
                    break_file(path, chance, broken)
                case choice if choice < 54:
                    store.flush(lambda failure, number=number: failure or record(flushed, number))  # type: ignore[misc]
            while not loop.empty():
                loop.get()()
        if chance.random() < 0.5:
            sys.exit()  # The process ends without `close`.
        store.close()
        record(flushed, number)


def record(flushed: mmap.mmap, number: int) -> None:
    flushed[:8] = number.to_bytes(8, "big")


def kill_one(path: Path, chance: random.Random, flushed: mmap.mmap) -> bool:
    """Start a process that works, and kill it. Returns False if its check failed."""
    child = os.fork()  # This process has never opened a table, so it has no other threads.
    if child == 0:
        broken: list[Path] = []
        try:
            work(path, chance, flushed, broken)
        except (AssertionError, OstrakaError) as error:
            if broken and any(words in str(error) for words in BROKEN_FILE_ERRORS):
                os._exit(0)
            traceback.print_exc()
            os._exit(1)
    time.sleep(chance.uniform(0, LONGEST_LIFE))
    os.kill(child, signal.SIGKILL)
    _, status = os.waitpid(child, 0)
    return os.waitstatus_to_exitcode(status) in (0, -signal.SIGKILL)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak.table", description=__doc__)
    parser.add_argument("--processes", type=int, default=3000)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    for first in range(0, options.processes, PROCESSES_PER_TABLE):
        directory, flushed = Path(tempfile.mkdtemp(prefix="table-")), mmap.mmap(-1, 8)
        for number in range(first, first + PROCESSES_PER_TABLE):
            if not kill_one(directory, random.Random(options.seed + number), flushed):
                print(f"process {number} found an error: see {directory}")
                return 1
        shutil.rmtree(directory)
    print(f"{options.processes} processes were killed, and each left a complete commit")
    return 0


if __name__ == "__main__":
    sys.exit(main())
