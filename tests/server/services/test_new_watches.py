"""A new watch begins at the present, also at a node that lags, and waits for that at most a heartbeat."""

import itertools

import pytest

from ostraka.api import etcd
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.seeds import share
from tests.server.placed_keyspace import Placed
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium

PUT, COMPACT, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Compact", "/etcdserverpb.Watch/Watch"
TRIES = share(40)  # Even a third tries each key at each node.
HEARTBEAT = 100 * MILLISECOND
PROMPT = 10 * MILLISECOND  # Virtual time for a few exchanges with a client.


def create(key, start=0):
    return etcd.WatchRequest(create_request={"key": key, "start_revision": start})


def revisions(stream):
    return [event.kv.mod_revision for response in stream.heard for event in response.events]


class SigningCluster(InspectedCluster):
    def add_initial_members(self, *numbers):
        super().add_initial_members(*numbers)
        keys = self.outside.directory / "keys"
        self.outside.run("keys", "init", keys, *self.machines.values())
        for machine in self.machines.values():
            machine.flags += [f"--node-key={keys}/{machine}.key", f"--cluster-keys={keys}/cluster.pub"]


class Setup:
    """A connection to each node. In the sharded keyspace, the ledger has the key "a", and another group has "x"."""

    def __init__(self, engine, keyspace):
        members = 4 if engine == "pbft" else 3
        if keyspace == "placed":  # Node 7 has no replica.
            self.cluster = Placed(((4, 5, 6), (5, 6, 4)), engine, spares=(7,))
        elif keyspace == "sharded":
            self.cluster = Placed(((1, 2, 3), (2, 3, 1)), engine, members=members)
        else:
            self.cluster = (SigningCluster if engine == "pbft" else InspectedCluster)(engine, members=members)
        if keyspace == "forwarded":
            self.cluster.join(7)
        name = "orders" if keyspace in ("sharded", "placed") else ""
        self.group = self.cluster.orders.ledger if name else DEFAULT_GROUP
        self.ports = {number: Port(self.cluster, number, name) for number in self.cluster.nodes}
        leader = self.cluster.until(lambda: self.cluster.leader(self.group)).number
        self.leader = self.ports[leader]
        self.others = [number for number in self.ports if number != leader]

    def delay(self, number, seconds):
        """Let packets from the other nodes to this one take this time."""
        machines = self.cluster.machines
        for sender in machines.values():
            self.cluster.world.network.links[sender.address, machines[number].address].delay = seconds

    def call(self, port, path, request):
        """The revision of a reply, as soon as that has arrived."""
        outcomes = port.call(path, request)
        [outcome] = port.step_until(lambda: outcomes)
        assert not outcome.status, outcome.message
        return etcd.PutResponse.FromString(outcome.body).header.revision

    def put(self, key, port=None):
        return self.call(port or self.leader, PUT, etcd.PutRequest(key=key))

    def tries(self):
        """The connections and keys for new watches. The last node is the farthest, so that no commit waits for it."""
        self.delay(self.others[-1], 0.003)
        ports = [self.ports[number] for number in (self.others[-1], *self.others)]
        return itertools.islice(itertools.cycle(itertools.product(ports, (b"a", b"x"))), TRIES)


KINDS = [
    *itertools.product(("raft", "multipaxos"), ("default", "sharded")),
    ("pbft", "default"),  # It has no sharded keyspaces.
    ("raft", "placed"),
    ("raft", "forwarded"),
]
everywhere = pytest.mark.parametrize(("engine", "keyspace"), KINDS)


@pytest.mark.slow
@everywhere
def test_a_watch_from_now_gets_no_earlier_put(engine, keyspace):
    setup, wrong = Setup(engine, keyspace), 0
    for port, key in setup.tries():
        setup.put(key)
        setup.put(key)
        stream = port.stream(WATCH, create(key))
        port.step_until(lambda stream=stream: stream.heard)
        later = setup.put(key)
        port.until(lambda stream=stream, later=later: later in revisions(stream))
        wrong += revisions(stream) != [later]
        stream.call.cancel()
    assert wrong == 0


@pytest.mark.slow
@everywhere
def test_a_watch_from_a_revision_that_was_just_compacted_is_refused(engine, keyspace):
    setup, wrong = Setup(engine, keyspace), 0
    for port, key in setup.tries():
        first, second = setup.put(key), setup.put(key)
        setup.call(setup.leader, COMPACT, etcd.CompactionRequest(revision=second))
        stream = port.stream(WATCH, create(key, first))
        port.until(lambda stream=stream: len(stream.heard) > 1)
        wrong += stream.heard[1].compact_revision != second
        stream.call.cancel()
    assert wrong == 0


@pytest.mark.slow
@everywhere
def test_a_watch_gets_a_put_that_follows_on_its_connection_before_it_is_created(engine, keyspace):
    setup = Setup(engine, keyspace)
    for port in [setup.leader, *[setup.ports[number] for number in setup.others]]:
        for key in (b"a", b"x"):
            port.ask("/etcdserverpb.KV/Range", key=key)  # A node that has just started lets streams wait.
            setup.put(key)
            with port.together():
                stream = port.stream(WATCH, create(key))
                outcomes = port.call(PUT, etcd.PutRequest(key=key))
            port.wait(0.2)
            assert revisions(stream) == [etcd.PutResponse.FromString(outcomes[0].body).header.revision]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "multipaxos", "pbft"])
def test_a_watch_at_the_leader_gets_no_earlier_put_of_a_follower(engine):
    setup = Setup(engine, "default")
    for number in setup.others:
        earlier = setup.put(b"a", setup.ports[number])
        stream = setup.leader.stream(WATCH, create(b"a"))
        assert setup.leader.step_until(lambda stream=stream: stream.heard)[0].header.revision == earlier


def time_for_watches(port, start, count, one_by_one, stream=None):
    """Create watches on a stream, and return the time until all have begun."""
    stream, began = stream or port.stream(WATCH), port.cluster.now
    for number in range(count):
        stream.call.send(create(b"a", start).SerializeToString())
        if one_by_one:
            port.step_until(lambda number=number: sum([response.created for response in stream.heard]) > number)
    port.until(lambda: len(stream.heard) == count * (2 if start else 1))
    took = port.cluster.now - began
    assert [response.watch_id for response in stream.heard if response.created] == list(range(count))
    assert len(revisions(stream)) == (count if start else 0)
    stream.call.cancel()
    return took


def cut_off(keyspace):
    """A follower that has just been cut off, and does not know it; and the revision of a put that it has."""
    setup = Setup("raft", keyspace)
    number = setup.others[-1]
    revision = setup.put(b"a", setup.ports[number])
    setup.cluster.wait(0.5)
    setup.cluster.frames.cut([number], setup.ports.keys() - {number})
    return setup.ports[number], revision


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["default", "sharded"])
@pytest.mark.parametrize("resumes", [False, True])
@pytest.mark.parametrize(("count", "one_by_one"), [(10_000, False), (100, True)])
def test_all_watches_of_a_member_that_is_cut_off_wait_for_one_heartbeat(keyspace, resumes, count, one_by_one):
    port, revision = cut_off(keyspace)
    start = revision if resumes else 0
    with_leader = time_for_watches(port, start, count, one_by_one)
    port.until(lambda: not any(group.leader for group in port.member.host.groups.values()))
    without_leader = time_for_watches(port, start, count, one_by_one)
    assert without_leader < HEARTBEAT
    assert with_leader < without_leader + HEARTBEAT + 2 * PROMPT  # `until` may wait an eighth longer.


def test_watches_that_resume_during_an_election_wait_for_one_heartbeat_at_most():
    setup = Setup("raft", "default")
    port = setup.ports[setup.others[0]]
    revision = setup.put(b"a", port)
    usual = time_for_watches(port, revision, 10_000, False)
    setup.cluster.machines[setup.leader.member.id].pause()
    assert time_for_watches(port, revision, 10_000, False) < usual + HEARTBEAT + 2 * PROMPT
    setup.cluster.machines[setup.leader.member.id].resume()


def test_a_data_node_that_is_cut_off_creates_its_watches_within_a_heartbeat():
    setup = Setup("raft", "placed")
    port = setup.ports[7]
    stream = port.stream(WATCH)  # A new stream would wait for the keyspace's revision.
    port.wait(0.5)
    setup.cluster.frames.cut([7], setup.ports.keys() - {7})
    assert time_for_watches(port, 0, 20, True, stream) < HEARTBEAT + 2 * PROMPT


@pytest.mark.slow
@pytest.mark.parametrize("keyspace", ["default", "sharded"])
def test_watches_that_resume_one_by_one_at_a_far_follower_need_no_round_trip_each(keyspace):
    setup = Setup("raft", keyspace)
    number = setup.others[-1]
    revision = setup.put(b"a", setup.ports[number])
    near = time_for_watches(setup.ports[number], revision, 100, True)
    setup.delay(number, 0.04)
    assert time_for_watches(setup.ports[number], revision, 100, True) < near + HEARTBEAT
