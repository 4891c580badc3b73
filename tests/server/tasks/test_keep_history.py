"""--keep-history in whole clusters: history stays for its time, and less if space is short."""

import asyncio
import json
import time
from random import Random

import pytest

from ostraka.embed import Node
from ostraka.errors import Compacted, Corruption, NoSpace
from ostraka.server.basics.config import DAY, Retention
from ostraka.server.monitoring.needed_space import largest_snapshot, snapshot_headroom
from ostraka.system.whole_files import directory_size
from ostraka.transport.keys import make_keys
from tests.seeds import long_search
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.world import World

pytestmark = pytest.mark.medium


PERIOD = 20  # Seconds.
KEEP = f"--keep-history={PERIOD}s"
YEAR = 365 * 86_400
MIB = 1 << 20


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        yield cluster


def client_of(cluster, keyspace, *options):
    if keyspace:
        cluster.run("keyspace", "create", keyspace, "--sharded", *options)
    return cluster.client(keyspace=keyspace)


def overwrite(client):
    """Returns a revision that is history from now on."""
    old = client.put("key", "old").revision
    client.put("key", "new")
    return old


def has(client, revision):
    try:
        client.get("key", revision=revision)
    except Compacted:
        return False
    return True


def assert_stays_idle(cluster):
    def applied():
        return [group.applied for node in cluster.nodes for group in node.server.host.groups.values()]

    before = applied()
    time.sleep(PERIOD + 4)
    assert applied() == before


def restart(cluster, clocks_advance=0):
    for node in cluster.nodes:
        node.kill()
        node.machine.clock_error += clocks_advance
    cluster.start()


def found(cluster, size, *flags):
    """Four members run PBFT."""
    if size < 4:
        return cluster.found(size, *flags)
    keys = cluster.directory / "keys"
    members = [cluster.add(*flags, "--consensus=pbft", f"--cluster-keys={keys}/cluster.pub") for _ in range(size)]
    make_keys(keys, [each.name for each in members])
    peers = ",".join(f"{each}={each.peer_url}" for each in members)
    for each in members:
        each.flags += [f"--node-key={keys}/{each}.key", f"--initial-cluster={peers}"]
    cluster.start()
    return members


@pytest.mark.slow
@pytest.mark.parametrize(("size", "keyspace"), [(3, ""), (1, "orders"), (4, "")])
def test_an_idle_cluster_keeps_a_day_although_it_restarts_more_often(cluster, size, keyspace):
    found(cluster, size, "--keep-history=24h")
    client = client_of(cluster, keyspace)
    old = overwrite(client)
    time.sleep(11 if size == 4 else 2)
    for hours in 11, 22, 33:
        restart(cluster, 11 * 3600)
        time.sleep(5)
        assert has(client, old) == (hours < 24)
    assert client.get("key").value == b"new"


@pytest.mark.slow
def test_history_ages_although_leaders_fail_more_often_than_the_period(cluster):
    cluster.found(3, KEEP)
    old = overwrite(client := cluster.client())
    began = time.monotonic()
    time.sleep(2)
    while has(client, old):
        assert time.monotonic() - began < 1.5 * PERIOD
        cluster.leader().kill()
        time.sleep(1)
        cluster.start()
        time.sleep(3)
    assert time.monotonic() - began >= PERIOD


@pytest.mark.slow
def test_a_data_node_follows_the_members_and_then_writes_nothing(cluster):
    [member] = cluster.found(1, KEEP)
    node = cluster.join()
    client = client_of(cluster, "orders", "--replicas=1", "--groups=1")
    until(lambda: len(node.server.host.groups) > len(member.server.host.groups))
    old = overwrite(client)
    time.sleep(PERIOD - 1)
    assert has(client, old)
    time.sleep(7)
    assert not has(client, old)
    time.sleep(40)
    assert_stays_idle(cluster)


@pytest.mark.parametrize("jump", [YEAR, -YEAR])
def test_a_running_node_ignores_a_jump_of_its_clock(cluster, jump):
    [member] = cluster.found(1, KEEP)
    old = overwrite(client := cluster.client())
    time.sleep(2)
    member.machine.clock_error = jump
    time.sleep(PERIOD - 3)
    assert has(client, old)
    time.sleep(7)
    assert not has(client, old)
    assert_stays_idle(cluster)


def test_no_wall_clock_counts_while_the_members_disagree(cluster):
    members = cluster.found(2, "--keep-history=24h")
    old = overwrite(client := cluster.client())
    time.sleep(2)
    members[0].machine.clock_error = 3 * 3600
    for _ in range(3):
        restart(cluster, YEAR)
        time.sleep(4)
    assert has(client, old)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "flags", "stays"), [(3, [], False), (3, ["--auto-compaction-retention=0"], True), (4, [], True)]
)
def test_one_follower_has_the_setting(cluster, size, flags, stays):
    members = found(cluster, size, *flags)
    leader = cluster.leader()
    follower = next(each for each in members if each is not leader)
    follower.stop()
    follower.start(KEEP, "--auto-compaction-retention=auto")
    until(follower.is_ready)
    old = overwrite(client := cluster.client())
    time.sleep(PERIOD + 6)
    assert has(client, old) == stays
    if size == 4:  # Its request lacks consent, and is not repeated.
        assert_stays_idle(cluster)
    assert "--keep-history differs" in cluster.run("doctor", code=1)


def test_history_stays_for_the_next_incremental_backup(cluster, tmp_path):
    cluster.found(1, "--keep-history=2s", f"--backup-dir={tmp_path}/backups", "--backup-incremental")
    overwrite(client := cluster.client())
    until(lambda: cluster.nodes[0].server.member.records.backups.revisions)
    old = overwrite(client)
    time.sleep(20)
    assert has(client, old)
    until(lambda: not has(client, old))


def test_a_program_that_runs_for_a_moment_each_day_loses_old_history(tmp_path):
    async def run(revision):
        async with Node(data_dir=tmp_path, retention=Retention.up_to(DAY)) as node:
            await node.client().put("key", "value")
            await node.client().get("key", revision=revision)

    with World() as world:
        for _ in range(4):
            asyncio.run(run(2))
            world.process.machine.clock_error += 86_400
        with pytest.raises(Compacted):
            asyncio.run(run(2))


def write_on_a_small_disk(cluster, client, keys, megabytes):
    """The first member has 100 MiB for its table, and gets 1 MiB a second. Yields each put's revision."""
    rng, node = Random(0), cluster.nodes[0]
    for number in range(2 * megabytes):
        node.machine.free_bytes = 100 * MIB - directory_size(node.data / "table")
        yield client.put(f"{number % keys}", rng.randbytes(MIB // 2)).revision
        time.sleep(0.5)


def found_on_a_small_disk(cluster):
    cluster.platform.world.machine(cluster.platform.place(1)[0]).disk_bytes = 128 * MIB
    return cluster.found(3, "--keep-history=24h")[0]


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["", pytest.param("orders", marks=long_search)])
def test_overwrites_leave_room_for_a_snapshot(cluster, keyspace):
    node = found_on_a_small_disk(cluster)
    client, member = client_of(cluster, keyspace, "--groups=1"), node.server.member
    revisions = []
    for revision in write_on_a_small_disk(cluster, client, keys=40, megabytes=52):
        revisions.append(revision)
        assert node.call(snapshot_headroom, member) > node.call(largest_snapshot, member)
    assert has(client, revisions[-11]) and not has(client, revisions[0])
    assert "so that a lagging node has room" in cluster.run("events")


@long_search
@pytest.mark.parametrize("keyspace", ["", "orders"])
def test_the_last_five_seconds_stay_although_the_values_leave_little_room(cluster, keyspace):
    found_on_a_small_disk(cluster)
    client = client_of(cluster, keyspace, "--groups=1")
    revisions = []
    for revision in write_on_a_small_disk(cluster, client, keys=60, megabytes=44):
        revisions.append(revision)
        assert has(client, min(revisions[-11:]))
    assert not has(client, revisions[0])


@long_search
def test_no_history_goes_for_a_snapshot_that_would_not_fit_anyway(cluster):
    node = found_on_a_small_disk(cluster)
    client, member = cluster.client(), node.server.member
    list(write_on_a_small_disk(cluster, client, keys=80, megabytes=47))
    assert "so that a lagging node has room" not in cluster.run("events")  # The guard against a full disk may compact.
    assert node.call(snapshot_headroom, member) < node.call(largest_snapshot, member)


@long_search
def test_a_node_stops_if_it_finds_damage_while_it_measures_its_history(cluster, monkeypatch):
    def read_damaged_rows(*_):
        raise Corruption("a damaged block")

    monkeypatch.setattr("ostraka.server.tasks.droppable_history.obsolete_rows", read_damaged_rows)
    node = found_on_a_small_disk(cluster)
    host = node.server.host
    writes = write_on_a_small_disk(cluster, cluster.client(), keys=40, megabytes=40)
    assert any(isinstance(host.failed, Corruption) for _ in writes)


@long_search
def test_history_stays_if_its_compaction_would_free_nothing(cluster):
    found_on_a_small_disk(cluster)
    client = cluster.client()
    first, *_ = write_on_a_small_disk(cluster, client, keys=1000, megabytes=36)
    time.sleep(3)
    assert has(client, first)


def kinds_of_findings(cluster):
    return [each["kind"] for each in json.loads(cluster.run("doctor", "-o", "json", code=None))["findings"]]


def write_history(cluster, size, keys, *flags, megabytes=24):
    """Write on disks of 128 MiB, whose margins are small. Returns the revisions."""
    for number in range(size):
        cluster.platform.world.machine(cluster.platform.place(number + 1)[0]).disk_bytes = 128 * MIB
    cluster.found(size, *flags)
    client, rng = cluster.client(), Random(0)
    revisions = [client.put(f"{number % keys}", rng.randbytes(MIB // 2)).revision for number in range(2 * megabytes)]
    cluster.run("defrag")
    time.sleep(6)
    return revisions


@pytest.mark.slow
def test_history_stays_on_a_full_disk_if_it_is_less_than_the_missing_room(cluster):
    first, *_ = write_history(cluster, 3, 24, "--keep-history=24h")
    follower = next(each for each in cluster.nodes if each is not cluster.leader())
    follower.machine.free_bytes = 0
    time.sleep(20)
    follower.machine.free_bytes = 100 * MIB
    time.sleep(2)
    assert has(cluster.client(), first) and "short_history" not in kinds_of_findings(cluster)


@pytest.mark.slow
def test_history_goes_before_puts_are_refused_while_another_program_takes_the_disk(cluster):
    write_history(cluster, 1, 4, "--keep-history=24h")
    client, [member] = cluster.client(), cluster.nodes
    size = directory_size(member.data / "table")
    for left in range(50, 2, -2):  # MiB, if no history goes. The margin is 12 MiB.
        member.machine.free_bytes = left * MIB + size - directory_size(member.data / "table")
        time.sleep(1)
        client.put("key", "value")


@pytest.mark.medium
def test_a_small_history_stays_while_another_program_fills_the_disk_in_steps(cluster):
    first, *_ = write_history(cluster, 1, 1, "--keep-history=24h", megabytes=8)
    for left in range(30, -1, -3):
        cluster.nodes[0].machine.free_bytes = left * MIB
        time.sleep(0.5)
    time.sleep(7)
    assert has(cluster.client(), first)


@pytest.mark.slow
def test_a_full_disk_costs_only_the_oldest_history_and_doctor_says_so_while_it_is_missed(cluster):
    revisions = write_history(cluster, 1, 4, "--keep-history=60s")
    client, [member] = cluster.client(), cluster.nodes
    member.machine.free_bytes = 11 * MIB  # It stays so, as if the other program took all that is freed.
    time.sleep(25)
    assert not has(client, revisions[0]) and has(client, revisions[-20])
    member.machine.free_bytes = 100 * MIB
    assert "short_history" in kinds_of_findings(cluster)
    restart(cluster)
    time.sleep(2)
    assert "short_history" in kinds_of_findings(cluster)
    until(lambda: time.sleep(5) or not kinds_of_findings(cluster), 60)


@pytest.mark.medium
def test_history_stays_while_new_keys_fill_a_quota(cluster):
    cluster.found(1, "--quota-backend-bytes=4000000")
    old = overwrite(client := cluster.client())
    with pytest.raises(NoSpace):
        for number in range(100):
            client.put(f"{number}", Random(number).randbytes(50_000))
            time.sleep(0.2)
    time.sleep(12)
    assert has(client, old)


@pytest.mark.medium
def test_a_full_quota_has_room_again_soon_after_a_deletion(cluster):
    cluster.found(1, "--quota-backend-bytes=4000000")
    client = cluster.client()
    with pytest.raises(NoSpace):
        for number in range(100):
            client.put(f"{number}", Random(number).randbytes(50_000))
    time.sleep(12)
    client.delete(prefix="1")
    client.delete(prefix="2")
    until(lambda: client.put("key", bytes(50_000)), 30)


@pytest.mark.slow
@pytest.mark.parametrize(("keyspace", "keys", "is_advised"), [("", 1, True), ("orders", 1, True), ("", 3, False)])
def test_doctor_advises_it_where_old_history_outweighs_the_values(cluster, keyspace, keys, is_advised):
    def findings():
        time.sleep(5)
        return [each["kind"] for each in json.loads(cluster.run("doctor", "-o", "json"))["findings"]]

    [member] = cluster.found(1)
    client = client_of(cluster, keyspace)
    for number in range(15):
        client.put(f"{number % keys}", Random(number).randbytes(MIB))
    time.sleep(2)
    restart(cluster, 13 * 3600)
    assert not findings()
    restart(cluster, 13 * 3600)
    assert findings() == ["old_history"] * is_advised
    assert has(client, 2)
    member.flags.append("--keep-history=24h")
    restart(cluster)
    assert not findings() and not has(client, 2)
