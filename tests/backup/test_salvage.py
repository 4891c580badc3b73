"""`ostraka recover` saves what is readable of a single member. Each key is then right, or lies in a named range."""

from __future__ import annotations

import re
import shlex
import shutil
from contextlib import closing
from functools import cache
from random import Random

import pytest

import ostraka
from ostraka.cli.__main__ import main
from ostraka.database.commands import COMMAND_VERSION, ClusterVersion, DeleteRange, Put
from ostraka.database.deletions import steps
from ostraka.database.rows.table import MvccTable
from ostraka.errors import Corruption, Refused
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import APPLIED, Descriptor
from ostraka.storage.log.segment import read_undamaged
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.salvage.manifest import read_versions
from ostraka.storage.table.damage import mark_damaged
from tests.backup.damaged_members import DOUBTS, KEYS, PASSWORD, directories, recovered, wrong_keys
from tests.backup.data_directories import write
from tests.backup.people import check_indexes, root_password
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.seeds import IS_SOAK
from tests.stores import needs_rocksdb

pytestmark = [pytest.mark.slow, needs_rocksdb]

PARTS = "default", "shop", "hits"


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    @cache
    def member(kind):
        root = tmp_path_factory.mktemp(kind)
        return root, *directories(root, kind)

    return member


@pytest.fixture
def member(members):
    return members("plain")


def files_of(directory, family):
    """The files of a family, the oldest first."""
    files = [each for each in read_versions(directory / "table")[-1] if each.family == family]
    return [directory / "table" / each.name for each in sorted(files, key=lambda each: each.newest)]


def flip(path, offset):
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(content)


def damage(table, rng):
    """Damage a random file. Large ones are more likely."""
    files = sorted([*table.glob("*.sst"), *table.glob("MANIFEST-*"), *table.glob("CURRENT")])
    files = [each for each in files if each.stat().st_size]
    if not files:
        return "nothing is left"
    (path,) = rng.choices(files, [each.stat().st_size + 30_000 for each in files])
    content = path.read_bytes()
    offset = rng.randrange(len(content))
    kind = rng.choice(["flip", "flip", "zeros", "zeros", "cut", "remove"])
    if kind == "flip":
        flip(path, offset)
    elif kind == "zeros":
        path.write_bytes((content[:offset] + bytes(6000) + content[offset + 6000 :])[: len(content)])
    elif kind == "cut":
        path.write_bytes(content[:offset])
    else:
        path.unlink()
    return f"{kind} {path.name} at {offset} of {len(content)}"


def contents_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("seed", range(600 if IS_SOAK else 15))
def test_each_key_is_right_or_in_a_named_range(members, seed, tmp_path, capsys):
    kind = ("plain", "indexed", "upgraded")[seed % 3]
    root, expected, _ = members(kind)
    rng = Random(seed)
    source = rng.choice(["crashed"] * 6 + ["copied", "merged"])
    old = shutil.copytree(root / source, tmp_path / "old")
    faults = [source, *[damage(old / "table", rng) for _ in range(rng.choice([1, 1, 2, 3, 6]))]]
    before = contents_of(old)
    result = recovered(old, tmp_path, capsys)
    for part in PARTS:
        assert wrong_keys(result, expected, part) <= result.doubted[part], f"{part}, {faults}\n{result.report}"
    assert contents_of(old) == before
    if kind != "plain":
        check_after_printed_steps(tmp_path / "new", result.report)


def check_after_printed_steps(new, report):
    """A stranger reads nothing, and rows and indexes agree."""
    password = root_password(report) or PASSWORD
    with ostraka.connect(new) as stranger:
        with pytest.raises(Refused, match="user name is empty"):
            stranger.range(b"\0", b"\0")
        with ostraka.connect(new, user="root", password=password) as client:
            check_indexes(client)
        commands = re.findall(r"ostraka (keyspace \w+ shop .*)", report)
        for command in commands:
            assert main([*shlex.split(command), f"--endpoints={new}", f"--user=root:{password}"]) == 0
        if commands:
            with ostraka.connect(new, user="root", password=password, keyspace="shop") as client:
                check_indexes(client)


def cut(path, rng):
    path.write_bytes(path.read_bytes()[: rng.randrange(path.stat().st_size)])


def use_older_table(old, root, rng):
    """As in a slow copy in the order of names."""
    earlier = root / f"after flush {rng.randrange(5)}"
    shutil.rmtree(old / "table")
    shutil.copytree(earlier / "table", old / "table")
    shutil.copy(earlier / "log-end", old)


def shorten_manifest(old, root, rng):
    cut(*old.glob("table/MANIFEST-*"), rng)


def lose_last_write(old, root, rng):
    """The newest segment may have no write yet. If its file is reused, old writes follow its end."""
    for path in sorted(old.glob("wal-*"), reverse=True):
        content = path.read_bytes()
        records = content[: read_undamaged(path.name, content).end]
        if b"key" in records:
            path.write_bytes(records[: records.rindex(b"key")])
            return
        path.unlink()


def lose_last_flush_and_log_end(old, root, rng):
    files_of(old, "default")[-1].unlink()
    files_of(old, "history")[-1].unlink()
    cut(max(old.glob("wal-*")), rng)
    (old / "log-end").unlink()


def shorten_manifest_and_lose_log(old, root, rng):
    shorten_manifest(old, root, rng)
    for path in old.glob("wal-*"):
        path.unlink()


FAULTS_OF_BOTH = (
    use_older_table,
    shorten_manifest,
    lose_last_write,
    lose_last_flush_and_log_end,
    shorten_manifest_and_lose_log,
)


@pytest.mark.parametrize("seed", range(200) if IS_SOAK else [*range(10), 15, 20])
def test_a_table_and_a_log_that_do_not_join_are_never_taken_for_whole(member, seed, tmp_path, capsys):
    root, expected, _ = member
    rng, fault = Random(seed), FAULTS_OF_BOTH[seed % len(FAULTS_OF_BOTH)]
    old = shutil.copytree(root / "crashed", tmp_path / "old")
    fault(old, root, rng)
    if seed % 2:
        listed = {each.name for version in read_versions(old / "table")[-1:] for each in version}  # They may be merged.
        files = {path for path in old.glob("table/*.sst") if path.name not in listed}
        try:
            with ostraka.connect(old) as client:
                assert {each.key: each.value for each in client.range(b"\0", b"\0").kvs} == expected.default
        except Corruption as error:
            assert f"`ostraka recover {old} " in str(error) and "other members" not in str(error)
            assert files <= set(old.glob("table/*.sst")), "a failed start deletes no data"
    result = recovered(old, tmp_path, capsys)
    for part in PARTS:
        assert wrong_keys(result, expected, part) <= result.doubted[part], f"{part}, {fault}\n{result.report}"
    if result.doubted["default"]:
        assert "are a majority" not in result.report and main(["recover", str(old)]) == 1


def test_a_failed_start_keeps_the_files_that_a_shortened_manifest_does_not_list(member, tmp_path, capsys):
    root, expected, _ = member
    old = shutil.copytree(root / "crashed", tmp_path / "old")
    shutil.copy(*root.glob("after flush 2/table/MANIFEST-*"), old / "table")
    # The log may still have the writes of the unlisted files. Then the member would start, so old segments must go.
    first_needed = max(root.glob("after flush 5/wal-*")).name
    for path in old.glob("wal-*"):
        if path.name < first_needed:
            path.unlink()
    with pytest.raises(Corruption, match="has lost its end"), ostraka.connect(old) as client:
        client.get("leased")
    assert recovered(old, tmp_path, capsys).content.default == expected.default


def test_only_the_note_of_its_end_lets_a_log_replace_lost_files(member, tmp_path, capsys):
    old = shutil.copytree(member[0] / "copied", tmp_path / "old")
    (old / "log-end").unlink()
    assert main(["recover", str(old)]) == 1 and DOUBTS in capsys.readouterr().out


def test_a_whole_table_that_has_lost_its_log_needs_consent(member, tmp_path, capsys):
    """Nothing shows whether the lost log had later writes."""
    root, _, flushed = member
    old = shutil.copytree(root / "crashed", tmp_path / "old")
    for path in old.glob("wal-*"):
        path.unlink()
    result = recovered(old, tmp_path, capsys)
    assert result.content.default == flushed.default and DOUBTS not in result.report
    assert "may have written any key" in result.report and "1970" not in result.report
    assert "TRANSACTIONS AFTER THIS REVISION MAY BE MISSING" in result.report
    assert main(["recover", str(old)]) == 1 and "add --partial" in capsys.readouterr().err


def test_a_copy_of_a_running_member_has_all_earlier_writes(member, tmp_path, capsys):
    root, expected, _ = member
    result = recovered(root / "copied", tmp_path, capsys)
    assert result.content == expected and DOUBTS not in result.report
    assert "ACKNOWLEDGED WRITES MAY BE MISSING" in result.report and "writes during the copy" in result.report


def test_after_a_merge_during_the_copy_the_history_gives_the_keys(member, tmp_path, capsys):
    root, expected, flushed = member
    result = recovered(root / "merged", tmp_path, capsys)
    assert wrong_keys(result, flushed, "default") == wrong_keys(result, flushed, "shop") == set()
    assert result.doubted["default"] >= expected.default.keys()
    assert "USERS, ROLES, LEASES" in result.report and "after its last flush are left out" in result.report


@pytest.mark.parametrize("family", ["default", "history"])
def test_a_bad_block_costs_at_most_a_few_keys(member, family, tmp_path, capsys):
    root, expected, _ = member
    old = shutil.copytree(root / "crashed", tmp_path / "old")
    path = files_of(old, family)[0]  # The log can't replace the oldest file.
    flip(path, path.stat().st_size // 4)
    result = recovered(old, tmp_path, capsys)
    assert "checksum mismatch" in result.report
    assert len(result.doubted["default"]) <= (0 if family == "default" else 20)
    assert wrong_keys(result, expected, "default") <= result.doubted["default"]
    assert ("The history is damaged" in result.report) == (family == "history")


def test_a_partial_result_needs_consent(member, tmp_path, capsys):
    old = shutil.copytree(member[0] / "crashed", tmp_path / "old")
    files_of(old, "history")[0].unlink()
    for flags in ([], ["--without-keyspaces", f"--data-dir={tmp_path / 'new'}"]):
        assert main(["recover", str(old), *flags]) == 1
        shown = capsys.readouterr()
        assert DOUBTS in shown.out and "add --partial" in shown.err
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("fault", ["MANIFEST lost", "MANIFEST shortened", "wrong rows"])
def test_all_keys_are_saved_but_in_doubt_if_nothing_proves_them(member, fault, tmp_path, capsys):
    root, expected, _ = member
    old = shutil.copytree(root / "crashed", tmp_path / "old")
    (manifest,) = old.glob("table/MANIFEST-*")
    if fault == "MANIFEST lost":
        manifest.unlink()
    elif fault == "MANIFEST shortened":  # RocksDB takes this for an empty table.
        manifest.write_bytes(manifest.read_bytes()[:100])
    else:
        mark_damaged(old / "table", "its hash differs")
    result = recovered(old, tmp_path, capsys)
    assert (result.content.default, result.content.hits) == (expected.default, expected.hits)
    assert result.doubted["default"] >= expected.default.keys()


def test_the_error_of_connect_has_a_command_that_works(member, tmp_path, capsys):
    root, expected, _ = member
    old = shutil.copytree(root / "copied", tmp_path / "my data")
    with pytest.raises(Corruption) as raised, ostraka.connect(old) as client:
        client.get("leased")
    command = shlex.split(re.search("`ostraka (recover .*?)`", str(raised.value))[1])
    assert main([*command, "--without-keyspaces"]) == 0
    with ostraka.connect(command[-1]) as client:
        assert {each.key: each.value for each in client.range(b"\0", b"\0").kvs} == expected.default
        assert client.get("leased").lease == 7


def test_the_hidden_keys_of_a_large_deletion_never_return_unnamed(tmp_path, monkeypatch, capsys):
    old = tmp_path / "old"
    write(old, LocalDatabase(DictTable()))
    with closing(RocksStore(old / "table", lambda callback: None)) as store:
        store.use_newest_format()
        database = LocalDatabase(MvccTable(store, Descriptor().prefix(DEFAULT_GROUP)))
        puts = [Put(key, b"") for key in KEYS]
        monkeypatch.setattr(steps, "ROWS_PER_ENTRY", 0)
        for commands in ([ClusterVersion(COMMAND_VERSION), *puts], [DeleteRange(KEYS[0], KEYS[200])], []):
            for command in commands:
                database.do(command)
            database.table.put(APPLIED, database.table.get(APPLIED))
            database.table.commit()
            store._flush_db()
    damaged = shutil.copytree(old, tmp_path / "damaged")
    (old / "table" / "CURRENT").unlink()
    result = recovered(old, tmp_path / "first", capsys)
    assert sorted(result.content.default) == KEYS[200:] and not result.doubted["default"]
    files_of(damaged, "default")[-2].unlink()
    result = recovered(damaged, tmp_path / "second", capsys)
    assert set(KEYS[steps.MIN_ROWS : 200]) <= result.content.default.keys() & result.doubted["default"]
