"""Reuse of large blocks of memory."""

from __future__ import annotations

import ctypes
import resource

import pytest

from ostraka.server.basics.allocator import reuse_large_blocks


@pytest.mark.skipif(not hasattr(ctypes.CDLL(None), "mallopt"), reason="only glibc has this parameter")
@pytest.mark.parametrize(("count", "megabytes"), [(4, 1), (1, 10)])
def test_freed_blocks_are_used_again(count, megabytes):
    """Otherwise the kernel clears at least 10,000 pages here."""
    reuse_large_blocks()

    def receive():
        return [b"x" * (megabytes << 20) for _ in range(count)]

    receive()
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(10):
        receive()
    assert resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before < 3000
