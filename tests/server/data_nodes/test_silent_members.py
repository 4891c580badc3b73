"""A data node forwards calls to a member that falls silent, while the others go on."""

import time
from contextlib import closing, contextmanager

import pytest

from ostraka.api import etcd
from ostraka.translation.refusals import CONNECTION_LOST
from tests.virtual.calls import Connection
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium

PUT = "/etcdserverpb.KV/Put"
SHORT_PAUSE = 6  # Seconds. A data node gives up all calls after seven.


@contextmanager
def forwarding(directory, size=3, election_timeout=1000):
    """Yields the cluster, its data node, and the member to which that forwards: a follower, if there is one."""
    flag = f"--election-timeout={election_timeout}"
    with virtual_cluster(directory) as cluster:
        members = cluster.found(size, flag)
        node = cluster.join(flag)
        ids = {member: member.status().member for member in members}
        [source] = [member for member in members if ids[member] == node.status().member]
        if size > 1 and source is cluster.leader(*members):
            successor = next(member for member in members if member is not source)
            cluster.run("move-leader", f"{ids[successor]:x}", f"--endpoints={source.endpoint}")
            until(lambda: node.server.group.leader == ids[successor])
        assert node.status().member == ids[source]
        yield cluster, node, source


@pytest.mark.slow
@pytest.mark.parametrize("election_timeout", [1000, 10_000])
@pytest.mark.parametrize("fault", ["pause", "partition"])
def test_a_watch_continues_at_another_member_within_five_seconds(fault, election_timeout, tmp_path):
    with forwarding(tmp_path, election_timeout=election_timeout) as (cluster, node, source):
        writer = cluster.client(cluster.leader(*cluster.nodes[:3]))
        with cluster.client(node).watch("k") as watch:
            source.pause() if fault == "pause" else cluster.isolate(source)
            began = time.monotonic()
            writer.put("k", "during the fault")
            assert next(watch).value == b"during the fault"
            assert time.monotonic() - began < 5


def test_only_streams_that_require_a_leader_are_given_up_early(tmp_path):
    with forwarding(tmp_path) as (_, node, source), closing(Connection(node)) as connection:
        requiring, plain = connection.watch_keys(), connection.watch_keys(hasleader="false")
        source.pause()
        put = connection.call(PUT, etcd.PutRequest(key=b"k"), hasleader="true")
        time.sleep(SHORT_PAUSE)
        source.resume()
        connection.until(lambda: put and plain.heard[-1].events)
        assert put[0].status == 0 and plain.outcome is None
        # etcd's Go client resumes a watch after this error, but not after `no leader`.
        assert (requiring.outcome.status, requiring.outcome.message) == CONNECTION_LOST


def test_a_watch_stays_if_there_is_no_other_member(tmp_path):
    with forwarding(tmp_path, size=1) as (cluster, node, source), closing(Connection(node)) as connection:
        watch = connection.watch_keys()
        source.pause()
        time.sleep(SHORT_PAUSE)
        source.resume()
        cluster.client(source).put("k", "afterwards")
        connection.until(lambda: watch.heard[-1].events)
        assert watch.outcome is None


@pytest.mark.slow
def test_an_idle_watch_stays_at_a_member_that_answers_again(tmp_path):
    with forwarding(tmp_path) as (cluster, node, source), closing(Connection(node)) as connection:
        watch, source_id = connection.watch_keys(), source.status().member
        source.pause()
        time.sleep(1.8)
        source.resume()
        time.sleep(20)
        assert node.status().member != source_id, "the node has failed over"
        cluster.client(source).put("k", "afterwards")
        connection.until(lambda: watch.heard[-1].events)
        assert watch.outcome is None
