"""Model checking of PBFT with a faulty primary: the normal case, and a view change.

Only two of the four members run: n2 and n3. n1 is the primary of view 0 and faulty. n4 is slow. The messages of n1 and
n4 are given, and may arrive at any time.
"""

from __future__ import annotations

import pytest

from ostraka.consensus.pbft import PBFT, membership
from ostraka.consensus.pbft.certificates import Kind, change_of, digest_of, statement
from ostraka.consensus.pbft.messages import Commit, Prepare, PrePrepare, Stable, ViewChange
from ostraka.consensus.quorum import weak
from ostraka.model.events import Message
from ostraka.model.requests import Entry, Members, genesis
from ostraka.simulation.tools.small_member import MEMBER_ID_UNIT, Envelope, key_of, signer
from ostraka.simulation.tools.small_world import SmallWorld
from tests.conftest import copies_replicas

pytestmark = [pytest.mark.slow, copies_replicas]

ONE, OTHER = Entry(1, 0, 1), Entry(1, 0, 2)
MEMBERS = Members(
    tuple(MEMBER_ID_UNIT * n for n in range(1, 5)),
    keys=tuple((MEMBER_ID_UNIT * n, key_of(MEMBER_ID_UNIT * n)) for n in range(1, 5)),
)


def envelope(by: int, to: int, message: Message) -> Envelope:
    return Envelope(MEMBER_ID_UNIT * by, MEMBER_ID_UNIT * to, message)


def signed(by: int, kind: Kind, entry: Entry) -> bytes:
    return signer(MEMBER_ID_UNIT * by)(statement(kind, 0, entry.index, digest_of(entry)))


def proposal(entry: Entry, to: int) -> Envelope:
    return envelope(1, to, PrePrepare(0, entry, (), signed(1, Kind.PRE_PREPARE, entry)))


def prepare(by: int, entry: Entry, to: int) -> Envelope:
    return envelope(by, to, Prepare(0, entry.index, digest_of(entry), signed(by, Kind.PREPARE, entry)))


def commit(entry: Entry, to: int) -> Envelope:
    return envelope(1, to, Commit(0, entry.index, digest_of(entry), signed(1, Kind.COMMIT, entry)))


def view_change(by: int) -> Envelope:
    """The view-change messages to n2, the primary of view 1."""
    change = ViewChange(1, Stable(0, digest_of(genesis(MEMBERS)), ()), (), b"")
    return envelope(by, 2, ViewChange(1, change.stable, (), signer(MEMBER_ID_UNIT * by)(change_of(change))))


TWO_PROPOSALS = [
    proposal(ONE, 2),
    proposal(OTHER, 3),
    proposal(ONE, 3),
    commit(ONE, 2),
    commit(OTHER, 3),
    prepare(4, OTHER, 3),
]
ANOTHER_VIEW = [proposal(ONE, 2), proposal(ONE, 3), commit(ONE, 2), view_change(1), view_change(4)]


@pytest.mark.parametrize(("lies", "states"), [(TWO_PROPOSALS, 33_227), (ANOTHER_VIEW, 44_876)])
def test_a_faulty_primary_breaks_no_invariant(lies: list[Envelope], states: int) -> None:
    world = SmallWorld(PBFT, nodes=4, wakes=0, lies=lies)
    found = world.explore()
    assert found.complete and found.violation is None, found
    assert found.states == states, "docs/start/evidence.md says so"
    views = {member.engine.status().epoch for member in world.replicas.values}
    assert views == ({0, 1} if lies is ANOTHER_VIEW else {0})


def test_too_small_quorums_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "byzantine", weak)
    violation = SmallWorld(PBFT, nodes=4, wakes=0, lies=TWO_PROPOSALS).explore().violation
    assert violation is not None and "have prepared other entries" in str(violation), violation
