"""Files that appear whole or not at all."""

from __future__ import annotations

import os

import pytest

from ostraka.system.whole_files import WholeFile


def test_each_of_two_writers_leaves_its_whole_file(tmp_path):
    path = tmp_path / "file"
    with WholeFile(path) as first:
        first.file.write(b"first")
        with WholeFile(path) as second:
            second.file.write(b"2nd")
            assert first.finish() == 5 and path.read_bytes() == b"first"
            assert second.finish() == 3 and path.read_bytes() == b"2nd"
    assert list(tmp_path.iterdir()) == [path]


def test_a_failed_writer_leaves_the_old_file_and_the_rest_of_a_killed_one_is_deleted(tmp_path):
    kept = [tmp_path / "file", tmp_path / "file.part"]
    for path in kept:
        path.write_bytes(b"old")
    WholeFile(kept[0]).file.close()  # The end of a process closes its files.
    with pytest.raises(KeyboardInterrupt), WholeFile(kept[0]) as new:
        new.file.write(b"new")
        raise KeyboardInterrupt
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == dict.fromkeys(kept, b"old")


def test_only_a_regular_file_is_replaced(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(OSError, match="not a regular file"):
        WholeFile(tmp_path / "pipe")
