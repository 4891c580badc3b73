"""Tests of the page of a run, in a real browser: it draws the run, steps through it, and continues it differently."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread

import pytest

from ostraka.model.ids import MILLISECOND
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes, Partitions
from ostraka.simulation.scenario import Scenario
from ostraka.simulation.tools.trace_formats import html
from ostraka.simulation.tools.view_server import ViewServer
from ostraka.simulation.trace import Event, Explained, Violated
from tests.dashboard.browser import Browser

pytestmark = pytest.mark.medium


PROGRAM = shutil.which("chromium") or shutil.which("google-chrome")
needs_browser = pytest.mark.skipif(PROGRAM is None, reason="Chromium is not installed")
AFTER_A_MOMENT = "new Promise(done => setTimeout(() => done({}), 400))"  # The page updates its URL with a short delay.
RULE = "No <b>two</b> leaders"
SCENARIO = Scenario(seed=6, nodes=3, minutes=0.002, faults=("crashes",))


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    assert PROGRAM is not None
    browser = Browser(PROGRAM, tmp_path_factory.mktemp("browser"))
    yield browser
    browser.close()


@pytest.fixture(scope="module")
def server() -> Iterator[ViewServer]:
    with ViewServer(SCENARIO) as server:
        thread = Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@needs_browser
def test_the_page_shows_a_run(browser: Browser, tmp_path: Path) -> None:
    events: list[Event] = []
    World(6, nodes=3, faults=[Crashes, Partitions], sink=events.append).run(300 * MILLISECOND)
    end = events[-1].at
    page = tmp_path / "run.html"
    page.write_text(html([*events, Violated(end, "something", "election safety", RULE, "Raft, Figure 3")]))
    browser.open(f"file://{page}", ["Violated at", RULE, "Raft, Figure 3", "VIOLATED: something", "committed"])
    assert browser.evaluate("events[chosen].event") == "violated", "the page begins with the violation"
    colours = "new Set(new Uint32Array(pen.getImageData(0, 0, picture.width, picture.height).data.buffer)).size"
    assert browser.evaluate(f"lookAtAll(), paint(), {colours}") > 20, "the diagram is almost empty"

    # The playhead steps, and shows the messages in flight and the logs at this moment.
    found = browser.evaluate(
        """(() => {
          const frame = frames.find(each => each.kind === "Append" && !each.lost && each.j > each.i + 2);
          moveTo(frame.i); const sent = inFlight().includes(frame);
          moveTo(frame.j); const arrived = !inFlight().includes(frame);
          const at = chosen; step(1); const next = chosen; step(-1);
          return { sent, arrived, steps: next > at && chosen === at, rows: $("log-table").rows.length };
        })()"""
    )
    assert found == {"sent": True, "arrived": True, "steps": True, "rows": 4}
    columns = browser.evaluate(
        """["hidden", "scroll"].map(overflow => {
          Object.assign($("logs").style, { overflow, width: `${CELL * 6 + 195}px` });
          shownLogs = ""; showLogs();
          return $("log-table").rows[0].cells.length;
        })"""
    )
    assert columns[0] == columns[1], "a scrollbar changes the columns, which may remove the scrollbar, and so on"

    # The filter, the list of events, and the URL of a view.
    browser.evaluate("$('filter').value = 'n2 dies', filter()")
    assert set(browser.evaluate("shown.map(i => events[i].event)")) <= {"died", "note"}
    browser.evaluate(
        "$('filter').value = '', filter(), moveTo(300), look(clock - 1e7, clock + 2e7), showPanel('events')"
    )
    assert 10 < browser.evaluate("$('rows').children.length") < 100, "the page creates only the visible rows"
    state = "[chosen, clock, Math.round(view.from), document.body.dataset.panel]"
    before = browser.evaluate(state)
    browser.open(browser.evaluate(AFTER_A_MOMENT.format("location.href")), ["Seed 6"])
    assert browser.evaluate(state) == before and before[0] == 300


@needs_browser
def test_the_page_shows_the_steps_of_a_lesson(browser: Browser, tmp_path: Path) -> None:
    events: list[Event] = []
    World(1, nodes=1, faults=(), sink=events.append).run(50 * MILLISECOND)
    places = (10, 20)
    for number, place in enumerate(places):
        events.insert(place, Explained(events[place].at, f"Fact <i>{number}</i>", 1, "ostraka.x", "Raft §5.2"))
    page = tmp_path / "lab.html"
    page.write_text(html(events))
    browser.open(f"file://{page}", ["Step 1 of 2", "Fact <i>0</i>", "Raft §5.2"])
    assert browser.evaluate("$('lesson-next').click(), [chosen, $('lesson-text').textContent]") == [20, "Fact <i>1</i>"]


@needs_browser
@pytest.mark.real("a browser")
def test_a_fork_continues_from_the_chosen_event(browser: Browser, server: ViewServer) -> None:
    browser.open(server.url, ["All checks passed", "Fork here"])
    frame = "frames.find(each => !each.lost && each.from > end / 8)"
    number = browser.evaluate(f"moveTo({frame}.i), events[chosen].id")
    before = browser.evaluate("events.slice(1, chosen + 1).map(each => JSON.stringify(each))")
    url = browser.evaluate(AFTER_A_MOMENT.format("urlOf([`lose:${events[chosen].id}`]) + location.hash"))
    browser.open(server.url.rstrip("/") + url, [f"message {number} is lost", "lost: chosen by the user"])
    assert browser.evaluate("events.slice(1, chosen + 1).map(each => JSON.stringify(each))") == before


@pytest.mark.parametrize(
    ("path", "headers", "status"),
    [
        ("/scenario?with=lose:57", {}, 200),
        ("/scenario", {"Host": "example.com"}, 403),
        ("/", {"Origin": "http://example.com"}, 403),
        ("/", {"Sec-Fetch-Site": "cross-site"}, 403),
        ("/?with=lose:x", {}, 400),
        ("/other", {}, 404),
    ],
)
def test_the_server_answers_only_its_own_page(
    server: ViewServer, path: str, headers: dict[str, str], status: int
) -> None:
    connection = HTTPConnection("127.0.0.1", server.server_port)
    connection.request("GET", path, headers=headers)
    answer = connection.getresponse()
    body = answer.read().decode()
    connection.close()
    assert answer.status == status, body
    assert status != 200 or "lose:57" in body
