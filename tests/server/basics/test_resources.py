"""The caches and RocksDB's threads follow the limits of the container."""

from __future__ import annotations

import pytest

from ostraka.server.basics.resources import background_threads, block_cache_bytes, memory_bytes, row_cache_scale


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


@pytest.mark.parametrize("limits", [("max", "max", 1), ("max", 1, "max"), (1, 2, "max"), (4, 1, 2)])
def test_the_lowest_limit_of_nested_groups_counts(tmp_path, monkeypatch, limits):
    (tmp_path / "own").write_text("1:cpu:/other\n0::/system.slice/ostraka.service\n")
    monkeypatch.setattr("ostraka.server.basics.resources.OWN_CGROUP", tmp_path / "own")
    monkeypatch.setattr("os.sched_getaffinity", lambda pid: range(64), raising=False)
    for name, limit in zip(("", "system.slice", "system.slice/ostraka.service"), limits, strict=True):
        group = tmp_path / name
        group.mkdir(exist_ok=True)
        (group / "memory.max").write_text("max" if limit == "max" else f"{limit << 29}")
        (group / "cpu.max").write_text("max 100" if limit == "max" else f"{600 * limit} 100")
    assert memory_bytes(tmp_path) == 512 << 20
    assert block_cache_bytes(tmp_path) == 32 << 20
    assert background_threads(tmp_path) == 3


@pytest.mark.parametrize(("memory", "scale"), [(1 << 28, 0.5), (2 << 30, 2), (1 << 40, 4)])
def test_the_cached_rows_follow_the_memory(memory, scale):
    assert row_cache_scale(memory) == scale
