"""The course in a browser, used as a reader does: with a mouse, a finger and the keyboard."""

import json
import re
from contextlib import contextmanager
from threading import Thread

import pytest

import ostraka
from ostraka.labs import cap
from ostraka.labs.course.manual import LESSONS
from ostraka.labs.course.server import CourseServer
from tests.process.recorder import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real("sockets, processes and a browser"),
    pytest.mark.skipif(ostraka.is_compiled(), reason="the exercises replace a part of what is compiled"),
]

ELECTION, CONSENSUS, CONSISTENCY, CAP, TRANSACTIONS, _ = LESSONS
LAPTOP = {"width": 1280, "height": 720, "deviceScaleFactor": 1, "mobile": False}
PHONE = {"width": 360, "height": 640, "deviceScaleFactor": 1, "mobile": True}
CHOSEN = "[...$('steps').children].find(step => step.ariaPressed === 'true').textContent"
ACTIONS = "[...$('steps').children].map(step => step.textContent).filter(isNaN)"
DOWN = "[...document.querySelectorAll('#stage .member.down .name')].map(name => name.textContent)"
STATE = "shownClip.states.at(-1)"
TEXT = "$('text').textContent"


@contextmanager
def serving(folder):
    with CourseServer(folder / "my_raft.py") as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@pytest.fixture(scope="module")
def course(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("course")) as server:
        yield server


class Reader:
    """Uses one lab in its lesson."""

    def __init__(self, browser, course):
        self.browser, self._url = browser, course.url.rstrip("/")

    def open(self, lesson, lab, step=1, screen=LAPTOP):
        self.browser.call("Emulation.setDeviceMetricsOverride", **screen)
        self.browser.call("Emulation.setTouchEmulationEnabled", enabled=screen["mobile"])
        self.browser.call("Page.enable")
        self.browser.call("Page.setBypassCSP", enabled=True)  # For `eval`.
        self.browser.evaluate("sessionStorage.clear()")
        self.browser.open(self._url + lesson, ["Questions"])
        self.turn_to(lab)
        self.see(f"showStep({step - 1})")

    def turn_to(self, lab, number=0):
        """Scroll to a lab. `number` counts the frames of this lab in the lesson."""
        self._frame = f"""document.querySelectorAll('iframe[src*="/{lab}/#"]')[{number}]"""
        assert self.browser.evaluate(f"fetch({self._frame}.src).then(answer => answer.ok)")  # The first one runs it.
        self.await_lab()

    def leave(self, script):
        """Run a script that loads a page."""
        self.browser.evaluate(f"window.isOld = true, {script}")
        is_loaded = "!window.isOld && document.readyState === 'complete'"
        until(lambda: self.browser.evaluate(is_loaded), "the page has loaded")

    def await_lab(self):
        script = f"{self._frame}.scrollIntoView(), {self._frame}.style.height"
        until(lambda: self.browser.evaluate(script), "the lab has reported its height")
        until(lambda: self.see("steps.length"), "the lab shows its steps")

    def see(self, script):
        """The value of an expression in the lab's frame."""
        return self.browser.evaluate(f"{self._frame}.contentWindow.eval({json.dumps(script)})")

    def wait_for(self, script, value):
        until(lambda: self.see(script) == value, f"{script} is {value}")

    def rectangle(self, selector):
        """The element's position on the screen, once the frame has the height of its page."""
        self.wait_for("frameElement.offsetHeight - document.body.offsetHeight", 2)
        return self.see(f"""{{
          const inner = document.querySelector({json.dumps(selector)}).getBoundingClientRect();
          const outer = frameElement.getBoundingClientRect();
          new DOMRect(outer.x + inner.x, outer.y + inner.y, inner.width, inner.height).toJSON() }}""")

    def point_at(self, selector):
        self.rectangle(selector)
        self.see(f"document.querySelector({json.dumps(selector)}).scrollIntoView({{block: 'center'}})")
        self.see("new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
        place = self.rectangle(selector)
        return {"x": place["x"] + place["width"] / 2, "y": place["y"] + place["height"] / 2}

    def click(self, point, count=1):
        for kind in ("mousePressed", "mouseReleased"):
            self.browser.call("Input.dispatchMouseEvent", type=kind, button="left", clickCount=count, **point)

    def touch(self, first, *moves):
        self.browser.call("Input.dispatchTouchEvent", type="touchStart", touchPoints=[first])
        for point in moves:
            self.browser.call("Input.dispatchTouchEvent", type="touchMove", touchPoints=[point])
        self.browser.call("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])

    def act(self, *actions):
        for action in actions:
            self.click(self.point_at(button(action)))
            self.wait_for(f"!request && {CHOSEN}", action)


def button(action):
    return f'[aria-label="{action}"]'


@pytest.fixture
def reader(browser, course):
    """Each step shows its end at once."""
    browser.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-reduced-motion", "value": "reduce"}])
    return Reader(browser, course)


def test_cap_continues_from_the_state_on_the_screen_until_all_members_are_down(reader, course, monkeypatch):
    monkeypatch.setattr(course, "_lab_pages", {})  # The page of this test has no exercise.
    first_leaders, create_bucket = [1, 3], cap.RealCluster.create_bucket

    def create_under_another_leader(cluster, *arguments):
        create_bucket(cluster, *arguments)
        cluster.move_leader(first_leaders.pop())

    monkeypatch.setattr(cap.RealCluster, "create_bucket", create_under_another_leader)
    monkeypatch.setattr(cap, "LAB", cap.LAB._replace(exercises=()))
    monkeypatch.setattr(cap, "ACTION_TIME", 0)
    reader.open(CAP, "cap", step=2)
    text, cut = reader.see("$('text').textContent"), reader.see(f"{STATE}.cut")
    [alone] = re.findall(r"separates (n\d)", text)
    reader.act(f"read at {alone}")
    assert reader.see(f"{STATE}.cut") == cut and reader.see(f"{STATE}.actors.{alone}.facts.stock") == "refused"
    assert reader.see("steps[1].explained.text").startswith(text)
    assert reader.see(TEXT).endswith(f"{alone} has answered stock: NotExecuted and cart: nothing.")
    reader.act("crash n1", "crash n2", "crash n3")
    assert reader.see(DOWN) == ["n1", "n2", "n3"] and reader.see(TEXT).endswith("No member is running.")


@pytest.mark.parametrize(
    ("lesson", "lab"),
    [(ELECTION, "election"), (CONSENSUS, "safety"), (CONSISTENCY, "consistency"), (TRANSACTIONS, "transactions")],
)
def test_a_simulated_lab_continues_from_the_state_on_the_screen_until_all_members_are_down(reader, lesson, lab):
    shown = "JSON.stringify(steps.slice(0, 2).map(step => [step.explained, step.clip]))"
    reader.open(lesson, lab, step=2)
    before, members = reader.see(shown), reader.see(f"membersOf({STATE}).map(member => member.name)")
    reader.act(*[f"crash {member}" for member in members if member not in reader.see(DOWN)])
    assert reader.see(shown) == before and reader.see(DOWN) == members


def test_figure_8_has_the_same_leaders_and_terms_in_the_lesson_its_lab_and_its_exercise(reader):
    reader.open(CONSENSUS, "safety")
    told = re.findall(
        r"\([abc]\) (n\d) (?:leads|wins|returns, wins) term (\d)", reader.browser.evaluate("document.body.innerText")
    )
    leader = f"membersOf({STATE}).filter(actor => actor.role === 'leader').flatMap(one => [one.name, one.facts.term])"
    for run, first in (("", 4), ("count-copies", 0)):
        shown = [tuple(reader.see(f"showRun('{run}', {first + stage}), {leader}")) for stage in range(4)]
        assert shown == [*told, ("n5", "5")]


def test_the_reader_chooses_the_level_of_a_read(reader):
    reader.open(CONSISTENCY, "consistency")
    reader.act("read bounded at n2", "read session at n1", "read eventual at n2", "read at n2")
    column = "[...document.querySelectorAll('.reads td:last-child b')].map(cell => cell.textContent)"
    assert reader.see(column) == ["waits …", "x=old", "x=new", "x=old"]


def test_a_transfer_shows_only_true_sums_and_its_coordinator_only_crashes(reader):
    reader.open(TRANSACTIONS, "transactions", step=3)
    assert reader.see(f"{STATE}.cut") == []
    [coordinator] = reader.see(DOWN)
    reader.act("write at n2")
    assert "The group of alice is now unlocked." in reader.see("$('text').textContent")
    reader.act(f"restart {coordinator}", f"read at {coordinator}")
    assert "alice=10, bob=90" in reader.see("$('text').textContent")
    sums = reader.see("""steps.flatMap((_, k) => (showStep(k), shownClip.states.map(state =>
      (drawPanel({ ...momentOf(shownClip, 1), state }), $("panel").querySelector(".card.large > b")?.textContent))))""")
    assert set(sums) == {"100", None}


@pytest.mark.parametrize(
    ("first", "second"),
    [(button("crash n1"), button("crash n2")), (".member .body", ".member .body")],
    ids=["button", "member"],
)
def test_a_double_click_takes_one_action(reader, first, second):
    reader.open(ELECTION, "election", step=6)
    reader.click(reader.point_at(first))
    reader.wait_for(ACTIONS, ["crash n1"])
    reader.click(reader.point_at(second), count=2)
    assert reader.see(f"[request, ...{ACTIONS}]") == [None, "crash n1"]


def test_reload_and_back_keep_the_step_and_the_actions(reader):
    reader.open(ELECTION, "election", step=6)
    reader.act("crash n3", "write at n1")
    reader.click(reader.point_at("#back"))
    for scripts in (["location.reload()"], ["document.querySelector('nav a:last-child').click()", "history.back()"]):
        for script in scripts:
            reader.leave(script)
        reader.await_lab()
        reader.wait_for(f"[{CHOSEN}, ...{ACTIONS}]", ["crash n3", "crash n3", "write at n1"])
        assert reader.see("position") == 6 and reader.see(DOWN) == ["n3"]

    reader.browser.open(reader.see("location.href"), ["Your action: crash n3", "write at n1"])


def test_two_frames_of_one_lab_keep_their_own_actions(reader):
    reader.open(ELECTION, "election", step=6)
    reader.act("crash n3")
    reader.turn_to("election", 1)
    reader.see("showRun('', 1)")
    reader.leave("location.reload()")
    for number, chosen in enumerate(["crash n3", "2"]):
        reader.turn_to("election", number)
        reader.wait_for(f"!request && {CHOSEN}", chosen)


EXPERIMENTS = {
    ELECTION: [
        ("election", 0, "#two-votes/1"),
        ("election", 0, "#/6"),
        ("safety", 0, "#blind-vote/1"),
        ("election", 1, "#/6"),
        ("safety", 1, "#no-fencing/1"),
    ],
    CONSENSUS: [
        ("replication", 0, "#one-copy/1"),
        ("replication", 0, "#/4"),
        ("safety", 0, "#count-copies/1"),
        ("paxos", 0, "#equal-ballots/1"),
        ("byzantine", 0, "#small-quorum/1"),
    ],
    CONSISTENCY: [("consistency", 0, "#stale-read/1"), ("consistency", 0, "#/1"), ("consistency", 0, "#/1")],
    CAP: [("cap", 0, "#last-writer-wins/1")],
    TRANSACTIONS: [("transactions", 1, "#write-skew/1")],
}
"""For each link in a lesson: its lab, the number of that lab's frame, and the state to which it leads."""


@pytest.mark.parametrize("lesson", EXPERIMENTS)
def test_try_it_and_break_it_put_their_lab_into_the_state_of_their_text(reader, lesson):
    reader.open(lesson, EXPERIMENTS[lesson][0][0])  # The later labs have not loaded yet.
    links = "document.querySelectorAll('strong > a[title]')"
    assert reader.browser.evaluate(f"{links}.length") == len(EXPERIMENTS[lesson])
    for link, (lab, number, state) in enumerate(EXPERIMENTS[lesson]):
        reader.browser.evaluate(f"{links}[{link}].click()")
        reader.turn_to(lab, number)
        reader.wait_for("location.hash", state)
        reader.see("showStep(steps.length - 1)")
        reader.browser.evaluate(f"scrollTo(0, 0), {links}[{link}].click()")
        assert reader.see("location.hash") == state and 0 < reader.rectangle("#text")["top"] < LAPTOP["height"]


@pytest.mark.parametrize("lesson", EXPERIMENTS)
def test_the_last_picture_of_an_exercise_shows_the_running_cluster(reader, lesson):
    reader.open(lesson, EXPERIMENTS[lesson][0][0])
    for lab, number, state in EXPERIMENTS[lesson]:
        if exercise := state[1:].partition("/")[0]:
            reader.turn_to(lab, number)
            reader.see(f"showRun('{exercise}'), showStep(steps.length - 1)")
            assert "Check failed" in reader.see("$('panel').innerText")
            assert reader.see("document.querySelectorAll('#panel :is(.card, .entry)').length"), exercise
            assert reader.see(f"Object.values({STATE}.actors).some(isUp)"), exercise


def test_a_call_ends_when_its_member_crashes(reader):
    reader.open(CONSISTENCY, "consistency")
    reader.act("read at n2", "crash n2")
    assert reader.see(TEXT).endswith("n2 has crashed before it answered get x, linearizable.")
    assert "waits" not in reader.see("$('picture').textContent") and "crashed" in reader.see("$('panel').innerText")

    reader.open(TRANSACTIONS, "transactions")
    reader.act("disconnect n1", "read at n1", "crash n1")
    assert reader.see(TEXT).endswith("n1 has crashed before it answered read both.")
    assert "waits" not in reader.see("$('picture').textContent")


def test_the_last_step_of_the_transfer_tells_the_changes_that_its_panel_marks(reader):
    reader.open(TRANSACTIONS, "transactions", step=5)
    changes = re.findall(r"^balance (\d+) → (\d+)", reader.see("$('panel').innerText"), re.MULTILINE)
    assert len(changes) == 2 and all(
        f"from {old} to {new}" in reader.see("$('look').innerText") for old, new in changes
    )


def test_the_focus_stays_where_the_keyboard_has_put_it(reader):
    def press(selector):
        reader.see(f"document.querySelector({json.dumps(selector)}).focus()")
        reader.browser.type("\r")

    focused = "document.activeElement.id || document.activeElement.ariaLabel || document.activeElement.textContent"
    reader.open(ELECTION, "election", step=6)
    for selector, chosen, focus in (
        (button("write at n1"), "write at n1", "write at n1"),
        (button("crash n1"), "crash n1", "actions"),  # Its button is gone, and a second Enter must not crash n2.
        ("#steps :nth-child(2)", "2", "2"),
        ("#back", "1", "back"),
        ("#runs :nth-child(2)", "1", "Break a rule: two-votes"),
    ):
        press(selector)
        reader.wait_for(CHOSEN, chosen)
        assert reader.see(focused) == focus


def test_after_the_servers_end_the_page_names_the_command_that_the_reader_ran(browser, tmp_path):
    with serving(tmp_path) as course:
        reader = Reader(browser, course)
        reader.open(CONSISTENCY, "consistency")
    reader.click(reader.point_at(button("wait")))
    reader.wait_for("$('status').textContent", 'The server does not answer. Run "ostraka learn" again.')


def test_on_a_phone_a_scroll_does_nothing_and_a_tap_shows_its_result(reader):
    reader.open(ELECTION, "election", step=6, screen=PHONE)
    leader = reader.point_at(".member.leader .body")
    top = reader.browser.evaluate("scrollY")
    reader.touch(leader, *[{**leader, "y": leader["y"] - distance} for distance in (30, 60, 90, 90, 90)])
    until(lambda: reader.browser.evaluate("scrollY") > top, "the page has scrolled")
    assert reader.see(f"[request, ...{ACTIONS}]") == [None]

    reader.open(ELECTION, "election", step=6, screen=PHONE)  # A tap would only stop the scrolling.
    reader.touch(reader.point_at(".member.leader .body"))
    reader.wait_for(ACTIONS, ["crash n3"])
    reader.touch(reader.point_at(button("write at n1")))
    reader.wait_for(ACTIONS, ["crash n3", "write at n1"])
    assert reader.rectangle("#text")["top"] >= 0 and reader.rectangle("#stage")["bottom"] <= PHONE["height"] + 1


@pytest.mark.parametrize(
    ("lesson", "lab"), [(CONSENSUS, "safety"), (CONSISTENCY, "consistency"), (TRANSACTIONS, "transactions")]
)
def test_on_a_phone_the_labels_are_legible_and_on_the_stage(reader, lesson, lab):
    reader.open(lesson, lab, screen=PHONE)
    labels = reader.see("""steps.flatMap((_, k) => (showStep(k), [...document.querySelectorAll(".pill text")].map(
      text => [parseFloat(getComputedStyle(text).fontSize) * text.getScreenCTM().a,
               text.getBoundingClientRect().toJSON()])))""")
    assert labels and all(
        size >= 10.5 and 0 <= place["left"] < place["right"] <= PHONE["width"] for size, place in labels
    )
