"""The histories and experiments in the lessons of the manual have the results that the text gives."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path

import pytest

from ostraka import labs
from ostraka.cli.__main__ import main
from ostraka.labs.page.runs import LabRun

FOLDER = Path(__file__).parents[2] / "docs/start"
LESSONS = ("election", "consensus", "consistency", "cap", "distributed_transactions")
TEXT = "".join((FOLDER / f"{name}.md").read_text() for name in LESSONS)
PROSE = " ".join(TEXT.split())
SESSIONS = re.findall(r"^```console\n(.*?)^```", TEXT, re.MULTILINE | re.DOTALL)
COMMAND_AND_OUTPUT = re.compile(r"^\$ (.*)\n((?:[^$].*\n)*)", re.MULTILINE)
BUTTONS = {"wait": "wait a moment", "heal": "heal all"}


@pytest.mark.parametrize("session", SESSIONS, ids=lambda session: session.split()[2])
def test_a_history_gets_the_printed_verdict(session, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (cat, history), *checks = COMMAND_AND_OUTPUT.findall(session)
    Path(cat.removeprefix("cat ")).write_text(history)
    assert checks
    for command, verdict in checks:
        main(command.split()[1:])
        assert capsys.readouterr().out == verdict


def test_the_overlapping_reads_are_not_linearizable_with_swapped_results(tmp_path):
    history = dict(COMMAND_AND_OUTPUT.findall("".join(SESSIONS)))["cat overlap.txt"]
    results = iter(["1", "nil"])
    swapped = tmp_path / "swapped.txt"
    swapped.write_text(re.sub(r":ok +:read .*", lambda _: f":ok :read {next(results)}", history))
    assert main(["check", str(swapped), "--model", "register"]) == 1


def test_the_lessons_name_each_exercise_at_its_lab():
    named = set()
    for lab, text in re.findall(r"`ostraka lab (\w+)(.*?)(?=`ostraka lab |$)", PROSE):
        named |= {(lab, exercise) for exercise in re.findall(r"(?:--break |exercise `)([\w-]+)", text)}
    assert named == {(name, each.name) for name in labs.NAMES for each in labs.load(name).exercises}


def try_it(lab, step, *actions):
    """Follow an instruction of a lesson. Returns the roles and terms after each action, and the learner's answers."""
    clicks = ", ".join(f"*{BUTTONS.get(each, each)}*" for each in actions)
    before, found, _ = PROSE.partition(f'(labs.md "step {step}").** At step {step} of *Lesson*, click {clicks}.')
    assert found and re.findall(r"`ostraka lab (\w+)", before)[-1] == lab
    states, members, calls = [], {}, {}
    with closing(LabRun(labs.load(lab))) as run:
        run.follow(step)
        for action in actions:
            for scene in run.act(action).clip.scenes:
                members |= scene.actors
                calls |= scene.calls
            states.append({name: (each.role, each.facts.get("term")) for name, each in members.items()})
    return states, [call.answer and call.answer.name for call in calls.values() if call.client == "you"]


def test_a_disconnected_leader_is_replaced_and_steps_down():
    [members], _ = try_it("election", 6, "disconnect n3")
    assert ("leader", "2") in members.values() and members["n3"] in (("follower", "1"), ("pre-candidate", "1"))


@pytest.mark.medium
def test_a_disconnected_follower_keeps_its_term():
    (_, away, back), _ = try_it("election", 6, "disconnect n1", "wait", "heal")
    assert away["n1"] == ("pre-candidate", "1")
    assert back["n1"] == ("follower", "1") and back["n3"] == ("leader", "1")


@pytest.mark.medium
def test_two_of_three_members_can_write_and_one_cannot():
    _, answers = try_it("replication", 4, "crash n1", "write at n3", "crash n2", "write at n3")
    assert answers == ["done", "NotLeader"]


@pytest.mark.medium
def test_only_a_connected_follower_answers_a_linearizable_read():
    (members, _), answers = try_it("consistency", 1, "read at n1", "read at n2")
    assert members["n1"][0] == "follower" and answers == ["x=new", None]


@pytest.mark.medium
def test_each_weaker_level_answers_at_a_disconnected_member_until_its_guarantee_forbids_it():
    bounded, session, eventual = [f"read {level} at n2" for level in ("bounded", "session", "eventual")]
    _, answers = try_it("consistency", 1, bounded, bounded, session, "write at n1", session, eventual)
    assert answers == ["x=old", "Outdated", "x=old", "done", "Outdated", "x=old"]
