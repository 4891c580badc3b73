"""Runs the tutorial in one shell, with other ports.

Each command must succeed, unless its comment is `fails: TEXT`. That comment and `prints: TEXT` quote the output.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.conftest import CONSENSUS
from tests.process.security.secured import port_pair

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(CONSENSUS != "raft", reason="the pages show the default engine"),
]
ROOT = Path(__file__).parents[2]
EXPECTATION = re.compile(r"^(.*)  # (prints|fails): (.*)$", re.MULTILINE)


def blocks(page):
    found = re.findall(r"^```sh\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    assert found, f"{page} has no commands"
    return found


def checked(match):
    command, kind, text = match.groups()
    run = f"code=0; output=$({command} 2>&1) || code=$?"
    return f'{run}; test $code = {int(kind == "fails")}; grep -F {shlex.quote(text)} <<< "$output"'


def with_free_ports(script):
    members = [f"localhost:{port_pair()}" for _ in range(3)]
    changes = {
        "localhost localhost localhost": " ".join(members),
        "localhost:2379": members[0],
        "init localhost --dir": f"init {members[0]} --dir",
        "8000": str(port_pair()),
    }
    assert all(text in script for text in changes)
    return re.sub("|".join(changes), lambda match: changes[match[0]], script)


@pytest.mark.timeout(500)
def test_the_commands_of_the_tutorial_work(tmp_path, ostraka_environment):
    script = EXPECTATION.sub(checked, with_free_ports("".join(blocks("docs/start/tutorial.md"))))
    shutil.copy(ROOT / "examples/shop/app.py", tmp_path)
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "no_proxy": "*"}
    environment["OSTRAKA_ENDPOINTS"] = str(tmp_path / "default.ostraka")  # The README's example has exported it.
    with subprocess.Popen(["bash", "-exc", script], cwd=tmp_path, env=environment, start_new_session=True) as shell:
        try:
            assert shell.wait() == 0, f"the logs are in {tmp_path}"
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert "PermissionDenied" not in (tmp_path / "shop.log").read_text()
