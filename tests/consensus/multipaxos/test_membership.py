"""Membership changes, tested on one replica. tests/stories/multipaxos/test_members.py tests them on several."""

from __future__ import annotations

from ostraka.consensus.multipaxos.messages import Ballot, HardState, Promise, Support
from ostraka.consensus.multipaxos.roles import Leader
from ostraka.model.effects import Rejected, Why
from ostraka.model.events import ChangeMembers
from ostraka.model.requests import Members

from .lone import THREE, Lone


def test_a_leader_that_is_to_be_a_learner_may_be_asked_to_stay() -> None:
    """Until the new configuration takes effect, the future learner leads, and it never counts as lagging."""
    lone = Lone([HardState(Ballot(1, 1), ((0, THREE), (40, Members((2, 3), (1,)))))])
    lone.wake()
    ballot = Ballot(2, 1)
    lone.receive(2, Support(ballot))
    lone.receive(3, Support(ballot))
    lone.save()
    lone.receive(2, Promise(ballot, 0, ()))
    lone.receive(3, Promise(ballot, 0, ()))
    role = lone.replica.role
    assert isinstance(role, Leader)
    lone.do(ChangeMembers(7, THREE))
    assert role.change is not None and role.change.target == THREE and not lone.all(Rejected)


def test_a_new_leader_refuses_a_change_until_it_has_learned_all_chosen_values() -> None:
    """One of them may have removed a member. A change that is based on the old members would add it again."""
    lone = Lone()
    role = lone.lead(chosen=5)
    lone.do(ChangeMembers(7, Members((1, 2, 3), (4,)), THREE))
    assert role.change is None and [each.why for each in lone.all(Rejected)] == [Why.CHANGING]
