"""The reader's Raft on the labs' page, in a real browser. `make test-wheels` runs this on installed wheels."""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple
from urllib.request import urlopen

import pytest

from ostraka.cli.__main__ import main
from ostraka.harness.cluster import SERVE
from ostraka.labs.raft.picture import MAX_MESSAGES
from tests.labs.raft.variants import MUTANTS, UNFINISHED, changed

pytestmark = [pytest.mark.medium, pytest.mark.real("a browser, and the command's own process")]

LAB = (*SERVE[:-1], "lab", "raft")
ROLES = """Object.fromEntries([...$('stage').querySelectorAll('.member')]
  .map(member => [member.querySelector('.name').textContent, member.classList[1]]))"""
ONLY_ELECTS = {"self.append(None)": "pass", "self.append(command)": "pass"}
MARKUP = "</script><img src=x>"


class View(NamedTuple):
    file: Path
    url: str
    skeleton: str


@pytest.fixture(scope="module")
def view(tmp_path_factory):
    """One server for all tests, since each load of the page reads the file again."""
    file = tmp_path_factory.mktemp("view") / "my_raft.py"
    assert main(["lab", "raft", "--new", str(file)]) == 0
    with subprocess.Popen([*LAB, file.name, "--view"], cwd=file.parent, stdout=subprocess.PIPE, text=True) as server:
        try:
            yield View(file, server.stdout.readline().split()[1], file.read_text())
        finally:
            server.terminate()


@pytest.fixture
def show(browser, view):
    def show(source, awaited="Replay"):
        view.file.write_text(source)
        return browser.open(view.url, ["Your Raft: my_raft.py", awaited])

    return show


def text_of(browser, part):
    return browser.evaluate(f"$('{part}').innerText")


def go_to(browser, step):
    browser.evaluate(f"showStep({step - 1})")
    return text_of(browser, "lesson")


def press(browser, action):
    """Press an action's button, and go to the end of the new step. Returns the roles."""
    browser.evaluate(
        f"""document.querySelector('#actions [aria-label="{action}"]').click();
        new Promise(function poll(done) {{ request ? setTimeout(poll, 5, done) : done(pauseAt(1)); }})"""
    )
    assert f"Your action: {action}." in text_of(browser, "lesson"), text_of(browser, "status")
    return browser.evaluate(ROLES)


def leaders(roles):
    return [name for name, role in roles.items() if role == "leader"]


def test_the_skeleton_shows_its_timers_and_where_to_begin(browser, view, show):
    assert show(view.skeleton).count("election timer") >= 3
    assert "sends no message" in go_to(browser, 2)
    assert "timed out" in browser.evaluate("$('stage').textContent")
    assert "In on_election_timeout" in go_to(browser, 3)
    assert press(browser, "crash n1") == {"n1": "down", "n2": "follower", "n3": "follower"}
    assert press(browser, "restart n1")["n1"] == "follower"


def test_a_raft_that_only_elects_shows_whole_messages_and_replaces_its_leader(browser, show):
    show(changed(ONLY_ELECTS))
    go_to(browser, 2)
    assert "RequestVote\tterm=1, last_log_index=0, last_log_term=0\tin flight" in text_of(browser, "messages")
    assert "not committed: that is stage 2" in go_to(browser, 4)
    [old] = leaders(browser.evaluate(ROLES))
    [new] = leaders(press(browser, f"crash {old}"))
    assert new != old and "1 → 2" in text_of(browser, "panel")


def test_messages_are_legible_on_a_phone(browser, show):
    show(changed(ONLY_ELECTS))
    go_to(browser, 2)
    browser.call("Emulation.setDeviceMetricsOverride", width=390, height=800, deviceScaleFactor=1, mobile=False)
    try:
        assert browser.evaluate("document.querySelector('#messages .fields').offsetWidth") > 250
        assert browser.evaluate("document.documentElement.scrollWidth") <= 390
    finally:
        browser.call("Emulation.clearDeviceMetricsOverride")


def test_the_solution_commits_only_with_a_majority(browser, show):
    show(changed({}))
    assert "The client has its answer" in go_to(browser, 4)
    assert text_of(browser, "panel").count("term 1") >= 6 and "epoch" not in browser.evaluate("document.body.innerText")
    [old] = leaders(browser.evaluate(ROLES))
    assert len(leaders(press(browser, f"disconnect {old}"))) == 2
    press(browser, f"write at {old}")
    stored = "document.querySelectorAll('.log .entry:not(.committed)').length"
    assert browser.evaluate(stored) == 1 and "lost" in text_of(browser, "messages")
    assert old not in leaders(press(browser, "heal"))
    assert browser.evaluate(stored) == 0 and browser.evaluate("$('failure').hidden")


def test_a_raft_that_does_not_save_yet_can_commit(browser, show):
    show(changed(UNFINISHED[4]))
    assert "The client has its answer" in go_to(browser, 4)


def test_an_exception_is_the_headline_with_its_line_and_stays_text(browser, show):
    line = f"raise ValueError('{MARKUP}')"
    source = changed({"self.votes.add(sender)": line})
    number = source[: source.index(line)].count("\n") + 1
    show(source)
    headline, *lines = text_of(browser, "failure").splitlines()
    assert headline.endswith(f"raises ValueError: {MARKUP}")
    assert [text.strip() for text in lines[-2:]] == [f"my_raft.py:{number}, in on_request_vote_reply", line]
    assert "vote_granted=True\tarrived" in text_of(browser, "messages")
    assert browser.evaluate("document.images.length") == 0


def test_an_exception_whose_text_is_no_unicode_is_shown_with_escapes(browser, show):
    show(changed({"self.votes.add(sender)": "raise ValueError(chr(0xDC80))"}))
    assert text_of(browser, "failure").splitlines()[0].endswith(r"raises ValueError: \udc80")


def test_an_exception_after_an_action_is_shown_until_the_reader_goes_back(browser, show):
    show(changed({"self.read_round += 1": "self.read_round += None"}))
    go_to(browser, 4)
    press(browser, "read at n1")
    assert "in on_read" in text_of(browser, "failure")
    browser.evaluate("$('actions').querySelector('button').click()")
    assert browser.evaluate("$('failure').hidden")


def test_a_file_that_does_not_load_is_shown_and_its_helper_is_read_again(browser, view, show):
    helper = view.file.with_name("my_helper.py")
    for name in ("first", "the second"):
        helper.write_text(f"NAME = '{name}'")
        show("import my_helper\nraise KeyError(my_helper.NAME)", awaited=f"KeyError: '{name}'")
        assert "my_raft.py:2" in text_of(browser, "failure")


def test_an_error_quotes_the_code_that_runs_and_an_outdated_tab_is_told_so(browser, view, show):
    helper = view.file.with_name("my_reads.py")
    helper.write_text("def count():\n    raise KeyError('as loaded')\n")
    source = changed(
        {"MAX_ENTRIES = 16": "MAX_ENTRIES = 16; import my_reads", "self.read_round += 1": "my_reads.count()"}
    )
    show(source)
    for file in (view.file, helper):
        file.write_text("# An edit.\n" * 3 + file.read_text())
    go_to(browser, 4)
    press(browser, "read at n1")
    assert re.search(r"on_read\s+my_reads.count\(\)\s.*py:2, in count\s+raise KeyError", text_of(browser, "failure"))

    view.file.write_text(source)  # Only the helper differs.
    with urlopen(view.url) as second_tab:
        second_tab.read()
    go_to(browser, 3)
    browser.evaluate("act('crash n1')")
    assert "an earlier version of your file" in text_of(browser, "status")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "headline", "shown"),
    [
        ("votes twice", "have both become the leader of term", "vote_granted=True"),
        ("counts a duplicated vote", "can have voted for it", "(duplicate)"),
        ("replies for ever", "messages", "leaves out the first"),
    ],
)
def test_the_page_of_a_failed_run_opens_at_the_failure(browser, tmp_path, mutant, headline, shown):
    file, page = tmp_path / "my_raft.py", tmp_path / "run.html"
    file.write_text(changed(MUTANTS[mutant].changes))
    assert main(["lab", "raft", "--grade", str(file), "--html", str(page)]) == 1
    text = browser.open(page.as_uri(), ["the run has failed at this moment", shown])
    assert headline in text_of(browser, "failure").splitlines()[0]
    assert leaders(browser.evaluate(ROLES)) and "epoch" not in text
    assert browser.evaluate("shownClip.flights.length") < 2 * MAX_MESSAGES
    drawn = browser.evaluate(
        "steps.map((_, k) => (showStep(k), [0, .5, 1].map(part => (pauseAt(part), $('picture').innerHTML)))).join()"
    )
    assert "follower" in drawn and "NaN" not in drawn and "undefined" not in drawn
