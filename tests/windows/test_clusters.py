"""The demo, and the tutorial's cluster: TLS, the dashboard, a lost node, a backup and its restore."""

import sys

from ostraka.harness.cluster import free_ports
from tests.windows.programs import OSTRAKA, URL, fetch

PATIENT = ("--timeout", 120)


def test_the_demo_loses_no_write(launch):
    output = launch(*OSTRAKA, "demo").finish()
    assert "acknowledged writes is lost or doubled" in output
    assert ("this step is left out" if sys.platform == "win32" else "kill -STOP") in output


def test_ctrl_c_ends_the_demo_with_its_nodes(launch):
    demo = launch(*OSTRAKA, "demo")
    demo.expect("callers put and get keys")
    assert len(demo.children()) >= 3
    assert "Stopped" in demo.interrupt(130)


def hosts(count):
    """Arguments of `ostraka init`, which gives the next port to the peers."""
    while True:
        ports = free_ports(count)
        if not {port + 1 for port in ports} & set(ports):
            return [f"127.0.0.1:{port}" for port in ports]


def test_a_secure_cluster_survives_a_kill_and_is_restored_from_its_backup(launch):
    def run(cluster, *arguments):
        return launch(*OSTRAKA, *arguments, "--config", f"{cluster}/admin/client.yaml", *PATIENT)

    def serve(folder):
        return launch(*OSTRAKA, "serve", "--config-file", f"{folder}/ostraka.yaml")

    launch(*OSTRAKA, "init", *hosts(3)).finish()
    nodes = [serve(f"cluster/n{number}") for number in (1, 2, 3)]
    run("cluster", "put", "before", "the kill").finish()
    nodes[0].kill()
    nodes[0] = serve("cluster/n1")
    run("cluster", "put", "after", "the restart").finish()

    dashboard = run("cluster", "dashboard", "--no-browser")
    assert "Ostraka" in fetch(dashboard.expect(URL))
    dashboard.interrupt()

    run("cluster", "backup", "save", "backup").finish()
    launch(*OSTRAKA, "backup", "verify", "backup").finish()
    for node in nodes:
        node.interrupt()

    launch(*OSTRAKA, "init", *hosts(1), "--dir", "restored", "--authority", "cluster/admin").finish()
    node = serve("restored/n1")
    run("restored", "backup", "restore", "backup").finish()
    values = run("restored", "get", "a", "c", "--print-value-only").finish()
    assert values.splitlines() == ["the restart", "the kill"]
    node.interrupt()
