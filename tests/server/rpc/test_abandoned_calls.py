"""A request that was not sent ends with its caller, and a short election is no error."""

from types import SimpleNamespace

import pytest

from ostraka.api.services import METHODS
from ostraka.buckets.placement import partition_of
from ostraka.client.connections.outcomes import error_of
from ostraka.consensus.engines import ENGINES
from ostraka.database import commands
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.simulation.cluster.world import World
from tests.server.scripted import Caller

pytestmark = pytest.mark.medium


PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
GRANT, REVOKE = "/etcdserverpb.Lease/LeaseGrant", "/etcdserverpb.Lease/LeaseRevoke"
TIMEOUT = 400 * MILLISECOND
WAYS = "deadline", "cancellation", "closed connection"
LARGE = bytes(300_000)  # Too large for a batch.


class NoLoad:
    def begin(self): ...
    def under_way(self): ...
    def applied(self, *_): ...
    def serve(self, node, host, group): ...
    def died(self, node): ...


class Cluster(World):
    def __init__(self, engine="raft", nodes=3, **options):
        options |= {"consensus": ENGINES[engine], "nodes": 4 if engine == "pbft" else nodes, "settings": Settings()}
        super().__init__(1, faults=(), workload=lambda *_: NoLoad(), **options)
        self.start()
        self.run_for(4 * SECOND)
        self.leader_id = self.members[1].group.leader
        self.follower = next(node for node in self.nodes if node != self.leader_id)

    def do(self, command):
        member, replies = self.members[self.leader_id], []
        member.post(lambda: member.group.propose(Request(commands.encode(command)), lambda *got: replies.append(got)))
        self.run_for(4 * SECOND)
        assert not isinstance(done := commands.decode_reply(replies[0][0]), commands.Failure), done

    def separate(self, some, others, lasting=2500 * MILLISECOND):
        pairs = [(one, other) for one in some for other in others if one != other]
        self.network.cut(pairs + [pair[::-1] for pair in pairs])
        self.run_for(lasting)

    def deafen(self, node):
        """Lose the frames to a node, without notice."""
        self.network.rewrite = lambda link, frame: [] if link[1] == node else [frame]

    def reunite(self):
        self.network.rewrite = lambda link, frame: [frame]
        self.network.heal()
        self.run_for(5 * SECOND)

    def keys(self, keyspace=""):
        found = Call(self, self.leader_id, RANGE, keyspace, key=b"\0", range_end=b"\0", keys_only=True).reply()
        return [pair.key for pair in found.kvs]


class Call(Caller):
    """One call on a connection of its own. `leaves`: the way in which its caller gives up after `TIMEOUT`."""

    def __init__(self, cluster, node, path, keyspace="", leaves=None, metadata=(), after=TIMEOUT, **fields):
        super().__init__(cluster.members[node].server)
        self.cluster, self.path, self.outcomes = cluster, path, []
        metadata = [*metadata, *([("ostraka-keyspace", keyspace)] if keyspace else [])]
        request, clock = METHODS[path].request(**fields).SerializeToString(), self.host.clock

        def send():
            self.now = clock.now()
            deadline = self.now + after if leaves == "deadline" else None
            self.sent = self.client.unary(path, request, self.outcomes.append, self.now, deadline, metadata)
            self.deliver()
            if leaves and after:
                clock.call_at(self.now + after, leave)
            elif leaves:
                leave()

        def leave():
            self.now += after
            self.deliver()
            if leaves == "closed connection":
                self.server.lost("it was closed")
            else:
                self.sent.cancel()
                self.deliver()

        cluster.members[node].post(send)

    def outcome(self):
        assert self.cluster.run_until(lambda: self.deliver() or self.outcomes, 20 * SECOND)
        return self.outcomes[0]

    def reply(self):
        assert not self.outcome().status, self.outcome()
        return METHODS[self.path].response.FromString(self.outcome().body)

    def error(self):
        assert self.outcome().status
        return error_of("n", self.outcome(), writes=True)


def check_abandoned_puts(cluster, node, keyspace="", prefix=b"", value=b"", **options):
    """Three callers give up, and one waits. Then the links return."""
    calls = [Call(cluster, node, PUT, keyspace, way, key=prefix + way.encode(), value=value, **options) for way in WAYS]
    patient = Call(cluster, node, PUT, keyspace, key=prefix + b"patient", value=value)
    cluster.run_for(TIMEOUT + 20 * MILLISECOND)
    # Unlike TCP, the simulator can deliver a heartbeat before it reports the link. A put sent then would count as lost.
    cluster.network.heal([(node, other) for other in cluster.nodes])
    cluster.run_for(10 * MILLISECOND)
    cluster.reunite()
    assert patient.reply() and cluster.keys(keyspace) == [prefix + b"patient"]
    assert isinstance(calls[0].error(), NotExecuted)


@pytest.mark.parametrize("engine", ["raft", "multipaxos", "pbft"])
def test_an_engine_drops_the_puts_that_wait_for_a_leader(engine):
    cluster = Cluster(engine)
    cluster.separate([cluster.follower], cluster.nodes)
    check_abandoned_puts(cluster, cluster.follower)
    assert not cluster.members[cluster.follower].group.requests.requesters


def test_pbft_still_serves_through_a_single_peer():
    cluster = Cluster("pbft")
    cluster.separate([cluster.follower], set(cluster.nodes) - {cluster.leader_id})
    assert not cluster.members[cluster.follower].group.leader
    assert Call(cluster, cluster.follower, PUT, key=b"a").reply()


def test_a_put_that_arrives_with_its_cancellation_is_dropped():
    cluster = Cluster()
    Call(cluster, cluster.leader_id, PUT, leaves="cancellation", after=0, key=b"a")
    cluster.run_for(SECOND)
    assert cluster.keys() == []


def sharded(groups=((1, 2, 3), (1, 2, 3)), **options):
    """The ledger has the keys before "m"."""
    cluster = Cluster(**options)
    cluster.do(commands.CreatePlacedKeyspace("orders", (b"m",), len(groups[0]), groups))
    for node in cluster.nodes:
        Call(cluster, node, RANGE, "orders", key=b"a", range_end=b"z").reply()
    return cluster


def follower_of_all(cluster):
    groups = {node: cluster.members[node].host.groups.items() for node in (1, 2, 3)}
    return next(node for node in groups if all(group.role != "leader" for number, group in groups[node] if number))


@pytest.mark.parametrize("value", [b"", LARGE], ids=["batch", "general way"])
@pytest.mark.parametrize("prefix", [b"a/", b"x/"], ids=["ledger", "data group"])
def test_a_sharded_put_is_not_decided_after_its_caller_has_left(prefix, value):
    cluster = sharded()
    node = follower_of_all(cluster)
    cluster.separate([node], cluster.nodes)
    check_abandoned_puts(cluster, node, "orders", prefix, value)


@pytest.mark.slow
@pytest.mark.parametrize("value", [b"", LARGE], ids=["batch", "general way"])
def test_a_sharded_put_ends_while_its_member_learns_of_changed_roles(value):
    cluster, auth = sharded(((1,), (1,))), "/etcdserverpb.Auth/"
    [node] = [each for each in cluster.nodes if len(cluster.members[each].host.groups) == 1]
    Call(cluster, 1, auth + "UserAdd", name="root", password="secret").reply()
    Call(cluster, 1, auth + "UserGrantRole", user="root", role="root").reply()
    Call(cluster, 1, auth + "AuthEnable").reply()
    root = [("token", Call(cluster, node, auth + "Authenticate", name="root", password="secret").reply().token)]
    cluster.separate([node], [cluster.leader_id], 0)
    Call(cluster, 1, auth + "RoleAdd", metadata=root, name="new").reply()
    for way in WAYS:
        Call(cluster, node, PUT, "orders", way, root, key=b"a/" + way.encode(), value=value)
    patient = Call(cluster, node, PUT, "orders", metadata=root, key=b"a/patient", value=value)
    cluster.run_for(TIMEOUT + 20 * MILLISECOND)
    cluster.reunite()
    found = Call(cluster, 1, RANGE, "orders", metadata=root, key=b"a", range_end=b"b", keys_only=True).reply()
    assert patient.reply() and [pair.key for pair in found.kvs] == [b"a/patient"]


@pytest.mark.slow
def test_a_replica_on_another_node_holds_a_put_only_until_its_deadline():
    cluster = sharded(nodes=4)
    cluster.run_for(4 * SECOND)
    ledger = cluster.members[1].server.member.served.all()[-1].sharded.keyspace.ledger
    holders = [node for node in cluster.nodes if ledger in cluster.members[node].host.groups]
    [node] = set(cluster.nodes) - set(holders)
    cluster.separate(holders, holders)
    call = Call(cluster, node, PUT, "orders", "deadline", key=b"a")
    assert isinstance(call.error(), NotExecuted)
    cluster.reunite()
    assert cluster.keys("orders") == []


@pytest.mark.parametrize(
    ("keyspace", "value"), [("", b""), ("orders", b""), ("orders", LARGE)], ids=["default", "batch", "general way"]
)
def test_a_put_that_has_left_is_never_called_not_executed(keyspace, value):
    cluster = sharded()
    node = follower_of_all(cluster) if keyspace else cluster.follower
    cluster.deafen(node)
    assert isinstance(Call(cluster, node, PUT, keyspace, "deadline", key=b"a", value=value).error(), OutcomeUnknown)
    cluster.reunite()
    assert cluster.keys(keyspace) == [b"a"]


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["", "orders"])
def test_an_abandoned_revocation_leaves_its_lease_alone(keyspace):
    cluster = sharded()
    node = follower_of_all(cluster) if keyspace else cluster.follower
    Call(cluster, node, GRANT, keyspace, ID=7, TTL=60).reply()
    Call(cluster, node, PUT, keyspace, key=b"x", lease=7).reply()
    cluster.separate([node], cluster.nodes)
    calls = [Call(cluster, node, REVOKE, keyspace, way, ID=7) for way in WAYS]
    cluster.run_for(TIMEOUT + 20 * MILLISECOND)
    cluster.reunite()
    assert cluster.keys(keyspace) == [b"x"] and isinstance(calls[0].error(), NotExecuted)


def test_a_revocation_that_has_begun_ends_without_its_caller():
    cluster = sharded(((1,), (2,)))
    Call(cluster, 1, GRANT, "orders", ID=7, TTL=60).reply()
    Call(cluster, 1, PUT, "orders", key=b"x", lease=7).reply()
    cluster.deafen(2)
    assert isinstance(Call(cluster, 1, REVOKE, "orders", "deadline", ID=7).error(), OutcomeUnknown)
    cluster.reunite()
    assert cluster.keys("orders") == []


def test_a_put_ends_while_it_waits_for_a_reservation():
    cluster = Cluster()
    Call(
        cluster, 1, "/ostraka.v1.Transactions/Reserve", request=bytes(16), reads=[{"key": b"a"}], writes=[b"a"]
    ).reply()
    error = Call(cluster, 1, PUT, leaves="deadline", key=b"a").error()
    cluster.reunite()
    assert cluster.keys() == [] and isinstance(error, NotExecuted)


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["", "orders"])
def test_an_abandoned_lock_call_leaves_the_key_of_its_retry_alone(keyspace):
    cluster = sharded()
    node = follower_of_all(cluster) if keyspace else cluster.follower
    other, lock = node % 3 + 1, "/v3lockpb.Lock/Lock"
    Call(cluster, other, GRANT, keyspace, ID=7, TTL=60).reply()
    cluster.separate([node], cluster.nodes)
    Call(cluster, node, lock, keyspace, "cancellation", name=b"a", lease=7).error()
    held = Call(cluster, other, lock, keyspace, name=b"a", lease=7).reply()
    cluster.reunite()
    assert cluster.keys(keyspace) == [held.key]


@pytest.mark.parametrize("engine", ["raft", "multipaxos", "pbft"])
def test_a_call_that_requires_a_leader_waits_for_a_short_election(engine):
    cluster = Cluster(engine)
    node, strict = cluster.follower, [("hasleader", "true")]
    cluster.separate([node], cluster.nodes, 0)
    assert cluster.run_until(lambda: not cluster.members[node].group.leader, 5 * SECOND)
    calls = [Call(cluster, node, path, metadata=strict, key=b"a") for path in (PUT, RANGE)]
    cluster.network.heal([(node, other) for other in cluster.nodes])  # A simulated link has only one direction.
    cluster.run_for(TIMEOUT)
    cluster.reunite()
    assert all(call.reply() for call in calls)

    cluster.separate([node], cluster.nodes, 6 * SECOND)
    error = Call(cluster, node, RANGE, metadata=strict, key=b"a", serializable=True).error()
    assert "no leader: an election is under way, or" in str(error)


def test_a_data_node_drops_the_puts_that_wait_for_its_connection_to_a_member():
    cluster = Cluster(data_nodes=1)
    node, opening, written = cluster.all_nodes[-1], [], []
    cluster.members[node].endpoint.open_tunnel = lambda *arguments: opening.append(arguments[-1]) or (lambda: None)
    calls = [Call(cluster, node, PUT, leaves=way, key=b"abandoned") for way in WAYS]
    Call(cluster, node, PUT, key=b"patient")
    cluster.run_for(TIMEOUT + 20 * MILLISECOND)
    for opened in opening:
        opened(SimpleNamespace(write=written.append, is_closing=lambda: False))
    assert b"patient" in b"".join(written) and b"abandoned" not in b"".join(written)
    assert isinstance(calls[0].error(), NotExecuted)


def test_a_change_of_a_bucket_that_may_be_written_has_an_unknown_outcome():
    cluster, service = Cluster(), "/ostraka.v1.Buckets/"
    change = {"bucket": "b", "key": b"k", "operation": {"add": 1}, "request": bytes(16), "retries_have_age": True}
    Call(cluster, 1, service + "Create", name="b", type="counter").reply()
    cluster.run_for(2 * SECOND)
    for node, age in (1, 0), (2, 500):
        cluster.deafen(node)
        error = Call(cluster, node, service + "Change", leaves="deadline", age_ms=age, **change).error()
        assert isinstance(error, OutcomeUnknown)
    cluster.reunite()
    assert Call(cluster, 1, service + "Get", bucket="b", key=b"k").reply().HasField("value")


def test_a_data_node_drops_the_proposals_that_wait_for_its_source():
    cluster = Cluster(data_nodes=1)
    member, errors = cluster.members[cluster.all_nodes[-1]], []
    cluster.separate([member.node], cluster.nodes)
    request, deadline = Request(commands.encode(commands.Put(b"a", b""))), member.host.clock.now() + TIMEOUT
    requester = SimpleNamespace(send_before=lambda: deadline)
    member.post(lambda: member.group.propose(request, lambda _, error: errors.append(error), requester))
    cluster.run_for(TIMEOUT + 20 * MILLISECOND)
    cluster.reunite()
    assert cluster.keys() == [] and isinstance(errors[0], NotExecuted)


@pytest.mark.parametrize(
    ("replicas", "silence"), [(3, TIMEOUT), (1, TIMEOUT), (1, 3 * SECOND)], ids=["owner", "forwarder", "stand-in"]
)
def test_a_change_of_a_bucket_ends_while_it_waits_for_other_members(replicas, silence):
    cluster, service = Cluster(), "/ostraka.v1.Buckets/"
    Call(cluster, 1, service + "Create", name="b", type="set", replicas=replicas, available=True).reply()
    cluster.run_for(2 * SECOND)
    replica, key = cluster.members[1].buckets.driver.replica, {"bucket": "b", "key": b"k"}
    owners = replica.owners(replica.buckets[1], partition_of(b"k")).now
    node = next((each for each in cluster.nodes if each not in owners), 1)
    Call(cluster, node, service + "Change", operation={"change_set": {"add": [b"kept"]}}, **key).reply()
    if silence > TIMEOUT:
        cluster.separate([node], owners, silence)
    cluster.deafen(node)
    cluster.run_for(60 * MILLISECOND)
    change = {"operation": {"change_set": {"add": [b"late"], "remove": [b"kept"]}}, "after": 150 * MILLISECOND, **key}
    error = Call(cluster, node, service + "Change", leaves="deadline", **change).error()
    cluster.reunite()
    value = str(Call(cluster, node, service + "Get", read=replicas, **key).reply().value)
    assert "kept" in value and "late" not in value
    assert isinstance(error, NotExecuted)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "multipaxos", "pbft"])
def test_a_put_that_timed_out_behind_a_cut_does_not_replace_a_newer_one(engine):
    cluster = Cluster(engine)
    Call(cluster, cluster.follower, PUT, key=b"a", value=b"first").reply()
    cluster.separate([cluster.follower], cluster.nodes, 0)
    assert isinstance(Call(cluster, cluster.follower, PUT, key=b"a", value=b"old").error(), OutcomeUnknown)
    Call(cluster, cluster.leader_id, PUT, key=b"a", value=b"new").reply()
    cluster.reunite()
    assert Call(cluster, cluster.follower, RANGE, key=b"a").reply().kvs[0].value == b"new"
