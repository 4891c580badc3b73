"""Byzantine fuzzing: false PBFT messages with valid signatures, which a check of the signature does not detect.

Follows:  Winter et al., "Randomized Testing of Byzantine Fault Tolerant Algorithms" (ByzzFuzz, OOPSLA '23): small
          changes of correct messages find most bugs. Here the changed messages have the Byzantine node's own signature.

Examples are a second entry for the same index, a view-change that hides prepared entries, a new-view that does not
follow from its view-changes, and a checkpoint with a wrong digest.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.consensus.pbft.certificates import Kind, change_of, digest_of, opening_of, seal_of, statement
from ostraka.consensus.pbft.messages import (
    Checkpoint,
    Commit,
    Digest,
    Forward,
    NewView,
    Prepare,
    PrePrepare,
    ViewChange,
)
from ostraka.database.commands import Range, encode
from ostraka.model.ids import DEFAULT_GROUP, NodeId, Rng, roll
from ostraka.model.requests import Request, pack
from ostraka.model.signing import domain
from ostraka.simulation.cluster.keys import sign_as
from ostraka.simulation.cluster.member import CLUSTER
from ostraka.simulation.faults.byzantine_nodes import Lies, alter_message

Sign = Callable[[bytes], bytes]
replace = msgspec.structs.replace

_DOMAIN: Final = domain(CLUSTER, DEFAULT_GROUP)


class SignedLies(Lies):
    """Byzantine nodes drop some messages, alter some, and replace some by false messages with valid signatures."""

    name = "a member signs false messages"

    def replacements(self, sender: NodeId, to: NodeId, message: Any) -> Sequence[Any]:
        sign = partial(signed, sender)
        match roll(self._rng, 4):
            case 0:
                return ()
            case 1:
                return alter_message(message, to, self._rng)
        return (signed_lie(message, sign, self._rng),)


def signed(node: NodeId, data: bytes) -> bytes:
    """Sign as this member."""
    return sign_as(node, _DOMAIN + data)


def signed_lie(message: Any, sign: Sign, rng: Rng) -> Any:
    """Create a false message from a correct one. It is signed again, but only with the sender's own key."""
    match message:
        case Forward():
            other = replace(message.batch, requests=pack((Request(encode(Range(b"another"))),)))
            return Forward(other, sign(seal_of(other)))
        case PrePrepare():
            return _altered_proposal(message, sign, rng)
        case Prepare() | Commit():
            kind = Kind.PREPARE if isinstance(message, Prepare) else Kind.COMMIT
            view, index = max(0, message.view + roll(rng, 3) - 1), max(0, message.index + roll(rng, 3) - 1)
            digest = _altered_digest(message.digest) if roll(rng, 2) else message.digest
            return type(message)(view, index, digest, sign(statement(kind, view, index, digest)))
        case Checkpoint():
            digest = _altered_digest(message.digest)
            return Checkpoint(message.index, digest, sign(statement(Kind.CHECKPOINT, 0, message.index, digest)))
        case ViewChange():
            altered = replace(message, prepared=message.prepared[: roll(rng, 1 + len(message.prepared))])
            return replace(altered, signature=sign(change_of(altered)))
        case NewView():
            return _altered_new_view(message, sign, rng)
        case _:
            return message


def _altered_digest(digest: Digest) -> Digest:
    return digest[:-1] + bytes([digest[-1] ^ 1])


def _altered_proposal(message: PrePrepare, sign: Sign, rng: Rng) -> PrePrepare:
    """A false proposal: it has fewer batches, the next index or a different timestamp."""
    entry, seals = message.entry, message.seals
    if len(entry.batches) > 1 and roll(rng, 2):
        entry, seals = replace(entry, batches=entry.batches[1:]), seals[1:]
    elif roll(rng, 2):
        entry = replace(entry, index=entry.index + 1)
    else:
        entry = replace(entry, stamp=entry.stamp + 1)
    signed = statement(Kind.PRE_PREPARE, message.view, entry.index, digest_of(entry))
    return PrePrepare(message.view, entry, seals, sign(signed))


def _altered_new_view(message: NewView, sign: Sign, rng: Rng) -> NewView:
    """A false new-view message: its last proposal is missing, or its first one is different."""
    proposals = message.proposals
    if proposals and roll(rng, 2):
        first = max(change.stable.index for _, change in message.changes) + 1
        digest = _altered_digest(proposals[0][0])
        proposals = ((digest, sign(statement(Kind.PRE_PREPARE, message.view, first, digest))), *proposals[1:])
    else:
        proposals = proposals[:-1]
    altered = replace(message, proposals=proposals)
    return replace(altered, signature=sign(opening_of(altered)))
