"""The process of the reader's code: its limit of real time, the line that it names, and its end."""

import io
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

import psutil
import pytest

from ostraka.cli.__main__ import main
from ostraka.harness.cluster import SERVE
from ostraka.labs.raft import process
from ostraka.labs.raft.grader.rules import Mistake
from ostraka.labs.raft.process import RaftProcess
from ostraka.labs.raft.server import Viewer
from tests.labs.raft.variants import FIRST_VOTE, MUTANTS, changed
from tests.process.recorder import until

pytestmark = [pytest.mark.slow, pytest.mark.real("processes, and real time")]

TIMEOUT = 2.0
STUCK = "is in an endless loop, or waits"
BARE_EXCEPT = "while True:\n    try: next(x for x in iter(int, 1) if x)\n    except: pass"
FAULTS = [  # The code, a part of its explanation, and the number of its line.
    (BARE_EXCEPT, STUCK, 2),
    ("import queue\nqueue.Queue().get()", STUCK, 2),
    ("import re\nre.match('(a+)+b', 'a' * 99)", STUCK, 2),
    ("import itertools\nsum(itertools.count())", STUCK, 2),
    ("import time\ntime.sleep(0.01)", "must not wait", 2),
    ("input()", "there is no input", 1),
    ("import os\nos._exit(0)", "has ended, with code 0", 2),
    ("import os, resource\nresource.setrlimit(resource.RLIMIT_CORE, (0, 0))\nos.abort()", "has ended", 3),
    ("import os, signal\nos.fork()\nsignal.pause()", STUCK, 3),
]


@pytest.fixture(autouse=True)
def short_limit(monkeypatch):
    monkeypatch.setattr(process, "CALL_TIMEOUT", TIMEOUT)


@pytest.fixture
def file(tmp_path, monkeypatch):
    folder = tmp_path / "Łódź é"
    folder.mkdir()
    monkeypatch.chdir(folder)
    return folder / "my_raft.py"


def running_in(folder):
    """The processes that work in this folder, without this one."""
    others = []
    for other in psutil.process_iter():
        with suppress(psutil.Error):
            others += [other] if other.cwd() == str(folder) and other != psutil.Process() else []
    return others


class Script(str):
    """Its pickle is a job that runs this text, so the process needs no module of the tests."""

    def __reduce__(self):
        return eval, (f"lambda parent: exec({str(self)!r}, {{}})", {})


def run(file, code):
    """Run code as this file, without the grader's long imports. Returns the error's text, or ""."""
    script = f"""
from ostraka.labs.raft.grader.guard import guarded
from ostraka.labs.raft.grader.rules import Mistake
try:
    with guarded("It"):
        exec(compile({code!r}, {str(file)!r}, "exec"), {{}})
except Mistake as mistake:
    raise ValueError(mistake.what)
"""
    with closing(RaftProcess(print, print)) as child:
        try:
            child.run(Script(script))
        except (Mistake, ValueError) as error:
            return str(error)
    return ""


def test_code_that_does_not_return_is_ended_and_its_line_is_named(file):
    with ThreadPoolExecutor(3) as pool:
        errors = list(pool.map(partial(run, file), [code for code, *_ in FAULTS]))
    for error, (code, explanation, line) in zip(errors, FAULTS, strict=True):
        assert explanation in error and f"{file}:{line}, in <module>" in error, code
    until(lambda: not running_in(file.parent), "no process is left")


def test_the_limit_is_for_one_call_and_not_for_a_slow_run(file):
    """The file's name is only that of the function, so each of its calls is one of the reader's code."""
    handler = f"import threading\ndef handler(): threading.Event().wait({TIMEOUT / 8})"
    script = f"exec(compile({handler!r}, {str(file)!r}, 'exec'))\nfor _ in range(16): handler()"
    with closing(RaftProcess(print, print)) as child:
        child.run(Script(script))


def test_the_command_names_the_stage_the_line_and_the_output_of_an_endless_loop(file, capsys):
    loop = "print('mark')\n        " + BARE_EXCEPT.replace("\n", "\n        ")
    file.write_text(changed({FIRST_VOTE: loop}))
    assert main(["lab", "raft", "--grade", file.name]) == 1
    output = capsys.readouterr().out
    assert re.match(r"Stage 1, [\w ]+: FAILED\nmark\n\nYour code is in an endless loop", output), output
    assert re.search(r"my_raft.py:\d+, in on_election_timeout\n +try: next", output)
    assert not running_in(file.parent)


def test_time_in_the_debugger_does_not_count(file, capsys, monkeypatch):
    file.write_text(changed(MUTANTS["votes twice"].changes | {FIRST_VOTE: f"{FIRST_VOTE}; breakpoint()"}))
    thinks = f"__import__('threading').Event().wait({TIMEOUT * 1.5})"
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{thinks}\np 'term', self.current_term\ncontinue\ncontinue\n"))
    assert main(["lab", "raft", "--grade", file.name]) == 1
    output = capsys.readouterr().out
    assert "(Pdb) ('term', 1)" in output and "have both become the leader" in output, output


def test_the_viewer_continues_after_an_action_that_does_not_return(file):
    file.write_text(changed({"self.read_round += 1": "while True: pass"}))
    with closing(Viewer(file)) as viewer:
        query = {"step": "4", "version": re.search(rb'"version":"(\w+)"', viewer.page()[0])[1].decode()}
        with pytest.raises(ValueError, match=r"in on_read\s+while True: pass"):
            viewer.act({**query, "actions": "read at n1"})
        assert b"Your action: crash n1" in viewer.act({**query, "actions": "crash n1"})[0]
    assert not running_in(file.parent)


LOOP_IN_C = """import itertools, ostraka.labs.raft.worker as worker
worker.MAX_UNWATCHED_CPU = 0.5
worker._renew_timers()
print('begun\\n', end=''); sum(itertools.count())"""


@pytest.mark.parametrize("source", [f"print('begun')\n{BARE_EXCEPT}", LOOP_IN_C], ids=["in Python", "in C"])
def test_a_killed_command_leaves_no_process(file, source):
    file.write_text(source)
    with subprocess.Popen([*SERVE[:-1], "lab", "raft", "--grade", file.name], stdout=subprocess.PIPE) as command:
        assert command.stdout.readline() == b"begun\n"
        command.kill()
    until(lambda: not running_in(file.parent), "no process is left")
