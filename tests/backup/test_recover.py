"""`ostraka recover` without a server: the recovered state, and refused directories."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

import ostraka
from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.recovery.survivors import Recovered, read_survivor
from ostraka.backup.saving.export import backup, read_state
from ostraka.cli.__main__ import main
from ostraka.database.access.users import ReadAuth
from ostraka.database.commands import (
    COMMAND_VERSION,
    ClusterVersion,
    Compact,
    CreateBucket,
    CreateKeyspace,
    DeleteRange,
    InitialMembers,
    LeaseGrant,
    LeaseTimeLeft,
    LeaseTimeToLive,
    Put,
    RoleAdd,
    UserAdd,
)
from ostraka.database.features import Feature
from ostraka.database.mvcc import decode_pair, is_stub
from ostraka.database.rows.deferred import FIRST_ORIGINAL
from ostraka.database.rows.table import MvccTable
from ostraka.model.buckets import ValueType
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.node.basics.state_location import Descriptor
from ostraka.storage.rocks import reader as rocks_read_only
from ostraka.storage.stores import open_reader, open_store
from ostraka.storage.table.table import STORE_DIRECTORY
from tests.backup.data_directories import NEWEST, values, write
from tests.backup.random_databases import answers, random_database, restored
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.database.rows.change_rows import change_row, original_of
from tests.stores import HAS_ROCKSDB, needs_rocksdb

pytestmark = pytest.mark.medium


def test_history_leases_and_users_can_be_kept(tmp_path, capsys):
    database = random_database(Random(3))
    for command in (
        ClusterVersion(COMMAND_VERSION),
        LeaseGrant(9, 60),
        Put(b"last", b"", lease=9),
        UserAdd("a", b"hash"),
        RoleAdd("r"),
    ):
        database.do(command)
    directories = [write(tmp_path / f"n{member}", database, member=member) for member in (1, 2)]
    assert main(["recover", *directories]) == 0
    assert "These members are a majority" in capsys.readouterr().out
    unchanged = ["--bump-revision=0", "--no-mark-compacted"]
    assert main(["recover", *directories, "--data-dir", str(tmp_path / "new"), *unchanged]) == 0
    recovered = Recovered([read_survivor(tmp_path / "new")])
    copy = LocalDatabase(DictTable())
    for key, value in recovered.table.scan(b"\1", None):
        copy.table.put(key, value)
    copy.database.load(copy.table)
    assert (recovered.last, recovered.stamp) == (700, 5 * SECOND)
    assert answers(copy)[:-2] == answers(database)[:-2]
    assert copy.do(LeaseTimeToLive(9, True)) == LeaseTimeLeft(recovered.revision, 65, 60, (b"last",))
    auth = copy.database.read(ReadAuth(), copy.table)
    assert ([each.name for each in auth.users()], [each.name for each in auth.roles()]) == (["a"], ["r"])


def test_sharded_keyspaces_are_left_out_only_on_request(tmp_path, capsys):
    database = LocalDatabase(DictTable())
    for command in (
        ClusterVersion(COMMAND_VERSION),
        InitialMembers(((1, ("http://127.0.0.1:1",)), (2, ("http://127.0.0.1:2",)))),
        CreateKeyspace("orders", 2, (), (1, 2)),
        CreateBucket("cart", ValueType.ADD_WINS_SET, 2, 1, 1, 1, True, (1, 2)),
        Put(b"k", b"v"),
    ):
        database.do(command)
    new = tmp_path / "new"
    arguments = ["recover", write(tmp_path / "n1", database), "--data-dir", str(new)]
    assert main(arguments) == 1 and not new.exists()
    shown = capsys.readouterr()
    assert "NOT IN THE NEW CLUSTER: the keys of the sharded keyspaces orders" in shown.out
    assert "NOT IN THE NEW CLUSTER: the values of the buckets cart" in shown.out
    assert "nothing was written" in shown.err and "--without-keyspaces" in shown.err
    assert main([*arguments, "--without-keyspaces"]) == 0
    recovered = Recovered([read_survivor(new)])
    assert recovered.keyspaces == recovered.buckets.buckets == () and recovered.counts().keys == 1


def test_directories_that_do_not_belong_together_are_refused(tmp_path, capsys):
    database = random_database(Random(4))
    first = write(tmp_path / "first", database)
    moved = write(tmp_path / "moved", database)
    Path(moved, "log-directory").write_text("/nowhere\n")
    for directories, error in (
        ([moved], "is not in /nowhere: copy its files"),
        ([first, write(tmp_path / "foreign", database, cluster=2, member=2)], "give the directories of one cluster"),
        ([first, write(tmp_path / "copy", database)], "belong to the same member, n1: give only the newer one"),
        ([write(tmp_path / "pbft", database, consensus="pbft")], "give --save for the members of a PBFT cluster"),
        ([str(tmp_path)], "is not a data directory of Ostraka"),
        ([str(tmp_path / "none")], "is not a directory"),
    ):
        for order in (directories, directories[::-1]):
            assert main(["recover", *order, "--data-dir", str(tmp_path / "new")]) in (1, 2)
            assert error in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


def test_the_data_of_an_earlier_incident_is_not_recovered(tmp_path, capsys):
    old = write(tmp_path / "old", random_database(Random(4)))
    write(tmp_path / "old/process-2", random_database(Random(5)), member=2)
    assert main(["recover", old]) == 0
    shutil.move(write(tmp_path / "data", random_database(Random(6)), cluster=2), old)
    assert main(["recover", old, "--data-dir", str(tmp_path / "data")]) != 0
    assert f"contains another one, {tmp_path / 'old/data'}" in capsys.readouterr().err
    assert not (tmp_path / "data").exists()
    assert main(["recover", str(tmp_path / "old/data")]) == 0


def test_no_file_of_a_survivor_is_written(tmp_path):
    """So its volume may be read-only."""
    directory = Path(write(tmp_path / "n1", random_database(Random(4))))
    paths = sorted(directory.rglob("*"))
    for path in paths:
        os.utime(path, (1, 1))
    assert main(["recover", str(directory), "--data-dir", str(tmp_path / "new")]) == 0
    assert [(path, path.stat().st_mtime) for path in sorted(directory.rglob("*"))] == [(path, 1) for path in paths]


@pytest.mark.parametrize("code", [errno.EACCES, errno.EMFILE])
@needs_rocksdb
def test_a_table_that_this_process_can_not_open_is_not_called_damaged(code, tmp_path, monkeypatch, capsys):
    directory = write(tmp_path / "n1", random_database(Random(4)))

    def refuse(*arguments):
        raise Exception(f"IO error: While open a file for random read: 000009.sst: {os.strerror(code)}")

    monkeypatch.setattr(rocks_read_only, "Families", refuse)
    assert main(["recover", directory]) == 1
    shown = capsys.readouterr().err
    assert os.strerror(code) in shown and "no sign of damage" in shown and "backup" not in shown


def test_keyspaces_are_saved_for_each_new_member_but_replace_no_other_file(tmp_path, capsys):
    database = LocalDatabase(DictTable())
    for command in (
        ClusterVersion(COMMAND_VERSION),
        InitialMembers(((1, ("http://127.0.0.1:1",)), (2, ("http://127.0.0.1:2",)))),
        CreateKeyspace("orders", 2, (), (1, 2)),
    ):
        database.do(command)
    arguments = ["recover", write(tmp_path / "n1", database), "--save-keyspaces", str(tmp_path / "saved")]
    assert main(arguments) == main(arguments) == 0
    (file,) = (tmp_path / "saved").iterdir()
    assert file.stat().st_mode & 0o777 == 0o600
    file.write_bytes(b"an older backup")
    assert main(arguments) == 1 and "has other content" in capsys.readouterr().err
    assert [each.read_bytes() for each in file.parent.iterdir()] == [b"an older backup"]


@pytest.fixture
def with_deferred_rows(tmp_path: Path) -> Path:
    """The data directory of a member of 0.5.0 that has ended with deferred rows. Its keys are `NEWEST`."""
    directory = tmp_path / "n1"
    write(directory, LocalDatabase(DictTable()))
    store, prefix = open_store(directory / STORE_DIRECTORY, lambda callback: None), Descriptor().prefix(DEFAULT_GROUP)
    store.use_newest_format()
    database = LocalDatabase(MvccTable(store, prefix, 1 << 20))
    puts = [Put(key, value) for value in (b"1", b"2") for key in (b"again", b"changed", b"gone")]
    for command in (*puts, DeleteRange(b"again"), DeleteRange(b"gone"), Put(b"again", b"3"), Compact(8)):
        database.do(command)
        database.table.commit()
    store.write({prefix + b"cchanged": change_row(b"cchanged", 3, b"1")[1], prefix + FIRST_ORIGINAL: original_of(5)})
    assert decode_pair(store.read(prefix + b"cchanged")).value == b"1"
    store.close()
    return directory


def test_deferred_rows_are_recovered(with_deferred_rows, tmp_path):
    assert main(["recover", str(with_deferred_rows), "--data-dir", str(tmp_path / "new")]) == 0
    assert values(LocalDatabase(read_state(tmp_path / "new" / STORE_DIRECTORY).table)) == NEWEST


def test_a_backup_has_the_values_of_deferred_rows(with_deferred_rows, tmp_path):
    file = tmp_path / "backup.db"
    file.write_bytes(b"".join(backup(read_state(with_deferred_rows / STORE_DIRECTORY))))
    assert values(restored(open_backup(file))) == NEWEST


@pytest.mark.parametrize(("version", "has_stubs"), [(Feature.STUBS.version - 1, False), (Feature.STUBS.version, True)])
def test_a_recovered_table_has_stubs_unless_its_upgrade_was_held(tmp_path, version, has_stubs):
    """The values fill several commits."""
    database = LocalDatabase(DictTable())
    for command in (ClusterVersion(version), *(Put(b"%d" % number, bytes(1 << 20)) for number in range(20))):
        database.do(command)
    assert main(["recover", write(tmp_path / "n1", database), "--data-dir", str(tmp_path / "new")]) == 0
    with closing(open_reader(tmp_path / "new" / STORE_DIRECTORY)) as store:
        table = MvccTable(store, Descriptor().prefix(DEFAULT_GROUP))
        assert {is_stub(row) for _, row in table.with_stubs().scan(b"c", b"d")} == {has_stubs}
        assert values(LocalDatabase(table)) == values(database)


class Tally:
    def __init__(self) -> None:
        self.value = 0

    def add(self, amount: int) -> int:
        self.value += amount
        return self.value


def test_replicated_objects_are_kept(tmp_path):
    """Also those calls that a crash has left only in the log."""

    async def add(directory: Path, copy: Path | None = None) -> int:
        tally = ostraka.replicate(Tally)
        async with ostraka.Node(tally, data_dir=directory) as node:
            value = await tally.add(1)
            if copy is not None:
                host = node._server.host
                if HAS_ROCKSDB:
                    host.store._flusher.submit(lambda: None).result()  # A running flush replaces files.
                    host.store._rewriting.history._worker.submit(lambda: None).result()  # It then replaces OPTIONS.
                else:
                    host.store._writer._thread.submit(lambda: None).result()
                host.disk.run(lambda: None)  # This thread may be renaming the hard state.
                shutil.copytree(directory, copy, ignore=shutil.ignore_patterns("*.sock"))
        return value

    asyncio.run(add(tmp_path / "first"))
    assert asyncio.run(add(tmp_path / "first", tmp_path / "crashed")) == 2
    assert main(["recover", str(tmp_path / "crashed"), "--data-dir", str(tmp_path / "new")]) == 0
    assert asyncio.run(add(tmp_path / "new")) == 3
