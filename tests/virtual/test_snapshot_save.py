"""`snapshot save` and `save_backup` save all acknowledged data, or refuse and leave no file."""

import pytest

from ostraka.errors import NotExecuted, Refused
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as made:
        yield made


@pytest.fixture
def file(tmp_path):
    (tmp_path / "saved").mkdir()
    return tmp_path / "saved" / "snapshot.db"


@pytest.mark.parametrize("create", ["keyspace create orders --sharded", "bucket create orders --type set --replicas 1"])
def test_beside_other_keyspaces_one_must_be_named(cluster, file, create):
    cluster.found(1)
    cluster.run(*create.split())
    cluster.client().put("acknowledged", "")
    assert "--keyspace default" in cluster.run("snapshot", "save", file, code=1)
    with pytest.raises(Refused, match=r"would lack the .* orders"):
        cluster.client().save_backup(file)
    assert not list(file.parent.iterdir())
    cluster.run("snapshot", "save", file, "--keyspace", "default")
    assert b"acknowledged" in file.read_bytes()
    assert cluster.client(keyspace="default").save_backup(file) == file.stat().st_size


def test_a_member_that_is_cut_off_needs_stale(cluster, file):
    alone, *others = cluster.found(3)
    cluster.client(alone).put("earlier", "")
    cluster.isolate(alone)
    cluster.leader(*others)
    cluster.client(*others).put("acknowledged", "")
    assert "--stale" in cluster.run("snapshot", "save", file, "--endpoints", alone.endpoint, code=1)
    with pytest.raises(NotExecuted, match="stale=True"):
        cluster.client(alone).save_backup(file)
    assert not list(file.parent.iterdir())
    cluster.run("snapshot", "save", file, "--endpoints", alone.endpoint, "--stale")
    assert b"earlier" in file.read_bytes() and b"acknowledged" not in file.read_bytes()
    cluster.run("snapshot", "save", file, "--endpoints", ",".join(cluster.endpoints))
    assert b"acknowledged" in file.read_bytes()
