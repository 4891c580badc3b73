"""Fixtures for recipes that work in the background: a member, short pauses, and a clock."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from ostraka.recipes import base, blocking, locks, saga_worker
from ostraka.recipes import saga as sagas


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(sagas, "FIRST_RETRY_PAUSE", 0.0)
    for module in (base, blocking, locks, saga_worker):
        monkeypatch.setattr(module, "RESTART_PAUSE", 0.02)


@pytest.fixture
def clock(monkeypatch):
    """The recipes' time, which only the test changes."""
    clock = SimpleNamespace(seconds=1_800_000_000, time_ns=lambda: clock.seconds * 10**9)
    monkeypatch.setattr(base, "time", clock)
    return clock


@pytest.fixture
def member(endpoint, is_etcd):
    if is_etcd:
        pytest.skip("etcd has no interactive transactions")
    return endpoint
