"""The rule for a member without data: it joins, restores, or bootstraps. (docs/decisions/0078)"""

import re
import shutil
from contextlib import closing, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from ostraka.admin import Catalog
from ostraka.cli.__main__ import main
from ostraka.cli.serve.command import configure
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.server.joining import backup_search
from ostraka.server.joining.waiting.rule import Search
from tests.conftest import CONSENSUS
from tests.process.recorder import until
from tests.process.security.secured import Nodes, address, client_at, init, run, without_backups
from tests.timeouts import WHILE_STARTING

pytestmark = [pytest.mark.slow, pytest.mark.skipif(CONSENSUS != "raft", reason="`init` sets up the default engine")]

N1, N2, N3 = ALL = [f"cluster/n{number}" for number in (1, 2, 3)]


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(Nodes()) as running:
        yield running


def lose(nodes, *folders):
    nodes.kill(*folders)
    for each in folders:
        shutil.rmtree(f"{each}/data")


def first_answer(folder):
    """The value of `key` in the first read that this member answers."""
    found = []

    def is_answered():
        with suppress(OstrakaError), client_at(folder) as client:
            found.append(client.get("key"))
        return bool(found)

    until(is_answered, f"{folder} serves")
    return found[0] and found[0].value


def filled_backups():
    return [each for place in Path().glob("cluster/*/backups") for each in Catalog(place).backups if not each.is_empty]


def save_now(nodes, folder):
    """Let the only member save a backup with its present data."""
    nodes.kill(folder)
    nodes.launch(folder, "--backup-interval=3s")
    until(lambda: bool(filled_backups()), "a backup is saved")


def config_of(folder):
    return configure([f"--config-file={folder}/ostraka.yaml"], {})[0]


def has_finding(capfd, text):
    capfd.readouterr()
    return run("doctor -o json") == 1 and text in capfd.readouterr().out


def test_a_sole_member_reports_its_lost_data_and_stays_closed_until_a_backup_is_restored(nodes, capfd):
    init(address())
    nodes.start(N1)
    assert run("put key saved") == 0
    save_now(nodes, N1)
    lose(nodes, N1)
    other = replace(config_of(N1), token="another cluster", await_restore=False, auto_restore=True)
    assert backup_search.search(config_of(N1)).own and backup_search.search(other) == Search()
    assert backup_search.search(replace(other, await_restore=True)).foreign
    moved = replace(config_of(N1), initial_cluster={"n1": ("https://moved.invalid:2380",)})
    assert (
        backup_search.saved_members(moved, backup_search.search(moved))[0] == config_of(N1).initial_advertise_peer_urls
    )
    nodes.launch(N1, "--await-restore=false")
    nodes.wait(N1)
    until(lambda: has_finding(capfd, "has begun empty, but had data before"), "the loss is reported")

    lose(nodes, N1)
    shutil.copytree(f"{N1}/backups", "copy")
    for path in Path(N1, "backups").glob("*.zst"):
        path.write_bytes(b"damaged")
    for _ in ("first start", "restart"):
        nodes.close()
        nodes.launch(N1, "--auto-restore")
        until(lambda: has_finding(capfd, "the automatic restore fails"), "the failure is reported")
        with client_at(N1) as client, pytest.raises(NotExecuted, match="first restores its backup"):
            client.put("key", "too early")
    assert run("backup restore copy") == 0
    assert first_answer(N1) == b"saved"
    assert not has_finding(capfd, "auto_restore")


def test_an_empty_member_beside_backups_waits_for_one_of_the_commands_that_it_names(nodes, capfd):
    init(address())
    nodes.start(N1)
    init("--add-user shop --prefix shop/")
    assert run("put key saved") == 0
    assert run("backup start-empty") != 0 and run("backup restore --newest") != 0
    save_now(nodes, N1)
    for number, value in enumerate((b"saved", None)):
        lose(nodes, N1)
        nodes.launch(N1)
        until(lambda: has_finding(capfd, "waits for an operator"), "it asks")
        assert main(["backup", "start-empty", "--config=cluster/shop/client.yaml"]) != 0
        assert "only root may" in capfd.readouterr().err
        assert run("status") == 1 and not Path(N1, "data").exists()
        assert run(re.findall("run `ostraka (.+?)`", capfd.readouterr().err)[number]) == 0
        assert (".manifest.json (series " in capfd.readouterr().out) == bool(value)
        assert first_answer(N1) == value
        assert not has_finding(capfd, "auto_restore")


def test_three_members_restore_the_backup_of_one_and_replace_a_lost_disk(nodes, capfd):
    init(" ".join(address() for _ in ALL))
    alone = f"--initial-cluster=n2={config_of(N2).initial_advertise_peer_urls[0]}"
    settings = Path(N2, "ostraka.yaml").read_text()
    nodes.launch(N2, alone, without_backups(N2))
    nodes.wait(N2)
    Path(N2, "ostraka.yaml").write_text(settings)
    assert run("put key saved") == 0
    save_now(nodes, N2)
    lose(nodes, N2)
    lost = filled_backups()

    for each in ALL:  # They bootstrap a cluster with another id, and only n2 has backups.
        nodes.launch(each, "--log-outputs=stderr,log", "--auto-restore")
    assert [first_answer(each) for each in ALL] == [b"saved"] * 3
    assert has_finding(capfd, "auto_restore") and run("backup acknowledge") == 0
    until(lambda: not has_finding(capfd, "auto_restore"), "the finding is cleared")
    until(lambda: len(filled_backups()) > len(lost), "the new cluster has a backup")
    place = Path(max(filled_backups(), key=lambda each: each.began).path).parent
    assert Catalog(place).choose().cluster != lost[0].cluster
    config = config_of(N1)
    config = replace(config, initial_cluster={"n1": config.initial_cluster["n1"]})
    found = backup_search.search(replace(config, backups=replace(config.backups, directory=str(place))))
    assert len(backup_search.saved_members(config, found)[0]) == 2

    assert run("put key later") == run("bucket create cart --type set") == run("bucket add cart ann tea") == 0
    lose(nodes, N3)
    for flag, reason in (
        ("--initial-cluster-token=wrong", "another --initial-cluster-token"),
        (f"--listen-peer-urls=https://{address()}", "no node without data answers"),
    ):
        nodes.launch(N3, flag)
        until(lambda reason=reason: reason in Path("log").read_text(), reason)
        nodes.kill(N3)
    with client_at(N1, timeout=WHILE_STARTING) as client:
        assert "n3" in [each.name for each in client.members()]
    nodes.launch(N3)
    assert first_answer(N3) == b"later"
    with client_at(N3, timeout=WHILE_STARTING) as client:
        assert len(client.members()) == 3 and client.bucket("cart").set("ann").value() == {b"tea"}
