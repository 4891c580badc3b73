"""Operations on files have the same results on POSIX and on Windows."""

import errno
import os
import sys
import tempfile
import threading
from types import SimpleNamespace

import pytest

from ostraka.errors import StorageError
from ostraka.storage.table.damage import require_no_fault_of_the_process
from ostraka.system import files, resources, windows_files
from ostraka.system.error_texts import mentions
from ostraka.system.mappings import discard_pages, sparse_mapping
from ostraka.system.whole_files import WholeFile
from tests.strict_renames import RenamedWhileOpen

on_windows = pytest.mark.skipif(sys.platform != "win32", reason="only Windows has this rule")
on_posix = pytest.mark.skipif(sys.platform == "win32", reason="imitates macOS")


@pytest.fixture
def folder(tmp_path):
    path = tmp_path / "Zoë" / "my app"
    path.mkdir(parents=True)
    return path


def test_bytes_are_written_at_their_offset_and_not_translated(folder):
    descriptor = files.open_file(folder / "a", os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
    assert files.write_at(descriptor, b"\n\x1a\r\n", 2) == 4
    files.write_at(descriptor, memoryview(b"\n"), 0)
    files.sync_data(descriptor)
    assert not os.get_inheritable(descriptor)
    os.close(descriptor)
    with open(folder / "a", "rb", opener=files.OPENER) as file:
        assert file.read() == b"\n\0\n\x1a\r\n"


@pytest.mark.parametrize(("mode", "content"), [("wb", b"n"), ("ab", b"oldn"), ("r+b", b"nld")])
def test_an_existing_file_is_opened_as_its_mode_says(folder, mode, content):
    (folder / "a").write_bytes(b"old")
    with open(folder / "a", mode, opener=files.OPENER) as file:
        file.seek(0)
        file.write(b"n")
    assert (folder / "a").read_bytes() == content


def test_errors_have_their_usual_classes(folder):
    with pytest.raises(FileNotFoundError, match="missing"):
        files.open_file(folder / "missing", os.O_RDONLY)
    (folder / "a").touch()
    with pytest.raises(FileExistsError):
        files.open_file(folder / "a", os.O_WRONLY | os.O_CREAT | os.O_EXCL)


def test_an_open_file_is_renamed_and_deleted(folder):
    with open(folder / "a", "w+b", 0, opener=files.OPENER) as file:
        (folder / "b").write_bytes(b"old")
        files.replace(folder / "a", folder / "b")
        file.write(b"new")
        files.sync_directory(folder)
        assert (folder / "b").read_bytes() == b"new"
        files.delete(folder / "b")
        file.seek(0)
        assert file.read() == b"new"
    files.delete(folder / "b")
    assert not list(folder.iterdir())


def test_a_directory_replaces_only_an_empty_one(folder):
    for name in "abc":
        (folder / name).mkdir()
    (folder / "a" / "file").touch()
    files.replace(folder / "a", folder / "b")
    with pytest.raises(OSError, match="not empty"):
        files.replace(folder / "c", folder / "b")
    assert (folder / "b" / "file").exists()


@pytest.mark.parametrize("held", ["old", "new", "deleted"])
def test_a_scanner_that_holds_a_file_for_a_moment_causes_no_error(folder, held):
    for name in ("old", "new", "deleted"):
        (folder / name).write_text(name)
    with (folder / held).open("rb") as scanned:  # Without delete sharing.
        scanner = threading.Timer(0.1, scanned.close)
        scanner.start()
        files.replace(folder / "old", folder / "new")
        files.delete(folder / "deleted")
        scanner.join()
    assert {path.name: path.read_text() for path in folder.iterdir()} == {"new": "old"}


@on_windows
def test_a_file_that_stays_held_causes_an_error_with_its_name(folder, monkeypatch):
    monkeypatch.setattr(windows_files, "HELD_TIMEOUT", 0.05)
    with (folder / "held").open("wb"), pytest.raises(PermissionError, match="held") as raised:
        files.delete(folder / "held")
    assert mentions(str(raised.value), errno.EACCES) and not mentions(str(raised.value), errno.ENOSPC)


@on_windows
def test_a_translated_error_of_rocksdb_is_no_damage():
    with pytest.raises(StorageError, match="no sign of damage"):
        require_no_fault_of_the_process(Exception("IO error: NewRandomAccessFile failed: 8.sst: Zugriff verweigert"))
    require_no_fault_of_the_process(Exception("IO error: No such file or directory: 8.sst"))
    require_no_fault_of_the_process(Exception("Corruption: block checksum mismatch"))


def test_a_failed_sync_is_not_repeated(monkeypatch):
    calls = []

    def fail(*arguments):
        calls.append(arguments)
        raise PermissionError(13, "denied", None, 5)

    for name in ("os.fsync", "os.fdatasync", *["fcntl.fcntl"] * (sys.platform == "darwin")):
        monkeypatch.setattr(name, fail, raising=False)
    with pytest.raises(PermissionError):
        files.sync_data(1)
    assert len(calls) == 1


def save_on_macos(path, monkeypatch, full_sync_error):
    """Write a file as a backup does. Returns the calls that sync, and the error number, if any."""
    calls = []

    def full_sync(descriptor, command):
        calls.append(command)
        if full_sync_error:
            raise OSError(full_sync_error, os.strerror(full_sync_error))

    monkeypatch.setattr(files, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(files, "fcntl", SimpleNamespace(fcntl=full_sync, F_FULLFSYNC="full"))
    monkeypatch.setattr(os, "fsync", lambda descriptor: calls.append("fsync"))
    try:
        with WholeFile(path) as whole:
            files.sync_data(whole.file.fileno())
            whole.finish()
    except OSError as error:
        return calls, error.errno
    return calls, None


@on_posix
def test_macos_flushes_the_drive_for_data_files_and_directories(folder, monkeypatch):
    assert save_on_macos(folder / "a", monkeypatch, None) == (["full"] * 3, None)


@on_posix
@pytest.mark.parametrize("code", [errno.ENOTSUP, errno.ENOTTY, errno.EINVAL])
def test_a_volume_of_macos_without_full_syncs_gets_plain_ones(folder, monkeypatch, code):
    assert save_on_macos(folder / "a", monkeypatch, code) == (["full", "fsync"] * 3, None)
    assert (folder / "a").exists()


@on_posix
@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC, errno.EDQUOT])
def test_no_plain_sync_follows_a_full_one_that_has_failed(folder, monkeypatch, code):
    assert save_on_macos(folder / "a", monkeypatch, code) == (["full"], code)


@pytest.mark.skipif(sys.platform != "linux", reason="the check reads /proc")
def test_the_tests_refuse_to_rename_a_directory_with_an_open_file(folder):
    (folder / "a" / "inner").mkdir(parents=True)
    parent = files.OpenDirectory(folder)
    with (folder / "a" / "inner" / "file").open("w"), (folder / "a.beside").open("w"):
        with pytest.raises(RenamedWhileOpen, match="inner/file"):
            files.replace(folder / "a", folder / "b")
        with pytest.raises(RenamedWhileOpen, match="inner/file"):
            files.replace("a", "b", parent.descriptor)
    with (folder / "a.beside").open("w"):
        files.replace("a", "b", parent.descriptor)
    parent.close()


@on_windows
def test_a_rename_asks_for_write_through(folder, monkeypatch):
    flags, move = [], windows_files._kernel.MoveFileExW
    monkeypatch.setattr(windows_files._kernel, "MoveFileExW", lambda *given: flags.append(given[2]) or move(*given))
    (folder / "a").touch()
    files.replace(folder / "a", folder / "b")
    assert [flag & 8 for flag in flags] == [8]  # MOVEFILE_WRITE_THROUGH
    with pytest.raises(FileNotFoundError) as raised:
        files.replace(folder / "a", folder / "b")
    assert (raised.value.filename, raised.value.filename2) == (str(folder / "a"), str(folder / "b"))


@on_windows
def test_the_sync_of_a_held_directory_waits_and_is_never_skipped(folder, monkeypatch):
    import _winapi

    # Others may only read it, as while a backup program copies it.
    handle = windows_files._kernel.CreateFileW(str(folder), 1, 1, None, _winapi.OPEN_EXISTING, 0x02000000, None)
    with monkeypatch.context() as patch, pytest.raises(PermissionError, match="my app"):
        patch.setattr(windows_files, "HELD_TIMEOUT", 0.05)
        files.sync_directory(folder)
    holder = threading.Timer(0.1, _winapi.CloseHandle, [handle])
    holder.start()
    files.sync_directory(folder)
    holder.join()


@on_windows
def test_a_name_with_a_colon_is_refused(folder):
    with pytest.raises(OSError, match="no colon"):
        WholeFile(folder / "backup-12:30.db")
    assert not list(folder.iterdir())


@pytest.mark.parametrize("replaces", [True, False])
def test_a_whole_file_survives_another_writer_and_removes_what_a_killed_one_has_left(folder, replaces):
    (folder / "a.0123456789ab.part").touch()
    with WholeFile(folder / "a") as whole:
        with WholeFile(folder / "a"):
            whole.file.write(b"\n")
        whole.finish(replaces)
    assert {path.name: path.read_bytes() for path in folder.iterdir()} == {"a": b"\n"}


def test_files_are_read_by_a_second_path(folder):
    (folder / "a").write_bytes(b"a")
    files.link_for_reading(folder / "a", folder / "b")
    assert (folder / "b").read_bytes() == b"a"
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(b"t")
        with open(files.path_of_temporary(file), "rb", opener=files.OPENER) as again:
            again.seek(0)
            assert again.read() == b"t"


def test_space_and_memory_are_measured(folder):
    assert 0 < files.free_bytes(folder) <= files.volume_bytes(folder)
    assert 1 << 27 < resources.physical_memory_bytes() < 1 << 46


def test_a_mapping_keeps_the_pages_that_are_not_discarded():
    memory = sparse_mapping(2 << 16)
    memory[-1] = 7
    discard_pages(memory, 0, 1 << 16)
    assert memory[-2:] == b"\0\7"
