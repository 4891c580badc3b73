"""`ostraka learn`: its pages and links, its guards, and its labs. `make test-wheels` runs this on installed wheels."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from functools import cache, partial
from html.parser import HTMLParser
from http.client import HTTPConnection
from pathlib import Path
from select import select
from urllib.parse import urlsplit
from urllib.request import urlopen

import psutil
import pytest

import ostraka
from ostraka import labs
from ostraka.harness.cluster import SERVE
from ostraka.labs.course.manual import LESSONS
from ostraka.labs.course.server import CourseServer
from tests.labs.lesson_pages import FRAME, VERDICT, await_lab, serving
from tests.labs.raft.variants import FIRST_VOTE, MUTANTS, SOLUTION, changed
from tests.process.recorder import until

pytestmark = [pytest.mark.medium, pytest.mark.real("sockets, processes and a browser")]

FIRST, *_, LAST = LESSONS


class Page(HTMLParser):
    def __init__(self, html):
        super().__init__()
        self.links, self.frames, self.anchors, self.left_out = [], [], set(), []
        self.feed(html)

    def handle_starttag(self, tag, attributes):
        attributes = dict(attributes)
        self.anchors.add(attributes.get("id"))
        if tag == "iframe":
            self.frames.append(attributes["src"])
        elif "src" in attributes:
            assert attributes["src"].startswith("/"), "it needs the network"
            self.links.append(attributes["src"])
        elif "href" in attributes:
            self.links.append(attributes["href"])
        elif tag == "a":
            self.left_out.append(attributes["title"].split()[0])


@pytest.fixture(scope="module")
def course(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("course") / "my_raft.py") as server:
        yield server


def get(course, path, headers=None):
    with closing(HTTPConnection("127.0.0.1", course.server_port)) as connection:
        connection.request("GET", path, headers=headers or {})
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")


def secret_of(course):
    return Page(get(course, FIRST)[1]).frames[0].split("/")[1]


@pytest.mark.slow
def test_each_link_of_each_page_leads_somewhere(course, monkeypatch):
    monkeypatch.setattr("ostraka.labs.course.manual.find_lexer_class_for_filename", lambda name: None)  # It is slow.

    @cache
    def load(address):
        answer = course.answer(address, {})
        return answer and Page(answer[0].decode() if answer[1] == "text/html" else "")

    pages = [address for address in course.manual.files if address.endswith(".md")]
    broken, left_out = [], set()
    for page in ["/examples/shop", *pages]:
        left_out.update(load(page).left_out)
        for url in map(urlsplit, load(page).links):
            if not url.scheme:
                target = load(url.path or page)
                if target is None or (url.fragment and url.fragment not in target.anchors):
                    broken.append((page, url.geturl()))
    assert len(pages) > 100 and not broken
    assert not [path for path in left_out if "/" in path and not path.startswith("tests/")]
    assert not [path for lesson in LESSONS for path in load(lesson).left_out]


def test_the_lessons_follow_each_other_and_have_all_labs(course):
    texts = [get(course, lesson)[1] for lesson in LESSONS]
    assert get(course, "/")[1] == texts[0]
    assert [re.search(r'Next: <a href="(.*?)"', text)[1] for text in texts[:-1]] == list(LESSONS)[1:]
    assert {frame.split("/")[2] for text in texts for frame in Page(text).frames} == {*labs.NAMES, "raft"}
    assert '/safety/#blind-vote/1"' in texts[0] and not any(">Lab</a>" in text for text in texts)
    assert not course.file.exists(), "only a page that knows the secret may create it"


def test_a_link_to_a_function_leads_to_its_line(course):
    address, anchor = re.search(r'href="([^"]*)#([^"]*)"><code>campaign<', get(course, FIRST)[1]).groups()
    [line] = [line for line in get(course, address)[1].splitlines() if f'id="{anchor}"' in line]
    assert re.sub("<.*?>", "", line).startswith("def campaign(")


@pytest.mark.parametrize(
    "path",
    [
        "/pyproject.toml",
        "/constraints.txt",
        "/docs/../constraints.txt",
        "/docs/%2e%2e/constraints.txt",
        "/docs/..%2fconstraints.txt",
        "/docs/..\\constraints.txt",
        "/src/ostraka/../../tests/conftest.py",
        "/docs/" + Path(__file__).as_posix(),
        "/" + Path(__file__).as_posix(),
        "/docs/README.md%00",
        "/raft/",
        "/act?step=1&actions=wait",
        f"/{'0' * 32}/grader/start",
    ],
)
def test_no_other_file_is_served_and_nothing_runs_without_the_secret(course, path):
    assert get(course, path)[0] == 404 and not course.file.exists()


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "site.example"},
        {"Origin": "http://site.example"},
        {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "image"},
        {"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "iframe"},
    ],
)
def test_another_site_is_refused(course, headers):
    assert course.server_address[0] == "127.0.0.1"
    for path in (FIRST, f"/{secret_of(course)}/grader/start"):
        assert get(course, path, headers)[0] == 403
    assert not course.file.exists()


@pytest.mark.slow
@pytest.mark.skipif(ostraka.is_compiled(), reason="the exercises replace a part of what is compiled")
def test_a_rule_that_one_lab_has_removed_is_not_missing_in_another(course):
    def violated(lab, query):
        return json.loads(get(course, f"/{secret}/{lab}/act?{query}")[1])[-1]["violated"]

    secret = secret_of(course)
    assert violated("consistency", "step=1&actions=break+stale-read,read+at+n2") == "answers to clients"
    assert "Log replication" in get(course, f"/{secret}/replication/")[1] and course._live_run._run is None
    assert violated("replication", "step=1&actions=wait") is None
    assert violated("consistency", "step=1&actions=wait,read+at+n2") is None


def test_a_restart_keeps_the_port_and_a_second_course_gets_another(tmp_path):
    def keeps_port(file):
        with serving(file) as first, CourseServer(file) as second:
            assert get(first, "/")[0] == 200 and second.server_port != first.server_port
        with CourseServer(file) as restarted:
            return restarted.url == first.url

    # A server of another test may have the port of one folder.
    assert any(keeps_port(tmp_path / folder / "my_raft.py") for folder in "abc")


@pytest.mark.slow
def test_a_tab_is_not_shown_the_grading_of_another(tmp_path):
    with serving(tmp_path / "my_raft.py") as course:
        grader = f"/{secret_of(course)}/grader"
        first, second = (get(course, f"{grader}/start")[1] for _ in range(2))
        assert "Another tab" in get(course, f"{grader}/progress?number={first}")[1]
        assert get(course, f"{grader}/progress?number={second}")[0] == 200


def open_last_lesson(browser, url, in_lab):
    """Returns the grader's report, once the lab shows this text."""
    browser.open(url + LAST, ["Write Raft yourself"])
    await_lab(browser, in_lab)
    until(lambda: browser.evaluate(VERDICT), "the grader has ended")
    return browser.evaluate(VERDICT)


@pytest.mark.slow
def test_a_stuck_file_is_named_on_the_page_and_a_deleted_one_is_missed(browser, tmp_path, monkeypatch):
    monkeypatch.setattr("ostraka.labs.raft.process.CALL_TIMEOUT", 2.0)
    line = "__import__('queue').Queue().get()"
    file = tmp_path / "my_raft.py"
    file.write_text(changed({FIRST_VOTE: line}))
    with serving(file) as course:
        url = course.url.rstrip("/")
        report = open_last_lesson(browser, url, line)
        assert "FAILED" in report and f"in on_election_timeout\n        {line}" in report
        file.unlink()
        assert "There is no file" in open_last_lesson(browser, url, "There is no file") and not file.exists()


@pytest.mark.slow
def test_the_verdict_comes_first_and_prints_stand_apart(browser, tmp_path):
    file = tmp_path / "my_raft.py"
    file.write_text(changed(MUTANTS["votes twice"].changes | {FIRST_VOTE: f"{FIRST_VOTE}; print('mark\\n' * 9999)"}))
    with serving(file) as course:
        report = open_last_lesson(browser, course.url.rstrip("/"), "Your Raft")
    assert report.startswith("Stage 1, one leader for each term: FAILED") and "mark" not in report
    assert "have both become the leader" in report
    verdict, prints = (browser.evaluate(f"({name}).getBoundingClientRect().toJSON()") for name in ("grader", "prints"))
    assert verdict["bottom"] <= prints["top"] and 100 < prints["height"] < 300
    assert browser.evaluate("prints.innerText").count("mark") > 1000


@pytest.mark.slow
def test_ctrl_c_again_and_again_leaves_no_server_and_no_file(tmp_path):
    skips_simulations = "if __name__ == 'graded_raft': __import__('sys').modules[{!r}].STAGES = ()\n"
    source = SOLUTION.read_text() + skips_simulations.format("ostraka.labs.raft.grader.report")
    (tmp_path / "my_raft.py").write_text(source)
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    with learning(tmp_path, TMPDIR=str(temporary)) as (server, url):
        with urlopen(url + LAST) as lesson:
            grader = re.search(r'"(/\w+/grader)"', lesson.read().decode())[1]
        urlopen(f"{url}{grader}/start").close()
        until(lambda: list(temporary.glob("*/n3")), "the servers run")
        started = psutil.Process(server.pid).children(recursive=True)
        until(lambda: server.send_signal(signal.SIGINT) or server.poll() is not None, "the course has ended")
    assert len(started) >= 4 and not any(process.is_running() for process in started)
    assert not list(temporary.iterdir())


@pytest.mark.slow
def test_the_server_of_a_compiled_build_ends_with_its_killed_command(tmp_path):
    command = [sys.executable, "-c", "from ostraka.cli import from_source; from_source.run(['learn'])"]
    with learning(tmp_path, command) as (parent, _):
        parent.kill()
        until(lambda: select([parent.stdout], [], [], 0)[0] and not parent.stdout.read(1), "the server has ended")


@contextmanager
def learning(folder, command=(*SERVE[:-1], "learn"), **variables):
    """Yields the process of `ostraka learn`, and its address."""
    variables = {**os.environ, "BROWSER": "true", **variables}
    options = {"cwd": folder, "env": variables, "stdout": subprocess.PIPE, "text": True, "process_group": 0}
    with subprocess.Popen(command, **options) as server:
        try:
            yield server, re.search(r"(http\S+)/", server.stdout.readline())[1]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGINT)


@pytest.fixture
def url(tmp_path):
    with learning(tmp_path) as (server, url):
        yield url
    assert server.returncode == 0


@pytest.mark.slow
def test_a_reader_uses_a_lab_and_writes_raft(browser, url, tmp_path):
    reload = partial(open_last_lesson, browser, url)
    assert "A majority of four" not in browser.open(url, ["Leader election", "Questions"])
    assert "A majority of four" in browser.evaluate(
        "document.querySelector('summary').click(), document.body.innerText"
    )
    assert browser.evaluate("document.images[0].decode().then(() => document.images[0].naturalWidth)")
    await_lab(browser, "Try it:")
    browser.evaluate(f"""{FRAME}.document.querySelector('[aria-label="crash n1"]').click()""")
    await_lab(browser, "Your action: crash n1")

    file = tmp_path / "my_raft.py"
    assert not file.exists()
    report = reload("Three members run your code")
    assert "It is now a new skeleton" in report and "no member has sent a message" in report
    file.write_text("breakpoint()\ninput()")
    assert "my_raft.py:2" in reload("there is no input")
    mine = "\ufeff# Łódź\r\ndef broken(:\r\n".encode()
    file.write_bytes(mine)
    assert "line 2" in reload("SyntaxError") and file.read_bytes() == mine
