"""The local copies of a backup's files, and files that can't be fetched."""

import errno
import shutil
import tempfile
from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from ostraka.admin import Catalog
from ostraka.admin.reporter import LOG
from ostraka.admin.undo.backups import SavedKeys
from ostraka.backup.chains import merging
from ostraka.backup.complete.locations import Directory
from ostraka.backup.restoring import local_files
from ostraka.backup.scratch import scratch_directory
from ostraka.cli.__main__ import main
from ostraka.database.commands import DeleteRange, Put
from ostraka.errors import Corruption
from tests.backup.chain_saver import ChainSaver
from tests.sharding.local_keyspace import LocalKeyspace


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    return tmp_path / "tmp"


@pytest.fixture
def place(tmp_path, monkeypatch):
    """Three backups of two keyspaces, in four links."""
    saver = ChainSaver(tmp_path, monkeypatch)
    saver.keyspace = LocalKeyspace()
    for size in (10_000, 1, 2):
        saver.database.do(Put(b"%d" % size, Random(0).randbytes(size)))
        saver.save()
    return saver.place


@pytest.mark.parametrize(("free", "fetches"), [(10**9, 1), (1000, 2)])
def test_copies_stay_for_a_second_reading_only_if_there_is_room(place, scratch, monkeypatch, free, fetches):
    fetched, download = Counter(), Directory.download
    monkeypatch.setattr(Directory, "download", lambda place, name: fetched.update([name]) or download(place, name))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free))
    assert main(["backup", "verify", str(place), f"--extract={place.parent}/plain"]) == 0
    assert list(fetched.values()) == [fetches] * 4 and not any(scratch.iterdir())


def test_few_copies_stay_since_each_takes_a_file_descriptor(place, scratch, monkeypatch):
    fetched, download = Counter(), Directory.download
    monkeypatch.setattr(Directory, "download", lambda place, name: fetched.update([name]) or download(place, name))
    monkeypatch.setattr(local_files, "MAX_KEPT_FILES", 1)
    assert main(["backup", "verify", str(place), f"--extract={place.parent}/plain"]) == 0
    assert set(fetched.values()) == {1, 2}


def test_room_for_the_largest_part_is_enough(place, scratch, monkeypatch):
    def copy_link(*arguments, original=merging.copy_link):
        if any(scratch.glob("*/*.db")):
            raise OSError(errno.ENOSPC, "No space left on device")
        return original(*arguments)

    monkeypatch.setattr(merging, "copy_link", copy_link)
    assert main(["backup", "verify", str(place), f"--extract={place.parent}/plain"]) == 0


@pytest.mark.parametrize("is_same_disk", [True, False])
def test_an_undo_writes_no_merged_file_and_copies_links_only_from_another_disk(
    tmp_path, scratch, monkeypatch, is_same_disk
):
    saver, large = ChainSaver(tmp_path, monkeypatch), Random(0).randbytes(100_000)
    for commands in [Put(b"a", large), Put(b"b", b"1"), Put(b"c", b"1")], [Put(b"b", b"2"), DeleteRange(b"c")]:
        for command in commands:
            saver.database.do(command)
        saver.save()
    other_free = 1 << 40 if is_same_disk else 1 << 30
    monkeypatch.setattr(
        shutil, "disk_usage", lambda path: SimpleNamespace(free=1 << 40 if path == saver.place else other_free)
    )
    pairs = {}
    for pair in SavedKeys(Catalog(saver.place).backups[-1].path, "", LOG).pairs("", "", "", None):
        pairs[pair.key] = pair.value
        used = sum(file.lstat().st_size for file in scratch.glob("*/*"))
        assert used // len(large) == (0 if is_same_disk else 1)
    assert pairs == {b"a": large, b"b": b"2"} and not any(scratch.iterdir())


def test_only_an_abandoned_directory_is_deleted(scratch):
    with scratch_directory() as used:
        abandoned = shutil.copytree(used, used.with_name(used.name + "x"))
        with scratch_directory():
            assert used.exists() and not abandoned.exists()


@pytest.mark.parametrize("method", ["download", "read"])
def test_the_advice_after_damage_skips_no_backup_that_is_only_unreadable(place, monkeypatch, method):
    def fail_later(location, name, original=getattr(Directory, method)):  # noqa: B008
        if "T0002" in name and next(attempts, "fails") == "fails":
            raise TimeoutError("no answer")
        return original(location, name)

    attempts = iter(["works"])
    next(place.glob("a-*T0003*.zst")).write_bytes(b"damaged")
    monkeypatch.setattr(Directory, method, fail_later)
    with pytest.raises(Corruption, match=r"is damaged.*try again once a-20250131T0002\S+ can be read$"):
        Catalog(place).choose().verify()
