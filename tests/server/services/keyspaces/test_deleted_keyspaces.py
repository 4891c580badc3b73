"""A deleted keyspace answers no call at any member, and nothing of it is taken for its successor of the same name."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.backup.saving.export_keyspace import KeyspaceState
from ostraka.database import commands as c
from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.sharding.permissions import close
from ostraka.sharding.steps import PauseWork
from ostraka.transport.http2.errors import Status
from tests.server.sharded import ORDERS
from tests.server.sharded_calls import COMMIT, CREATE, GET, PUT, RANGE, REQUEST_ID, SET, WATCH
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


DELETE = "/ostraka.v1.Keyspaces/Delete"
NAMED = etcd.KeyspaceDeleteRequest(name="orders")
FORCED = etcd.KeyspaceDeleteRequest(name="orders", force=True)
NEW = etcd.KeyspaceCreateRequest(name="orders", sharded=True, splits=[b"m"])


class Served(Port):
    def __init__(self, cluster, number):
        super().__init__(cluster, number, "")

    def end(self, path, request):
        """The reply to a call in the keyspace `orders`, or its status."""
        outcomes = self.call(path, request, **ORDERS)
        [outcome] = self.until(lambda: outcomes)
        return outcome.status or METHODS[path].response.FromString(outcome.body)


@pytest.fixture
def cluster():
    cluster = InspectedCluster()
    cluster.create()
    cluster.put(1, b"k", b"old")
    cluster.wait(3)
    return cluster


def hold_flushes(node):
    """Let the node's flushes wait, as for a large table. Returns the function that ends them."""
    held = []
    node.store.flush = held.append

    def release():
        del node.store.flush
        for done in held:
            node.store.flush(done)

    return release


def replace_keyspace(served):
    assert served.end(DELETE, NAMED).HasField("header") and served.end(CREATE, NEW).keyspace.id > 1


@pytest.mark.parametrize("version", [11, c.COMMAND_VERSION])
def test_a_put_after_a_deletion_and_a_creation_goes_to_the_new_keyspace(version):
    cluster = InspectedCluster(version=version)
    cluster.create()
    served = Served(cluster, 1)
    releases = {node: hold_flushes(node) for node in cluster.nodes.values()}
    replace_keyspace(served)
    for node, release in releases.items():
        node.host.clock.call_at(cluster.now + SECOND, release)
    while (put := served.end(PUT, SET)) == Status.UNAVAILABLE:  # The new groups have no leader yet.
        cluster.wait(1)
    cluster.wait(5)
    assert served.end(RANGE, GET).kvs[0].mod_revision == put.header.revision


def test_a_member_that_has_not_applied_the_deletion_answers_no_call(cluster):
    leader = cluster.leader(DEFAULT_GROUP)
    lagging = Served(cluster, leader.number % 3 + 1)
    cluster.frames.deaf_groups[lagging.member.id].add(DEFAULT_GROUP)
    for node in cluster.nodes.values():
        hold_flushes(node)
    replace_keyspace(Served(cluster, leader.number))
    commit = etcd.CommitRequest(request=REQUEST_ID, writes=[{"key": b"k"}])
    for path, request in ((PUT, SET), (PUT, etcd.PutRequest(key=b"z")), (COMMIT, commit), (RANGE, GET)):
        assert lagging.end(path, request) == Status.UNAVAILABLE, path


def test_a_forced_deletion_closes_a_ledger_that_has_its_quorum(cluster):
    leader = cluster.leader(DEFAULT_GROUP)
    lagging = Served(cluster, leader.number % 3 + 1)
    cluster.frames.deaf_groups[lagging.member.id].add(DEFAULT_GROUP)
    for node in cluster.nodes.values():
        hold_flushes(node)
    assert Served(cluster, leader.number).end(DELETE, FORCED).HasField("header")
    cluster.wait(2)
    assert lagging.end(PUT, SET) == Status.UNAVAILABLE


def test_a_forced_deletion_needs_no_answer_of_the_ledger(cluster):
    for node in cluster.nodes.values():
        node.deaf_groups.add(node.keyspaces.known()[0].ledger)
    assert Served(cluster, 1).end(DELETE, FORCED).HasField("header")
    cluster.wait(6)
    assert not any(node.keyspaces.known() or node.failures for node in cluster.nodes.values())


def test_no_revision_of_a_deleted_keyspace_is_valid_in_the_new_one(cluster):
    served = Served(cluster, 1)
    read = served.end(RANGE, GET).header.revision
    replace_keyspace(served)
    cluster.wait(5)
    first, *_ = [served.end(PUT, etcd.PutRequest(key=b"z")).header.revision for _ in range(read)]
    commit = etcd.CommitRequest(revision=read, request=REQUEST_ID, reads=[{"key": b"k"}], writes=[{"key": b"l"}])
    assert served.end(COMMIT, commit) == Status.NOT_FOUND
    assert served.end(RANGE, etcd.RangeRequest(key=b"k", revision=read)) == Status.OUT_OF_RANGE
    asks = [etcd.WatchRequest(create_request={"key": b"z", "start_revision": start}) for start in (read + 1, 1)]
    resumed, whole = [served.stream(WATCH, ask, **ORDERS) for ask in asks]
    served.wait(1)
    assert read + 1 < resumed.heard[-1].compact_revision < first
    assert whole.heard[1].events[0].kv.mod_revision == first
    cluster.restart(1)
    cluster.wait(5)
    assert Served(cluster, 1).end(COMMIT, commit) == Status.NOT_FOUND


def test_a_deletion_whose_member_has_died_is_completed_and_spares_the_next_keyspace(cluster):
    old = cluster.nodes[1].keyspaces.get("orders").keyspace
    revision = cluster.run(1, close(old.ledger))
    cluster.kill(1)
    cluster.until(lambda: not any(node.keyspaces.known() for node in cluster.nodes.values()))
    cluster.create()
    assert cluster.do(c.DeleteClosedKeyspace("orders", old.number, revision)).code == c.Code.NOT_FOUND


def test_a_keyspace_can_be_deleted_at_once_after_its_creation(cluster):
    served = Served(cluster, 1)
    for _ in range(3):
        replace_keyspace(served)
    assert served.end(DELETE, NAMED).HasField("header") and served.end(DELETE, NAMED) == Status.NOT_FOUND
    cluster.until(lambda: all(list(node.host.groups) == [DEFAULT_GROUP] for node in cluster.nodes.values()))


def test_a_running_work_does_not_read_the_emptied_tables(cluster):
    keyspace, results = cluster.nodes[1].keyspaces.get("orders"), []

    def slow_read():
        yield PauseWork(SECOND)
        return (yield from keyspace.coordinator.read(c.Range(b"k"), 1))

    keyspace.run(slow_read(), lambda found, error: results.append(error))
    replace_keyspace(Served(cluster, 1))
    assert isinstance(cluster.until(lambda: results)[0], OstrakaError)


def test_no_empty_backup_is_made_of_a_keyspace_that_was_deleted_meanwhile(cluster):
    keyspace = cluster.nodes[1].keyspaces.get("orders")
    timestamp = cluster.run(1, keyspace.coordinator.complete_snapshot()).timestamp
    replace_keyspace(Served(cluster, 1))
    cluster.wait(1)
    with pytest.raises(StorageError, match="was deleted"):
        KeyspaceState(lambda group: keyspace.groups[group].table, keyspace.keyspace.ledger, timestamp)
