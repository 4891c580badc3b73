"""A restore takes the newest data or says what it leaves, and it continues the backup that it has begun."""

import re
import shlex
import shutil
import signal
import threading
import time
from collections import Counter
from pathlib import Path

import pytest

from ostraka.admin import Catalog, restore_backup, save_backup
from ostraka.admin.backup import restoring
from ostraka.admin.backup.empty_cluster import allow_bootstrap
from ostraka.admin.reporter import LOG
from ostraka.api.waiting import Consent
from ostraka.backup.complete.locations import Directory
from ostraka.database.mirror.actions import Choose, Restored
from ostraka.errors import Refused
from ostraka.mirror.clusters import Target
from tests.seeds import with_long_searches
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.slow


FLAGS = "--backup-incremental", "--backup-interval=5s", "--await-restore"


def backups(cluster):
    found = [each for place in cluster.directory.glob("saved*") for each in Catalog(place).backups]
    return sorted(found, key=lambda each: each.began)


def save(cluster, value):
    """Write a value, and return the next backup."""
    cluster.client().put("key", value)
    now = time.time()
    return until(lambda: [each for each in backups(cluster) if each.began.timestamp() > now])[0]


def lose_all(cluster, *flags):
    for node in cluster.nodes:
        node.lose_disk()
    for node in cluster.nodes:
        node.start(*flags)


def value_in(cluster):
    return until(lambda: cluster.client().get("key")).value


def outage(cluster, is_shared):
    """Let a bucket lose a replica, so that backups are incomplete. Returns the last complete one."""
    members = [cluster.add(*FLAGS, f"--backup-dir={cluster.directory}/saved{0 if is_shared else n}") for n in range(3)]
    for member in members:
        member.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in members))
    cluster.start()
    cluster.run("bucket", "create", "cart", "--type=set", "--write=1")
    cluster.client().bucket("cart").set("ann").add("book")
    whole = save(cluster, "before")
    next(each for each in members if whole._name.startswith(each.name)).kill()
    assert save(cluster, "during").missing and not whole.missing
    return whole


@pytest.mark.parametrize("is_shared", with_long_searches([True, False], True))
def test_a_script_gets_the_whole_backup_with_yes(tmp_path, is_shared):
    with virtual_cluster(tmp_path) as cluster:
        whole = outage(cluster, is_shared)
        newest = backups(cluster)[-1]
        lose_all(cluster)
        late = next(each for each in cluster.nodes if each.name not in (whole._name[:2], newest._name[:2]))
        late.pause()
        threading.Timer(15, late.resume).start()
        shown = cluster.run("backup", "restore", "--newest", "--yes")
        assert "--without" not in shown
        # The other members get the event later.
        until(lambda: "lacks the bucket cart" in cluster.run("events", code=None), 20)
        assert re.search(f"warning: .*lacks the bucket cart.*{newest.path} --incomplete`.*\n(.*\n)*the lost", shown)
        assert value_in(cluster) == b"before"


def test_a_script_is_refused_and_follows_the_advice(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        whole = outage(cluster, is_shared=True)
        with pytest.raises(Refused, match="the backup is incomplete"):
            save_backup(cluster.client(), tmp_path / "manual")
        assert Catalog(tmp_path / "manual").choose().missing
        lose_all(cluster)
        until(lambda: "lacks the bucket cart" in cluster.run("doctor", code=1), 20)
        with pytest.raises(Refused, match=f"lacks the bucket cart.* give {whole.path}"):
            restore_backup(cluster.client(), Path(whole.path).parent)
        for source in (Path(whole.path).parent, "--newest"):
            assert re.search("--incomplete`(.*\n)+.*add --yes", cluster.run("backup", "restore", source, code=1))
        assert "add --yes" in cluster.run("backup", "verify", Path(whole.path).parent, code=1)
        assert not any(tmp_path.glob("n?/identity"))

        allow_bootstrap(cluster.client(), Consent(), LOG)  # As a command does that is killed before its order.
        shown = cluster.run("backup", "restore", "--newest", code=1)
        cluster.run(*shlex.split(re.search("`ostraka ([^`]* --incomplete)`", shown)[1]))
        assert "add --yes" in shown and value_in(cluster) == b"during"
        cluster.run("backup", "verify", whole.path, f"--extract={tmp_path}/plain")
        cluster.run("bucket", "restore", "cart", tmp_path / "plain/cart.jsonl")
        assert "book" in cluster.run("bucket", "get", "cart", "ann")
        until(lambda: "incomplete" not in cluster.run("doctor", code=None), 20)


@pytest.fixture
def lost(tmp_path):
    """A stopped cluster with three parts. The folder `later` has newer backups than `saved`."""
    with virtual_cluster(tmp_path) as cluster:
        [member] = cluster.found(1, *FLAGS, f"--backup-dir={tmp_path}/saved")
        cluster.run("keyspace", "create", "orders", "--sharded", "--groups=1")
        cluster.run("bucket", "create", "views", "--type=counter", "--replicas=1")
        cluster.client(keyspace="orders").put("order", "paid")
        cluster.client().bucket("views").counter("page").add(7)
        save(cluster, "first")
        save(cluster, "chosen")
        shutil.copytree(tmp_path / "saved", tmp_path / "earlier")
        save(cluster, "later")
        member.kill()
        (tmp_path / "saved").rename(tmp_path / "later")
        (tmp_path / "earlier").rename(tmp_path / "saved")
        yield cluster


@pytest.mark.parametrize("way", with_long_searches(["--to=1s", "--newest", "--auto-restore"], "--auto-restore"))
def test_a_restore_is_killed_at_each_step_while_newer_backups_appear(lost, way, tmp_path, monkeypatch):
    world = lost.platform.world
    steps, killed = Counter(), set()

    async def send(target, action, original=Target.send):
        await original(target, action)
        process = world.process
        steps[process, type(action), target.keyspace] += 1
        step = type(action), target.keyspace, steps[process, type(action), target.keyspace]
        if step not in killed and not isinstance(action, Choose | Restored):
            killed.add(step)
            shutil.copytree(tmp_path / "later", tmp_path / "saved", dirs_exist_ok=True)
            process.send_signal(signal.SIGKILL)
            time.sleep(1)

    monkeypatch.setattr(Target, "send", send)
    lose_all(lost, *[way] * (way == "--auto-restore"))
    if way == "--newest":
        lost.run("backup", "restore", way, code=3)
    elif way != "--auto-restore":
        words = ["backup", "restore", tmp_path / "saved", way]
        while "is restored" not in (shown := lost.run(*words, code=None)):
            assert "ostraka: " not in shown
        assert "is newer" in shown
        assert "from this backup before" in lost.run("backup", "restore", tmp_path / "saved", code=1)
    until(lost.nodes[0].is_ready, 300)
    assert len(killed) >= 7 and value_in(lost) == b"chosen"
    assert lost.client(keyspace="orders").get("order").value == b"paid"
    assert lost.run("bucket", "get", "views", "page").split()[-1] == "7"
    assert not any(world.scratch.glob("**/default.db")), "the copies of killed restores are deleted"


def test_a_member_does_not_take_over_the_restore_of_an_older_backup(lost, monkeypatch):
    async def send(target, action, original=Target.send):
        if isinstance(action, Restored):
            raise OSError("interrupted")
        await original(target, action)

    *_, older, newest = backups(lost)
    lose_all(lost)
    until(lambda: "--newest" in lost.run("doctor", code=1))
    with monkeypatch.context() as patch:
        patch.setattr(Target, "send", send)
        lost.run("backup", "restore", older.path, code=3)
    assert "repeat its command" in lost.run("backup", "restore", "--newest", code=3)
    assert "repeat its command" in lost.run("backup", "restore", newest.path, code=1)
    monkeypatch.setattr(restoring, "begun_source", lambda *_: 0)  # As if the cluster did not answer at first.
    restore_backup(lost.client(), lost.directory / "saved")
    assert value_in(lost) == b"first"


def test_each_process_of_a_restore_fetches_each_file_once(lost, monkeypatch):
    fetched = Counter()

    def counted(original):
        return lambda place, name: fetched.update([(lost.platform.world.process, name)]) or original(place, name)

    monkeypatch.setattr(Directory, "read", counted(Directory.read))
    monkeypatch.setattr(Directory, "download", counted(Directory.download))
    for source in ("--newest", lost.directory / "saved"):
        lose_all(lost)
        time.sleep(20)  # The member repeats its search.
        assert set(fetched.values()) == {1}
        fetched.clear()
        lost.run("backup", "restore", source)
        restorer, _ = next(key for key in fetched if key[1].endswith(".zst"))
        assert {count for (process, _), count in fetched.items() if process is restorer} == {1}
        fetched.clear()
