"""Retained segments can be read after a start, which does not replay them."""

from random import Random

import pytest

from ostraka.storage.log import segment_index
from ostraka.storage.log.retained import index_name, retained_names
from ostraka.storage.log.wal import Wal

from .log_user import ME
from .memory_disk import MemoryDisk


def opened(disk):
    wal, replay = Wal.open(disk, ME, lambda group: [b"hard"], 500)
    wal.retain(1, 1)
    return wal, [mark for _, mark in replay.get(1, ()) if mark]


def written(marks):
    """A disk whose log has these marks, all released, and the payloads of each mark."""
    disk, payloads = MemoryDisk(), {}
    wal, _ = opened(disk)
    for number, mark in enumerate(marks):
        payloads.setdefault(mark, []).append(b"%d" % number)
        wal.append(1, b"%d" % number, mark)
        wal.sync(lambda *_: None)
        disk.run()
    wal.release(1, max(marks) + 1)
    disk.run()
    return disk, payloads


def load(disk, wal, first, with_replaced):
    found = []
    wal.load(1, first, 1000, 300, lambda payloads, error: found.extend(payloads), with_replaced)
    disk.run()
    return found


@pytest.mark.parametrize("seed", range(5))
def test_records_in_any_order_are_read_after_a_start(seed, monkeypatch):
    monkeypatch.setattr(segment_index, "SPAN_BYTES", 150)
    rng = Random(seed)
    disk, payloads = written(sorted([*range(1, 41)] * 2, key=lambda mark: mark + rng.randrange(1 + 4 * seed)))
    wal, replayed = opened(disk)
    assert len(replayed) < 10
    for first in payloads:
        newest, everything = load(disk, wal, first, False), load(disk, wal, first, True)
        marks = range(first, first + len(newest))
        assert newest and newest == [payloads[mark][-1] for mark in marks]
        assert everything == [payload for mark in marks for payload in payloads[mark]]


def test_segments_before_a_gap_are_deleted():
    disk, _ = written(range(1, 41))
    disk.remove(index_name(3))
    disk.flush_dir("test")
    wal, _ = opened(disk)
    assert retained_names(disk)[0] == index_name(4) and not load(disk, wal, 1, False)


def test_a_renewed_log_retains_nothing():
    disk, _ = written(range(1, 41))
    assert retained_names(disk)
    Wal.renew(disk, lambda group: [])
    assert not retained_names(disk)
