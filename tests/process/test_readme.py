"""The README's blocks in their order, in one shell, with real processes. The three machines of embedding.md follow.

Then the first member restarts, and later loses its disk.
Each machine has its own loopback address, so a member that records `localhost` can't be reached.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import textwrap
from contextlib import suppress
from pathlib import Path

import pytest

from ostraka.cli.options import DEFAULT_TIMEOUT
from ostraka.harness.cluster import free_ports
from tests.conftest import CONSENSUS
from tests.embed.readme_service import GROWTH, README, ROOT, SERVICE

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(CONSENSUS != "raft", reason="the page shows the default engine"),
    pytest.mark.skipif(sys.platform != "linux" or not shutil.which("curl"), reason="it needs 127.0.0.0/8, and curl"),
]

INSTALLATION = ("make ", "pip ", ". .venv/bin/activate")  # tests/deploy/test_install.py

TOPICS = re.findall(r"^\|.*\| `(ostraka .*?)` \|", README, re.MULTILINE)

READER = """
soon() { for _ in $(seq 120); do "$@" && return; sleep 1; done; return 1; }
service() { curl -s --noproxy '*' "http://$UVICORN_HOST:8000/$1" "${@:2}"; }
book() { service bookings -o /dev/null -w '%{http_code}' -H 'Content-Type: application/json' -d "$1"; }
sell() { test "$(book '{"seat": '$1', "guest": "ann"}') $(book '{"seat": '$1', "guest": "bob"}')" = "200 409"; }
is_ready() { grep -q "ready to serve" $1.log; }
all_vote() { test "$(ostraka members | grep -c False)" = 3; }
"""
"""The reader's own actions between the blocks."""


def blocks(page):
    """The shell blocks of a page, without the installation."""
    text = re.sub(r"```.*?```", "", page, flags=re.DOTALL)
    found = [textwrap.dedent(block).splitlines() for block in re.findall(r"(?:^    .*\n)+", text, re.MULTILINE)]
    kept = ["\n".join(line for line in block if not line.startswith(INSTALLATION)) for block in found]
    return [block for block in kept if block]


def script(network, directory):
    first_key, stop, service = blocks(README)
    member, restart = blocks(GROWTH)
    text = f"""{READER}
        {first_key}
        {stop}

        {service} & uvicorn=$!
        soon service docs -o /dev/null
        sell 1

        data=$OSTRAKA_ENDPOINTS
        start() {{ NAME=$1 IP=192.0.2.$2 DIR=$3; (exec {member}) 2> $1.log & }}
        start default 1 $data; first=$!
        start b 2 $PWD/machine-b
        start c 3 $PWD/machine-c
        soon is_ready b; soon is_ready c; soon all_vote
        sell 2

        kill $uvicorn; wait $uvicorn || true
        {restart} &
        soon service docs -o /dev/null
        sell 3

        kill $first; wait $first
        mv default.log grown.log
        start default 1 $data; first=$!
        soon is_ready default
        grep -E "data in $data(, stored in SQLite)?$" default.log

        kill -9 $first; wait $first || true
        rm -r "$data" default.log
        soon ostraka put another key
        sell 4
        start default 1 $data
        soon is_ready default; soon all_vote
        soon ostraka export bookings/@row/ --endpoints 192.0.2.1:2379 > rows.jsonl
        service 'bookings?guest=ann' > bookings.json
    """
    return text.replace("192.0.2.", network).replace("default.ostraka", directory)


def run_shell(text, folder, **variables):
    """Run a script that must succeed. Returns its output."""
    clients, peers = (f"127.0.0.1:{port}" for port in free_ports(2))
    variables |= {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
        # In place of the first server's ports on localhost, which may be in use.
        "OSTRAKA_ENDPOINTS": clients,
        "OSTRAKA_DEFAULT_LISTEN_CLIENT_URLS": f"http://{clients}",
        "OSTRAKA_DEFAULT_ADVERTISE_CLIENT_URLS": f"http://{clients}",
        "OSTRAKA_DEFAULT_LISTEN_PEER_URLS": f"http://{peers}",
    }
    command = "bash", "-exc", text
    with (
        (folder / "shell.log").open("w") as log,
        subprocess.Popen(command, cwd=folder, env=variables, stdout=log, stderr=log, process_group=0) as shell,
    ):
        try:
            code = shell.wait()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    printed = (folder / "shell.log").read_text()
    assert code == 0, printed
    return printed


@pytest.mark.timeout(300)
@pytest.mark.parametrize("command", TOPICS)
def test_the_command_of_a_topic_runs(command, tmp_path):
    assert len(TOPICS) == 5
    assert re.search(r"Look at|acknowledged writes is lost", " ".join(run_shell(command, tmp_path).split()))


def test_the_first_put_waits_for_a_server_that_starts_slowly(tmp_path):
    first_key, stop, _ = blocks(README)
    slowly = re.sub("(ostraka serve .*)&", rf"(sleep {DEFAULT_TIMEOUT + 1}; exec \1) &", first_key)
    assert slowly != first_key
    assert "hello\nworld\n" in run_shell(f"{slowly}\n{stop}", tmp_path)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("directory", ["default.ostraka", "shop"])
def test_the_bookings_of_the_readme_survive_the_loss_of_their_first_disk(directory, tmp_path):
    network = f"127.{1 + os.getpid() // 256 % 250}.{os.getpid() % 256}."  # Tests run in parallel, on the same ports.
    (tmp_path / "app.py").write_text(SERVICE)
    printed = run_shell(script(network, directory), tmp_path, UVICORN_HOST=f"{network}1")
    assert "\nOK\n" in printed and "hello\nworld\n" in printed
    assert f"created a new, empty database in {tmp_path.resolve() / directory}\n" in printed
    assert [each["seat"] for each in json.loads((tmp_path / "bookings.json").read_text())] == [1, 2, 3, 4]
    assert len((tmp_path / "rows.jsonl").read_text().splitlines()) == 4


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_git_ignores_the_databases_of_the_readme(tmp_path):
    files = [f"{name}/file" for name in re.findall(r"\w+\.ostraka", README)]
    shutil.copy(ROOT / ".gitignore", tmp_path)
    ignored = run_shell(f"git init --quiet; git check-ignore {' '.join(files)}", tmp_path).splitlines()
    assert len(files) == 2 and set(files) <= set(ignored)
