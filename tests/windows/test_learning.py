"""The labs with their pages, the Raft grader, the simulator, the checkers and the model checker."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ostraka import labs
from ostraka.consensus.raft import RAFT
from ostraka.simulation.tools.small_world import SmallWorld
from tests.labs.raft.variants import FIRST_VOTE, SOLUTION, changed
from tests.windows import samples
from tests.windows.programs import OSTRAKA, URL, fetch, wait_for


@pytest.mark.parametrize("name", labs.NAMES)
def test_a_lab_prints_its_steps_and_writes_its_page(launch, folder, name):
    output = launch(*OSTRAKA, "lab", name, "--html", "lab.html").finish()
    lab = labs.load(name)
    assert lab.title in output and "2 · after" in output
    assert "->" in output and "\\u" not in output, "a character is missing in the code page"
    page = (folder / "lab.html").read_text(encoding="utf-8")
    assert all(exercise.name in page for exercise in lab.exercises)


def test_the_page_of_a_lab_takes_actions(launch):
    lab = launch(*OSTRAKA, "lab", "election", "--view")
    url = lab.expect(URL)
    assert labs.load("election").title in fetch(url)
    assert len(json.loads(fetch(f"{url}act?step=2&actions=crash%20n1"))) == 3
    lab.interrupt()


def test_the_course_shows_a_lesson_and_grades_a_file_from_notepad(launch, folder):
    (folder / "my_raft.py").write_bytes("\ufeff# Łódź\r\nwhile True: pass\r\n".encode())
    without_browser = "import sys, webbrowser; webbrowser.open = id; from ostraka.cli.__main__ import main"
    course = launch("-c", f"{without_browser}; sys.exit(main(['learn']))")
    url = course.expect(URL)
    lesson = fetch(f"{url}docs/start/write_raft.md")
    assert "§5.2" in lesson and 'href="/examples/raft_solution.py"' in lesson
    secret = url + re.search(r'"/(\w+)/grader"', lesson)[1]
    assert "is in an endless loop" in fetch(f"{secret}/raft/")
    progress = f"{secret}/grader/progress?number=" + fetch(f"{secret}/grader/start")
    wait_for(lambda: json.loads(fetch(progress))["passed"] is False, lambda: course.output)
    assert "is in an endless loop" in fetch(progress)
    fetch(f"{secret}/grader/start")
    assert course.children()
    course.interrupt()


def test_the_grader_passes_the_solution(launch, folder):
    (folder / "my raft.py").write_bytes(SOLUTION.read_bytes().replace(b"\n", b"\r\n"))
    assert "has passed all stages" in launch(*OSTRAKA, "lab", "raft", "--grade", "my raft.py").finish()


def test_the_grader_explains_the_skeleton_and_its_page_is_served(launch, folder):
    launch(*OSTRAKA, "lab", "raft", "--new", "mine.py").finish()
    output = launch(*OSTRAKA, "lab", "raft", "--grade", "mine.py", "--html", "run.html").finish(1)
    assert "no member has sent a message" in output and (folder / "run.html").exists()
    view = launch(*OSTRAKA, "lab", "raft", "mine.py", "--view")
    assert "Three members run your code" in fetch(view.expect(URL))
    view.interrupt()


def test_the_grader_ends_an_endless_loop(launch, folder):
    (folder / "mine.py").write_text(changed({FIRST_VOTE: "while self.role != 'leader': pass"}), encoding="utf-8")
    output = launch(*OSTRAKA, "lab", "raft", "--grade", "mine.py").finish(1)
    assert "is in an endless loop" in " ".join(output.split()) and "in on_election_timeout" in output


@pytest.mark.skipif(samples.GIVEN is None, reason="`make test-windows` gives the runs of Linux")
@pytest.mark.parametrize("options", samples.RUNS)
def test_a_seed_gives_the_same_run_as_on_linux(options):
    assert samples.hash_of(options) == json.loads(Path(samples.GIVEN, "runs.json").read_text())[options]


def test_the_simulator_uses_several_processes(launch):
    assert "4 seeds" in launch(*OSTRAKA, "simulate", "--seeds", 4, "--jobs", 2, "--calls", 20).finish()
    launch(*OSTRAKA, "simulate", "--audit", "--calls", 20).finish()


def test_the_simulator_prints_and_serves_a_run(launch, folder):
    output = launch(*OSTRAKA, "simulate", "--calls", 5, "--trace", "-", "--html", "run.html").finish()
    assert "SHA-256" in output and "\\u" not in output and (folder / "run.html").exists()
    view = launch(*OSTRAKA, "simulate", "--calls", 5, "--view")
    assert "ostraka simulate" in fetch(view.expect(URL))
    view.interrupt()


def test_a_reader_may_close_the_pipe():
    command = [sys.executable, *OSTRAKA, "simulate", "--trace", "-"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as simulation:
        simulation.stdout.readline()
        simulation.stdout.close()
        assert simulation.stderr.read() == b""


@pytest.mark.parametrize(("encoding", "read", "code"), [("utf-8-sig", "Łódź", 0), ("utf-8", "東京", 1)])
def test_a_history_is_checked_as_powershell_saves_it(launch, folder, encoding, read, code):
    events = [("invoke", "write", "Łódź"), ("ok", "write", "Łódź"), ("invoke", "read", None), ("ok", "read", read)]
    lines = [
        json.dumps({"process": 0, "type": kind, "f": function, "value": value}, ensure_ascii=False)
        for kind, function, value in events
    ]
    (folder / "history.json").write_bytes("\r\n".join(lines).encode(encoding))
    output = launch(*OSTRAKA, "check", "--model", "register", "history.json", "--html", "check.html").finish(code)
    assert "linearizable" in output and (folder / "check.html").exists()


def test_the_model_checker_visits_all_states():
    explored = SmallWorld(RAFT, requests=1).explore()
    assert explored.complete and explored.violation is None and explored.states > 100
