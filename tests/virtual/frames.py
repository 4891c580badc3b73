"""Faults of single frames between nodes. Unlike a network partition, they leave the connections open."""

from collections import defaultdict
from functools import partial

from ostraka.transport.peers import wire


def never(sender, to, frame):
    return False


class Frames:
    """Drops, delays or observes the frames between nodes.

    A test may replace `lose`, `hold` and `observe`. Each gets the ids of sender and receiver, and the frame.
    """

    def __init__(self):
        self.lose = self.hold = self.observe = never
        self.held = []  # The functions that send the held frames.
        self.cuts = set()  # Pairs of sender and receiver whose frames are lost.
        self.deaf_groups = defaultdict(set)  # For each node, the groups whose messages to it are lost.

    def cut(self, some, others):
        """Drop all frames between `some` and `others`, in both directions."""
        self.cuts |= {pair for one in some for other in others for pair in ((one, other), (other, one))}

    def heal(self):
        """Stop dropping frames by `lose` and `cut`."""
        self.lose = never
        self.cuts.clear()

    def release(self):
        """Send the held frames, and stop holding new ones."""
        self.hold = never
        while self.held:
            self.held.pop(0)()

    def pass_on(self, sender, send, to, encoded, *channel):
        frame = wire.decode_frame(encoded)
        self.observe(sender, to, frame)
        is_unheard = isinstance(frame, wire.ConsensusMessage) and frame.group in self.deaf_groups[to]
        if is_unheard or (sender, to) in self.cuts or self.lose(sender, to, frame):
            return
        if self.hold(sender, to, frame):
            self.held.append(partial(send, to, encoded, *channel))
        else:
            send(to, encoded, *channel)


class InterceptedNetwork:
    """A node's network, whose frames pass through `Frames`. In the compiled build, `send` itself can't be replaced."""

    def __init__(self, network, sender, frames):
        send = partial(frames.pass_on, sender, network.send)
        vars(self).update(_network=network, send=send, cork=network.cork, flush=network.flush)

    def __getattr__(self, name):
        return getattr(self._network, name)

    def __setattr__(self, name, value):
        setattr(self._network, name, value)
