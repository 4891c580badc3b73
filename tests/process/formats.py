"""The formats of stored data: the newest one, and the folder with those of releases."""

from __future__ import annotations

from pathlib import Path

from ostraka.harness.cluster import MemberProcess
from ostraka.storage.read_only import ReadOnlyStore
from ostraka.storage.table.rocks_store import NEWEST_FORMAT
from ostraka.storage.table.table import TABLE_DIRECTORY

STORED = Path(__file__).with_name("stored")


def has_newest_format(node: MemberProcess) -> bool:
    table = ReadOnlyStore(node.data / TABLE_DIRECTORY)
    try:
        return table.read(b"\0format") == b"%d" % NEWEST_FORMAT
    finally:
        table.close()
