"""With a long election timeout, waits still outlast an election, and work that needs no election keeps its pace."""

import time

import pytest

from ostraka.api import etcd
from ostraka.api.services import HOLD_HISTORY, KEYSPACE
from ostraka.cli.commands.admin.node import BLOCKED_TIMEOUT
from ostraka.model.ids import SECOND
from ostraka.node.links import LEAVE_DELAY
from ostraka.node.sharding.backup_holds import HOLD_TIME, BackupHolds
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium

TIMEOUT = 40  # Seconds.
FLAGS = f"--election-timeout={TIMEOUT * 1000}", "--heartbeat-interval=1000"


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        yield cluster


def test_replicas_move_before_a_command_would_give_up(cluster):
    cluster.found(1, *FLAGS)
    cluster.run("keyspace", "create", "orders", "--sharded", "--replicas=1", "--groups=1")
    cluster.join(*FLAGS)
    began = time.monotonic()
    cluster.run("node", "drain", "n1")
    assert time.monotonic() - began < BLOCKED_TIMEOUT


@pytest.mark.parametrize("is_member", [True, False])
def test_a_new_node_tries_to_join_for_longer_than_an_election(cluster, is_member):
    absent, node = cluster.add(), cluster.add(*FLAGS)
    if is_member:
        node.start("--initial-cluster-state=existing", f"--initial-cluster=n1={absent.peer_url},n2={node.peer_url}")
    else:
        node.start(f"--join=http://{absent.endpoint}")
    time.sleep(2 * TIMEOUT)
    assert node.is_running
    until(lambda: not node.is_running, 2 * TIMEOUT)


def test_a_removed_member_stays_while_its_groups_may_elect_a_leader(cluster):
    cluster.found(2, *FLAGS)
    cluster.run("keyspace", "create", "orders", "--sharded", "--groups=1")
    time.sleep(1)
    node, other = cluster.nodes
    other.kill()
    node.call(node.server.host.links.leave_when_unneeded)
    time.sleep(2 * TIMEOUT)
    assert node.is_running
    until(lambda: not node.is_running, 2 * LEAVE_DELAY / SECOND)


def test_a_backups_hold_on_history_outlasts_an_election(cluster, monkeypatch):
    def record(*arguments):
        holds.append(BackupHolds(*arguments))
        return holds[-1]

    def is_held():
        return any(node.call(hold.held) for hold in holds)

    holds = []
    monkeypatch.setattr("ostraka.node.sharding.local_replica.BackupHolds", record)
    [node] = cluster.found(1, *FLAGS)
    cluster.run("keyspace", "create", "orders", "--sharded", "--groups=1")
    cluster.run("put", "--keyspace=orders", "a", "1")
    cluster.client().call(HOLD_HISTORY, etcd.HistoryHoldRequest(id=1), metadata=((KEYSPACE, "orders"),))
    time.sleep(2 * TIMEOUT)
    assert is_held()
    time.sleep(HOLD_TIME / SECOND)
    assert not is_held()
