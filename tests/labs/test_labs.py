"""Tests of the labs: each lab and each exercise runs to its end, so all events that it explains happen."""

from __future__ import annotations

import pkgutil
import re
import sys
from contextlib import nullcontext
from itertools import pairwise

import pytest

import ostraka
from ostraka import labs
from ostraka.cli.commands.tools.lab import lab
from ostraka.labs import cap
from ostraka.labs.lesson import Step
from ostraka.labs.printing import lines_of
from ostraka.simulation.trace import Event, Explained, Run, Violated

LABS = {name: labs.load(name) for name in labs.NAMES}
EXERCISES = {f"{name} {each.name}": each for name, lab in LABS.items() for each in lab.exercises}
NOTICED_BY = {
    "election two-votes": "election safety",
    "replication one-copy": "leader completeness",
    "safety blind-vote": "leader completeness",
    "safety count-copies": "leader completeness",
    "safety no-fencing": "answers to clients",
    "paxos equal-ballots": "equal execution on all nodes",
    "byzantine small-quorum": "equal execution on all nodes",
    "consistency stale-read": "answers to clients",
    "cap last-writer-wins": "answers to clients",
    "transactions write-skew": "answers to clients",
}
"""For each exercise, the check that must notice the missing rule."""
RAW = re.compile(r"Position\(|\{'|=\[\]|=(Entry|Stable)|publish|\d\.\d+ put|ostraka serve|etcdserver|get ada")


def check_explanations(steps: list[Step], events: list[Event]) -> None:
    explained = [step.explained for step in steps]
    assert explained == [event for event in events if isinstance(event, Explained)], "the viewer shows the same steps"
    for each in explained:
        assert each.text and each.paper
        if each.function:
            assert callable(pkgutil.resolve_name(each.function))


def check_printed(name: str, events: list[Event], messages: frozenset[str]) -> None:
    """The terminal shows no repr, internal command, or error that is meant for operators."""
    ends = [position for position, event in enumerate(events) if isinstance(event, Explained)]
    lines = [line for first, end in pairwise([0, *ends]) for line in lines_of(events[:end], first, messages)]
    assert lines and not [line for line in lines if RAW.search(line)], name


runs_real_members = pytest.mark.real("the lab `cap` runs real members")


@pytest.fixture(autouse=True)
def real_members(request, monkeypatch):
    """Let the lab `cap` use the cluster that all tests share, because starting one takes seconds."""
    if "cap" in str(request.node.name):
        cluster = request.getfixturevalue("ostraka_shared_cluster")
        monkeypatch.setattr(cluster, "start", lambda: None)
        monkeypatch.setattr(cluster, "close", cluster.heal)
        monkeypatch.setattr(cap, "ClusterUnderTest", lambda directory: cluster)


def run_lab(name: str) -> list[Step]:
    events: list[Event] = []
    steps = list(LABS[name].play(events.append))
    check_explanations(steps, events)
    check_printed(name, events, LABS[name].messages)
    [run] = [event for event in events if isinstance(event, Run)]
    assert (run.seed < 0) == (name == "cap"), "the page calls real members a recorded cluster"
    assert len(steps) > 3 and all(step.explained.function and "Look at" in step.explained.text for step in steps)
    return steps


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in LABS if name != "cap"])
def test_a_lab_explains_events_that_happen(name: str) -> None:
    run_lab(name)


@pytest.mark.medium
@runs_real_members
def test_cap_a_member_that_is_cut_off_refuses_the_stock_but_serves_the_cart_which_is_merged_later() -> None:
    steps = run_lab("cap")
    alone = f"n{steps[1].explained.node}"
    *_, apart, merged = [{actor.name: actor.facts for actor in step.actors if actor.facts} for step in steps]
    [near] = set(apart) - {alone}
    assert (apart[alone]["stock"], apart[near]["stock"]) == ("refused", "0")
    assert {apart[alone]["cart"], apart[near]["cart"]} == {"book", "tea"}
    assert merged[alone]["cart"] == merged[near]["cart"] == "book, tea"
    assert merged[alone]["stock"] == "0"
    errors = {flight.label.detail for flight in steps[1].clip.flights if flight.label.ok is False}
    assert errors and all(f"`{error}`" in steps[1].explained.text for error in errors)


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [pytest.param(each, marks=runs_real_members) if "cap" in each else each for each in EXERCISES]
)
def test_a_check_notices_the_missing_rule(name: str) -> None:
    if ostraka.is_compiled() and EXERCISES[name].without_rule is not nullcontext:
        pytest.skip("replaces a part of what is compiled")
    events: list[Event] = []
    check_explanations(list(EXERCISES[name].steps(events.append)), events)
    check_printed(name, events, EXERCISES[name].messages or LABS[name.split()[0]].messages)
    assert [event.invariant for event in events if isinstance(event, Violated)] == [NOTICED_BY[name]]
    assert name.startswith("cap") or len(events) < 2000, "a short run is easier to follow"


@pytest.mark.medium
@pytest.mark.skipif(ostraka.is_compiled(), reason="replaces a part of what is compiled")
def test_the_fencing_exercise_pauses_worker_1_as_its_lesson_does(caplog):
    first, *_ = EXERCISES["safety no-fencing"].steps(lambda event: None)
    assert [actor.name for actor in first.actors if actor.role == "paused"] == ["worker 1"]
    assert "was lost" not in caplog.text


@pytest.mark.medium
def test_a_group_stays_locked_when_its_leader_crashes():
    steps = LABS["transactions"].play(lambda event: None)
    assert [sum(actor.role == "locked" for actor in step.actors) for step in steps] == [0, 2, 2, 2, 0]


@pytest.mark.medium
def test_the_picture_shows_that_a_reader_gets_the_outcome_from_the_ledger():
    flights = list(LABS["transactions"].play(lambda event: None))[3].clip.flights
    assert {each.label.name for each in flights if each.sender == "ledger"} == {"committed at 4"}


@pytest.mark.medium
def test_an_exercise_that_is_left_early_ends_its_clients():
    steps = EXERCISES["safety no-fencing"].play(lambda event: None)
    workers = next(steps).cluster.world.workload
    assert workers.under_way()
    steps.close()
    assert not workers.under_way()


@pytest.mark.slow
def test_the_command_prints_all_steps_and_writes_the_page(tmp_path, capfd):
    assert lab(["election", "--html", str(tmp_path / "lab.html")]) == 0
    printed = capfd.readouterr().out
    assert "Raft §5.2" in printed and "ostraka.consensus.raft.election.on_request_vote" in printed
    assert '"event":"explained"' in (tmp_path / "lab.html").read_text()


def test_the_command_without_a_lab_lists_all(capsys):
    assert lab([]) == 0
    printed = capsys.readouterr().out
    assert all(name in printed for name in labs.NAMES)


def test_on_a_terminal_the_learner_guesses_first_and_then_sees_one_step_at_a_time(monkeypatch, capsys):
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    lines = iter(["two leaders", "", ""])
    monkeypatch.setattr("builtins.input", lambda prompt: print(prompt) or next(lines))
    assert lab(["paxos", "--break", "equal-ballots"]) == 0
    printed = capsys.readouterr().out
    assert printed.index("Your guess:") < printed.index("VIOLATED") < printed.index("Your guess was: two leaders")
    assert printed.count("Enter: next step") == 2


@pytest.mark.slow
def test_an_exercise_runs_from_the_source_if_the_build_is_compiled(monkeypatch, capfd):
    monkeypatch.setattr("ostraka.cli.commands.tools.lab.is_compiled", lambda: True)
    assert lab(["election", "--break", "two-votes"]) == 0
    assert "VIOLATED" in capfd.readouterr().out


@pytest.mark.parametrize(
    ("name", "advice"),
    [("pbft", "`ostraka lab byzantine`?"), ("Multi-Paxos", "`ostraka lab paxos`?"), ("zzz", "choose from election, ")],
)
def test_an_unknown_lab_gets_a_suggestion(name, advice, capsys):
    with pytest.raises(SystemExit, match="2"):
        lab([name])
    assert advice in capsys.readouterr().err


def test_an_unknown_exercise_is_refused(capsys):
    assert lab(["election", "--break", "nothing"]) == 2
    assert "two-votes" in capsys.readouterr().err
