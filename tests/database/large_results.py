"""A database with large values, and a limit for the memory of their results."""

from __future__ import annotations

import tracemalloc
from contextlib import contextmanager

from ostraka.database import commands as c
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

MB = 1 << 20
VALUE = bytes(MB)


def database(version: int = 12, keys: int = 1, value: bytes = VALUE) -> LocalDatabase:
    db = LocalDatabase(DictTable())
    db.do(c.ClusterVersion(version))
    db.do(c.LeaseGrant(7, 60))
    for number in range(keys):
        db.do(c.Put(b"k%d" % number, value, 7))
    db.changes.clear()
    return db


def gets(count: int, first: c.Operation | None = None, get: c.Range | None = None) -> c.Txn:
    return c.Txn((), (first or c.Put(b"mark"), c.Txn((), (get or c.Range(b"k0"),) * count)))


@contextmanager
def at_most(megabytes: int):
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < megabytes * MB
    finally:
        tracemalloc.stop()
