"""Fixtures for the tests of backups."""

from __future__ import annotations

import os
import shutil
from functools import partialmethod

import pytest

from ostraka.admin.backup.saving import ClusterSave
from ostraka.database.commands import Put
from tests.backup.random_databases import saved
from tests.backup.saver import Saver, save_zeros
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase


@pytest.fixture
def backup_file(tmp_path):
    """A backup with one key."""
    database = LocalDatabase(DictTable())
    database.do(Put(b"a", b"value"))
    saved(database, tmp_path / "file")
    return tmp_path / "file"


@pytest.fixture
def saver(tmp_path, monkeypatch):
    saver = Saver(tmp_path)
    monkeypatch.setattr(ClusterSave, "run", partialmethod(save_zeros, saver))
    monkeypatch.setattr(shutil, "disk_usage", saver.disk_usage)
    monkeypatch.setattr("ostraka.backup.keeping.space.MIN_FREE_BYTES", 100)
    monkeypatch.setattr("ostraka.backup.keeping.space.ACCOUNTING_TIME", 0)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    return saver
