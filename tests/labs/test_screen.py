"""The layout of the course: mistakes in the reader's Raft, messages, the full trace and tables stay on the screen."""

import json
import re
import shutil

import pytest

from ostraka.labs.course.manual import LESSONS
from tests.labs.lesson_pages import FRAME, VERDICT, await_lab, serving
from tests.labs.raft.variants import FIRST_VOTE, changed
from tests.process.recorder import until

pytestmark = [pytest.mark.slow, pytest.mark.real("sockets, processes and a browser")]

_, _, CONSISTENCY, _, _, YOUR_RAFT = LESSONS
LAPTOP = {"width": 1280, "height": 720, "deviceScaleFactor": 1, "mobile": False}
PHONE = {"width": 360, "height": 640, "deviceScaleFactor": 1, "mobile": True}
BROKEN_READ = {"self.read_round += 1": "self.read_round += None"}
BROKEN_VOTE = {FIRST_VOTE: "raise KeyError('my mistake')"}
FIGURES = "[...document.querySelectorAll('.lab')].map(figure => figure.innerText).join()"


@pytest.fixture
def course(browser, tmp_path):
    browser.call("Emulation.setDeviceMetricsOverride", **LAPTOP)
    browser.call("Page.enable")
    browser.call("Page.setBypassCSP", enabled=True)  # For `eval`.
    with serving(tmp_path / "my_raft.py") as server:
        yield server


def in_lab(browser, script):
    return browser.evaluate(f"{FRAME}.eval({json.dumps(script)})")


def open_lesson(browser, course, lesson, text):
    browser.open(course.url + lesson[1:], ["Manual"])
    until(lambda: browser.evaluate("document.readyState === 'complete'"), "the lesson has loaded")
    await_lab(browser, text)


def await_rest(browser):
    """Wait until the grader has ended, and the frame has the height of its page."""
    until(lambda: browser.evaluate("!window.isOld && document.readyState === 'complete'"), "the lesson has loaded")
    until(lambda: browser.evaluate(f"!window.grader || {VERDICT}"), "the grader has ended")
    is_fitted = "!request && frameElement.offsetHeight === document.body.offsetHeight + 2"
    until(lambda: in_lab(browser, is_fitted) is True, "the frame fits its page")
    browser.evaluate("new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(drawn)))")


def reload(browser):
    browser.evaluate("window.isOld = true, location.reload()")
    await_rest(browser)


def is_on_screen(browser, part):
    """True if the reader sees the whole of this part of the lab."""
    script = f"""{{
      const {{ top, bottom }} = $('{part}').getBoundingClientRect(), frame = frameElement.getBoundingClientRect();
      bottom > top && frame.top + top >= -1 && frame.top + bottom <= parent.innerHeight + 1 }}"""
    return in_lab(browser, script)


def test_after_an_edit_the_actions_are_repeated_only_up_to_the_exception(browser, course):
    course.file.write_text(changed({"self.append(command)": "pass"}))  # The grader ends early.
    open_lesson(browser, course, YOUR_RAFT, "Try it:")
    in_lab(browser, "showStep(3), act('read at n1').then(() => act('write at n1')).then(() => act('crash n2'))")
    course.file.write_text(changed(BROKEN_READ | {"self.append(command)": "pass"}))
    reload(browser)
    assert in_lab(browser, "$('status').innerText") == ""
    assert "in on_read" in in_lab(browser, "$('failure').innerText") and is_on_screen(browser, "failure")
    assert in_lab(browser, "[...$('steps').children].map(step => step.innerText)") == [*"1234", "read at n1"]

    in_lab(browser, "showStep(3), $('actions').scrollIntoView(), act('read at n1')")
    await_rest(browser)
    assert is_on_screen(browser, "failure")


@pytest.mark.parametrize("source", [changed(BROKEN_VOTE), "def broken(:"], ids=["exception", "syntax"])
def test_a_reload_shows_a_new_error_and_keeps_the_readers_place(browser, course, source):
    open_lesson(browser, course, YOUR_RAFT, "Try it:")
    await_rest(browser)
    in_lab(browser, "$('stage').scrollIntoView()")
    course.file.write_text(source)
    reload(browser)
    assert "Error" in in_lab(browser, "$('failure').innerText") and is_on_screen(browser, "failure")

    for place in ("grader", "watch-it-run", "your-class"):
        element = f"document.getElementById('{place}')"
        browser.evaluate(f"{element}.scrollIntoView()")
        reload(browser)
        assert abs(browser.evaluate(f"{element}.getBoundingClientRect().top")) < 3, place


def test_stage_6_names_the_readers_exception_and_does_not_blame_ostraka(browser, course):
    skips_simulations = "if __name__ == 'graded_raft': __import__('sys').modules[{!r}].STAGES = ()\n"
    line = "[0, 0, 0, 0][self.id]"  # Only real ids are too large.
    source = changed({FIRST_VOTE: f"{FIRST_VOTE}; {line}"})
    course.file.write_text(source + skips_simulations.format("ostraka.labs.raft.grader.report"))
    open_lesson(browser, course, YOUR_RAFT, "Your Raft")
    await_rest(browser)
    report = browser.evaluate(VERDICT)
    shutil.rmtree(re.search(r"logs are in (.*)\.", report)[1])
    assert "IndexError" in report and line in report and "in on_election_timeout" in report
    assert "fault of this program" not in report and "report it" not in report, report


def test_a_lab_that_can_not_start_shows_only_the_reason(browser, course):
    open_lesson(browser, course, YOUR_RAFT, "Try it:")
    course.file.unlink()
    browser.evaluate("location.reload()")
    until(lambda: (browser.evaluate(FIGURES) or "").count("There is no file") == 2, "both boxes name the reason")
    assert browser.evaluate("getComputedStyle(document.querySelectorAll('.lab')[1], '::before').content") == "none"
    assert "`" not in browser.evaluate(FIGURES)


def test_a_message_shows_code_without_backticks(browser, course):
    course.file.write_text(changed({FIRST_VOTE: "self.send(self.peers[0], RequestVote('1', 0, 0))"}))
    open_lesson(browser, course, YOUR_RAFT, "can't send")
    await_rest(browser)
    for text in (in_lab(browser, "document.body.innerText"), browser.evaluate(VERDICT)):
        assert "$[1]" in text and "`" not in text
    assert in_lab(browser, "html('p', '', withCode('a `b` c ` d')).textContent") == "a b c ` d"

    open_lesson(browser, course, CONSISTENCY, "Try it:")
    in_lab(browser, "lab.exercises['stale-read'].question = 'Is `x` old?', showRun('stale-read')")
    assert in_lab(browser, "$('introduction').innerText").endswith("Is x old?")
    in_lab(browser, """steps[0].trace = steps[0].trace.replaceAll('"text":"', '"text":"Is `x` old? '), showTrace()""")
    trace = "$('viewer').contentDocument.body?.innerText"
    until(lambda: " old?" in (in_lab(browser, trace) or ""), "the viewer shows this step")
    assert "`" not in in_lab(browser, trace)


@pytest.mark.parametrize("screen", [PHONE, LAPTOP], ids=["phone", "laptop"])
def test_the_full_trace_opens_on_the_screen_and_leaves_the_history_alone(browser, course, screen):
    browser.call("Emulation.setDeviceMetricsOverride", **screen)
    open_lesson(browser, course, CONSISTENCY, "Try it:")
    await_rest(browser)
    browser.call("Page.resetNavigationHistory")
    for block in ("end", "center", "start"):
        in_lab(browser, f"$('show-trace').scrollIntoView({{ block: '{block}' }}), $('show-trace').click()")
        until(lambda: in_lab(browser, "$('viewer').contentDocument.getElementById('how')?.innerText"), "it has loaded")
        assert is_on_screen(browser, "trace")
        in_lab(browser, "$('close-trace').click()")
        assert is_on_screen(browser, "show-trace")
    assert len(browser.call("Page.getNavigationHistory")["entries"]) == 1


def test_no_page_and_no_table_scrolls_sideways_on_a_laptop(browser, course):
    browser.open(course.url + "docs/README.md", ["Manual"])
    pages = [page for page in course.manual.files if page.endswith(".md")]
    # All pages have the same style, so only their text is replaced. That is much faster than to open each.
    too_wide = browser.evaluate(f"""(async () => {{
      const found = [];
      for (const page of {json.dumps(pages)}) {{
        const loaded = new DOMParser().parseFromString(await (await fetch(page)).text(), "text/html");
        loaded.querySelectorAll(".lab").forEach(lab => lab.remove());
        document.querySelector("main").replaceWith(loaded.querySelector("main"));
        for (const box of document.querySelectorAll("html, .scroll"))
          if (box.scrollWidth > box.clientWidth) found.push([page, box.scrollWidth, box.innerText.slice(0, 40)]);
      }}
      return found;
    }})()""")
    assert len(pages) > 100 and too_wide == []
