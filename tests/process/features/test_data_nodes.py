"""`ostraka serve --processes`: further data nodes behind one port."""

from __future__ import annotations

import os
import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.harness.cluster import SERVE, Cluster, free_ports
from ostraka.transport.peers.network import Channel
from tests.process.children import children, has_ended
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

pytestmark = pytest.mark.slow


def connections_to(port):
    """The number of established TCP connections that this port has accepted."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(row[1].endswith(f":{port:04X}") and row[3] == "01" for row in rows)


def count_of(node, process, name, *labels):
    lines = node.fetch(f"/metrics?process={process}")[1].splitlines()
    return sum(float(each.split()[-1]) for each in lines if all(part in each for part in (name, *labels)))


def assert_forwards_on_the_pipe(cluster):
    """Give the second process more open watches than it has links to the first. They need no connections."""
    [node] = cluster.nodes
    before = count_of(node, 2, "started_total", '"Watch"')
    with ExitStack() as opened:

        def has_many_watches():
            client = opened.enter_context(Client(node.endpoint, timeout=WHILE_STARTING))
            assert next(opened.enter_context(client.watch("k", start_revision=1))).value == b"v"
            return count_of(node, 2, "started_total", '"Watch"') - before > len(Channel)

        until(has_many_watches, "the second process gets clients", cluster)
        until(lambda: connections_to(node.address.peer) <= len(Channel), "only links use the peer port")


@pytest.mark.skipif(not Path("/proc/thread-self/children").exists(), reason="needs Linux")
def test_processes_share_a_port_and_start_and_stop_together(tmp_path):
    flags = ("--processes=2", f"--process-peer-port={free_ports(1)[0]}")
    with Cluster(tmp_path, 1, flags=flags) as cluster:
        cluster.start()
        [node] = cluster.nodes

        def is_served():
            with suppress(ConnectionError):  # The port is not open yet, or the killed process had the connection.
                return node.fetch("/metrics?process=2")[0] == 200

        def second_process():
            until(is_served, "the second process serves", cluster)
            return children(node.pid)[0]

        def is_forwarded():
            with Client(node.endpoint, timeout=WHILE_STARTING) as client:
                client.put("k", "v")
                assert client.status().leads
            assert "\netcd_server_is_leader 1" in node.fetch("/metrics")[1]
            return count_of(node, 2, "started_total", '"Put"')

        first = second_process()
        until(is_forwarded, "the second process gets a client")
        assert_forwards_on_the_pipe(cluster)
        for number in range(1, 5):  # Each connection leads to any process.
            with Client(node.endpoint, timeout=WHILE_STARTING) as client:
                client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest())
            assert [count_of(node, each, "backend_defrag_duration_seconds_count") for each in (1, 2)] == [number] * 2
        os.kill(first, signal.SIGSTOP)
        until(lambda: has_ended(first), "the hung process is killed", cluster)
        first = second_process()
        until(lambda: "[+]processes ok" in node.fetch("/readyz?verbose")[1], "the whole server is ready", cluster)
        assert_forwards_on_the_pipe(cluster)
        drain = ["node", "drain", f"--endpoints={node.endpoint}", f"--timeout={WHILE_STARTING}"]
        assert main([*drain, node.name]) == 0 and 'ostraka_nodes{state="active"} 0' in node.fetch("/metrics")[1]
        assert [main([*drain, "--cancel", name]) for name in (f"{node.name}.2", node.name)] == [1, 0]
        other = subprocess.run(
            [*SERVE, *cluster.node_flags(node), *flags, f"--data-dir={tmp_path / 'other'}"],
            capture_output=True,
            text=True,
            check=False,
        )
        assert "--listen-client-urls: can't listen" in other.stderr
        node.kill()
        until(lambda: has_ended(first), "it ends with the first one")
        cluster.launch(node, ["--processes=1"])
        until(lambda: children(node.pid), "it runs until it is removed")
        os.kill(children(node.pid)[0], signal.SIGKILL)
        last = second_process()
        node.signal(signal.SIGTERM)
        assert node.process.wait() == 0 and has_ended(last), node.output()
