"""Runs the shell commands in the manual, with the arguments that the page shows.

`ELSEWHERE` has the commands that are not run here, and the tests of the same features. Most of these tests don't read
the page.
"""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ostraka.cli.__main__ import main
from ostraka.harness.cluster import SERVE, Cluster
from tests.conftest import CONSENSUS
from tests.deploy.manual import OPERATING_PAGES

pytestmark = [pytest.mark.medium, pytest.mark.real("the manual's commands")]


ROOT = Path(__file__).parents[2]
PAGES = sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")])
PROGRAMS = ("ostraka", "curl", "etcdctl", "helm", "kubectl", "make", "openssl", "pip", "python")

ELSEWHERE = {
    **{str(page.relative_to(ROOT)): r"" for page in OPERATING_PAGES.values()},  # tests/deploy/test_operating.py
    "README.md": r"make |pip |ostraka (serve|status)",  # CI, and tests/process/test_serve.py
    "docs/reference/commands.md": r"",  # The texts of --help, whose examples assume the reader's own data.
    "docs/use/buckets.md": r"",  # tests/process/features/test_buckets.py
    "docs/reference/buckets.md": r"",  # The same.
    "docs/use/collections.md": r"ostraka rows ",  # tests/client/manual/test_guide.py
    "docs/use/embedding.md": r"ostraka serve ",  # tests/process/test_readme.py
    "docs/reference/consensus-library.md": r"python consensus_",  # tests/consensus/test_*_example.py
    "docs/reference/gateway.md": r"curl (--cacert|-N) ",  # tests/server/connections/test_gateway.py
    "docs/use/keyspaces.md": r"",  # tests/process/features/test_keyspaces.py
    "docs/reference/keyspaces.md": r"",  # The same.
    "docs/use/languages.md": r"",  # tests/soak/languages.py
    "docs/reference/other-clients.md": r"",  # The same.
    "docs/internals/protocols/pbft.md": r"",  # tests/process/pbft/test_pbft.py
    "docs/internals/where_the_time_goes.md": r"make bench ROWS=regressions",  # `make release-check`
    "docs/start/labs.md": r"ostraka learn",  # It serves until Ctrl-C: tests/labs/test_course.py
    "docs/start/tutorial.md": r"",  # tests/process/test_tutorial.py
    "docs/start/consistency.md": r"ostraka check ",  # tests/labs/test_lessons.py
    "docs/start/distributed_transactions.md": r"ostraka check ",  # The same.
    "docs/start/write_raft.md": r"",  # tests/labs/raft/test_command.py
    "docs/use/simulating.md": r"ostraka simulate ",  # tests/cli/test_simulate.py
    "docs/reference/simulator.md": r"",  # The same.
}
HISTORY = (
    '{"type": "invoke", "process": 0, "f": "write", "value": 1}\n{"type": "ok", "process": 0, "f": "write", "value": 1}'
)


def commands(page: Path) -> list[str]:
    """The shell commands in the code blocks of a page."""
    blocks = re.findall(r"^```sh\n(.*?)^```|^((?:    .*\n)+)", page.read_text(), re.MULTILINE | re.DOTALL)
    lines = "".join(fenced or indented for fenced, indented in blocks).replace("\\\n", " ").splitlines()
    found = [line.strip().removeprefix("$ ") for line in lines]
    return [line for line in found if line.startswith(tuple(f"{each} " for each in PROGRAMS))]


def commands_to_run() -> Iterator[tuple[str, list[str]]]:
    for page in PAGES:
        name = str(page.relative_to(ROOT))
        left_out = ELSEWHERE.get(name)
        if wanted := [each for each in commands(page) if left_out is None or not re.match(left_out, each)]:
            yield name, wanted


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with Cluster(tmp_path_factory.mktemp("one"), 1, command=SERVE, consensus="raft") as cluster:
        cluster.start()
        yield cluster.nodes[0].endpoint


@pytest.mark.slow
@pytest.mark.skipif(CONSENSUS != "raft", reason="the examples show the default engine")
@pytest.mark.parametrize(
    ("page", "lines"), list(commands_to_run()), ids=lambda each: each if isinstance(each, str) else ""
)
def test_the_commands_of_a_page_run(
    page: str, lines: list[str], node: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OSTRAKA_ENDPOINTS", node)
    monkeypatch.chdir(tmp_path)
    for example in (ROOT / "examples").glob("*.py"):
        shutil.copy(example, tmp_path)
    page_text = (ROOT / page).read_text()
    history = re.findall(r'^    (\{"type": .*\})$', page_text, re.MULTILINE) or [HISTORY]
    Path("history.jsonl").write_text("\n".join(history))
    for line in lines:
        line = re.sub(r"--seeds \d+", "--seeds 1", re.sub(r"127\.0\.0\.1:2379", node, line))
        words = shlex.split(line, comments=True)
        if words[0] != "ostraka":
            done = subprocess.run(words, capture_output=True, text=True, check=True)
            assert '"header"' in done.stdout, done.stdout
            continue
        violates = words[1] == "check" and page == "docs/use/simulating.md"  # The page shows how that looks.
        assert main(words[1:]) == int(violates), line


@pytest.mark.skipif(CONSENSUS != "raft", reason="the examples show the default engine")
def test_the_everyday_commands_print_what_their_page_shows(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    examples = re.findall(r"(?m)^\$ ostraka (.*)\n((?:(?![$`]).*\n)*)", (ROOT / "docs/use/keys.md").read_text())
    assert examples
    with Cluster(tmp_path, 1, command=SERVE, consensus="raft") as cluster:
        cluster.start()
        for command, output in examples:
            assert main([*shlex.split(command), "--endpoints", *cluster.endpoints]) == 0
            assert capsys.readouterr().out == output, command
