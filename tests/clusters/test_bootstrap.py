"""A new or growing cluster tolerates a failed machine."""

import time

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.database.machine import Database
from ostraka.errors import NewerFormat
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.server.tasks.member_lifecycle import START_GRACE_PERIOD, membership_view
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.inside import InspectedCluster, close_clusters
from tests.virtual.scenario.life import initial_cluster, passes_readyz

__all__ = ["close_clusters"]

pytestmark = pytest.mark.medium

SLOW_ELECTIONS = "--election-timeout=10000", "--heartbeat-interval=500"
ENGINES = pytest.mark.parametrize("engine", ["raft", "multipaxos"])


class NewCluster(InspectedCluster):
    """Three initial members, none of which has started."""

    def found(self, *numbers):
        self.add_initial_members(*numbers)

    def _assemble(self, *parts):
        """Let the state machine know only the version that its node announces."""
        platform, version = parts[-1], self.version
        platform.make_machine = lambda byzantine, table: database_of_version(table, version)
        return super()._assemble(*parts)

    def versions_at_readiness(self, *numbers):
        """Start members. The returned dict gets the command version of each when it becomes ready."""
        versions = {}
        for node in self.start_all(numbers):
            node.server.on_ready.append(lambda node=node: versions.update({node.number: version_at(node)}))
        return versions

    def start_older(self, number):
        self.version = c.VERSION_15
        return self.start(number)

    def await_election(self):
        return self.step_until(lambda: self.leader(DEFAULT_GROUP))


def database_of_version(table, version):
    database = Database(table)
    database.version = version
    database.load(table)
    return database


def version_at(node):
    return node.default.query(c.ReadStatus()).cluster_version


def write_entries(cluster):
    for _ in range(30):
        cluster.do(c.Put(b"key", b"value"))


def view_at(node):
    return membership_view(node.host, node.default)


@pytest.mark.slow
@ENGINES
@pytest.mark.parametrize(("running", "delay"), [((1, 2, 3), 0), ((2, 3), START_GRACE_PERIOD)])
def test_a_majority_is_ready_with_the_newest_version(engine, running, delay):
    cluster = NewCluster(engine, *SLOW_ELECTIONS)
    versions = cluster.versions_at_readiness(*running)
    cluster.await_election()
    cluster.until(lambda: len(versions) == len(running), seconds=delay / SECOND + 1)
    assert versions == dict.fromkeys(running, c.COMMAND_VERSION)


def test_a_member_reports_that_it_waits_for_an_absent_one():
    cluster = NewCluster()
    cluster.start_all([1, 2])
    leader = cluster.await_election()
    cluster.wait(1)
    assert "for all others to start" in leader.server.member.unready


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "size"), [("raft", 3), ("pbft", 4)])
def test_doctor_reports_an_absent_initial_member(engine, size, tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        members = [cluster.add(f"--consensus={engine}") for _ in range(size)]
        if engine == "pbft":
            cluster.run("keys", "init", tmp_path / "keys", *members)
            for member in members:
                member.flags += [
                    f"--cluster-keys={tmp_path}/keys/cluster.pub",
                    f"--node-key={tmp_path}/keys/{member}.key",
                ]
        for member in members[1:]:
            member.start(initial_cluster(members))
        until(lambda: all(map(passes_readyz, members[1:])))
        assert "has not started yet" in cluster.run("doctor", f"--endpoints={members[1].endpoint}", code=1)


@pytest.mark.slow
def test_doctor_names_a_bucket_whose_keys_need_absent_initial_members(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        members = [cluster.add() for _ in range(5)]
        started = members[:3]
        for member in started:
            member.start(initial_cluster(members))
        until(lambda: all(map(passes_readyz, started)))
        endpoint = f"--endpoints={members[0].endpoint}"
        cluster.run("bucket", "create", "hits", "--type=counter", endpoint)
        cluster.run("bucket", "create", "views", "--type=counter", "--available", endpoint)
        report = cluster.run("doctor", endpoint, code=1)
        assert "the bucket hits refuses" in report and "views" not in report
        members[3].start(initial_cluster(members))
        until(lambda: passes_readyz(members[3]))
        time.sleep(2)
        assert "hits" not in cluster.run("doctor", endpoint, code=1)
        members[3].pause()  # It keeps its connections.
        time.sleep(6)
        assert "the bucket hits refuses" in cluster.run("doctor", endpoint, code=1)


def test_members_that_restart_within_the_grace_period_are_ready_with_the_newest_version():
    cluster = NewCluster()
    cluster.versions_at_readiness(1, 2)
    leader = cluster.await_election()
    cluster.wait(1)
    assert view_at(leader).started == {1, 2}
    cluster.flush()
    for number in (1, 2):
        cluster.kill(number)
    versions = cluster.versions_at_readiness(1, 2)
    cluster.until(lambda: len(versions) == 2)
    assert versions == {1: c.COMMAND_VERSION, 2: c.COMMAND_VERSION}


def test_a_member_that_fails_right_after_its_registration_does_not_hold_the_version():
    cluster = NewCluster()
    versions = cluster.versions_at_readiness(1, 2)
    leader = cluster.await_election()
    cluster.start(3)
    cluster.step_until(lambda: 3 in view_at(leader).started)
    cluster.kill(3)
    cluster.until(lambda: len(versions) == 2)
    assert versions == {1: c.COMMAND_VERSION, 2: c.COMMAND_VERSION}


@pytest.mark.slow
def test_a_member_that_falls_silent_before_its_registration_does_not_hold_the_version():
    cluster = NewCluster()
    versions = cluster.versions_at_readiness(1, 2)
    leader = cluster.await_election()
    cluster.wait(START_GRACE_PERIOD / SECOND - 1)
    cluster.start(3)
    cluster.step_until(lambda: 3 in leader.host.connected)
    cluster.outside.isolate(cluster.machines[3])
    cluster.until(lambda: len(versions) == 2)
    assert versions == {1: c.COMMAND_VERSION, 2: c.COMMAND_VERSION}


def test_an_older_member_joins_if_it_connects_within_the_grace_period():
    cluster = NewCluster("raft", *SLOW_ELECTIONS)
    versions = cluster.versions_at_readiness(1, 2)
    cluster.await_election()
    cluster.wait(4)
    cluster.frames.hold = lambda sender, to, frame: sender == 3
    late = cluster.start_older(3)
    cluster.wait(2)
    cluster.frames.release()
    cluster.until(lambda: late.is_ready and len(versions) == 2)
    assert versions == {1: c.VERSION_15, 2: c.VERSION_15}


@pytest.mark.slow
@pytest.mark.parametrize("tail", [None, 1], ids=["log", "snapshot"])
def test_an_older_member_that_starts_much_later_stops_and_joins_after_its_upgrade(tail):
    cluster = NewCluster(tail=tail, segment_size=500, flush_interval=SECOND)
    versions = cluster.versions_at_readiness(1, 2)
    cluster.until(lambda: len(versions) == 2)
    write_entries(cluster)
    cluster.wait(3)  # The log is compacted.
    write_entries(cluster)
    late = cluster.start_older(3)
    [failure] = cluster.until(lambda: late.failures)
    assert isinstance(failure, NewerFormat) and "install the release" in str(failure)
    assert not late.is_ready
    assert bool(late.host.metrics.snapshots_installed) == (tail is not None)
    cluster.version = c.COMMAND_VERSION
    upgraded = cluster.restart(3)
    cluster.until(lambda: upgraded.is_ready)


def test_an_older_member_that_has_started_holds_the_version_while_it_is_down():
    cluster = InspectedCluster(version=c.VERSION_15)
    cluster.kill(3)
    cluster.version = c.COMMAND_VERSION
    upgraded = [cluster.restart(1), cluster.restart(2)]
    cluster.until(lambda: all(node.is_ready for node in upgraded), seconds=4)
    cluster.wait(2 * START_GRACE_PERIOD / SECOND)
    assert [version_at(node) for node in upgraded] == [c.VERSION_15] * 2


def add_member_that_fails(cluster, number):
    """Add a future voter that falls silent after its registration, one entry behind the leader. Returns the leader."""
    leader = cluster.leader(DEFAULT_GROUP)
    write_entries(cluster)  # A promotion begins only if the learner has nine tenths of the log.
    cluster.add_member(number, is_learner=False)
    cluster.step_until(lambda: number in view_at(leader).started)
    cluster.outside.isolate(cluster.machines[number])
    cluster.do(c.Put(b"key", b"value"))
    return leader


@pytest.mark.slow
@ENGINES
def test_a_failed_learner_does_not_block_the_next_one(engine):
    cluster = InspectedCluster(engine)
    leader = add_member_that_fails(cluster, 4)
    cluster.step_until(lambda: leader.default.engine.role.change)
    healthy = cluster.add_member(5, is_learner=False)
    cluster.until(lambda: healthy.is_ready, seconds=3)
    assert leader.default.meta.members.learners == (4,)


@pytest.mark.slow
@ENGINES
def test_a_failed_learner_is_removed_while_its_promotion_waits(engine):
    cluster = InspectedCluster(engine, *SLOW_ELECTIONS)
    cluster.outside.run("bucket", "create", "carts")
    cluster.outside.run("keyspace", "create", "orders", "--sharded")
    leader = add_member_that_fails(cluster, 4)
    cluster.step_until(lambda: leader.default.engine.role.change)
    client = cluster.outside.client(cluster.machines[leader.number % 3 + 1], timeout=2)
    client.call("/etcdserverpb.Cluster/MemberRemove", etcd.MemberRemoveRequest(ID=4))
    assert 4 not in leader.default.meta.members.everyone()


@pytest.mark.slow
@ENGINES
def test_a_promotion_ends_when_its_learner_is_silent_for_an_election_timeout(engine):
    cluster = InspectedCluster(engine)
    role = add_member_that_fails(cluster, 4).default.engine.role
    cluster.step_until(lambda: role.change)
    cluster.until(lambda: role.change is None, seconds=1.5)


@pytest.mark.slow
@pytest.mark.parametrize("is_learner", [True, False], ids=["permanent learner", "voter"])
def test_a_member_that_has_just_fallen_silent_is_removed_within_the_default_timeout(is_learner):
    """Its connections are still open, so the removal first waits for it to finish its calls."""
    cluster = InspectedCluster("raft", *SLOW_ELECTIONS)
    leader = cluster.leader(DEFAULT_GROUP)
    added = cluster.add_member(4, is_learner=is_learner)
    cluster.until(lambda: added.is_ready, seconds=30)
    cluster.outside.isolate(cluster.machines[4])
    client = cluster.outside.client(cluster.machines[leader.number])
    client.call("/etcdserverpb.Cluster/MemberRemove", etcd.MemberRemoveRequest(ID=4))
    assert 4 not in leader.default.meta.members.everyone()
