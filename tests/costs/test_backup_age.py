"""A save and a restore cost as much on the sixtieth day as on the second."""

from collections import Counter
from contextlib import contextmanager
from random import Random

import pytest

from ostraka.admin import Catalog
from ostraka.backup.chains import writer
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.series_time import DAY
from ostraka.database.commands import Put
from tests.backup.chain_saver import ChainSaver
from tests.database.dict_table import DictTable

pytestmark = pytest.mark.slow


@contextmanager
def counting():
    """Count the requests to the location, and the rows that the table gives."""
    calls, counts = [], Counter()

    def counted(name, method):
        return lambda *arguments: calls.append(name) or method(*arguments)

    def scan(*arguments, ordinary=DictTable.scan, **options):
        for row in ordinary(*arguments, **options):
            counts["rows"] += 1
            yield row

    with pytest.MonkeyPatch.context() as patch:
        for name in ("names", "read", "download", "upload", "create", "delete"):
            patch.setattr(Directory, name, counted(name, getattr(Directory, name)))
        patch.setattr(DictTable, "scan", scan)
        yield counts
    counts.update(calls)


def test_the_second_day_and_the_sixtieth(tmp_path, monkeypatch):
    def run(count, minutes):
        saver.interval = 60 * minutes
        for _ in range(count):
            saver.database.do(Put(b"%d" % rng.randrange(100), rng.randbytes(20)))
            saver.save(minutes=minutes)

    def costs_of_next_days():
        """Two days. Only their last two hours are saved by the minute."""
        run(20 + 26, 60)
        run(110, 1)
        with counting() as saves:
            run(9, 1)
        with counting() as restore:
            Catalog(saver.place).choose().verify()
        files = len(list(saver.place.iterdir()))
        saver.interval = DAY
        saver.save()
        return saves, restore, files

    saver, rng = ChainSaver(tmp_path, monkeypatch), Random(0)
    saver.period = 7 * DAY
    monkeypatch.setattr(writer, "SCRUB_BYTES", 0)  # As in S3.
    saver.database.do(Put(b"z", rng.randbytes(200_000)))
    saves, restore, files = costs_of_next_days()
    run(56, 24 * 60)
    later_saves, later_restore, later_files = costs_of_next_days()
    assert later_saves == saves and saves["rows"] > 0
    # The week adds seven daily backups to the two days of hourly ones. Each has a manifest and one link.
    assert later_files <= files + 2 * 7 < 300
    assert later_restore.total() <= restore.total() + 7 < 180
