"""The formats and outputs of the server's log."""

from __future__ import annotations

import errno
import json
import logging
import os
import re
import shutil
import sys
import threading
from collections.abc import Iterator
from contextlib import nullcontext
from importlib import import_module

import pytest

from ostraka.errors import ConfigurationError
from ostraka.server.basics import log_queue, logs
from ostraka.server.basics.config import LogRotation
from ostraka.server.basics.log_rotation import RotatingFile
from tests.virtual.cluster import until

log = logging.getLogger("ostraka.server")


@pytest.fixture(autouse=True)
def former_log() -> Iterator[None]:
    """Restore the former settings after a test."""
    root = logging.getLogger()
    level, handlers = root.level, root.handlers[:]
    root.handlers.clear()  # Otherwise `start` would close them.
    yield
    for handler in root.handlers:
        handler.close()
    root.handlers[:] = handlers
    root.setLevel(level)


def test_the_ready_line_is_shown_at_every_log_level():
    logs.start("error", "console", ["stderr"])
    assert not log.isEnabledFor(logging.INFO) and logs.ready_log.isEnabledFor(logging.INFO)


def test_lines_of_json_have_the_keys_of_etcds_log(tmp_path, capsys):
    logs.start("info", "json", ["stderr", str(tmp_path / "log"), "stdout", "default", "systemd/journal"])
    log.warning("%s is full", "the disk\n\udcff")
    try:
        raise KeyError("lost")
    except KeyError:
        log.exception("a fault")
    log.debug("unimportant")
    first, second = map(json.loads, (tmp_path / "log").read_text().splitlines())
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", first.pop("ts"))
    assert first == {"level": "warn", "logger": "ostraka.server", "msg": "the disk\n\udcff is full"}
    assert second["level"] == "error" and "KeyError: 'lost'" in second["stacktrace"]
    out, err = capsys.readouterr()
    assert out == (tmp_path / "log").read_text() and err == out


@pytest.mark.parametrize("module", ["client.lease", "recipes.base", "embed.node", "admin.reporter"])
def test_users_text_forges_no_line_in_the_log_of_a_program(module, capsys):
    logger, text = import_module(f"ostraka.{module}").log, "a\nERROR forged\x1b[2J"
    logging.basicConfig(format="%(message)s", force=True)
    logger.warning("the key %s", text)
    assert capsys.readouterr().err == "the key a\\nERROR forged\\x1b[2J\n"
    caused, noted = KeyError(), KeyError()
    caused.__cause__ = ValueError(text)
    noted.add_note(text)
    for error in (ValueError(text), caused, noted, ExceptionGroup("", [ValueError(text)])):
        logger.warning("failed", exc_info=error)
        _, *lines = capsys.readouterr().err.splitlines()
        assert lines and all(line.startswith("  ") and line.isprintable() for line in lines)
    logger.warning("failed", exc_info=ValueError("plain"))
    assert capsys.readouterr().err == "failed\nValueError: plain\n"


def test_headers_of_requests_are_never_logged(capsys):
    logs.start("debug", "console", ["stderr"])
    logging.getLogger("hpack.hpack").debug("token: secret")
    log.debug("known")
    err = capsys.readouterr().err
    assert "known" in err and "secret" not in err


def test_a_file_is_continued_by_the_next_start(tmp_path):
    for text in ("one", "two"):
        logs.start("info", "console", [str(tmp_path / "log")])
        log.info(text)
    assert re.fullmatch(r".* INFO ostraka\.server: one\n.* INFO ostraka\.server: two\n", (tmp_path / "log").read_text())


def test_an_output_that_cannot_be_written_is_an_error():
    with pytest.raises(ConfigurationError, match="missing/log can't be written: No such file or directory; give"):
        logs.start("info", "console", ["missing/log"])


def contents(directory):
    """The texts of the log's files, the oldest first."""
    return [path.read_text() for path in sorted(directory.glob("log*"), reverse=True)]


@pytest.mark.parametrize("queue", [nullcontext, log_queue.queued_log])
@pytest.mark.parametrize(("backups", "kept"), [(2, ["45", "67", "8"]), (0, ["01", "23", "45", "67", "8"])])
def test_rotation_limits_the_size_and_number_of_files(tmp_path, monkeypatch, queue, backups, kept):
    monkeypatch.setattr(log_queue, "MAX_WAIT", 600)
    (tmp_path / "log").touch(0o600)
    logs.start("info", "console", [str(tmp_path / "log")], LogRotation(100, backups))
    with queue():
        for number in range(9):
            log.info("%d", number)
    assert ["".join(line[-1] for line in text.splitlines()) for text in contents(tmp_path)] == kept
    assert (tmp_path / "log").stat().st_mode & 0o777 == 0o600


NEEDS_ROOT = pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="only root gives files away")


def access(path):
    status = path.stat()
    return status.st_uid, status.st_gid, status.st_mode & 0o777


@pytest.fixture
def shared_log(tmp_path):
    """A log of another user and group, with a mode that the umask would restrict."""
    path, umask = tmp_path / "log", os.umask(0o077)
    path.write_text("a")
    path.chmod(0o660)
    os.chown(path, 1234, 5678)
    yield path
    os.umask(umask)


@NEEDS_ROOT
@pytest.mark.parametrize("is_renamed", [False, True])
def test_a_new_file_has_the_owner_group_and_mode_of_the_former_one(shared_log, is_renamed):
    with RotatingFile(str(shared_log), LogRotation(1)) as file:
        if is_renamed:
            shared_log.rename(shared_log.with_name("log.1"))
        file.write(b"b")
    assert contents(shared_log.parent) == ["a", "b"] and access(shared_log) == (1234, 5678, 0o660)


@NEEDS_ROOT
def test_a_file_that_another_program_has_created_keeps_its_access(shared_log):
    with RotatingFile(str(shared_log), LogRotation(1)) as file:
        shared_log.unlink()
        shared_log.touch()
        created = access(shared_log)
        file.write(b"b")
    assert shared_log.read_text() == "b" and access(shared_log) == created


@NEEDS_ROOT
@pytest.mark.parametrize("is_in_group", [True, False])
def test_an_ordinary_user_keeps_the_group_or_reports_its_loss(shared_log, monkeypatch, capsys, is_in_group):
    def fchown(descriptor, owner, group, fchown=os.fchown):
        if owner != -1 or not is_in_group:
            raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))
        fchown(descriptor, owner, group)

    monkeypatch.setattr(os, "fchown", fchown)
    with RotatingFile(str(shared_log), LogRotation(1)) as file:
        file.write(b"b")
    assert contents(shared_log.parent) == ["a", "b"]
    assert access(shared_log) == ((0, 5678, 0o660) if is_in_group else (0, os.getegid(), 0o600))
    assert ("has lost its group 5678" in capsys.readouterr().err) != is_in_group


def test_rotation_creates_a_missing_directory_at_the_start_and_later(tmp_path):
    directory = tmp_path / "var" / "ostraka"
    logs.start("info", "console", [str(directory / "log")], LogRotation(1000))
    shutil.rmtree(tmp_path / "var")
    log.info("kept")
    assert "kept" in (directory / "log").read_text()


def test_a_directory_that_cannot_be_created_is_an_error(tmp_path):
    (tmp_path / "file").touch()
    for path in ("file/log", "file/deeper/log"):
        with pytest.raises(ConfigurationError, match="log can't be written: Not a directory; give"):
            logs.start("info", "console", [str(tmp_path / path)], LogRotation(1000))


def test_a_lowered_number_of_files_applies_at_the_next_rotation(tmp_path):
    for backups, messages in [(0, b"012345"), (2, b"6")]:
        with RotatingFile(str(tmp_path / "log"), LogRotation(1, backups)) as file:
            for message in messages:
                file.write(bytes([message]))
    assert contents(tmp_path) == ["4", "5", "6"]


def test_writers_of_one_file_follow_each_others_rotations(tmp_path):
    link = tmp_path / "link"
    link.symlink_to("log")
    with RotatingFile(str(link), LogRotation(3)) as first, RotatingFile(str(link), LogRotation(3)) as second:
        first.write(b"too long")
        for number, writer in enumerate([first, second] * 4):
            writer.write(b"%d" % number)
    assert contents(tmp_path) == ["too long", "012", "345", "67"] and link.is_symlink()


def test_a_failed_rotation_loses_no_message_and_is_reported_once(tmp_path, capsys):
    (tmp_path / "log.1").mkdir()
    with RotatingFile(str(tmp_path / "log"), LogRotation(1, 1)) as file:
        for message in (b"a", b"b", b"c"):
            file.write(message)
        (tmp_path / "log.1").rmdir()
        file.write(b"d")
    assert contents(tmp_path) == ["abc", "d"] and capsys.readouterr().err.count("can't be rotated") == 1


def test_a_queued_log_counts_the_messages_that_a_hung_output_has_no_room_for(tmp_path, monkeypatch):
    def write(descriptor, data, write=os.write):
        if threading.current_thread().name == "ostraka-log":
            hangs.set()
            works.wait()
        return write(descriptor, data[:20] if b"ostraka" in data else data)

    path, hangs, works = tmp_path / "log", threading.Event(), threading.Event()
    monkeypatch.setattr(os, "write", write)
    monkeypatch.setattr(log_queue, "MAX_QUEUED_MESSAGES", 2)
    monkeypatch.setattr(log_queue, "MAX_WAIT", 600)
    logs.start("info", "json", [str(path)])
    with log_queue.queued_log():
        log.info("first")
        hangs.wait()
        for number in range(5):
            log.info("%d", number)
        works.set()
        until(lambda: "dropped" in path.read_text())
        log.info("last")
    log.info("direct")
    messages = [json.loads(each)["msg"] for each in path.read_text().splitlines()]
    assert messages == [
        "first",
        "0",
        "1",
        "3 messages were dropped, since an output of this log hung",
        "last",
        "direct",
    ]
