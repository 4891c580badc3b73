"""Tests of the labs' pages: the learner's actions, their server, and the page in a real browser."""

from __future__ import annotations

import json
from contextlib import closing
from random import Random
from threading import Thread

import pytest

import ostraka
from ostraka import labs
from ostraka.labs.page.document import html
from ostraka.labs.page.live_run import MAX_ACTIONS
from ostraka.labs.page.runs import LabRun
from ostraka.labs.page.server import LabServer
from tests.process.recorder import until

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(ostraka.is_compiled(), reason="the exercises replace a part of what is compiled"),
]
SIMULATED = [name for name in labs.NAMES if labs.load(name).is_simulated]
LAPTOP = {"width": 1280, "height": 600, "deviceScaleFactor": 1, "mobile": False}  # Inside the browser's window.
TRACE = "$('viewer').contentDocument.body.innerText"
LEADERS = "[...document.querySelectorAll('#stage .leader .name')].map(each => each.textContent)"


@pytest.fixture(scope="module")
def server():
    with LabServer("replication") as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.mark.slow
@pytest.mark.parametrize("name", SIMULATED)
def test_with_all_rules_no_action_fails_a_check(name, seed=1):
    rng = Random(f"{name} {seed}")
    with closing(LabRun(labs.load(name))) as run:
        step = run.follow(rng.randint(1, 5))[-1]
        for _ in range(8):
            step = run.act(rng.choice([each for each in step.actions if not each.startswith("break")]))
            assert step.violated is None, step.explained.text
            cells = [cell for scene in step.clip.scenes for actor in scene.actors.values() for cell in actor.log]
            assert all(cell.content == "no-op" or "=" in cell.content for cell in cells), "an internal entry is shown"


def test_the_text_of_an_action_says_what_has_happened():
    told = {
        "wait": "",
        "write at n1": " n1 has answered `put x=1`: `done`.",
        "crash n3": " n2 is now the leader of term 2.",
        "restart n3": " n3 is now a follower.",
        "cut n1 n3": "",
        "disconnect n3": " n3 is now a pre-candidate.",
        "read at n3": " n3 has not answered `get x, linearizable` yet.",
        "heal": " n3 is now a follower. n3 has answered `get x, linearizable`: `x=1`.",
    }
    with closing(LabRun(labs.load("replication"))) as run:
        run.follow(4)
        assert {each: run.act(each).explained.text.removeprefix(f"Your action: {each}.") for each in told} == told


def test_a_rule_is_missing_only_in_the_run_that_has_removed_it():
    def violated(*actions):
        with closing(LabRun(labs.load("consistency"))) as run:
            run.follow(1)
            return [run.act(each).violated for each in actions]

    assert violated("break stale-read", "read at n2") == [None, "answers to clients"]
    assert violated("read at n2") == [None]


def test_a_continued_run_equals_one_that_starts_again(server):
    def act(actions):
        return json.loads(server.answer("/act", {"step": "3", "actions": actions})[0])

    act("crash n3")
    continued = act("crash n3,write at n1")
    assert act("cut n1 n2")[:3] == continued[:3]
    assert act("crash n3,write at n1") == continued and "x=1" in json.dumps(continued[-1]["clip"])


@pytest.mark.parametrize(
    ("query", "error"),
    [
        ({"step": "-1"}, "must be a number"),
        ({"step": "0"}, "not possible"),
        ({"step": "99"}, "only 9 steps"),
        ({"exercise": "x"}, "no exercise"),
        ({"actions": "restart n1"}, "not possible"),
        ({"actions": "wait," * MAX_ACTIONS}, "at most"),
    ],
)
def test_a_wrong_request_is_refused(server, query, error):
    with pytest.raises(ValueError, match=error):
        server.answer("/act", {"step": "1", "actions": "wait", **query})


@pytest.mark.real("a browser")
def test_the_learner_crashes_the_leader_and_opens_the_trace(browser, server):
    browser.open(f"{server.url}#/4", ["Log replication", "commit index"])
    assert browser.evaluate(LEADERS) == ["n3"]
    assert browser.evaluate(f"act('crash n3').then(() => (pauseAt(1), {LEADERS}))") in (["n1"], ["n2"])
    browser.evaluate("$('show-trace').click()")
    until(lambda: "Your action: crash n3" in (browser.evaluate(TRACE) or ""), "the viewer shows this step")


@pytest.mark.slow
@pytest.mark.real("a browser")
def test_a_file_plays_without_a_server(browser, tmp_path):
    page = tmp_path / "lab.html"
    page.write_text(html("election"), encoding="utf-8")
    browser.open(f"{page.as_uri()}#/4", ["Leader election", "RequestVote"])
    place = "document.querySelector('.message .pill').getAttribute('transform')"
    assert len(set(browser.evaluate(f"[.1, .2].map(part => (pauseAt(part), {place}))"))) == 2, "a message moves"
    timer = "parseFloat(document.querySelector('.bar i').style.width)"
    early, late = browser.evaluate(f"showStep(6), [.2, 1].map(part => (pauseAt(part), {timer}))")
    assert early > late
    assert browser.evaluate(f"showStep(5), act('crash n3').then(() => (pauseAt(1), {LEADERS}))") in (["n1"], ["n2"])
    assert len(browser.evaluate(f"showRun('two-votes', 2), {LEADERS}")) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "subjects"),
    [
        ("paxos", ["ballot 1.3", "may be chosen", "crashed while saving", "Heartbeat"]),
        ("byzantine", ["coin=bob", "repeat: no effect"]),
        ("consistency", ["stale", "Rule: The answers are linearizable"]),
        ("transactions", ["committed at", ">-60<"]),
        ("safety", ["new leader, then cut off", "expired"]),
    ],
)
@pytest.mark.real("a browser")
def test_each_step_draws_its_subject(browser, tmp_path, name, subjects):
    page = tmp_path / "lab.html"
    page.write_text(html(name, has_server=True), encoding="utf-8")
    browser.open(page.as_uri(), ["Replay"])
    drawn = browser.evaluate(
        """Object.keys(lab.runs).map(name => lab.runs[name].map((_, k) =>
          (showRun(name, k), [0, .5, 1].map(part => (pauseAt(part), $("picture").innerHTML))))).join()"""
    )
    assert [each for each in subjects if each not in drawn] == []
    assert "Check failed" in drawn and "NaN" not in drawn and "undefined" not in drawn
    browser.call("Emulation.setDeviceMetricsOverride", **LAPTOP)
    bottom = browser.evaluate(
        """Math.max(...Object.keys(lab.runs).flatMap(name => lab.runs[name].flatMap((_, k) =>
          (showRun(name, k), ["next", "lesson"].map(id => $(id).getBoundingClientRect().bottom + scrollY)))))"""
    )
    assert bottom <= LAPTOP["height"], "the text and the button Next show without scrolling"
