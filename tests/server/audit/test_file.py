"""The file of the audit log, on full and hung disks, with logrotate, and as a pipe."""

import errno
import os
import socket
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from ostraka.errors import ConfigurationError
from ostraka.server.audit import file as module
from ostraka.server.audit.file import AuditFile
from ostraka.server.audit.lines import MAX_LINE_BYTES
from tests.virtual.cluster import until


class Disk:
    """Replaces `os.write` for the log's thread."""

    def __init__(self, monkeypatch):
        self.room = 1 << 30
        self.works = threading.Event()
        self.works.set()
        self.sizes = []
        self._write = os.write
        monkeypatch.setattr(os, "write", self.write)

    def write(self, descriptor, data):
        if threading.current_thread().name != "ostraka-audit":
            return self._write(descriptor, data)
        self.sizes.append(len(data))
        self.works.wait()
        if not self.room:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        size = self._write(descriptor, data[: self.room])
        self.room -= size
        return size


@pytest.fixture
def disk(monkeypatch):
    return Disk(monkeypatch)


@pytest.fixture
def path(tmp_path):
    return tmp_path / "audit.log"


@pytest.fixture
def opened(disk, monkeypatch):
    def open_file(path):
        file = AuditFile(path, lambda count: b"dropped %d\n" % count)
        files.callback(file._thread.join)
        files.callback(file.close)
        files.callback(disk.works.set)
        file._has_tried.wait()
        file.require_usable()
        return file

    monkeypatch.setattr(module, "RETRY_INTERVAL", 0.01)
    with ExitStack() as files:
        yield open_file


def write(file, *lines):
    file.append([each + b"\n" for each in lines])
    until(lambda: not file.is_busy)
    with file._changed:  # The thread holds this lock until it has also counted the dropped lines.
        pass


def test_a_new_file_is_its_owners_alone_and_an_old_one_becomes_so(opened, path):
    write(opened(path), b"one")
    assert path.stat().st_mode & 0o777 == 0o600
    path.chmod(0o666)
    write(opened(path), b"two")
    assert path.stat().st_mode & 0o777 == 0o600 and path.read_bytes() == b"one\ntwo\n"


@pytest.mark.parametrize("name", ["missing/audit.log", "."])
def test_a_wrong_path_prevents_the_start(opened, tmp_path, name):
    with pytest.raises(ConfigurationError, match=r"--audit-log: .* can't be used: .*; give a file"):
        opened(tmp_path / name)


@pytest.mark.parametrize("creates", [False, True])
def test_a_renamed_file_is_followed(opened, path, creates):
    write(file := opened(path), b"one")
    old = path.rename(path.with_suffix(".1"))
    if creates:
        path.touch(0o644)
    write(file, b"two")
    assert (old.read_bytes(), path.read_bytes(), path.stat().st_mode & 0o777) == (b"one\n", b"two\n", 0o600)


def test_a_truncated_file_gets_no_hole(opened, path):
    write(file := opened(path), b"one")
    os.truncate(path, 0)
    write(file, b"two")
    assert path.read_bytes() == b"two\n"


def test_a_lost_folder_is_a_gap_until_it_returns(opened, path):
    path.mkdir()
    write(file := opened(path / "log"), b"one")
    path.rename(path.with_suffix(".1"))
    write(file, b"two")
    assert file.error.errno == errno.ENOENT
    path.mkdir()
    write(file, b"three")
    assert (path / "log").read_bytes() == b"dropped 1\nthree\n"


@pytest.mark.parametrize("room", [4, 6])
def test_a_full_disk_leaves_whole_lines_and_their_count(opened, path, disk, room):
    disk.room = room
    write(file := opened(path), b"one", b"two", b"three")
    write(file, b"four")
    assert file.dropped == 3 and file.error.errno == errno.ENOSPC
    until(lambda: path.read_bytes() == b"one\n")
    disk.room = 1000
    until(lambda: file.error is None)  # It needs no further line for that.
    write(file, b"five")
    assert path.read_bytes() == b"one\ndropped 3\nfive\n"


def test_an_incomplete_line_of_an_earlier_run_spoils_no_other(opened, path):
    path.write_bytes(b"one\ntw")
    write(opened(path), b"three")
    assert path.read_bytes() == b"one\ntw\nthree\n"


def test_a_hung_disk_fills_the_queue_and_the_count_is_at_the_gap(opened, path, disk, monkeypatch):
    monkeypatch.setattr(module, "MAX_QUEUED_BYTES", 10)
    file = opened(path)
    disk.works.clear()
    for line in (b"one\n", b"two\n", b"three\n", b"four\n", b"5\n"):
        file.append([line])
    assert file.dropped == 2 and file.is_busy and not file.finished_batches
    disk.works.set()
    until(lambda: not file.is_busy)
    assert path.read_bytes() == b"one\ntwo\ndropped 2\n5\n"


def test_a_hung_disk_does_not_prevent_the_stop(opened, path, disk, monkeypatch, caplog):
    file = opened(path)
    monkeypatch.setattr(module, "MAX_WAIT", 0.01)
    disk.works.clear()
    file.append([b"one\n", b"two\n"])
    file.close()
    assert file._thread.daemon and "may lack its last 2 lines" in caplog.text


def test_the_stop_writes_the_queued_lines(opened, path, monkeypatch):
    monkeypatch.setattr(module, "MAX_WAIT", 600)
    file = opened(path)
    for _ in range(100):
        file.append([b"line\n"])
    file.close()
    assert path.read_bytes() == b"line\n" * 100


def test_a_fifo_may_lose_its_reader(opened, path):
    os.mkfifo(path)
    file = opened(path)
    for _ in range(2):
        write(file, b"lost")
        reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        write(file, b"read")
        assert os.read(reader, 100) == b"dropped 1\nread\n"
        os.close(reader)


def test_the_standard_output_gets_whole_lines_in_pieces_that_no_other_writer_can_split(opened, disk, capfd):
    lines = [b"%d" % number * 1000 for number in range(10)]
    write(opened(Path("-")), *lines)
    assert capfd.readouterr().out.encode().split() == lines
    assert all(size <= MAX_LINE_BYTES and size % 1001 == 0 for size in disk.sizes)


@contextmanager
def redirected(output, file):
    saved = os.dup(output)
    os.dup2(file.fileno(), output)
    try:
        yield
    finally:
        os.dup2(saved, output)
        os.close(saved)


@pytest.mark.parametrize(("name", "output"), [("/dev/stdout", 1), ("/dev/stderr", 2), ("/dev/fd/1", 1), ("link", 1)])
def test_a_name_of_an_output_works_if_that_is_a_socket(opened, tmp_path, name, output):
    (tmp_path / "link").symlink_to("/dev/stdout")
    reader, writer = socket.socketpair()
    with reader, writer, redirected(output, writer):
        write(file := opened(tmp_path / name), b"one")
        assert not file.dropped and reader.recv(100) == b"one\n"


def test_other_writers_of_an_output_overwrite_no_line(opened, path):
    with path.open("wb") as output, redirected(1, output):
        write(opened(Path("/dev/stdout")), b"one")
        os.write(1, b"other\n")
    assert path.read_bytes() == b"one\nother\n"


def test_any_other_socket_prevents_the_start(opened):
    reader, writer = socket.socketpair()
    with reader, writer, pytest.raises(ConfigurationError, match="it is a socket"):
        opened(Path(f"/dev/fd/{writer.fileno()}"))


def test_the_lines_of_one_write_may_exceed_the_queue(opened, path, monkeypatch):
    monkeypatch.setattr(module, "MAX_QUEUED_BYTES", 5)
    write(opened(path), b"one", b"two")
    assert path.read_bytes() == b"one\ntwo\n"
