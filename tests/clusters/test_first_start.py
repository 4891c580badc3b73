"""Empty members with only etcd's flags and a `--backup-dir` hide no earlier data. (docs/decisions/0078)"""

import time

import pytest

from ostraka.admin import Catalog
from ostraka.errors import OstrakaError
from tests.virtual.cluster import TIMEOUT, until, virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as running:
        yield running


def list_all(cluster, *members):
    for member in members:
        member.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in cluster.nodes))


def put_and_save(cluster, *places):
    cluster.client().put("key", "saved")
    until(lambda: any(not each.is_empty for place in places if place.exists() for each in Catalog(place).backups))


def value(cluster, *members):
    return until(lambda: cluster.client(*members).get("key")).value


def refusal(member, *flags):
    member.start(*flags)
    assert member.process.wait(TIMEOUT) == 1 and not (member.data / "identity").exists()
    return member.output().splitlines()[-1]


def assert_closed(cluster):
    time.sleep(10)
    with pytest.raises(OstrakaError):
        cluster.client().put("key", "too early")


@pytest.mark.slow
@pytest.mark.parametrize("size", [1, 3])
def test_members_that_have_lost_their_data_wait_for_a_restore(cluster, tmp_path, size):
    members = cluster.found(size, f"--backup-dir={tmp_path / 'saved'}", "--backup-interval=10s")
    put_and_save(cluster, tmp_path / "saved")
    for member in members:
        member.lose_disk()
    for member in members:
        member.start()
    assert_closed(cluster)
    cluster.run("backup", "restore", "--newest")
    assert value(cluster) == b"saved"


def test_a_member_waits_for_a_volume_that_is_mounted_late(cluster, tmp_path):
    [member] = cluster.found(1, f"--backup-dir={tmp_path / 'saved'}", "--backup-interval=10s")
    put_and_save(cluster, tmp_path / "saved")
    cluster.client().put("key", "newer")
    member.kill()
    volume = member.data.rename(tmp_path / "volume")
    member.start()
    assert_closed(cluster)
    member.stop()
    volume.rename(member.data)
    cluster.start()
    assert value(cluster) == b"newer"


@pytest.mark.slow
def test_members_without_backups_wait_with_the_one_that_has_them(cluster, tmp_path):
    members = [cluster.add(f"--backup-dir={tmp_path}/saved{number}", "--backup-interval=10s") for number in range(3)]
    list_all(cluster, *members)
    cluster.start()
    put_and_save(cluster, *[tmp_path / f"saved{number}" for number in range(3)])
    for member in members:
        member.lose_disk()
    for number in sorted(range(3), key=lambda number: not any(tmp_path.glob(f"saved{number}/*.json"))):
        members[number].start()
        time.sleep(2)
    assert_closed(cluster)
    cluster.run("backup", "restore", "--newest")
    assert value(cluster) == b"saved"


def test_without_backups_a_majority_starts_and_the_others_follow_later(cluster, tmp_path):
    members = [cluster.add(f"--backup-dir={tmp_path / 'saved'}", "--backup-interval=10s") for _ in range(3)]
    list_all(cluster, *members)
    members[2].start()
    time.sleep(10)
    cluster.start(*members[1:])
    put_and_save(cluster, tmp_path / "saved")
    cluster.start(members[0])
    assert value(cluster, members[0]) == b"saved"


def test_a_member_of_pbft_does_not_start_empty_beside_its_backups(cluster, tmp_path):
    cluster.run("keys", "init", tmp_path / "keys", "n1")
    keys = f"--node-key={tmp_path}/keys/n1.key", f"--cluster-keys={tmp_path}/keys/cluster.pub"
    [member] = cluster.found(1, "--consensus=pbft", *keys, f"--backup-dir={tmp_path}/saved", "--backup-interval=10s")
    put_and_save(cluster, tmp_path / "saved")
    member.kill()
    volume = member.data.rename(tmp_path / "volume")
    assert "start once with --await-restore=false" in refusal(member)
    volume.rename(member.data)
    cluster.start()
    assert value(cluster) == b"saved"
    member.lose_disk()
    member.start("--await-restore=false")
    until(member.is_ready)


def test_empty_members_form_no_cluster_beside_a_listed_server_with_data(cluster):
    [first] = cluster.found(1)
    cluster.client().put("key", "saved")
    first.stop()
    second, third = cluster.add(), cluster.add()
    list_all(cluster, first, second, third)
    cluster.start(first)
    assert "belongs to cluster" in refusal(third)
    command = refusal(second).split("`")[1].split()[1:]
    printed = cluster.run(*command)
    assert "existing" in printed
    second.start(f"--initial-cluster=n1={first.peer_url},n2={second.peer_url}", "--initial-cluster-state=existing")
    until(second.is_ready)
    assert value(cluster, second) == b"saved"


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--auto-join",)], ids=["plain", "compose"])
def test_two_members_without_their_volumes_form_no_cluster_beside_the_third(cluster, tmp_path, flags):
    first, *others = cluster.found(3, *flags)
    cluster.client().put("key", "saved")
    for member in cluster.nodes:
        member.stop()
    volumes = [member.data.rename(tmp_path / f"volume-{member}") for member in others]
    if not flags:  # Without --auto-join, a silent member counts as absent.
        first.start()
        time.sleep(2)
    for member in others:
        member.start()
    assert_closed(cluster)
    for member, volume in zip(others, volumes, strict=True):
        if flags:
            member.stop()
        else:
            assert not member.is_running and "is registered for it" in member.output()
        volume.rename(member.data)
    cluster.start()
    assert value(cluster, *others) == b"saved"
