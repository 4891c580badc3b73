"""New files of the table go to the disk while they grow."""

import sys
import threading

import pytest

from ostraka.storage.rocks import writeback

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has sync_file_range")


def test_each_new_byte_of_a_new_file_is_written_once(tmp_path, monkeypatch):
    calls, real = [], writeback._sync_file_range
    monkeypatch.setattr(writeback, "_sync_file_range", lambda *a: calls.append((a[1].value, a[2].value, real(*a))))
    (tmp_path / "1.sst").write_bytes(b"old")
    files = writeback.Writeback(tmp_path)
    (tmp_path / "LOG").write_bytes(b"another kind")
    (tmp_path / "2.sst").touch()
    with (tmp_path / "3.sst").open("wb", buffering=0) as file:
        file.write(bytes(5000))
        assert files.write_new_data()
        (tmp_path / "2.sst").unlink()
        file.write(bytes(70))
    may_grow = [files.write_new_data() for _ in range(writeback.IDLE_ROUNDS + 2)]
    assert calls == [(0, 5000, 0), (5000, 70, 0)]
    assert may_grow[-2:] == [True, False]


def test_a_flush_and_a_compaction_that_begin_together_get_one_thread(tmp_path, monkeypatch):
    files, started, start = writeback.Writeback(tmp_path), [], threading.Thread.start

    def start_late(worker):
        started.append(worker)
        if len(started) == 1:
            compaction = threading.Thread(target=files.expect_files)
            start(compaction)
            compaction.join()
        start(worker)

    monkeypatch.setattr(threading.Thread, "start", start_late)
    files.expect_files()
    files.close()
    assert len(started) == 1
