"""The examples in the README and in the documentation of the client run with Ostraka and with etcd.

So do those of each release, if git's history is there.
"""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from ostraka.cli.__main__ import main
from tests.client.guide_pages import PAGES
from tests.conftest import CONSENSUS
from tests.releases import BLOCK, HAS_HISTORY, RELEASES, ROOT, read

ADDRESS = re.compile(r"127\.0\.0\.1:\d+")

pytestmark = pytest.mark.process


def examples():
    """Each different program once, with its name."""
    found = {}
    for version in ("present", *reversed(RELEASES if HAS_HISTORY else ())):
        for path in (*PAGES, "examples/bank.py"):
            text = (ROOT / path).read_text() if version == "present" else read(version, path)
            for number, program in enumerate(BLOCK.findall(text) if path in PAGES else [text], 1):
                if program and "ostraka.Node" not in program:  # tests/embed/example_runs.py runs that one.
                    found.setdefault(program, f"{version}-{path}-{number}")
    return [pytest.param(program, id=name) for program, name in found.items()]


@pytest.mark.parametrize("example", examples())
def test_an_example_runs(example: str, endpoint: str, is_etcd: bool) -> None:
    assert "127.0.0.1:" in example, "the example uses a server"
    if "keyspace=" in example and CONSENSUS == "pbft" and not is_etcd:
        pytest.skip("PBFT clusters have no sharded keyspaces")
    program = ADDRESS.sub(endpoint, example)
    if "keyspace=" in example and not is_etcd:
        main(["keyspace", "create", "bank", "--sharded", "--split", "b", "--endpoints", endpoint])  # Or it exists.
        assert main(["del", "--prefix", "", "--keyspace", "bank", "--endpoints", endpoint]) == 0
    command = [sys.executable, "-W", "error", "-c", program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    if is_etcd and any(each in example for each in (".session(", ".transaction", ".collection(", "keyspace=")):
        assert "NotSupported" in done.stderr, done.stderr
        return
    assert done.returncode == 0 and not done.stderr, done.stderr
    assert "did not happen" not in done.stdout and "may have happened" not in done.stdout, done.stdout
