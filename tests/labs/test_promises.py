"""The run of each lab has the event that its text promises. The tests read what the learner is shown.

The lab `cap` needs real members, so test_labs.py checks its promise in its only run.
"""

import pytest

from ostraka import labs
from ostraka.simulation.trace import Sent

pytestmark = pytest.mark.medium


class Shown:
    """One step of a lab: its actors, its messages, and the last answer to each request so far."""

    def __init__(self, step):
        self.text = step.explained.text
        self.subject = f"n{step.explained.node}"
        self.actors = {actor.name: actor for actor in step.actors}
        self.flights = step.clip.flights
        calls = {number: call for scene in step.clip.scenes for number, call in scene.calls.items()}
        self.answers = {(call.client, call.asks): call.answer and call.answer.name for call in calls.values()}

    def in_role(self, role):
        return [name for name, actor in self.actors.items() if actor.role == role]

    def fact(self, name):
        return {actor.name: actor.facts[name] for actor in self.actors.values() if name in actor.facts}

    def entries(self, content):
        """The entry with this content, for each running member that has it."""
        running = [actor for actor in self.actors.values() if actor.role != "down"]
        return {actor.name: cell for actor in running for cell in actor.log if cell.content == content}

    def sent(self, name):
        return [flight for flight in self.flights if flight.label.name == name and not flight.lost]


def steps_with(lab, *phrases):
    """Run a lab, and return the one step that has each phrase."""
    steps = [Shown(step) for step in labs.load(lab).play(lambda event: None)]
    found = [[step for step in steps if phrase in step.text] for phrase in phrases]
    assert all(len(each) == 1 for each in found)
    return [each[0] for each in found]


def test_election_a_crashed_leader_is_replaced_in_a_later_term_and_returns_as_a_follower():
    first, replaced, back = steps_with("election", "now leads term 1", "won the next election", "has restarted")
    [old], [new] = first.in_role("leader"), replaced.in_role("leader")
    [voter] = replaced.in_role("follower")
    assert replaced.in_role("down") == [old]
    assert replaced.fact("voted for")[voter] == new
    assert back.in_role("leader") == [new] and old in back.in_role("follower")
    assert set(back.fact("term").values()) == {"2"}


def test_replication_a_majority_commits_and_an_entry_without_one_is_replaced():
    missed, differ, healed = steps_with("replication", "without the third member", "outcome is unknown", "is gone")
    assert len(missed.entries("y=b")) == 2 and missed.answers["client", "put y=b"] == "done"
    [(old, lost)] = differ.entries("z=lost").items()
    assert not lost.committed and differ.answers["client", "put z=lost"] == "OutcomeUnknown"
    assert not healed.entries("z=lost") and old in healed.entries("z=kept")


def test_safety_a_short_log_gets_no_votes_and_an_old_entry_on_a_majority_is_replaced():
    refused, elected, counted, replaced = steps_with(
        "safety", "don't vote for it", "whose log is complete", "three of five members", "y=b is gone"
    )
    assert refused.subject not in refused.entries("x=a")
    assert [flight.label.ok for flight in refused.sent("PreVoteResponse") if flight.to == refused.subject] == [
        False,
        False,
    ]
    [leader] = elected.in_role("leader")
    assert leader in elected.entries("x=a")

    copies = counted.entries("y=b")
    assert len(copies) == 3 and not any(cell.committed for cell in copies.values())
    assert set(copies) - set(replaced.in_role("down")) - set(replaced.entries("y=b"))


def test_paxos_a_new_leader_learns_a_value_that_it_lacked_and_proposes_it_again():
    promised, after = steps_with("paxos", "reports y=b", "must propose y=b again")
    [(keeper, accepted)] = promised.entries("y=b").items()
    [leader] = after.in_role("leader")
    assert leader != keeper
    [promise] = promised.sent("Promise")
    assert (promise.sender, promise.to) == (keeper, leader) and "has y=b" in promise.label.detail
    again = after.entries("y=b")
    assert again[leader].index == accepted.index
    assert again[leader].epoch == again[keeper].epoch != accepted.epoch


def test_paxos_prints_an_empty_list_as_empty():
    events = []
    list(labs.load("paxos").play(events.append))
    promises = [event.fields for event in events if isinstance(event, Sent) and event.message == "Promise"]
    assert "accepted=[] " in promises[0] and "accepted=1× " in promises[-1]


def test_byzantine_the_primary_gives_a_coin_to_two_owners_and_the_others_agree_on_one():
    lie, suspected, end = steps_with("byzantine", "spend one coin twice", "request the next view", "spent only once")
    traitor = lie.subject
    honest = set(lie.actors) - {traitor}
    ada, bob = lie.entries("coin=ada"), lie.entries("coin=bob")
    assert honest & set(ada) and honest & set(bob)
    assert len({cell.index for cell in (*ada.values(), *bob.values())}) == 1
    assert {flight.sender for flight in suspected.sent("ViewChange")} == {suspected.subject}
    [primary] = end.in_role("primary")
    assert primary != traitor and end.sent("NewView")
    assert {flight.sender for flight in (*suspected.sent("ViewChange"), *end.sent("ViewChange"))} >= honest
    assert {name for name, cell in end.entries("coin=bob").items() if cell.committed} >= honest
    assert not honest & set(end.entries("coin=ada"))


def test_consistency_each_weaker_level_answers_while_the_next_stronger_one_waits():
    bounded, session, eventual = steps_with("consistency", "Carol waits", "two reads of Bob", "two reads of Ada")
    assert bounded.answers["Ada", "put x=new"] == "done"
    for step, weaker, stronger in (
        (bounded, ("Bob", "get x, bounded"), ("Carol", "get x, linearizable")),
        (session, ("Bob", "get x, session"), ("Bob", "get x, bounded")),
        (eventual, ("Ada", "get x, eventual"), ("Ada", "get x, session")),
    ):
        assert step.answers[weaker] == "x=old" and step.answers[stronger] is None


def test_transactions_a_commit_outlives_its_coordinator_and_is_executed_once():
    crashed, read, repeated = steps_with("transactions", "crashes before it can", "Carol reads", "executed only once")
    assert crashed.in_role("down") == [crashed.subject] == repeated.in_role("down")
    assert crashed.fact("decision")["ledger"].startswith("committed")
    assert crashed.answers["Alice", "move 30 to Bob"] == "connection lost" and len(crashed.in_role("locked")) == 2
    assert read.answers["Carol", "read both"] == "alice=20, bob=80"
    assert repeated.answers["Alice", "retry, same id"] == crashed.fact("decision")["ledger"]
    assert repeated.fact("balance") == {"group of alice": "20", "group of bob": "80"}
