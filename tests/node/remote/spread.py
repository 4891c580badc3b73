"""Five members with a keyspace of three groups. Member 5 has no replica, and member 4 none of the ledger."""

from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.sharding.remote_steps import decode_step
from ostraka.transport.peers import wire
from tests.virtual.inside import InspectedCluster

LEDGER, MIDDLE, RIGHT = 2, 3, 4
"""The groups. They begin with the keys before "h", those before "p", and the others."""
NODES = {LEDGER: (1, 2, 3), MIDDLE: (2, 3, 4), RIGHT: (3, 4, 1)}


class Spread(InspectedCluster):
    """`calls` gets all frames of calls and answers, with sender and receiver."""

    def __init__(self):
        super().__init__(members=5)
        self.place_keyspace(tuple(NODES.values()), (b"h", b"p"))
        for key in (b"a", b"k", b"x"):
            self.put(5, key, b"0")
        self.pause(20)
        self.calls = []
        self.frames.observe = self._observe

    def _observe(self, sender, to, frame):
        if isinstance(frame, wire.Calls | wire.Replies):
            self.calls.append((sender, to, frame))

    def pause(self, milliseconds):
        self.wait(milliseconds / 1000)

    def steps_of(self, node):
        """The group and the step of each call of a node."""
        sent = [frame for sender, _, frame in self.calls if sender == node and isinstance(frame, wire.Calls)]
        return [(group, decode_step(request)) for frame in sent for _, group, request in frame.calls]

    def replace(self, group, *nodes):
        """Begin to move the replicas of a group."""
        version = self.leader(DEFAULT_GROUP).default.query(c.ListPlacements()).groups[group].version
        return self.do(c.BeginPlacement(group, version, nodes, "a test"))


def step(*steps):
    """A work that returns the result of its last step."""
    for each in steps:
        result = yield each
    return result
