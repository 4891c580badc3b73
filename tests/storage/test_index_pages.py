"""The pages of the index behave like lists of buckets, and only pages in use take resident memory."""

from __future__ import annotations

import ctypes
import mmap
import random
import sys

import pytest

from ostraka.storage.index.index_pages import BUCKET_BYTES, END, IndexPages

USED_BYTES = 8 << 20  # The total size of the large pages in a memory test.

linux_only = pytest.mark.skipif(sys.platform != "linux", reason="other kernels free memory later")


def resident_bytes(pages: IndexPages) -> int:
    """The memory that the kernel has given to the mappings of these pages: see mincore(2)."""
    total = 0
    for memory in pages._mappings.values():
        flags = (ctypes.c_ubyte * (len(memory) // mmap.PAGESIZE + 1))()
        start = ctypes.byref(ctypes.c_char.from_buffer(memory))
        assert ctypes.CDLL(None).mincore(start, ctypes.c_size_t(len(memory)), flags) == 0
        total += sum(flag & 1 for flag in flags) * mmap.PAGESIZE
    return total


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


@pytest.mark.medium
@linux_only
def test_a_large_page_among_thousands_of_small_ones_costs_only_its_own_size() -> None:
    pages = IndexPages(2048)
    for page in range(pages.count):
        pages.write(page, [b"small"])
    assert resident_bytes(pages) == pages.count * BUCKET_BYTES
    pages.write(1000, [b"large"] * (USED_BYTES // BUCKET_BYTES))
    assert resident_bytes(pages) == pages.count * BUCKET_BYTES + USED_BYTES


@linux_only
def test_a_size_that_no_page_has_any_more_takes_no_memory() -> None:
    """These pages are too small for the kernel to free them individually."""
    pages = IndexPages(USED_BYTES // BUCKET_BYTES)
    for page in range(pages.count):
        pages.write(page, [b"one", b"two"])
    assert resident_bytes(pages) == 2 * USED_BYTES


@linux_only
@pytest.mark.parametrize(
    ("old_bytes", "new_bytes"),
    [(mmap.PAGESIZE, 2 * mmap.PAGESIZE), (mmap.PAGESIZE, BUCKET_BYTES), (1 << 17, 1 << 18), (1 << 18, 1 << 14)],
)
def test_a_page_that_changes_its_size_returns_its_former_memory(old_bytes: int, new_bytes: int) -> None:
    """The first page keeps its size, so the mapping for this size stays."""
    pages = IndexPages(USED_BYTES // old_bytes)
    for page in range(pages.count):
        pages.write(page, [b"old"] * (old_bytes // BUCKET_BYTES))
    assert resident_bytes(pages) == USED_BYTES
    for page in range(1, pages.count):
        pages.write(page, [b"new"] * (new_bytes // BUCKET_BYTES))
    assert 0 <= resident_bytes(pages) - old_bytes - (pages.count - 1) * new_bytes < mmap.PAGESIZE
