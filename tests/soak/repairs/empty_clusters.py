"""All members, or most, start without their data. (docs/operate/recovery.md)"""

import json
import re
import shutil
import socket
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from ostraka.admin import Catalog
from ostraka.cli.__main__ import main
from tests.process.recorder import until
from tests.process.security.secured import ADMIN, address, client_at, init, run
from tests.soak.repairs.kit import await_ready, found, lose, unready
from tests.timeouts import WHILE_STARTING

OFTEN = "--backup-interval=10s"
AS_IN_0_6_0 = "--await-restore=false", "--auto-restore"


def findings(capfd, text):
    capfd.readouterr()
    main(["doctor", "-o", "json", f"--config={ADMIN}"])
    return [each for each in json.loads(capfd.readouterr().out)["findings"] if text in f"{each['kind']} {each['what']}"]


def await_finding(capfd, text, count):
    """Wait until this number of members say the text. Returns the commands that they name."""
    said = []

    def is_said():
        said[:] = findings(capfd, text)
        return sum(len(each["where"]) or 1 for each in said) == count

    until(is_said, f"{count} members say: {text}")
    return re.findall("run `ostraka (.+?)`", said[0]["advice"])


def backups():
    return [each for place in Path().glob("cluster/*/backups") for each in Catalog(place).backups if not each.missing]


def await_backup(application):
    """Wait for a new backup. Returns writes that it must have."""
    saved, now = application.acknowledged(), datetime.now(UTC)
    until(lambda: any(each.began > now for each in backups()), "a backup is saved")
    application.await_progress()
    return saved


def launch(nodes, folders, *flags):
    for each in folders:
        nodes.launch(each, *flags)


def member_ids(folder):
    with client_at(folder, timeout=WHILE_STARTING) as client:
        return sorted(each.id for each in client.members())


def terminate(nodes, folder):
    nodes.processes[folder].terminate()
    assert nodes.processes[folder].wait(WHILE_STARTING) == 0
    nodes.kill(folder)


@pytest.mark.parametrize(("late", "restarts"), [(3, False), (3, True), (2, False)])
def test_late_volumes_come_back_one_by_one(nodes, application, capfd, late, restarts):
    folders = found(nodes, OFTEN)
    application.start()
    await_backup(application)
    ids = member_ids(folders[0])
    nodes.kill(*folders)
    for each in folders[:late]:
        Path(each, "data").rename(f"{each}/volume")
    launch(nodes, folders)
    await_finding(capfd, "waits for an operator" if late == 3 else "a leader among the members with data", late)
    assert all(map(unready, folders))
    for each in folders[:late]:
        if each == folders[late - 1]:
            await_finding(capfd, "waits for its volume", 1)
            until(lambda: not findings(capfd, "down, or unreachable"), "no waiting member counts as down")
            assert findings(capfd, "")[0]["kind"] == "waiting"
        if restarts:
            terminate(nodes, each)
        Path(each, "volume").rename(f"{each}/data")  # It fails if the member has written anything.
        if restarts:
            nodes.launch(each)
    await_ready(*folders)
    application.check()
    assert member_ids(folders[0]) == ids


def test_one_late_volume_costs_no_write(nodes, application):
    *_, late = folders = found(nodes)
    application.start()
    nodes.kill(late)
    Path(late, "data").rename(f"{late}/volume")
    nodes.launch(late)
    await_ready(*folders)
    lose(nodes, late)
    Path(late, "volume").rename(f"{late}/data")
    nodes.launch(late, "--log-outputs=stderr,log")
    nodes.processes[late].wait(WHILE_STARTING)
    assert "can be deleted" in Path("log").read_text()
    application.check()
    lose(nodes, late)
    nodes.launch(late)
    await_ready(*folders)
    application.check()


def test_both_commands_work_as_printed(nodes, application, capfd):
    folders = found(nodes, OFTEN)
    application.start()
    saved = await_backup(application)
    lose(nodes, *folders)
    launch(nodes, folders)
    restore, _ = await_finding(capfd, "waits for an operator", 3)
    unsaved = application.acknowledged() - saved
    assert run(restore) == 0
    await_ready(*folders)
    application.check(may_lose=unsaved)
    assert not findings(capfd, "restore")

    application.stop()
    lose(nodes, *folders)
    kept = {each.path for each in backups()}
    launch(nodes, folders, "--backup-keep=1")
    _, start_empty = await_finding(capfd, "waits for an operator", 3)
    assert run(start_empty) == 0
    await_ready(*folders)
    with client_at(folders[0]) as client:
        assert not client.range(prefix="load/").kvs
    until(lambda: {each.path for each in backups()} > kept, "a backup is saved, and none is deleted")
    assert not findings(capfd, "unrestored")


@pytest.mark.parametrize(("flags", "has_records"), [((), True), (AS_IN_0_6_0, True), (AS_IN_0_6_0, False)])
def test_all_disks_are_lost_after_a_machine_was_replaced(nodes, application, capfd, flags, has_records):
    *folders, removed = found(nodes, OFTEN)
    application.start()
    lose(nodes, removed)
    shutil.rmtree(removed)
    with client_at(folders[0], timeout=WHILE_STARTING) as client:
        [old] = [each.id for each in client.members() if each.name == "n3"]
    assert run(f"bucket ring --drop {old:x}") == 0
    until(lambda: run("member remove n3") == 0, "n3 is removed")
    init(f"--add-member {address()}")
    folders = sorted(str(each.parent) for each in Path().glob("cluster/*/ostraka.yaml"))
    nodes.launch(folders[-1], OFTEN)
    await_ready(*folders)
    saved = await_backup(application)
    lose(nodes, *folders)
    time.sleep(1)  # Replies may be under way.
    unsaved = application.acknowledged() - saved
    for each in () if has_records else folders:
        Path(each, "ostraka.yaml.members").unlink()
    launch(nodes, folders, *flags)
    if not flags:
        assert run(await_finding(capfd, "waits for an operator", 3)[0]) == 0
    await_ready(*folders)
    application.check(may_lose=unsaved)
    assert len(member_ids(folders[0])) == 3
    if flags:
        nodes.kill(*folders)
        launch(nodes, folders, *flags)
        await_ready(*folders)
        assert run(*await_finding(capfd, "auto_restore", 1)) == 0
    until(lambda: not findings(capfd, "auto_restore"), "no automatic restore is reported")


def test_all_disks_and_one_machine_are_lost(nodes, application, capfd):
    *folders, gone = found(nodes, OFTEN, options=f"--backup-dir {Path('cluster/shared/backups').absolute()}")
    application.start()
    saved = await_backup(application)
    lose(nodes, *folders, gone)
    launch(nodes, folders)
    await_finding(capfd, "don't answer", 2)
    assert main(["backup", "start-empty", f"--config={ADMIN}"]) != 0
    restore, _ = await_finding(capfd, "don't answer", 2)
    unsaved = application.acknowledged() - saved
    assert run(restore) == 0
    nodes.launch(gone)
    await_ready(*folders, gone)
    application.check(may_lose=unsaved)


def test_s3_is_silent_at_the_first_start(nodes, capfd, monkeypatch):
    pytest.importorskip("boto3")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{silent.getsockname()[1]}")
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
        init(f"{address()} {address()} {address()} --backup-dir s3://backups/cluster")
        folders = [f"cluster/n{number}" for number in (1, 2, 3)]
        launch(nodes, folders, "--log-outputs=stderr,log")
        await_finding(capfd, "s3://backups/cluster does not answer", 3)
        until(lambda: "s3://backups/cluster does not answer" in Path("log").read_text(), "it warns")
        terminate(nodes, folders[0])
        nodes.launch(folders[0])
        assert run(*await_finding(capfd, "s3://backups/cluster does not answer", 3)) == 0
        await_ready(*folders)


def test_a_cluster_that_has_grown_from_one_member_is_lost_twice(nodes, application, capfd):
    folders = found(nodes, OFTEN, size=1)
    application.start()
    for option in ("--add-member", "--add-member", "--add-data-node"):
        init(f"{option} {address()}")
        [added] = {str(each.parent) for each in Path().glob("cluster/*/ostraka.yaml")} - {*folders}
        folders.append(added)
        nodes.launch(added, OFTEN)
        await_ready(*folders)
    for _ in range(2):
        saved = await_backup(application)
        lose(nodes, *folders)
        time.sleep(1)  # Replies may be under way.
        unsaved = application.acknowledged() - saved
        launch(nodes, folders, OFTEN)
        assert run(await_finding(capfd, "waits for an operator", 3)[0]) == 0
        await_ready(*folders)
        application.check(may_lose=unsaved)
        assert len(member_ids(folders[0])) == 3
