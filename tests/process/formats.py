"""Tells if a member stores its table in the newest format."""

from __future__ import annotations

from ostraka.harness.cluster import MemberProcess
from ostraka.storage.rocks.store import NEWEST_FORMAT
from ostraka.storage.stores import open_reader
from ostraka.storage.table.table import STORE_DIRECTORY


def has_newest_format(node: MemberProcess) -> bool:
    table = open_reader(node.data / STORE_DIRECTORY)
    try:
        return table.read(b"\0format") == b"%d" % NEWEST_FORMAT
    finally:
        table.close()
