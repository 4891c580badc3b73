"""`ostraka dashboard` while a cluster of `ostraka init` has no majority."""

import signal
import subprocess
from contextlib import closing

import pytest

from ostraka.harness.cluster import SERVE
from tests.process.secured import ADMIN, Nodes, address, init

pytestmark = pytest.mark.process


def test_it_starts_without_a_majority_and_logs_in_afterwards(browser, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init(f"{address()} {address()}")
    with closing(Nodes()) as nodes:
        nodes.start("cluster/n1", "cluster/n2")
        nodes.processes["cluster/n1"].send_signal(signal.SIGSTOP)
        command = [*SERVE[:-1], "dashboard", "--no-browser", f"--config={ADMIN}", "--timeout=20"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
            try:
                url = [proxy.stdout.readline() for _ in range(2)][1].strip()
                browser.open(f"{url}#/events", ["Outage", "Log out", "started"])
                nodes.processes["cluster/n1"].send_signal(signal.SIGCONT)
                nodes.wait("cluster/n2")
                browser.open(f"{url}#/leases", ["no leases"])
            finally:
                proxy.kill()
