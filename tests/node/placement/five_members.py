"""Five members with one placed group."""

from ostraka.consensus.raft import RAFT
from ostraka.database import commands as c
from ostraka.model.engine import Settings
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.model.requests import Members
from tests.node.interventions import change_default_group
from tests.node.small_cluster import Cluster

GROUP = 2
EVERYONE = (1, 2, 3, 4, 5)


class Five(Cluster):
    def __init__(self, consensus=RAFT, settings=None, **upkeep):
        super().__init__(consensus, settings or Settings(heartbeat=SECOND // 3), **upkeep)
        for number in (4, 5):
            self.start(number, voters=() if consensus is RAFT else (1, 2, 3))
        change_default_group(self, Members(EVERYONE))

    @property
    def planner(self):
        return self.until(lambda: self.leader(DEFAULT_GROUP))

    @property
    def placement(self):
        return self.planner.default.query(c.ListPlacements()).groups[GROUP]

    def place(self, *nodes):
        self.do(c.CreatePlacedKeyspace("orders", (), len(nodes), (nodes,)))
        self.settle()
        self.put(nodes[0], b"k", b"1")
        return self

    def begin(self, *nodes):
        assert self.do(c.BeginPlacement(GROUP, self.placement.version, nodes, "a test")) == c.Done()

    def move(self, *nodes):
        self.begin(*nodes)
        self.settle()

    def holders(self):
        return {number for number, node in self.nodes.items() if GROUP in node.host.groups}

    def settle(self):
        self.until(lambda: not self.placement.is_changing and self.holders() == {*self.placement.nodes})
        self.until(lambda: self.leader(GROUP) is self.nodes[self.placement.leader])

    def revive(self, node):
        return self.start(node.number, node.disk.files, node.store)
