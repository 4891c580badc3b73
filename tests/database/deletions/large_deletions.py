"""A database with enough keys for a deletion in several steps."""

from __future__ import annotations

from ostraka.database import commands as c
from ostraka.database.deletions import steps
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

KEYS = [bytes([letter]) + end for letter in b"abcdefg" for end in (b"", b"\0")]


def use_small_steps(monkeypatch, rows_per_step=2):
    monkeypatch.setattr(steps, "ROWS_PER_ENTRY", 1)
    monkeypatch.setattr(steps, "MIN_ROWS", 1)
    monkeypatch.setattr(steps, "ROWS_PER_STEP", rows_per_step)


def filled(table=None, version=c.VERSION_12):
    store = LocalDatabase(table or DictTable())
    store.do(c.ClusterVersion(version))
    for key in KEYS:
        store.do(c.Put(key, b"v"))
    return store


def finish(store):
    while store.do(c.Sweep()).more:
        pass
