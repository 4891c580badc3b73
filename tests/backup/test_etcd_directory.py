"""Data directories of a real etcd, and of etcdutl: adopted or converted whole, or refused."""

from __future__ import annotations

import shutil
from pathlib import Path
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.backup.restoring import new_directory
from ostraka.backup.saving.export import read_state
from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure
from ostraka.client import Client
from ostraka.errors import WrongIdentity
from ostraka.server.joining.adoption import adopt_etcd_data
from ostraka.server.joining.bootstrap import must_join
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from tests.backup.etcd_tools import ETCD, cluster, restore_flags, restores, tool
from tests.backup.random_databases import random_database, saved

pytestmark = [pytest.mark.medium, pytest.mark.real("etcd's server and tools")]


def adopt(directory: Path, *flags: str) -> int:
    """Do what a member does at its start. Returns the id of its cluster."""
    config, _ = configure(["--data-dir", str(directory), *flags], {})
    assert not must_join(config)
    adopt_etcd_data(config)
    return read_identity(DirectoryFiles(directory)).cluster


@pytest.mark.slow
@restores
@pytest.mark.parametrize("members", [1, 3])
def test_members_start_with_the_directories_of_etcdutl(members, backup_file, tmp_path):
    """As in Kubernetes' manual, a single member is restored without its name and URLs. Three get another token."""
    with cluster(tmp_path / "ours", members) as ours:
        for node in ours.nodes:
            flags = [*restore_flags(ours, node)[:8], "--initial-cluster-token", "other"]  # Name, directory and URLs.
            flags = flags if members > 1 else ["--data-dir", str(node.data)]
            tool("etcdutl", "snapshot", "restore", str(backup_file), *flags)
        for revision in (3, 4):  # The second start finds a directory of Ostraka.
            ours.start()
            with Client(ours.endpoints) as client:
                assert client.get("a").value == b"value"
                assert client.put("b", "").revision == revision
                listed = client.call("/etcdserverpb.Cluster/MemberList", etcd.MemberListRequest()).members
                assert sorted(each.name for each in listed) == [node.name for node in ours.nodes]
            ours.stop()


def test_the_options_of_etcdutl_hold_and_other_data_gives_another_cluster(backup_file, tmp_path):
    saved(random_database(Random(1)), tmp_path / "other")
    log = ("--wal-dir", str(tmp_path / "log"))
    clusters = []
    for name, file, restore, start in (
        ("plain", backup_file, (), ("--initial-cluster-state", "existing")),
        ("apart", backup_file, log, log),
        ("bumped", backup_file, ("--bump-revision", "1000", "--mark-compacted"), ()),
        ("other", tmp_path / "other", (), ()),
    ):
        directory = tmp_path / "data" / name
        if name == "bumped" and "--bump-revision" not in tool("etcdutl", "snapshot", "restore", "--help"):
            continue  # Early releases of etcd 3.5.
        tool("etcdutl", "snapshot", "restore", str(file), "--data-dir", str(directory), *restore)
        clusters.append(adopt(directory, *start))
        if name == "bumped":
            state = read_state(directory / "table").database
            assert state.revision == state.compact_revision == 1002
    assert clusters[0] == clusters[1] and len(set(clusters)) == len(clusters) - 1


@pytest.mark.parametrize("step", ["_write_store", "remember_log_directory", "end"])
def test_an_interrupted_adoption_continues_and_a_later_restore_is_not_ignored(step, backup_file, tmp_path, monkeypatch):
    def kill(*arguments: object) -> None:
        monkeypatch.setattr(new_directory, "_remove_written", lambda path: None)
        raise KeyboardInterrupt

    directory = tmp_path / "data"
    tool("etcdutl", "snapshot", "restore", str(backup_file), "--data-dir", str(directory))
    if step == "end":
        adopt(directory)
        (directory / "member.converted").rename(directory / "member.converting")
    else:
        monkeypatch.setattr(new_directory, step, kill)
        with pytest.raises(KeyboardInterrupt):
            adopt(directory)
        monkeypatch.undo()
    adopt(directory)
    assert read_state(directory / "table").database.revision == 2
    (directory / "member.converted").rename(directory / "member")
    with pytest.raises(WrongIdentity, match="move everything else away"):
        adopt(directory)
    directory.rename(earlier := tmp_path / "earlier")
    shutil.move(earlier / "member", directory / "member")
    for each in (directory, earlier):
        adopt(each)
        shutil.rmtree(each / "member.converted", ignore_errors=True)
        assert read_state(each / "table").database.revision == 2


def test_the_database_of_an_etcd_is_converted_only_if_it_has_all_writes_of_the_log(tmp_path, capsys):
    def convert(directory: Path) -> tuple[int, str]:
        file, new = directory / "member" / "snap" / "db", tmp_path / "new"
        code = main(["snapshot", "restore", str(file), "--skip-hash-check", "--data-dir", str(new)])
        assert new.exists() == (code == 0)
        return code, "".join(capsys.readouterr())

    with cluster(tmp_path / "old", command=ETCD, flags=("--backend-batch-interval", "1h")) as old:
        old.start()
        node = old.nodes[0]
        with Client(old.endpoints) as client:
            client.put("acknowledged", "1")
        assert "belongs to a running etcd" in convert(node.data)[1]
        node.kill()
        assert "only in etcd's log" in convert(node.data)[1]
        with pytest.raises(WrongIdentity, match=r"holds the data of an etcd.*etcdctl snapshot save"):
            adopt(node.data)
        old.start()
        tool("etcdctl", f"--endpoints={old.endpoints[0]}", "snapshot", "save", file := str(tmp_path / "advised.db"))
        assert main(["snapshot", "restore", file, "--data-dir", str(tmp_path / "advised")]) == 0
        assert "1 keys" in capsys.readouterr().out
        old.stop()
    shutil.copytree(node.data / "member" / "snap", tmp_path / "copy" / "member" / "snap")
    assert "etcd's log is not in" in convert(tmp_path / "copy")[1]
    code, shown = convert(node.data)
    assert code == 0 and "1 keys" in shown
