"""RocksDB's cache and threads follow the limits of the container."""

from __future__ import annotations

import pytest

from ostraka.server.process.resources import background_threads, block_cache_bytes


@pytest.mark.parametrize(("limit", "mib"), [(None, 64), ("max", 64), (1 << 27, 16), (4 << 30, 256), (1 << 40, 1024)])
def test_the_cache_follows_the_memory_limit(tmp_path, limit, mib):
    if limit:
        (tmp_path / "memory.max").write_text(f"{limit}\n")
    assert block_cache_bytes(tmp_path) == mib << 20


@pytest.mark.parametrize(("cores", "quota", "threads"), [(1, "max", 2), (8, "max", 4), (64, "max", 6), (64, 600000, 3)])
def test_the_threads_follow_the_usable_cores(tmp_path, monkeypatch, cores, quota, threads):
    monkeypatch.setattr("os.sched_getaffinity", lambda pid: range(cores), raising=False)
    (tmp_path / "cpu.max").write_text(f"{quota} 100000\n")
    assert background_threads(tmp_path) == threads
