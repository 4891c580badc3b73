"""Byzantine nodes: they run twice under one identity, and drop or alter messages.

Follows:  Twins (Bano et al., OPODIS '21): a member and its copy run unmodified code under one identity, and each is
          connected to some of the other members. This causes every kind of equivocation.
          ByzzFuzz (Winter et al., OOPSLA '23): small changes of message fields, for some receivers only, find more bugs
          than random bytes.

In the simulated network, a twin has the negative id of its Byzantine node. Such a node is not in `World.nodes`: no
check covers it, and clients send it no requests. PBFT tolerates (n - 1) // 3 Byzantine nodes among n members; the other
engines tolerate none.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, ClassVar, Final

import google_crc32c
import msgspec

from ostraka.model.faults import faulty
from ostraka.model.ids import MILLISECOND, NodeId, Rng, roll
from ostraka.simulation.cluster.member import Image
from ostraka.simulation.cluster.network import Link
from ostraka.simulation.faults.faults import Fault, RecurringFault
from ostraka.simulation.simulation import Simulation
from ostraka.transport.peers import wire

Lie = Callable[[Any, NodeId, Rng], Sequence[Any]]
"""A function that returns the messages that a Byzantine node sends instead of a correct one.

It gets the receiver and an rng, too.
"""


def byzantine_nodes_of(world: Simulation) -> list[NodeId]:
    """The Byzantine nodes of a run, chosen at the first call.

    Their number is the maximum that PBFT tolerates, and at least 1.
    """
    if not world.byzantine_nodes:
        count = max(1, faulty(len(world.nodes)))
        rng = world.rng("traitors")
        for _ in range(count):
            world.make_byzantine(world.nodes[roll(rng, len(world.nodes))])
    return sorted(world.byzantine_nodes)


class Twins(RecurringFault):
    """Each Byzantine node runs twice. The links of the two processes to honest members change at random."""

    name = "a member runs twice"
    mean_interval = 300 * MILLISECOND

    def begin(self, world: Simulation) -> None:
        for node in byzantine_nodes_of(world):
            if node > 0 and -node not in world.byzantine_nodes:
                world.add_twin(node)
        super().begin(world)

    def inject(self, world: Simulation) -> None:
        for node in (node for node in sorted(world.byzantine_nodes) if node > 0):
            for other in world.nodes:
                disconnected = (node, -node, 0)[roll(self._rng, 3)]
                world.network.cut(_both_directions(disconnected, other) if disconnected else [])
                world.network.heal(
                    [link for twin in (node, -node) if twin != disconnected for link in _both_directions(twin, other)]
                )


def _both_directions(one: NodeId, other: NodeId) -> list[Link]:
    return [(one, other), (other, one)]


class Lies(Fault):
    """Byzantine nodes drop messages to some receivers, and send altered messages to others."""

    name = "a member lies"
    # The function that alters messages. It is set at the end of this module.
    lie: ClassVar[Lie]

    def begin(self, world: Simulation) -> None:
        byzantine_nodes_of(world)
        decode = partial(_decode_or_none, msgspec.msgpack.Decoder(world.consensus.message).decode)
        permille = (50, 150, 400)[self.strength - 1]

        def rewrite(link: Link, frame: bytes) -> Sequence[bytes]:
            sender, to = link
            if sender not in world.byzantine_nodes or roll(self._rng, 1000) >= permille:
                return (frame,)
            decoded = wire.decode_frame(frame)
            if isinstance(decoded, wire.Chunk):
                world.counts["a lie in a snapshot"] += 1
                return (wire.encode(_altered_chunk(decoded, self._rng)),)
            if not isinstance(decoded, wire.ConsensusMessage):
                return (frame,)
            message = decode(decoded.message)
            if message is None:
                return (frame,)
            lies = self.replacements(abs(sender), to, message)
            world.counts["a lie"] += 1
            return [wire.encode_in_place_of(decoded, lie) for lie in lies]

        world.network.add_rewrite(rewrite)

    def replacements(self, sender: NodeId, to: NodeId, message: Any) -> Sequence[Any]:
        """The messages that this Byzantine node sends to this receiver instead of the correct one."""
        return type(self).lie(message, to, self._rng)


def _decode_or_none(decode: Callable[[Any], Any], message: Any) -> Any:
    """Decode a message. Returns None if an earlier alteration has made it invalid."""
    try:
        return decode(message)
    except msgspec.DecodeError:
        return None


def _altered_chunk(chunk: wire.Chunk, rng: Rng) -> wire.Chunk:
    """A copy of a snapshot chunk with one row missing or altered, and with a valid checksum."""
    pairs: list[tuple[bytes, bytes]] = msgspec.msgpack.decode(chunk.pairs, type=list[tuple[bytes, bytes]])
    if pairs:
        key, value = pairs.pop(roll(rng, len(pairs)))
        if rng.getrandbits(1):
            pairs = sorted([*pairs, (key, _alter(value, rng))])
    data = msgspec.msgpack.encode(pairs)
    return msgspec.structs.replace(chunk, pairs=data, checksum=google_crc32c.value(data))


class Rollbacks(RecurringFault):
    """Byzantine nodes run unmodified code on an old image of their disk, and so contradict their earlier messages."""

    name = "a member's disk is set back to an earlier state"
    mean_interval = 400 * MILLISECOND

    def __init__(self, strength: int, rng: Rng) -> None:
        super().__init__(strength, rng)
        self._images: Final[dict[NodeId, Image]] = {}

    def begin(self, world: Simulation) -> None:
        byzantine_nodes_of(world)
        super().begin(world)

    def inject(self, world: Simulation) -> None:
        for node in sorted(world.byzantine_nodes):
            member = world.members[node]
            member.crash()
            if node in self._images and self._rng.getrandbits(1):
                world.counts["a disk rolled back"] += 1
                member.restore(self._images[node])
            else:
                self._images[node] = member.image()


class Censors(Fault):
    """Byzantine nodes ignore the requests of some members. They also send slowly, but cause no view change."""

    name = "a member is slow, and ignores some others"

    def begin(self, world: Simulation) -> None:
        byzantine_nodes = byzantine_nodes_of(world)
        decode = partial(_decode_or_none, msgspec.msgpack.Decoder(world.consensus.message).decode)
        victims = [node for node in world.nodes if roll(self._rng, 3) == 0]
        latency = (5, 20, 60)[self.strength - 1] * MILLISECOND
        slow = {(byzantine_node, node): latency for byzantine_node in byzantine_nodes for node in world.nodes}
        world.network.faults.link_delays = {**world.network.faults.link_delays, **slow}

        def ignore(link: Link, frame: bytes) -> Sequence[bytes]:
            if link[1] not in world.byzantine_nodes:
                return (frame,)
            decoded = wire.decode_frame(frame)
            batch = (
                getattr(decode(decoded.message), "batch", None) if isinstance(decoded, wire.ConsensusMessage) else None
            )
            if batch is None or batch.origin not in victims:
                return (frame,)
            world.counts["a request left out"] += 1
            return ()

        world.network.add_rewrite(ignore)


def alter_message(message: Any, to: NodeId, rng: Rng) -> Sequence[Any]:
    """Drop a message, or alter one value in it. This is a `Lie` that works with any engine."""
    if roll(rng, 4) == 0:
        return ()
    return (_alter(message, rng),)


def _alter(value: Any, rng: Rng) -> Any:
    match value:
        case msgspec.Struct():
            fields = value.__struct_fields__
            if not fields:
                return value
            field = fields[roll(rng, len(fields))]
            return msgspec.structs.replace(value, **{field: _alter(getattr(value, field), rng)})
        case bool():
            return not value
        case int():
            return max(0, value + (1, -1)[roll(rng, 2)])
        case bytes() if value:
            at = roll(rng, len(value))
            return value[:at] + bytes([value[at] ^ 1 << roll(rng, 8)]) + value[at + 1 :]
        case tuple() if value:
            at = roll(rng, len(value))
            if _is_named_tuple(value) or roll(rng, 2):
                changed = (*value[:at], _alter(value[at], rng), *value[at + 1 :])
                return type(value)(*changed) if _is_named_tuple(value) else changed
            return value[:at] + value[at + 1 :]
        case _:
            return value


def _is_named_tuple(value: tuple[Any, ...]) -> bool:
    return type(value) is not tuple


Lies.lie = staticmethod(alter_message)

PROTOCOL_ATTACKS: Final[tuple[type[Fault], ...]] = (Twins, Lies, Rollbacks, Censors)
"""Faults of Byzantine members that need no false signatures."""
