"""The members' volumes are replaced."""

import asyncio
import re
import shutil
from pathlib import Path

import pytest

from tests.process.recorder import until
from tests.process.security.secured import run
from tests.server.machines import ostraka
from tests.soak.repairs.kit import BUCKET, PLACES, SHARDED, await_ready, found, lose, unready


def await_finding(capfd, pattern):
    """The match of a pattern in the output of `ostraka doctor`."""
    matches = []

    def is_reported():
        run("doctor -o json")
        matches.extend(re.findall(pattern, capfd.readouterr().out))
        return bool(matches)

    until(is_reported, pattern)
    return matches[0]


@pytest.mark.parametrize(
    ("size", "flags", "bucket"),
    [
        (3, "", ""),
        (5, "", ""),
        (3, "--consensus=multipaxos", ""),
        (3, "--processes=2", ""),
        (3, "", "--available"),
    ],
)
def test_each_volume_is_replaced_as_soon_as_the_last_member_is_ready(nodes, application, capfd, size, flags, bucket):
    folders = found(nodes, *flags.split(), size=size, bucket=bucket)
    application.start()
    for each in folders:
        lose(nodes, each)
        nodes.launch(each, *flags.split())
        if bucket == "--available":
            assert run(await_finding(capfd, rf"{Path(each).name} has started without[^`]*`ostraka ([^`]+)`")) == 0
        await_ready(each)
    application.check()
    nodes.kill(*folders)
    for each in folders:
        nodes.launch(each, *flags.split())
    await_ready(*folders)
    application.check()


def test_the_advice_for_a_bucket_that_needs_all_members_works(nodes, application, capfd):
    folders = found(nodes, bucket="--write 3")
    application.start()
    lose(nodes, folders[0])
    nodes.launch(folders[0])
    assert run(await_finding(capfd, "lower the quorums with `ostraka ([^`]+)`") + " --write 2") == 0
    assert run(await_finding(capfd, "has started without[^`]*`ostraka (bucket ring [^`]+)`")) == 0
    await_ready(*folders)
    application.check()


def test_the_advice_for_a_keyspace_that_needs_the_lost_disk_works(nodes, application, capfd):
    lost, *others = found(nodes)
    assert run("keyspace create pairs --sharded --groups 3 --replicas 2") == run("put key kept --keyspace pairs") == 0
    application.start()
    lose(nodes, lost)
    nodes.launch(lost)
    await_finding(capfd, "keyspace pairs has no quorum without its former disk")
    nodes.kill(*others)
    printed = asyncio.run(ostraka("recover", *(f"{each}/data" for each in others), "--save-keyspaces=saved"))
    commands = re.findall(r"ostraka (keyspace (?:create|restore) pairs .*)", printed)
    nodes.start(*others)
    assert run("keyspace delete pairs --yes --force") == 0
    await_ready(lost, *others)
    assert not any(map(run, commands))
    application.check()
    assert run("get key --keyspace pairs") == 0 and "kept" in capfd.readouterr().out


def test_a_late_mount_costs_no_keyspace_its_quorum(nodes, application, capfd):
    folders = found(nodes)
    assert run("keyspace create pairs --sharded --groups 3 --replicas 2") == run("put key kept --keyspace pairs") == 0
    application.start()
    late = folders[-1]
    nodes.kill(late)
    shutil.move(f"{late}/data", "volume")
    nodes.launch(late)
    await_finding(capfd, "keyspace pairs has no quorum without its former disk")
    assert unready(late)
    nodes.kill(late)
    shutil.rmtree(f"{late}/data", ignore_errors=True)
    shutil.move("volume", f"{late}/data")
    nodes.launch(late)
    await_ready(*folders)
    application.check()
    assert run("get key --keyspace pairs") == 0 and "kept" in capfd.readouterr().out


def test_the_application_notices_a_lost_write_in_each_place(nodes, application):
    found(nodes, size=1)
    application.start()
    keys = dict(application.acknowledged())
    commands = "del {}", f"del {{}} --keyspace {SHARDED}", f"bucket del {BUCKET} {{}}"
    for place, command in zip(PLACES, commands, strict=True):
        assert run(command.format(keys[place])) == 0
        with pytest.raises(AssertionError, match=r"^1 of \d+ acknowledged writes are lost"):
            application.check()
        application.check(may_lose={(place, keys[place])})
