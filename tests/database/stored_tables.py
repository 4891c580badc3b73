"""The tables of the groups in the data that a release has stored."""

from ostraka.backup.recovery.salvage.versions import GROUPS, group_prefixes
from ostraka.model.ids import BUCKETS
from ostraka.storage.stores import open_reader
from tests.database.dict_table import DictTable
from tests.process.stored import stored_by


def stored_tables(release, buckets=False):
    """The group and a copy of each table, in a fixed order. `buckets`: also of theirs, which no digest covers."""
    for directory in sorted(stored_by(release).rglob("table")):
        store = open_reader(directory)
        try:
            for group, prefixes in group_prefixes(store.table(GROUPS)).items():
                for prefix in prefixes if buckets or group != BUCKETS else ():
                    yield group, DictTable(dict(store.table(prefix).scan(b"", None)))
        finally:
            store.close()
