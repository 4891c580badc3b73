"""`ostraka dashboard` while a cluster of `ostraka init` has no majority, or no data."""

import signal
import subprocess
from contextlib import closing

import pytest

from ostraka.cli.serve.command import configure
from ostraka.harness.cluster import SERVE
from ostraka.server.joining import members_file
from tests.process.recorder import until
from tests.process.security.secured import ADMIN, Nodes, address, init, run

pytestmark = [pytest.mark.medium, pytest.mark.real("the dashboard's process")]


@pytest.mark.slow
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


def test_it_shows_the_question_of_an_empty_cluster_and_logs_in_after_the_answer(browser, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    init(address())
    config, _ = configure(["--config-file=cluster/n1/ostraka.yaml"], {})
    members_file.write(members_file.beside(config.config_file), config.token, config.initial_advertise_peer_urls)
    (log := tmp_path / "log").touch()
    with closing(Nodes()) as nodes:
        nodes.launch("cluster/n1", f"--log-outputs={log}")
        until(lambda: "waits for an operator" in log.read_text(), "it asks")
        command = [*SERVE[:-1], "dashboard", "--no-browser", f"--config={ADMIN}", "--timeout=20"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
            try:
                url = [proxy.stdout.readline() for _ in range(2)][1].strip()
                browser.open(url, ["the cluster has run before", "ostraka backup start-empty"])
                assert run("backup start-empty") == 0
                browser.open(f"{url}#/leases", ["no leases"])
            finally:
                proxy.kill()
