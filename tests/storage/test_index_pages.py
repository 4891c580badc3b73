"""The pages of the index behave like lists of buckets, and only pages in use take resident memory."""

from __future__ import annotations

import gc
import mmap
import random
import sys
from pathlib import Path

import pytest

from ostraka.server.process.allocator import release_unused_memory
from ostraka.storage.index.index_pages import BUCKET_BYTES, END, IndexPages

USED_BYTES = 8 << 20  # The total size of the large pages in a memory test.
MARGIN_BYTES = USED_BYTES // 4  # The margin for the interpreter's own allocations.

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="reads the resident memory from /proc")


def resident_bytes() -> int:
    release_unused_memory()  # Otherwise, malloc may keep the temporary buffers of a write.
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE


def random_entries(chance: random.Random) -> bytes:
    length = chance.choice([0, 1, chance.randrange(BUCKET_BYTES), BUCKET_BYTES - 1])
    ending = chance.choice([b"", b"\0", END, END + b"\0\0"])
    return (chance.randbytes(length) + ending)[len(ending) :]


@pytest.mark.parametrize("count", [1, 2, 5, 9])
def test_the_pages_do_the_same_as_lists_of_buckets(count: int) -> None:
    chance, pages, model = random.Random(count), IndexPages(count), [[b""] for _ in range(count)]
    assert pages.count == count
    for _ in range(80):
        page = chance.randrange(count)
        if chance.random() < 0.6:
            model[page] = [random_entries(chance) for _ in range(chance.choice([1, 1, 2, 2, 4, 8, 16, 128]))]
            pages.write(page, list(model[page]))
        else:
            bucket, entries = chance.getrandbits(chance.choice([2, 16])), random_entries(chance)
            memory, offset = pages.locate(page, bucket)
            memory[offset : offset + BUCKET_BYTES] = (entries + END).ljust(BUCKET_BYTES, b"\0")
            model[page][bucket % len(model[page])] = entries
        for page, buckets in enumerate(model):
            assert [view.tobytes() for view in pages.read(page)] == buckets
            for bucket, entries in enumerate(buckets):
                memory, offset = pages.locate(page, bucket)
                assert memory[offset : offset + BUCKET_BYTES] == (entries + END).ljust(BUCKET_BYTES, b"\0")


@linux_only
def test_a_large_page_among_thousands_of_small_ones_costs_only_its_own_size() -> None:
    gc.collect()  # Otherwise, the garbage of earlier tests may be freed between two measurements.
    start, pages = resident_bytes(), IndexPages(2000)
    for page in range(pages.count):
        pages.write(page, [b"small"])
    before = resident_bytes()
    assert before - start < pages.count * BUCKET_BYTES + MARGIN_BYTES
    pages.write(1000, [b"large"] * (USED_BYTES // BUCKET_BYTES))
    assert resident_bytes() - before == pytest.approx(USED_BYTES, abs=MARGIN_BYTES)


@linux_only
def test_a_size_that_no_page_has_any_more_takes_no_memory() -> None:
    """These pages are too small for the kernel to free them individually."""
    start, pages = resident_bytes(), IndexPages(USED_BYTES // BUCKET_BYTES)
    for page in range(pages.count):
        pages.write(page, [b"one", b"two"])
    assert resident_bytes() - start < 2 * USED_BYTES + MARGIN_BYTES


@linux_only
@pytest.mark.parametrize(
    ("old_bytes", "new_bytes"),
    [(mmap.PAGESIZE, 2 * mmap.PAGESIZE), (mmap.PAGESIZE, BUCKET_BYTES), (1 << 17, 1 << 18), (1 << 18, 1 << 14)],
)
def test_a_page_that_changes_its_size_returns_its_former_memory(old_bytes: int, new_bytes: int) -> None:
    """Each page is much smaller than the margin, because malloc may keep the temporary buffers of a write.

    The first page keeps its size, so the mapping for this size stays.
    """
    pages = IndexPages(USED_BYTES // old_bytes)
    for page in range(pages.count):
        pages.write(page, [b"old"] * (old_bytes // BUCKET_BYTES))
    before = resident_bytes()
    for page in range(1, pages.count):
        pages.write(page, [b"new"] * (new_bytes // BUCKET_BYTES))
    assert resident_bytes() - before < pages.count * (new_bytes - old_bytes) + MARGIN_BYTES
