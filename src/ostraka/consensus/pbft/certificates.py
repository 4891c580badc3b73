"""Digests, signed statements, and the signatures that each message needs.

Follows:  Castro and Liskov, "Practical Byzantine Fault Tolerance" (OSDI '99), §3 (cryptography), §4.2 to §4.4 (what
          each message has to prove).
Words:    a statement is the byte string that is signed; a claim is a statement with a key and a signature.
Departs:  the driver signs and verifies each statement together with the names of the cluster and the group, so it is
          invalid in any other group. No two configurations use the same view, so a view identifies its configuration.
Evidence: tests/consensus/pbft/test_certificates.py.

An engine never checks a signature itself. A signed message waits until the driver has verified all of its `claims`. If
a message would be invalid even with valid signatures, it is discarded without verification.

The digest of a PRE_PREPARE, PREPARE or COMMIT is that of the entry. A CHECKPOINT has the configuration's first view,
and the digest of the `SnapshotMeta`. A VIEW_CHANGE or NEW_VIEW has that of the message, and a CHANGE_REQUEST that of
the new `Members`. A SEAL covers the requests of a member's clients, with incarnation and batch number as view and
index.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from hashlib import blake2b
from typing import Any, Final

import msgspec

from ostraka.consensus.pbft.membership import Configuration
from ostraka.consensus.pbft.messages import (
    ChangeRequest,
    Checkpoint,
    Commit,
    Committed,
    Decided,
    Digest,
    Forward,
    NewView,
    Prepare,
    Prepared,
    PrePrepare,
    Signatures,
    SnapshotOffer,
    Stable,
    View,
    ViewChange,
)
from ostraka.model.effects import Claim
from ostraka.model.events import Message
from ostraka.model.ids import Index, NodeId
from ostraka.model.requests import Batch, Entry, Members, SnapshotMeta, claim_of, unpack

_encode: Final = msgspec.msgpack.Encoder().encode


class Kind(IntEnum):
    """The kind of a statement. A signature is valid for one kind only."""

    PRE_PREPARE = 1
    PREPARE = 2
    COMMIT = 3
    CHECKPOINT = 4
    VIEW_CHANGE = 5
    NEW_VIEW = 6
    SEAL = 7
    CHANGE_REQUEST = 8


def statement(kind: Kind, view: View, index: Index, digest: Digest) -> bytes:
    """The bytes that a member signs to make a statement of this kind."""
    return b"pbft" + kind.to_bytes(1, "big") + view.to_bytes(8, "big") + index.to_bytes(8, "big") + digest


def digest_of(value: Entry | SnapshotMeta | Members | tuple[Any, ...]) -> Digest:
    """The digest of a value: 32 bytes."""
    return blake2b(_encode(value), digest_size=32).digest()


def no_op(index: Index) -> Entry:
    """The null request, which does nothing. It is proposed where nothing was prepared. (OSDI '99 §4.4)"""
    return Entry(index, 0, 0)


def seal_of(batch: Batch) -> bytes:
    """The bytes that the origin of a batch signs."""
    return statement(Kind.SEAL, batch.life, batch.number, blake2b(batch.requests, digest_size=32).digest())


def change_request_statement(members: Members, since: Index) -> bytes:
    """The bytes that a member signs to request new members. `since`: the start of the current configuration."""
    return statement(Kind.CHANGE_REQUEST, 0, since, digest_of(members))


def change_of(change: ViewChange) -> bytes:
    """The bytes that the sender of a view-change signs."""
    return statement(Kind.VIEW_CHANGE, change.view, 0, digest_of((change.stable, change.prepared)))


def opening_of(opening: NewView) -> bytes:
    """The bytes that the primary of a new view signs."""
    signed = tuple([(node, change.signature) for node, change in opening.changes])
    return statement(Kind.NEW_VIEW, opening.view, 0, digest_of((signed, opening.proposals)))


# Evidence.


class Equivocation(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Two signed statements that differ only in their digests. No correct replica signs both."""

    kind: Kind
    view: View
    index: Index
    one: tuple[Digest, bytes]  # The first digest, with its signature.
    other: tuple[Digest, bytes]  # The contradictory digest, with its signature.


_decode_equivocation: Final = msgspec.msgpack.Decoder(Equivocation).decode


def prove(proof: Equivocation) -> bytes:
    """Encode the proof for `Evidence.proof`."""
    return _encode(proof)


def accusation(proof: bytes, key: bytes) -> tuple[Claim, ...]:
    """The signatures that must be valid if this proof is correct. The result is empty if the proof shows no fault.

    Raises `msgspec.DecodeError` if the bytes can't be decoded.
    """
    equivocation = _decode_equivocation(proof)
    if equivocation.one[0] == equivocation.other[0] or equivocation.kind not in (
        Kind.PRE_PREPARE,
        Kind.PREPARE,
        Kind.COMMIT,
    ):
        return ()
    return tuple(
        (key, statement(equivocation.kind, equivocation.view, equivocation.index, digest), signature)
        for digest, signature in (equivocation.one, equivocation.other)
    )


# Signatures that messages need.


class Unfounded(Exception):
    """Raised for a message that is invalid even if all its signatures are valid. The exception's text is the reason."""


def claims(message: Message, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    """All signatures that the message needs in configuration `by`. Raises `Unfounded` for an invalid message.

    `window`: the number of indexes after a stable checkpoint that can have prepared entries.
    """
    claims_of = _CLAIMS.get(type(message))
    if claims_of is None:
        return []
    view = getattr(message, "view", by.first_view)
    if not by.has(view):
        raise Unfounded("from a view of another configuration")
    return claims_of(message, sender, by, window)


def _key(by: Configuration, node: NodeId) -> bytes:
    key = by.keys.get(node)
    if key is None:
        raise Unfounded("signed by an outsider")
    return key


def _voters_key(by: Configuration, node: NodeId) -> bytes:
    if node not in by.members.voters:
        raise Unfounded("signed by a member that is no voter")
    return _key(by, node)


def _signed_by(
    signatures: Signatures, by: Configuration, kind: Kind, view: View, index: Index, digest: Digest
) -> list[Claim]:
    """The claims that these voters have signed the same statement."""
    signed = statement(kind, view, index, digest)
    return [(_voters_key(by, node), signed, signature) for node, signature in signatures]


def _stable(proof: Stable, by: Configuration) -> list[Claim]:
    if proof.index == by.since:
        return []
    if not by.quorum({node for node, _ in proof.checkpoints}):
        raise Unfounded("a checkpoint without a quorum")
    return _signed_by(proof.checkpoints, by, Kind.CHECKPOINT, by.first_view, proof.index, proof.digest)


def _prepared(proof: Prepared, by: Configuration) -> list[Claim]:
    """The signatures of the certificate of a prepared entry. The primary's proposal counts as its vote."""
    primary = by.primary(proof.view)
    backups = {node for node, _ in proof.prepares}
    if primary in backups or not by.quorum({primary, *backups}):
        raise Unfounded("prepared without a quorum")
    signed = statement(Kind.PRE_PREPARE, proof.view, proof.index, proof.digest)
    others = _signed_by(proof.prepares, by, Kind.PREPARE, proof.view, proof.index, proof.digest)
    return [(_key(by, primary), signed, proof.proposal), *others]


def _committed(proof: Committed, by: Configuration) -> list[Claim]:
    if not by.has(proof.view) or not by.quorum({node for node, _ in proof.commits}):
        raise Unfounded("committed without a quorum")
    return _signed_by(proof.commits, by, Kind.COMMIT, proof.view, proof.index, proof.digest)


def claims_of_entry(proof: Prepared | Committed, by: Configuration) -> list[Claim]:
    """The signatures that a stored certificate needs. Raises `Unfounded`."""
    return _prepared(proof, by) if isinstance(proof, Prepared) else _committed(proof, by)


def _of_batch(batch: Batch, seal: bytes, by: Configuration) -> list[Claim]:
    """The signatures of a batch: one by the node that made it, and those of clients that sign their requests."""
    batch_claims = [(_key(by, batch.origin), seal_of(batch), seal)]
    try:
        requests = unpack(batch.requests)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise Unfounded("a batch that can't be decoded") from None
    return batch_claims + [claim_of(request) for request in requests if request.signature]


def _forward(message: Forward, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    return _of_batch(message.batch, message.seal, by)


def _pre_prepare(message: PrePrepare, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    entry = message.entry
    signed = statement(Kind.PRE_PREPARE, message.view, entry.index, digest_of(entry))
    to_verify = [(_key(by, by.primary(message.view)), signed, message.signature)]
    if entry.members is not None:
        if entry.batches or not by.weak({node for node, _ in message.seals}):
            raise Unfounded("new members that fewer than f + 1 members have requested")
        return to_verify + _signed_by(message.seals, by, Kind.CHANGE_REQUEST, 0, by.since, digest_of(entry.members))
    if [batch.origin for batch in entry.batches] != [node for node, _ in message.seals]:
        raise Unfounded("batches without their origins' seals")
    for batch, (_, seal) in zip(entry.batches, message.seals, strict=True):
        to_verify += _of_batch(batch, seal, by)
    return to_verify


def _vote(kind: Kind) -> Callable[[Prepare | Commit, NodeId, Configuration, int], list[Claim]]:
    def claims_of(message: Prepare | Commit, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
        signed = statement(kind, message.view, message.index, message.digest)
        return [(_voters_key(by, sender), signed, message.signature)]

    return claims_of


def _checkpoint(message: Checkpoint, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    signed = statement(Kind.CHECKPOINT, by.first_view, message.index, message.digest)
    return [(_voters_key(by, sender), signed, message.signature)]


def _view_change(message: ViewChange, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    """The signatures of a view-change. It must prove its checkpoint, and each later prepared entry. (OSDI '99 §4.4)"""
    to_verify = [(_voters_key(by, sender), change_of(message), message.signature), *_stable(message.stable, by)]
    last = message.stable.index
    for proof in message.prepared:
        if not last < proof.index <= message.stable.index + window:
            raise Unfounded("a view-change whose certificates are out of order, or out of the window")
        if not by.has(proof.view) or proof.view >= message.view:
            raise Unfounded("a view-change with something prepared in no earlier view")
        last = proof.index
        to_verify += _prepared(proof, by)
    return to_verify


def _new_view(message: NewView, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    """The signatures of a new-view, which must contain a quorum's view-changes.

    The proposals are checked later, in `view_change.on_new_view`.
    """
    nodes = {node for node, _ in message.changes}
    if len(nodes) != len(message.changes) or not by.quorum(nodes):
        raise Unfounded("a new-view without a quorum's view-changes")
    if any(change.view != message.view for _, change in message.changes):
        raise Unfounded("a new-view with view-changes for another view")
    if len(message.proposals) > window:
        raise Unfounded("a new-view with more than a window of proposals")
    primary = _key(by, by.primary(message.view))
    to_verify = [(primary, opening_of(message), message.signature)]
    for node, change in message.changes:
        to_verify += _view_change(change, node, by, window)
    first = max(change.stable.index for _, change in message.changes) + 1
    for index, (digest, signature) in enumerate(message.proposals, first):
        to_verify.append((primary, statement(Kind.PRE_PREPARE, message.view, index, digest), signature))
    return to_verify


def _decided(message: Decided, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    to_verify: list[Claim] = []
    for entry, proof in message.entries:
        if proof.index != entry.index or proof.digest != digest_of(entry):
            raise Unfounded("decided by a certificate of another entry")
        to_verify += _committed(proof, by)
    return to_verify


def _offer(message: SnapshotOffer, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    """The signatures of a snapshot offer.

    The members of each configuration have certified the first state of the next configuration.
    """
    to_verify: list[Claim] = []
    for state in message.states:
        if state.meta.index <= by.since:
            raise Unfounded("a state from before the present configuration")
        if state.proof.index != state.meta.index or state.proof.digest != digest_of(state.meta):
            raise Unfounded("a state with a certificate of another one")
        to_verify += _stable(state.proof, by)
        by = by.after(state.meta)
    if message.latest is not None:
        meta, proof = message.latest.meta, message.latest.proof
        if proof.index != meta.index or proof.digest != digest_of(meta):
            raise Unfounded("a state with a certificate of another one")
        if not by.weak({node for node, _ in proof.checkpoints}):
            raise Unfounded("a state with signatures of fewer than f + 1 members")
        to_verify += _signed_by(proof.checkpoints, by, Kind.CHECKPOINT, by.first_view, proof.index, proof.digest)
    return to_verify


def _change_request(message: ChangeRequest, sender: NodeId, by: Configuration, window: int) -> list[Claim]:
    return [(_voters_key(by, sender), change_request_statement(message.members, message.since), message.signature)]


_CLAIMS: dict[type[Message], Callable[[Any, NodeId, Configuration, int], list[Claim]]] = {
    Forward: _forward,
    PrePrepare: _pre_prepare,
    Prepare: _vote(Kind.PREPARE),
    Commit: _vote(Kind.COMMIT),
    Checkpoint: _checkpoint,
    ViewChange: _view_change,
    NewView: _new_view,
    Decided: _decided,
    SnapshotOffer: _offer,
    ChangeRequest: _change_request,
}
