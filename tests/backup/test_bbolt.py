"""Files of bbolt: the reader returns the written rows, and detects damage."""

from __future__ import annotations

import random
import struct
from pathlib import Path

import pytest

from ostraka.backup.etcd_file import bbolt
from ostraka.errors import Corruption
from tests.seeds import share

SIZES = (0, 1, 30, 300, 4000, 5000, 70_000)


def random_buckets(rng: random.Random) -> list[tuple[bytes, list[bbolt.Row]]]:
    """Buckets with up to 3,000 small rows, or with a few rows of all sizes."""
    buckets = {}
    for _ in range(rng.randrange(1, 5)):
        few = rng.random() < 0.5
        keys = {rng.randbytes(rng.randrange(1, 30)) for _ in range(rng.choice((0, 1, 30) if few else (0, 3000)))}
        rows = [(key, rng.randbytes(rng.choice(SIZES) if few else 17)) for key in sorted(keys)]
        buckets[rng.randbytes(5)] = rows
    return sorted(buckets.items())


def written(path: Path, buckets: list[tuple[bytes, list[bbolt.Row]]]) -> bytes:
    data = b"".join(bbolt.write(lambda: buckets))
    path.write_bytes(data)
    return data


def contents(path: Path) -> list[tuple[bytes, list[bbolt.Row]]]:
    return [(name, list(rows)) for name, rows in bbolt.BboltFile(path).buckets()]


@pytest.mark.parametrize("seed", range(share(20)))
def test_a_file_has_the_written_rows(seed, tmp_path, monkeypatch):
    """Half of the files exceed `MAX_HELD_BYTES`, so their pages are counted first."""
    monkeypatch.setattr(bbolt, "MAX_HELD_BYTES", 10_000 if seed % 2 else 1 << 30)
    buckets = random_buckets(random.Random(seed))
    data = written(tmp_path / "db", buckets)
    assert contents(tmp_path / "db") == buckets
    assert bbolt.size_of(data[: bbolt.PAGE_BYTES]) == len(data) == bbolt.BboltFile(tmp_path / "db").size


def test_a_file_with_several_levels_of_branches_is_read(tmp_path):
    rows = [(b"%01000d" % number, b"") for number in range(1000)]  # At most three of these keys fit in a branch.
    written(tmp_path / "db", [(b"key", rows)])
    assert contents(tmp_path / "db") == [(b"key", rows)]


def check_tree(data: bytes, number: int, used: list[int], is_root: bool = True) -> tuple[bytes, int]:
    """Check the rules of bbolt's node.go and tx_check.go below this page. Returns its first key and its height."""
    start = number * bbolt.PAGE_BYTES
    written, kind, rows, more = struct.unpack_from("<QHHI", data, start)
    assert written == number
    used += range(number, number + more + 1)
    keys, heights = [], set()
    for header in range(start + 16, start + 16 + 16 * rows, 16):
        if kind == 1:
            offset, size, below = struct.unpack_from("<IIQ", data, header)
            first, height = check_tree(data, below, used, False)
            assert first == data[header + offset : header + offset + size]
            heights.add(height)
        else:
            is_bucket, offset, size, _ = struct.unpack_from("<IIII", data, header)
            if is_bucket:
                check_tree(data, struct.unpack_from("<Q", data, header + offset + size)[0], used)
        keys.append(data[header + offset : header + offset + size])
    assert keys == sorted(set(keys)) and len(heights) <= 1
    assert rows >= (2 if kind == 1 else 0 if is_root else 1), f"page {number} has {rows} rows"
    return keys[0] if keys else b"", max(heights, default=0) + 1


@pytest.mark.parametrize("key_bytes", [17, 500, 1000, 1344, 1345, 2024, 2025, 4064, 4065, 32768])
def test_trees_of_all_sizes_follow_the_rules_of_bbolt(key_bytes, monkeypatch):
    """Each row has its own leaf. So the sizes include those at which a level gets its second page."""
    monkeypatch.setattr(bbolt, "LEAF_BYTES", bbolt.PAGE_BYTES)
    for count in (*range(30), *(range(120, 128) if key_bytes == 17 else ()), 247):
        monkeypatch.setattr(bbolt, "MAX_HELD_BYTES", count % 2 << 30)
        buckets = [(b"key", [(number.to_bytes(key_bytes, "big"), bytes(3000)) for number in range(count)])]
        data = b"".join(bbolt.write(buckets.copy))
        used = [0, 1, 2]
        check_tree(data, struct.unpack_from("<Q", data, 32)[0], used)
        assert sorted(used) == list(range(len(data) // bbolt.PAGE_BYTES))


@pytest.mark.parametrize("size", [1400, 2100, 3000, 4200, 8300])
def test_a_file_has_little_padding(size, tmp_path):
    data = written(tmp_path / "db", [(b"key", [(b"%03d" % number, bytes(size)) for number in range(500)])])
    used = [0, 1, 2]
    check_tree(data, struct.unpack_from("<Q", data, 32)[0], used)
    assert sorted(used) == list(range(len(data) // bbolt.PAGE_BYTES))
    assert len(data) < 1.2 * 500 * size


@pytest.mark.parametrize("seed", range(share(100)))
def test_a_damaged_file_is_refused_or_read_to_its_end(seed, tmp_path, monkeypatch):
    """Damage of values is detected only by the SHA-256. All other damage raises Corruption, and nothing hangs."""
    monkeypatch.setattr(bbolt, "LEAF_BYTES", bbolt.PAGE_BYTES * (1 + seed % 2))
    rng = random.Random(seed)
    path = tmp_path / "db"
    data = bytearray(written(path, [(b"key", [(b"%05d" % number, b"value") for number in range(1000)])]))
    for _ in range(rng.randrange(1, 5)):
        page = rng.randrange(len(data) // bbolt.PAGE_BYTES)
        data[page * bbolt.PAGE_BYTES + rng.randrange(rng.choice((16, 100, 4096)))] = rng.randrange(256)
    path.write_bytes(data)
    try:
        contents(path)
    except Corruption as error:
        assert str(path) in str(error)


def test_a_truncated_file_is_refused(tmp_path):
    path = tmp_path / "db"
    data = written(path, [(b"key", [(b"a", b"1")])])
    for length in (0, 100, 4096, len(data) - 1):
        path.write_bytes(data[:length])
        with pytest.raises(Corruption, match=str(path)):
            contents(path)


def test_one_damaged_meta_page_is_harmless(tmp_path):
    path = tmp_path / "db"
    data = written(path, [(b"key", [(b"a", b"1")])])
    for page in (0, 1):
        path.write_bytes(data[: page * 4096] + bytes(100) + data[page * 4096 + 100 :])
        assert contents(path) == [(b"key", [(b"a", b"1")])]


def test_rows_that_change_while_they_are_written_are_noticed(monkeypatch):
    monkeypatch.setattr(bbolt, "MAX_HELD_BYTES", 0)
    rows = [(b"%d" % number, bytes(bbolt.LEAF_BYTES)) for number in range(5)]
    calls = iter(([(b"key", rows)], [(b"key", rows[1:])]))
    with pytest.raises(AssertionError, match="the rows have changed"):
        list(bbolt.write(lambda: next(calls)))
