"""The Nodes service, and the number of a keyspace's replicas. No planner runs, so the tests move the replicas."""

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database import commands as c
from ostraka.model.requests import Members
from ostraka.transport.http2.errors import Status
from tests.server.scripted import ME, OTHER, URLS, World

NODES, KEYSPACES = "/ostraka.v1.Nodes/", "/ostraka.v1.Keyspaces/"
GROUP = 2


class NodesWorld(World):
    """Two members, and the data nodes n101 to n103 with the only group of the keyspace `placed`."""

    def __init__(self):
        super().__init__()
        self.group.role = "follower"  # The leader would plan moves.
        self.execute(c.InitialMembers(tuple((node, (url,)) for node, url in URLS.items())))
        self.execute(c.ClusterVersion(c.COMMAND_VERSION))
        for node in (101, 102, 103):
            self.execute(c.AddNode(c.Node(node, f"n{node}", (), (), f"z{node}", node)))
        self.execute(c.CreatePlacedKeyspace("placed", (), 3, ((101, 102, 103),)))
        self.silent = set()

    def end(self, path, request):
        """The reply to a call, or its status and text, while all nodes but the silent ones are connected."""
        self.clock.run()
        self.host.connected.clear()
        self.host.connected.update({each.id for each in self.group.query(c.ListNodes())} - self.silent)
        outcomes = self.call(path, request)
        self.settle()
        [outcome] = outcomes
        return (outcome.status, outcome.message) if outcome.status else METHODS[path].response.FromString(outcome.body)

    def listed(self):
        return self.end(NODES + "List", etcd.NodeListRequest())

    def findings(self):
        return [each for each in self.listed().findings if each.kind != "down"]

    def drain(self, node, **fields):
        return self.end(NODES + "Drain", etcd.NodeDrainRequest(node=node, **fields))

    def remove(self, node):
        return self.end(NODES + "Remove", etcd.NodeRemoveRequest(node=node))


def test_a_node_is_removed_only_after_its_replicas_have_left():
    world = NodesWorld()
    assert not world.remove("n103").removed
    world.execute(c.BeginPlacement(GROUP, 1, (101, 102, ME), "n103 drains"))
    listed = world.listed()
    [group] = listed.groups
    assert (group.joining, group.leaving, group.missing, group.reason) == ([ME], [103], 0, "n103 drains")
    assert listed.nodes[-1].state == "draining" and not world.findings() and not world.remove("n103").removed
    world.execute(c.EndPlacement(GROUP, 2))
    assert world.remove("n103").removed and world.remove(f"{103:x}").removed, "a retry has the same result"
    assert len(world.listed().nodes) == 4


def test_a_node_that_is_down_is_removed_at_once_unless_a_group_needs_it():
    world = NodesWorld()
    world.silent |= {102, 103}
    [finding] = world.findings()
    assert finding.outage and "check the process and the network of n102, n103" in finding.advice
    assert "has no quorum" in world.remove("n103")[1]
    world.silent.remove(102)
    assert [each.what for each in world.findings()] == ["replicas are missing in the keyspace placed"]
    assert world.remove("n103").removed


def test_a_node_drains_only_if_enough_machines_are_left():
    world = NodesWorld()
    assert [world.drain(f"{each:x}").id for each in (ME, OTHER)] == [ME, OTHER]
    assert "too few machines" in world.drain("n101")[1]
    world.drain(f"{OTHER:x}", cancel=True)
    assert world.drain("n101").id == 101
    world.execute(c.AddNode(c.Node(104, "n104", (), (), "z104", 104)))
    assert world.drain(f"{OTHER:x}").id == OTHER
    world.silent.add(104)
    assert "no other node can take group 2 of placed (n104 does not answer)" in world.findings()[0].what
    assert [each.name for each in world.listed().nodes if each.obstacle] == ["n101"]


def test_only_known_data_nodes_are_removed():
    world = NodesWorld()
    assert {world.remove(name)[0] for name in ("", "n10", "ö" * 10_000)} == {Status.NOT_FOUND}
    assert "ostraka member remove" in world.remove(f"{ME:x}")[1]


def test_a_keyspace_has_three_replicas_until_that_is_changed():
    world = NodesWorld()
    created = world.end(KEYSPACES + "Create", etcd.KeyspaceCreateRequest(name="new", sharded=True))
    assert created.keyspace.replicas == 3 and {len(each.nodes) for each in world.listed().groups} == {3}
    world.end(KEYSPACES + "SetReplicas", etcd.KeyspaceSetReplicasRequest(name="new", replicas=5))
    assert [(each.wanted, each.missing) for each in world.listed().groups] == [(3, 0), (5, 2), (5, 2)]


@pytest.mark.parametrize(
    ("method", "fields", "status"),
    [
        ("Create", {"name": "new", "sharded": True, "replicas": 8}, Status.INVALID_ARGUMENT),
        ("Create", {"name": "new", "sharded": True, "data_groups": (1 << 32) - 1}, Status.RESOURCE_EXHAUSTED),
        ("SetReplicas", {"name": "placed"}, Status.INVALID_ARGUMENT),
        ("SetReplicas", {"name": "place", "replicas": 1}, Status.NOT_FOUND),
        ("SetLeaderZones", {"name": "place"}, Status.NOT_FOUND),
        ("SetLeaderZones", {"name": "placed", "zones": ["nowhere"]}, Status.INVALID_ARGUMENT),
        ("SetLeaderZones", {"name": "placed", "zones": [""]}, Status.INVALID_ARGUMENT),
    ],
)
def test_impossible_numbers_are_refused(method, fields, status):
    assert NodesWorld().end(KEYSPACES + method, getattr(etcd, f"Keyspace{method}Request")(**fields))[0] == status


def test_a_keyspace_is_on_every_member_until_all_are_upgraded():
    world = World(Members((ME, OTHER, 3)))
    for command in (c.InitialMembers(((ME, ("a",)), (OTHER, ("b",)), (3, ("c",)))), c.ClusterVersion(c.VERSION_11)):
        world.execute(command)
    for name, replicas in (("refused", 3), ("old", 0)):
        world.call(KEYSPACES + "Create", etcd.KeyspaceCreateRequest(name=name, sharded=True, replicas=replicas))
        for _ in range(3):
            world.engine.decide()
            world.clock.turn()
    assert [each.name for each in world.group.query(c.ListKeyspaces())] == ["old"]
    assert not world.group.query(c.ListPlacements()).groups


def test_the_first_process_of_a_machine_is_removed_last():
    world = NodesWorld()
    for node, name in ((104, "a"), (105, "a.2")):
        world.execute(c.AddNode(c.Node(node, name, (), (), "", 104)))
        world.drain(name)
    assert "first remove a.2" in world.remove("a")[1]
    assert world.remove("a.2").removed and world.remove("a").removed


def test_a_server_drains_only_if_other_machines_can_take_the_replicas_of_all_its_processes():
    world = NodesWorld()
    world.execute(c.AddNode(c.Node(104, "n103.2", (), (), "z103", 103)))
    for member in (ME, OTHER):
        world.drain(f"{member:x}")
    assert "too few machines" in world.drain("n103")[1] and world.drain("n103.2").id == 104
