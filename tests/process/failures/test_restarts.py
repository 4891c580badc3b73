"""Real processes that stop, start again, join and are removed."""

from __future__ import annotations

import shlex
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.harness.cluster import SERVE, Cluster, MemberProcess, choose_addresses
from ostraka.node.divergence.rollback import OLDER_COPY
from tests.process.conftest import COMMAND, STEADY
from tests.process.recorder import until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ["raft", "pbft"])
def test_a_member_with_an_older_copy_of_its_disk_logs_it_and_serves_again(start, consensus, tmp_path):
    cluster = start(3, consensus)
    node = cluster.nodes[1]
    node.kill()
    shutil.copytree(node.data, tmp_path / "copy")
    for number in range(2):
        cluster.launch(node)
        cluster.await_ready()
        with Client([node.endpoint], timeout=DURING_FAULTS) as client:
            client.put(f"k{number}", "v")
            assert client.get("k0").value == b"v"
        assert (OLDER_COPY in node.output()) == bool(number)
        node.kill()
        shutil.rmtree(node.data)
        shutil.copytree(tmp_path / "copy", node.data)


@pytest.mark.slow
def test_a_rolling_restart_under_load_causes_no_unknown_outcome(tmp_path):
    cluster = Cluster(tmp_path / "cluster", 3, command=COMMAND, flags=STEADY)
    running = [True]

    def write(key):
        with Client(cluster.endpoints, timeout=DURING_FAULTS) as client:
            count = 0
            while running:  # A plain call is not repeated after an unknown outcome.
                client.call("/etcdserverpb.KV/Put", etcd.PutRequest(key=key, value=b"v"))
                count += 1
            return count == client.get(key).version

    with cluster, ThreadPoolExecutor(3) as threads:
        cluster.start()
        writers = [threads.submit(write, key) for key in (b"a", b"b", b"c")]
        try:
            for node in cluster.nodes:
                node.signal(signal.SIGTERM)
                assert node.process.wait() == 0
                cluster.launch(node)
                cluster.await_ready()
        finally:
            running.clear()
        assert all(each.result() for each in writers)


def test_a_member_joins_with_the_printed_flags_is_ready_as_a_voter_and_ends_with_0(start, capsys, tmp_path):
    cluster = start(1, "raft")
    node, endpoints = MemberProcess("new", *choose_addresses(1), tmp_path), ("--endpoints", cluster.endpoints[0])
    assert main(["member", "add", "new", "--peer-urls", node.peer_url, *endpoints]) == 0
    flags = shlex.split(capsys.readouterr().out.split("flags:")[1].replace("\\\n", ""))
    clients = ("--listen-client-urls", node.client_url, "--advertise-client-urls", node.client_url)
    node.launch([*SERVE, *flags, *clients, "--data-dir", str(node.data), *STEADY])
    try:
        until(lambda: "ready to serve" in node.output(), "the new member is ready")
        with Client([node.endpoint], timeout=DURING_FAULTS) as client:
            assert not any(each.learner for each in client.members()) and "listen there" not in node.output()
        assert main(["doctor", *endpoints]) in (0, 1) and "nothing listens" not in capsys.readouterr().out
        assert main(["member", "remove", "new", *endpoints]) == 0
        assert node.process.wait(30) == 0 and "was removed" in node.output()
    finally:
        node.kill()


def test_the_log_and_doctor_notice_a_member_that_does_not_listen_at_its_peer_url(start, capsys):
    cluster = start(3, "raft")
    node = cluster.nodes[2]
    node.kill()
    cluster.launch(node, ["--listen-peer-urls", f"http://127.0.0.1:{choose_addresses(1)[0].peer}"])
    cluster.await_ready()
    assert f"other members call this one at {node.peer_url}" in node.output()
    assert main(["doctor", "--endpoints", cluster.endpoints[0]]) == 1
    assert f"nothing listens at its peer URL {node.peer_url}" in capsys.readouterr().out
