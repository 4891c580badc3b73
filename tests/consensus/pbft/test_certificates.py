"""Proofs in messages: the certificates that a message must carry, and the evidence against a faulty member."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from ostraka.consensus.pbft.certificates import (
    Equivocation,
    Kind,
    Unfounded,
    accusation,
    claims,
    digest_of,
    opening_of,
    prove,
    statement,
)
from ostraka.consensus.pbft.membership import VIEWS_PER_CONFIGURATION, Configuration
from ostraka.consensus.pbft.messages import Certified, NewView, PrePrepare, SnapshotOffer, ViewChange
from ostraka.model.events import Message
from ostraka.model.requests import Request, SnapshotMeta, pack, to_sign

from .keys import is_valid, key_of, members, signer
from .lone import (
    BEGINNING,
    FOUR,
    batch,
    checkpoint,
    entry,
    forward,
    pre_prepare,
    prepare,
    prepared,
    signed,
    stable,
    view_change,
)

WINDOW = 8
OURS = Configuration(0, 0, FOUR)
A, B = entry(1, b"a"), entry(2, b"b")


def founded(message: Message, sender: int, by: Configuration = OURS) -> bool:
    """Return true if the message is well founded and all its signatures are valid."""
    try:
        return all(map(is_valid, claims(message, sender, by, WINDOW)))
    except Unfounded:
        return False


def test_a_signature_is_invalid_for_another_statement() -> None:
    said = {statement(kind, view, index, b"d") for kind in Kind for view in (1, 2) for index in (1, 2)}
    assert len(said) == 4 * len(Kind)


def test_a_vote_counts_only_for_its_signer() -> None:
    assert founded(prepare(A, 3), 3) and not founded(prepare(A, 3), 4) and not founded(prepare(A, 9), 9)
    assert founded(pre_prepare(A), 3), "any member may pass a proposal on"
    assert not founded(pre_prepare(A, by=3), 3), "only the primary proposes"


def test_a_proposal_comes_with_the_seals_of_its_batches() -> None:
    fine = pre_prepare(A)
    assert not founded(PrePrepare(0, A, (), fine.signature), 1)
    assert not founded(PrePrepare(0, A, ((3, forward(batch(b"other")).seal),), fine.signature), 1)


def test_a_client_that_signs_is_not_spoken_for_by_its_node() -> None:
    bare = Request(b"pay", client=5, number=1)
    good = Request(b"pay", 5, 1, signature=key_of(77) + signer(77)(to_sign(bare)))
    forged = Request(b"pay more", 5, 1, signature=good.signature)
    for request, ok in ((good, True), (forged, False)):
        of = batch(b"")
        of = type(of)(of.origin, of.life, of.number, pack((request,)))
        assert founded(forward(of), 3) == ok


@pytest.mark.parametrize(
    ("certificates", "fine"),
    [
        ([], True),
        ([prepared(A)], True),
        ([prepared(A), prepared(B, view=1, primary=2, backups=(1, 4))], True),
        ([prepared(B), prepared(A)], False),  # Out of order.
        ([prepared(A), prepared(A)], False),
        ([prepared(A, backups=(2,))], False),  # Too few prepares.
        ([prepared(A, backups=(2, 2))], False),  # The same backup twice. (Trap 19)
        ([prepared(A, backups=(1, 2))], False),  # The primary is no backup. (Trap 18)
        ([prepared(A, backups=(2, 9))], False),  # Node 9 is not a member.
        ([prepared(A, primary=3)], False),  # Not the primary of that view.
        ([prepared(A, view=2, primary=3, backups=(1, 2))], False),  # Not from an earlier view.
        ([prepared(entry(9, b"far"))], False),  # Beyond the window. (Trap 28)
    ],
)
def test_a_view_change_must_prove_its_prepared_entries(certificates: Sequence[object], fine: bool) -> None:
    assert founded(view_change(2, 3, *certificates), 3) == fine  # type: ignore[arg-type]


def test_a_certificate_of_one_view_is_worth_nothing_in_another() -> None:
    """Trap 18: the same signatures under another view, index or digest."""
    good = prepared(A)
    for bad in (
        type(good)(4, 1, good.digest, good.proposal, good.prepares),  # View 4 has the same primary as view 0.
        type(good)(0, 2, good.digest, good.proposal, good.prepares),
        type(good)(0, 1, digest_of(B), good.proposal, good.prepares),
    ):
        assert not founded(view_change(6, 3, bad), 3) and founded(view_change(6, 3, good), 3)


def test_a_view_change_proves_its_checkpoint() -> None:
    meta = SnapshotMeta(0, 4, 4, FOUR)
    assert founded(view_change(1, 3, after=stable(meta)), 3)
    assert not founded(view_change(1, 3, after=stable(meta, (1, 2))), 3)
    assert not founded(view_change(1, 3, after=stable(meta, (1, 2, 2))), 3), "the signature of n2 counts once"


def new_view(*changes: tuple[int, ViewChange], by: int = 2) -> NewView:
    bare = NewView(1, changes, (), b"")
    return NewView(1, changes, (), signer(by)(opening_of(bare)))


def test_a_new_view_contains_the_view_changes_of_a_quorum() -> None:
    """Traps 19 and 20: the view changes must come from distinct senders, and must be for this view."""
    one, two, three = ((node, view_change(1, node)) for node in (1, 3, 4))
    assert founded(new_view(one, two, three), 2)
    assert not founded(new_view(one, two), 2)
    assert not founded(new_view(one, two, two), 2)
    assert not founded(new_view(one, two, (4, view_change(2, 4))), 2)
    assert not founded(new_view(one, two, three, by=3), 3)


def test_states_are_certified_by_the_members_before_them() -> None:
    """Trap 26."""
    others = members(3, 4, 5)
    change, later = SnapshotMeta(0, 3, 3, others), SnapshotMeta(0, 8, 8, others)
    first = Certified(change, stable(change))
    assert founded(SnapshotOffer((first, Certified(later, stable(later, (3, 5), VIEWS_PER_CONFIGURATION)))), 9)
    assert not founded(SnapshotOffer((first, Certified(later, stable(later, (1, 2), VIEWS_PER_CONFIGURATION)))), 9)
    assert not founded(SnapshotOffer((Certified(later, stable(later, (3, 5), VIEWS_PER_CONFIGURATION)),)), 9)
    assert not founded(SnapshotOffer((Certified(change, stable(later)),)), 9)


def test_a_checkpoint_of_later_members_counts_for_nothing_before() -> None:
    """Otherwise, a lagging member would skip the state with which the later configuration begins, and never join it."""
    meta = SnapshotMeta(0, 8, 8, FOUR)
    assert founded(checkpoint(meta, 3), 3) and not founded(checkpoint(meta, 3, VIEWS_PER_CONFIGURATION), 3)
    assert founded(checkpoint(meta, 3, VIEWS_PER_CONFIGURATION), 3, Configuration(1, 5, FOUR))


def test_a_view_of_other_members_is_not_ours() -> None:
    """Trap 27: no two configurations share a view."""
    later = Configuration(1, 0, FOUR)
    assert founded(view_change(later.first_view + 1, 3), 3, later)
    assert not founded(view_change(1, 3), 3, later) and not founded(prepare(A, 3), 3, later)


def test_two_different_statements_convict_their_signer() -> None:
    one, other = (digest_of(each) for each in (A, B))
    both = [(digest, signed(1, Kind.PREPARE, 0, 1, digest)) for digest in (one, other)]
    proof = prove(Equivocation(Kind.PREPARE, 0, 1, both[0], both[1]))
    assert len(accusation(proof, key_of(1))) == 2 and all(map(is_valid, accusation(proof, key_of(1))))
    assert not all(map(is_valid, accusation(proof, key_of(2))))
    for again in (both[0], (one, b"another signature of the same")):
        assert accusation(prove(Equivocation(Kind.PREPARE, 0, 1, both[0], again)), key_of(1)) == ()


def test_the_beginning_needs_no_proof() -> None:
    assert founded(view_change(1, 3, after=BEGINNING), 3)
