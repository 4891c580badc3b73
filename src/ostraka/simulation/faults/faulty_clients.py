"""Byzantine clients, which break the client protocol. They require an engine with signed requests.

Follows:  Clement et al., "Making Byzantine Fault Tolerant Systems Tolerate Byzantine Faults" (Aardvark, NSDI '09): a
          faulty client must not prevent the cluster from serving other clients.
"""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from ostraka.database import commands
from ostraka.errors import OstrakaError
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, NodeId, Rng, roll
from ostraka.model.requests import Request, claim_of, to_sign
from ostraka.model.signing import domain
from ostraka.simulation.cluster.keys import key_of, sign_as
from ostraka.simulation.cluster.member import CLUSTER
from ostraka.simulation.faults.faults import RecurringFault
from ostraka.simulation.simulation import Simulation

CLIENT_ID: Final[NodeId] = 1_000_000  # The faulty client's id for signing keys. No member has this id.


class FaultyClients(RecurringFault):
    """A client sends different requests with the same number, in the wrong order, or with a wrong signature."""

    name = "a client breaks the protocol"
    mean_interval = 60 * MILLISECOND

    def __init__(self, strength: int, rng: Rng) -> None:
        super().__init__(strength, rng)
        self._session = 0
        self._sent = 0

    def inject(self, world: Simulation) -> None:
        rng = self._rng
        number = 1 + roll(rng, 8)
        for node in world.nodes:
            if world.members[node].group is None or roll(rng, 3) == 0:
                continue
            self._sent += 1
            if not self._session:
                request = Request(commands.encode(commands.RegisterSession(rng.getrandbits(32))))
            elif roll(rng, 8) == 0:  # Clients may not send this command, only members.
                member = commands.MemberInfo(world.nodes[0], "x", (), ())
                request = Request(commands.encode(commands.Publish(member, 7)), self._session, number)
            else:
                put = commands.Put(b"faulty", b"faulty %d" % self._sent)
                request = Request(commands.encode(put), self._session, number, roll(rng, number))
            signer = CLIENT_ID + (roll(rng, 4) == 0)
            signature = key_of(CLIENT_ID) + sign_as(signer, domain(CLUSTER, DEFAULT_GROUP) + to_sign(request))
            signed = msgspec.structs.replace(request, signature=signature)
            world.counts["a faulty client's request"] += 1
            world.members[node].post(partial(self._send, world, node, signed))

    def _send(self, world: Simulation, node: NodeId, request: Request) -> None:
        group = world.members[node].group
        assert group is not None, "called in a turn of its process"
        group.signer.verify((claim_of(request),), lambda ok: group.propose(request, self._answered) if ok else None)

    def _answered(self, reply: bytes | None, error: OstrakaError | None) -> None:
        done = None if reply is None else commands.decode_reply(reply)
        if isinstance(done, commands.SessionBegun):
            self._session = done.client
