"""Five members with a keyspace of three groups. Member 5 has no replica, and member 4 none of the ledger."""

from functools import partial

from ostraka.database import commands as c
from ostraka.model.ids import MILLISECOND
from ostraka.sharding.remote_steps import decode_step
from ostraka.transport.peers import wire
from tests.node.placement.five_members import Five

LEDGER, MIDDLE, RIGHT = 2, 3, 4
"""The groups. They begin with the keys before "h", those before "p", and the others."""
NODES = {LEDGER: (1, 2, 3), MIDDLE: (2, 3, 4), RIGHT: (3, 4, 1)}


class Spread(Five):
    """`frames` has all frames of calls. Those for which `hold` is true go to `held` instead of their receiver."""

    def __init__(self):
        self.frames, self.held, self.hold = [], [], lambda sender, to, frame: False
        super().__init__()
        self.do(c.CreatePlacedKeyspace("orders", (b"h", b"p"), 3, tuple(NODES.values())))
        self.until(lambda: all(self.leads(nodes[0], group) for group, nodes in NODES.items()))
        for key in (b"a", b"k", b"x"):
            self.put(5, key, b"0")
        self.pause(20)
        self.frames.clear()

    def start(self, number, *arguments, **options):
        node = super().start(number, *arguments, **options)
        network = node.host.network
        network.send = partial(self._send, number, network.send)
        return node

    def _send(self, sender, send, to, encoded, *channel):
        frame = wire.decode_frame(encoded)
        if isinstance(frame, wire.Calls | wire.Answers):
            self.frames.append((sender, to, frame))
        if self.hold(sender, to, frame):
            self.held.append(partial(send, to, encoded))
        else:
            send(to, encoded, *channel)

    def release(self):
        self.hold = lambda sender, to, frame: False
        while self.held:
            self.held.pop(0)()

    def leads(self, node, group):
        return self.leader(group) is self.nodes[node]

    def pause(self, milliseconds):
        ended = []
        self.loop.call_at(self.loop.time + int(milliseconds * MILLISECOND), lambda: ended.append(True))
        while not ended:
            self.loop.turn()

    def at(self, node):
        return self.nodes[node].keyspaces.get("orders")

    def launch(self, node, work):
        """Run a work. Its result or error is appended to the returned list when it ends."""
        results = []
        self.at(node).run(work, lambda result, error: results.append(error or result))
        return results

    def steps_of(self, node):
        """The group and the step of each call of a node."""
        sent = [frame for sender, _, frame in self.frames if sender == node and isinstance(frame, wire.Calls)]
        return [(group, decode_step(request)) for frame in sent for _, group, request in frame.calls]

    def replace(self, group, *nodes):
        """Begin to move the replicas of a group."""
        version = self.planner.default.query(c.ListPlacements()).groups[group].version
        return self.do(c.BeginPlacement(group, version, nodes, "a test"))


def step(*steps):
    """A work that returns the result of its last step."""
    for each in steps:
        result = yield each
    return result
