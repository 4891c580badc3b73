"""Backups of random histories: the restored state gives the same answers at each revision."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.backup.etcd_file import contents
from ostraka.backup.etcd_file.bbolt import with_digest
from ostraka.backup.etcd_file.contents import newest_pairs, open_backup, summary
from ostraka.backup.etcd_file.history import change_row
from ostraka.backup.restoring import new_directory, revisions
from ostraka.backup.saving.export import read_state
from ostraka.cli.__main__ import main
from ostraka.database.access.users import ReadAuth
from ostraka.database.commands import (
    COMMAND_VERSION,
    AuthEnable,
    ClusterVersion,
    Code,
    CommitDone,
    CommitTransaction,
    Failure,
    KeyValue,
    Permission,
    Put,
    RaiseRevision,
    ReadStatus,
    RoleAdd,
    RoleGrantPermission,
    UserAdd,
    UserGrantRole,
)
from ostraka.database.etcd_enums import PermissionKind
from ostraka.database.mvcc import encode_change_id
from ostraka.errors import StorageError
from ostraka.server.basics.config import ServerConfig
from ostraka.storage.disk import ThreadDisk
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles, choose_log_directory, log_directory
from tests.backup.random_databases import EVERYTHING, answers, random_database, restored, saved
from tests.database.local_database import LocalDatabase
from tests.seeds import share


@pytest.mark.parametrize("seed", range(share(60)))
def test_a_restored_database_gives_the_same_answers(seed, tmp_path):
    database = random_database(Random(seed))
    database.do(Put(b"last", b""))
    file = saved(database, tmp_path / "file")
    was_compacting = database.database.read(ReadStatus(), database.table).is_sweeping
    copy = restored(file)
    assert answers(copy) == answers(database)
    found = summary(file)
    assert (found.revision, found.total_key) == (copy.read(**EVERYTHING).revision, copy.read(**EVERYTHING).count)
    if not was_compacting:  # The restore completes a compaction.
        again = saved(copy, tmp_path / "again")
        assert [[*rows] for _, rows in again.buckets()] == [[*rows] for _, rows in file.buckets()]


@pytest.mark.parametrize("seed", range(4))
def test_keys_are_sorted_on_disk_only_if_they_do_not_fit_into_memory(seed, tmp_path, monkeypatch):
    database = random_database(Random(seed))
    database.do(Put(b"last", b""))
    file, count = saved(database, tmp_path / "file"), database.read(**EVERYTHING).count
    with monkeypatch.context() as patch:
        patch.setattr(contents, "_query", lambda *_: pytest.fail("the keys were sorted"))
        assert summary(file).total_key == count
    for max_bytes in (0, 300, 1_000, 3_000):
        monkeypatch.setattr(contents, "MAX_COUNTED_BYTES", max_bytes)
        assert summary(file).total_key == count


def test_users_and_roles_are_restored(tmp_path):
    database = random_database(Random(1))
    for command in (
        ClusterVersion(COMMAND_VERSION),
        UserAdd("root", b"hash"),
        UserAdd("é/1", b"", no_password=True),
        RoleAdd("reader"),
        RoleGrantPermission("reader", Permission(b"a", b"\0", PermissionKind.READWRITE)),
        RoleGrantPermission("reader", Permission(b"a", b"", PermissionKind.WRITE)),
        UserGrantRole("root", "root"),
        UserGrantRole("root", "reader"),
        AuthEnable(),
    ):
        assert not isinstance(database.do(command), Failure)
    before, after = (
        each.database.read(ReadAuth(), each.table) for each in (database, restored(saved(database, tmp_path / "file")))
    )
    assert (after.users(), after.roles()) == (before.users(), before.roles()) and len(after.users()) == 2
    assert (after.enabled, after.revision) == (True, before.revision)


@pytest.mark.parametrize("seed", range(share(20)))
def test_by_default_only_the_last_state_remains_under_a_higher_revision(seed, tmp_path):
    database = random_database(Random(seed))
    last = database.do(Put(b"last", b"")).revision
    copy = restored(saved(database, tmp_path / "file"), 1000, True)
    before, now = database.read(**EVERYTHING), copy.read(**EVERYTHING)
    assert (now.revision, now.kvs) == (last + 1000, before.kvs)
    assert copy.read(**EVERYTHING, revision=last + 1000).kvs == before.kvs
    assert (
        copy.read(**EVERYTHING, revision=last + 999).message == "etcdserver: mvcc: required revision has been compacted"
    )
    assert len(list(copy.table.scan(b"h", b"i"))) == len(before.kvs), "the history is removed"
    assert copy.do(Put(b"last", b"")).revision == last + 1001
    assert copy.read(**EVERYTHING, revision=last + 1000).kvs == before.kvs


@pytest.mark.parametrize("mark_compacted", [False, True])
@pytest.mark.parametrize(("clock", "begin"), [(5, 1_000_000_002), (10**15, 10**15)])
def test_the_first_member_that_starts_raises_the_revision(backup_file, mark_compacted, clock, begin):
    copy = restored(open_backup(backup_file), None, mark_compacted)
    copy.do(RaiseRevision(clock))
    copy.do(RaiseRevision(10**16))
    assert copy.do(Put(b"b", b"")).revision == begin + 1
    assert isinstance(copy.read(**EVERYTHING, revision=begin - 1), Failure) == mark_compacted
    assert copy.read(**EVERYTHING, revision=begin).count == 1


@pytest.mark.parametrize("bump", [None, 1000])
def test_a_transaction_that_has_read_a_lost_change_has_a_conflict(backup_file, bump):
    copy = restored(open_backup(backup_file), bump)
    copy.do(RaiseRevision(10**15))
    first, reads = copy.read(**EVERYTHING).revision, ((b"lost", b""),)
    for member in (copy, LocalDatabase(copy.table)):
        assert member.do(CommitTransaction(first - 1, reads, (Put(b"k"),))).code == Code.ABORTED
        assert member.do(CommitTransaction(first, reads, ())) == CommitDone(first)


def test_a_backup_keeps_a_revision_that_was_raised_without_a_change(backup_file, tmp_path):
    raised = restored(open_backup(backup_file), 1000)
    file = saved(raised, tmp_path / "raised")
    assert (summary(file).revision, summary(file).total_key) == (1002, 1)
    assert answers(restored(file)) == answers(raised)


def test_the_row_of_etcdutl_for_a_raised_revision_is_no_key(backup_file):
    rows = [change_row(encode_change_id(at, 0), KeyValue(key, at, at, 1, b"")) for at, key in ((2, b"a"), (900, b""))]
    backup_file.write_bytes(b"".join(with_digest(lambda: [(b"key", rows)])))
    assert [pair.key for pair in newest_pairs(open_backup(backup_file))] == [b"a"]


@pytest.mark.parametrize(
    ("revision", "following", "warns"),
    [(7, 10**15, False), (10**15, 10**15 + 10**9, True), (1 << 62, 1 << 62, True)],
)
def test_a_clock_that_is_behind_the_backup_is_reported(monkeypatch, caplog, revision, following, warns):
    monkeypatch.setattr(revisions.time, "time_ns", lambda: 10**18)
    assert revisions.next_revision(revision) == following
    assert ("clock" in caplog.text) == warns


# ---- The command -----------------------------------------------------------------------------------------------------


def test_damaged_files_are_refused_by_name_and_nothing_is_written(backup_file, tmp_path, capsys):
    data = backup_file.read_bytes()
    place = data.index(b"value")
    damaged = data[:place] + b"VALUE" + data[place + 5 :]
    for content, reason in (
        (b"", "not a backup"),
        (bytes(9000), "not a backup"),
        (data[:-1], "no SHA-256"),
        (data[:9000], "incomplete"),
        (damaged, "its SHA-256 is wrong"),
    ):
        backup_file.write_bytes(content)
        for command in ("status", "restore"):
            flags = ["--data-dir", str(tmp_path / "new")] if command == "restore" else []
            assert main(["snapshot", command, str(backup_file), *flags]) == 1
            shown = capsys.readouterr().err
            assert str(backup_file) in shown and reason in shown
    assert not (tmp_path / "new").exists()


def test_a_directory_with_files_is_refused(backup_file, tmp_path, capsys):
    assert main(["snapshot", "restore", str(backup_file), "--data-dir", str(tmp_path)]) == 2
    assert "is not empty" in capsys.readouterr().err


def test_a_new_volume_counts_as_empty(backup_file, tmp_path):
    for name in ("new", "log"):
        (tmp_path / name / "lost+found").mkdir(parents=True)
    flags = ["--data-dir", str(tmp_path / "new"), "--wal-dir", str(tmp_path / "log")]
    assert main(["snapshot", "restore", str(backup_file), *flags]) == 0
    assert choose_log_directory(tmp_path / "new", tmp_path / "log") == log_directory(tmp_path / "new")
    assert list(tmp_path.glob("log/wal-*")) and not list(tmp_path.glob("new/wal-*"))
    assert len(list(tmp_path.glob("*/lost+found"))) == 2
    assert main(["snapshot", "restore", str(backup_file), "--data-dir", str(tmp_path / "other"), *flags[2:]]) == 2
    assert list(tmp_path.glob("log/wal-*")) and not (tmp_path / "other").exists()


def test_a_restore_that_another_one_overtakes_changes_nothing(backup_file, tmp_path, monkeypatch):
    arguments = ["snapshot", "restore", str(backup_file), "--data-dir", str(tmp_path / "new")]

    def after_the_other(*given):
        monkeypatch.undo()
        assert main(arguments) == 0
        return ThreadDisk(*given)

    monkeypatch.setattr(new_directory, "ThreadDisk", after_the_other)
    assert main(arguments) == 2
    assert read_state(tmp_path / "new" / "table").database.revision > 1


def test_a_failed_restore_leaves_an_empty_directory(backup_file, tmp_path, monkeypatch):
    def fail(*arguments: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(
        ThreadDisk, "rename", lambda *given, rename=ThreadDisk.rename: (fail if given[2] == "table" else rename)(*given)
    )
    assert main(["snapshot", "restore", str(backup_file), "--data-dir", str(tmp_path / "new")]) == 1
    assert list((tmp_path / "new").iterdir()) == []


def test_a_server_refuses_the_directory_of_an_interrupted_restore(backup_file, tmp_path, monkeypatch):
    class Killed(BaseException):
        """The process ends before it can clean up."""

    def kill(*arguments: object) -> None:
        monkeypatch.setattr(new_directory.shutil, "rmtree", lambda path: None)
        raise Killed

    monkeypatch.setattr(new_directory, "write_birth", kill)
    with pytest.raises(Killed):
        main(["snapshot", "restore", str(backup_file), "--data-dir", str(tmp_path / "new")])
    with pytest.raises(StorageError, match="was interrupted: delete it"):
        new_directory.require_finished(tmp_path / "new")
    monkeypatch.undo()
    assert main(["snapshot", "restore", str(backup_file), "--data-dir", str(tmp_path / "new")]) == 0
    new_directory.require_finished(tmp_path / "new")


def test_the_id_of_the_new_cluster_depends_on_its_content(backup_file, tmp_path):
    """A member that was restored from other data, or not restored, must not join."""
    clusters = set()
    for number, flags in enumerate(([], [], ["--bump-revision", "5"], ["--mark-compacted=false"])):
        directory = tmp_path / f"new{number}"
        assert main(["snapshot", "restore", str(backup_file), "--data-dir", str(directory), *flags]) == 0
        identity = read_identity(DirectoryFiles(directory))
        assert identity is not None
        clusters.add(identity.cluster)
    assert len(clusters) == 3 and ServerConfig().cluster_id not in clusters


def test_a_restore_for_pbft_needs_a_new_token(backup_file, tmp_path, capsys):
    flags = ["--consensus", "pbft", "--data-dir", str(tmp_path / "new")]
    assert main(["snapshot", "restore", str(backup_file), *flags]) == 2
    assert "give an --initial-cluster-token" in capsys.readouterr().err
