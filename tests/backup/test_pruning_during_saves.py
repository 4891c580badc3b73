"""One member thins the backups while another saves. They share a directory, and no lock."""

from itertools import count
from random import Random

import pytest
from msgspec.structs import replace

from ostraka.admin import Catalog
from ostraka.backup.chains.writer import bases_of
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.series import Writer, next_save
from ostraka.backup.complete.survey import survey
from ostraka.backup.etcd_file.contents import newest_pairs
from ostraka.backup.keeping.retention import Retention
from ostraka.backup.keeping.rules import Rule
from ostraka.database.commands import Put
from tests.backup.chain_saver import ChainSaver, file_of


def with_three_chains(directory, monkeypatch, is_last_recorded):
    monkeypatch.setattr("ostraka.backup.keeping.rules.PROTECTED_SHARE", 0)
    saver = ChainSaver(directory, monkeypatch)
    saver.database.do(Put(b"large", Random(0).randbytes(10_000)))
    saver.save()
    saver.save(minutes=2000)  # A chain ends after a day.
    recorded = saver.series.newest
    saver.save(member="b", minutes=2000)
    if not is_last_recorded:  # The next save has chosen its chain just before this manifest came.

        def earlier_bases(series, manifests):
            return bases_of(series, {name: each for name, each in manifests.items() if not name.startswith("b-")})

        monkeypatch.setattr("ostraka.admin.backup.scheduled.bases_of", earlier_bases)
        saver.series = replace(saver.series, newest=recorded)
        saver.time -= saver.time - Catalog(saver.place / f"{recorded}.manifest.json").choose()._manifest.ended
    saver.database.do(Put(b"new", b""))
    return saver


class Pruning:
    """Reads the directory before one step of a save, and deletes all that it may."""

    def __init__(self, saver, monkeypatch, step, is_late):
        self.retention = None
        self._saver, self._steps_left, self._is_late = saver, step, is_late
        for name in ("names", "upload", "create", "delete"):
            monkeypatch.setattr(Directory, name, self._counted(getattr(Directory, name)))

    def _counted(self, method):
        def counted(*arguments):
            self._steps_left -= 1
            if self._steps_left == 0:
                self._begin()
            return method(*arguments)

        return counted

    def _begin(self):
        place = Directory(self._saver.place)
        found = survey(place)
        series = next_save(self._saver.series, Writer("c", ord("c"), 1, 100, 60), found, {})
        self.retention = Retention(place, series, "", found, Rule(100))
        self.retention.look()
        if not self._is_late:
            self.delete()

    def delete(self):
        self.retention.free_up(1 << 30, lambda manifest: True)


@pytest.mark.parametrize("is_late", [False, True], ids=["at once", "after the save"])
@pytest.mark.parametrize("is_last_recorded", [True, False])
def test_a_thinning_at_any_step_of_a_save_leaves_the_new_backup_whole(tmp_path, is_last_recorded, is_late):
    deleted = 0
    for step in count(1):
        with pytest.MonkeyPatch.context() as patch:
            (directory := tmp_path / str(step)).mkdir()
            saver = with_three_chains(directory, patch, is_last_recorded)
            oldest = min(saver.place.glob("a-*.manifest.json"))
            pruning = Pruning(saver, patch, step, is_late)
            backup = saver.save()
            if pruning.retention is None:
                break
            if is_late:
                pruning.delete()
            deleted += not oldest.exists()
            assert backup._manifest.parts[0].chain.added < 10_000, "it continues a chain"
            assert {each.key for each in newest_pairs(file_of(backup))} == {b"large", b"new"}
    assert deleted > 5
