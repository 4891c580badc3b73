"""`ostraka lab raft`, as the lesson uses it."""

import ast
import re
import shlex
import shutil
import subprocess
import sys
import time
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.labs.raft.process import RaftProcess
from tests.labs.raft.variants import FIRST_VOTE, MUTANTS, ROOT, SOLUTION, changed

PAGE = (ROOT / "docs/start/write_raft.md").read_text()
SKELETON = ROOT / "src/ostraka/labs/raft/skeleton.py"


class ThisProcess:
    """Takes the place of a `RaftProcess` and of its `Parent`, which saves a start. test_process.py has real ones."""

    def __init__(self, said, printed, read_line):
        self.say = said

    def run(self, job):
        return job(self)

    def orderly_stop(self):
        return nullcontext(time.sleep)

    def close(self):
        pass


@pytest.fixture
def lab(tmp_path, monkeypatch, capsys):
    """Run the command in an empty folder. Returns its exit code and its output."""
    monkeypatch.setattr("ostraka.labs.raft.grader.report.RaftProcess", ThisProcess)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "120")
    monkeypatch.setattr(sys, "path", sys.path[:])

    def run(*arguments):
        code = main(["lab", "raft", *arguments])
        return code, "".join(capsys.readouterr())

    return run


@pytest.fixture
def grade(lab):
    def run(changes, *arguments):
        Path("my_raft.py").write_text(changed(changes))
        return lab("--grade", "my_raft.py", *arguments)

    return run


def test_the_new_skeleton_is_silent_and_is_told_where_to_begin(lab):
    code, output = lab("--new", "my raft.py")
    assert code == 0 and "write_raft.md in Ostraka's source" in output
    code, output = lab(*shlex.split(output.splitlines()[-1])[3:])
    assert code == 1
    assert "no member has sent a message" in output and "on_election_timeout" in output


@pytest.mark.slow
def test_the_grader_needs_no_pytest():
    """It uses `ostraka.testing`, but an installation has no pytest."""
    program = "import sys; sys.modules['pytest'] = None; from ostraka.cli.__main__ import main; main(sys.argv[1:])"
    command = [sys.executable, "-c", program, "lab", "raft", "--grade", SKELETON]
    assert "no member has sent" in subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_a_new_skeleton_replaces_no_file(lab):
    Path("my_raft.py").write_text("mine")
    code, output = lab("--new", "my_raft.py")
    assert (code, Path("my_raft.py").read_text()) == (1, "mine")
    assert "exists" in output


def test_a_missing_file_is_not_created(lab):
    code, output = lab("--grade", "typo.py")
    assert code == 1 and "--new typo.py" in output and not Path("typo.py").exists()


@pytest.mark.parametrize("arguments", [["election", "--new", "a.py"], ["raft", "--view"], ["raft", "--break", "a"]])
def test_options_of_another_lab_are_refused(arguments, capsys):
    with pytest.raises(SystemExit):
        main(["lab", *arguments])
    assert "ostraka lab raft" in capsys.readouterr().err


@pytest.mark.parametrize("file", [SKELETON, SOLUTION], ids=["skeleton", "solution"])
def test_only_public_names_are_imported(file):
    imports = [each for each in ast.parse(file.read_text()).body if isinstance(each, ast.ImportFrom)]
    [own] = [each for each in imports if each.module.startswith("ostraka")]
    assert {each.name for each in own.names} <= set(import_module(own.module).__all__)


@pytest.mark.medium
def test_the_lesson_shows_the_real_report(grade):
    [report] = re.findall(r"\$ ostraka lab raft --grade my_raft.py\n(Stage 1.*?)```", PAGE, re.DOTALL)
    code, output = grade(MUTANTS["votes for any log"].changes)
    assert (code, output.split()) == (1, report.split())


@pytest.mark.parametrize(
    "code",
    [
        "print('mark')",
        "print('mark', file=__import__('sys').stderr)",
        "import logging; log = logging.Logger('raft'); log.addHandler(HANDLER); log.error('mark')",
        "breakpoint()",
        "import pdb; pdb.set_trace()",
    ],
)
def test_only_the_failed_run_prints_and_stops(grade, monkeypatch, code):
    """The runs before it have many elections, too. In this one, two members become candidates."""
    monkeypatch.setattr("sys.breakpointhook", lambda: print("mark"))
    monkeypatch.setattr("pdb.set_trace", lambda: __import__("pdb").Pdb.set_trace(None))
    monkeypatch.setattr("pdb.Pdb.set_trace", lambda debugger: print("mark"))
    handler = {"MAX_ENTRIES = 16": "MAX_ENTRIES = 16; HANDLER = __import__('logging').StreamHandler()"}
    _, output = grade(MUTANTS["votes twice"].changes | handler | {FIRST_VOTE: f"{FIRST_VOTE}; {code}"})
    before, replay = output.split("Replaying the failed run")
    assert (before.count("mark"), replay.count("mark")) == (0, 2)


def test_a_replay_that_takes_another_course_is_pointed_out(grade):
    fails_once = {
        "MAX_ENTRIES = 16": "MAX_ENTRIES = 16; ONCE = [0]",
        FIRST_VOTE: f"{FIRST_VOTE}; ONCE and 1 / ONCE.pop()",
    }
    code, output = grade(fails_once)
    assert code == 1 and "The replay has not failed" in output and "ZeroDivisionError" in output


def test_a_helper_module_beside_the_file_is_found(lab):
    Path("mine").mkdir()
    Path("mine/raft_helper.py").write_text("def fail():\n    raise KeyError('from the helper')\n")
    Path("mine/my_raft.py").write_text(changed({FIRST_VOTE: "import raft_helper; raft_helper.fail()"}))
    _, output = lab("--grade", "mine/my_raft.py")
    assert "from the helper" in output and "raft_helper.py:2, in fail" in output


@pytest.mark.parametrize(
    ("code", "explanation", "names_the_line"),
    [
        ("self.log[7]", "raises IndexError", True),
        ("exit()", "raises SystemExit", True),
        ("self.send(self.id, RequestVote(1, 0, 0))", "one of self.peers", True),
        ("self.send(self.peers[0], RequestVote(1, None, 0))", "declared types", True),
        ("self.send(self.peers[0], {'term': 1})", "make_engine", True),
        ("self.answer_read(3)", "an argument of on_read", True),
        ("self.role = 'Candidate'", "self.role is 'Candidate'", False),
        ("self.voted_for = True", "self.voted_for is True", False),
        ("self.log.append((1, None))", "self.log[1] is (1, None)", False),
        ("self.log.append(Entry(1, b'no-op')); self.commit_index = 1", "None for a no-op", False),
        ("self.log = []", "Entry(0) at index 0", False),
    ],
)
def test_wrong_code_in_a_handler_is_explained(grade, code, explanation, names_the_line):
    exit_code, output = grade({FIRST_VOTE: f"{FIRST_VOTE}\n        {code}"})
    assert exit_code == 1 and explanation in " ".join(output.split())
    assert "contextlib" not in output
    assert bool(re.search(rf"my_raft.py:\d+, in on_election_timeout\n *{re.escape(code)}", output)) == names_the_line


@pytest.mark.parametrize("save", ["self.save()", "pass"])
def test_an_invalid_attribute_is_shown_with_the_message_before_it(grade, save):
    _, output = grade({"self.log[index:] = [entry]": "self.log[index - 1 :] = [entry]", "self.save()": save})
    assert re.search(r"gets AppendEntries: .*Entry\(1, None\).*belongs at prev_log_index", " ".join(output.split()))


@pytest.mark.parametrize(
    ("changes", "explanation"),
    [
        ({"class Raft(RaftMember):": "class Raft(RaftMember)"}, "SyntaxError"),
        ({"ENGINE =": "engine ="}, "ENGINE = make_engine"),
        ({"def on_start": "def __init__"}, "create its attributes in on_start"),
        ({"def last_index": "def role"}, "AttributeError"),
    ],
)
def test_a_file_that_does_not_load_is_explained(grade, changes, explanation):
    code, output = grade(changes)
    assert code == 1 and explanation in " ".join(output.split())


@pytest.mark.slow
def test_the_simulator_runs_the_solution_as_the_lesson_says():
    """Left to itself, this seed draws a cluster of one member, which the lesson does not ask for."""
    [command] = re.findall(r"(?m)^ostraka (simulate .*) --seeds", PAGE)
    assert main([*command.replace("my_raft", SOLUTION.stem).split(), "--seed", "5"]) == 0


@pytest.mark.slow
@pytest.mark.real("the command's own processes")
def test_the_solution_passes_all_stages_with_etcdctl(grade, monkeypatch):
    monkeypatch.setattr("ostraka.labs.raft.grader.report.RaftProcess", RaftProcess)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    assert shutil.which("etcdctl")
    code, output = grade({})
    assert code == 0, output
    assert output.count(": passed") == 6 and "not installed" not in output


@pytest.fixture
def only_last_stage(monkeypatch, tmp_path):
    """Skip the simulated stages, on a machine without etcdctl."""
    monkeypatch.setattr("ostraka.labs.raft.grader.report.STAGES", ())
    monkeypatch.setattr(shutil, "which", lambda name: None)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))


@pytest.mark.slow
@pytest.mark.real("the command's own processes")
def test_the_last_stage_works_without_etcdctl_and_leaves_no_files(lab, only_last_stage, tmp_path):
    """The servers also find a helper module, skip a breakpoint, and keep the standard library's `random`."""
    changes = {"MAX_ENTRIES = 16": "from raft_limits import *", FIRST_VOTE: f"{FIRST_VOTE}; breakpoint()"}
    Path("mine").mkdir()
    Path("mine/my_raft.py").write_text(changed(changes))
    Path("mine/raft_limits.py").write_text("MAX_ENTRIES = 16")
    Path("mine/random.py").write_text("raise ImportError")
    code, output = lab("--grade", "mine/my_raft.py")
    assert code == 0 and "etcdctl is not installed" in output, output
    assert not list(tmp_path.glob("ostraka-raft-*"))


@pytest.mark.slow
@pytest.mark.real("the command's own processes")
def test_the_last_stage_shows_the_exception_of_a_server(grade, only_last_stage):
    code, output = grade({"self.append(command)": "assert b'value-' not in command, 'oops'; self.append(command)"})
    assert code == 1 and "AssertionError: oops" in output and "in on_command" in output, output
