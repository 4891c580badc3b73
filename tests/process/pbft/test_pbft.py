"""A real PBFT cluster with one lying member, and clients that trust no single member."""

from __future__ import annotations

import os
import queue
import random
import re
import subprocess
import sys
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from ostraka.api import etcd
from ostraka.client import Client
from ostraka.errors import TlsError
from ostraka.harness.cluster import HOST, Cluster, MemberProcess, _reserve, free_ports
from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys
from tests.certificates import Authority
from tests.preloaded import run
from tests.process.conftest import FAST
from tests.process.pbft.pbft_programs import ETCDCTL, TWO_FACED, etcdctl, gateway, gateway_command
from tests.process.recorder import until
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


EVIDENCE = (sys.executable, "-P", "-m", "ostraka.cli", "evidence")
PAGE = Path(__file__).parents[3] / "docs/internals/protocols/pbft.md"


def lie_is_proven(cluster: Cluster, liar: MemberProcess, endpoint: str) -> bool:
    """Return True if `ostraka evidence` finds proof against the liar in the data of another member.

    Members ignore votes that arrive after a quorum has decided, so each call writes another key to vote on.
    """
    etcdctl(endpoint, "put", "more", "")
    others = [node for node in cluster.nodes if node is not liar]
    found = [run([*EVIDENCE, str(node.data)]) for node in others]
    assert not any(each.returncode for each in found), found
    return any(liar.peer_url in each.stdout and "both signatures are valid" in each.stdout for each in found)


def test_clients_get_correct_replies_while_a_member_lies(start) -> None:
    """Each member in turn is replaced by one that lies with its key. This includes the first primary."""
    cluster = start(4, "pbft", FAST)
    with gateway(cluster) as endpoint:
        assert etcdctl(endpoint, "put", "k", "0") == "OK\n"
        for number, liar in enumerate(cluster.nodes[:2], start=1):
            liar.kill()
            liar.launch([*TWO_FACED, *cluster.node_flags(liar), *cluster.flags])
            until(liar.healthy, "the liar serves", cluster)
            assert etcdctl(endpoint, "put", "k", str(number)) == "OK\n"
            assert etcdctl(endpoint, "get", "k", "--print-value-only") == f"{number}\n"
            assert etcdctl(endpoint, "get", "nothing") == ""
            until(partial(lie_is_proven, cluster, liar, endpoint), "the others can prove it", cluster)
            liar.kill()
            cluster.launch(liar)
            until(liar.healthy, "the member serves again", cluster)
        assert etcdctl(endpoint, "get", "k", "--print-value-only") == "2\n"


def attested_by(endpoint: str) -> str:
    """The members that confirmed a reply, as its HTTP headers name them."""
    with grpc.insecure_channel(endpoint) as channel:
        ask = channel.unary_unary("/etcdserverpb.KV/Range")
        _, call = ask.with_call(etcd.RangeRequest(key=b"k").SerializeToString(), timeout=30)
    return str(dict(call.initial_metadata())["ostraka-attested-by"])


def test_replies_name_the_members_that_confirmed_them(start, tmp_path: Path) -> None:
    cluster = start(4, "pbft")
    member = cluster.nodes[2]
    with Client([member.endpoint]) as client:
        own_id = f"{client.status().member:x}"
    assert [attested_by(member.endpoint) for _ in range(2)] == [own_id, own_id]
    asked = urllib.request.Request(f"{member.client_url}/v3/kv/range", b'{"key": "aw=="}')
    with urllib.request.urlopen(asked, timeout=30) as reply:
        assert reply.headers["ostraka-attested-by"] == own_id
    with gateway(cluster) as endpoint:
        assert attested_by(endpoint) == "2 members"
    ca = Authority(tmp_path)
    cert, key = ca.issue("gateway", [HOST])
    with gateway(cluster, f"--cert-file={cert}", f"--key-file={key}") as endpoint:
        with Client([endpoint], ca_cert=ca.ca_file) as client:
            assert client.put("k", "v").revision
        with Client([endpoint]) as client, pytest.raises(TlsError, match="this port requires TLS"):
            client.put("k", "v")


def test_a_gateway_with_the_keys_of_another_cluster_reports_it(start, tmp_path: Path) -> None:
    cluster = start(4, "pbft", FAST)
    make_keys(tmp_path / "others", ["n1", "n2", "n3", "n4"])
    command = gateway_command(cluster, tmp_path / "others" / CLUSTER_KEYS_FILE, *free_ports(1), timeout=1)
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        reason = "no valid signature by a key in cluster.pub"  # Before all members answer, it may report another one.
        assert any("not ready" in line and reason in line for line in process.stderr)
        process.terminate()


def free_port_prefix() -> str:
    """The first digits of five reserved ports, as 2379 stands for 23790 to 23794."""
    while True:
        digits = random.randrange(1100, 3200)
        if all(_reserve(10 * digits + last) for last in range(5)):
            return str(digits)


def test_the_commands_of_the_documentation_work(tmp_path: Path) -> None:
    """The commands of the page run on other ports, and are repeated until the cluster is ready."""
    said = PAGE.read_text().split("## To begin\n\n")[1].split("\n\n")[0]
    prefixes = {"2379": free_port_prefix(), "2380": free_port_prefix()}
    said = re.sub("2379|2380", lambda match: prefixes[match[0]], said)
    said = re.sub(" +# .*", "", said)
    said = re.sub("^ +(ostraka put .*|etcdctl .*)", r"until \1; do sleep 0.5; done", said, flags=re.MULTILINE)
    path = f"{Path(sys.executable).parent}:{ETCDCTL.parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["timeout", "100", "bash", "-ec", f"trap 'kill $(jobs -p); wait' EXIT\n{said}"],
        cwd=tmp_path,
        env={"PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "hello\nworld\nnothing is proven against any member\n" in done.stdout, done.stdout + done.stderr


def test_leases_are_renewed_through_a_gateway(start) -> None:
    """The gateway refuses requests that only one member can answer, and gives the reason."""
    cluster = start(4, "pbft", FAST)
    with gateway(cluster) as endpoint:
        lease = etcdctl(endpoint, "lease", "grant", "60").split()[1]
        with grpc.insecure_channel(endpoint) as channel:
            keep = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
            asked: queue.SimpleQueue[Any] = queue.SimpleQueue()
            answers = keep(iter(asked.get, None), timeout=30)
            for _ in range(3):
                asked.put(etcd.LeaseKeepAliveRequest(ID=int(lease, 16)).SerializeToString())
                assert etcd.LeaseKeepAliveResponse.FromString(next(answers)).TTL == 60
            asked.put(None)
            assert not list(answers)
            hash_of_a_member = channel.unary_unary("/etcdserverpb.Maintenance/Hash")
            with pytest.raises(grpc.RpcError, match="call that member directly"):
                hash_of_a_member(b"", timeout=30)


def test_our_client_gets_correct_replies_while_a_member_lies(start) -> None:
    cluster = start(4, "pbft", FAST)
    with Client(
        cluster.endpoints, cluster_keys=cluster.directory / "keys" / CLUSTER_KEYS_FILE, timeout=DURING_FAULTS
    ) as client:
        revisions = [client.put("k", str(number)).revision for number in range(5)]
        assert revisions == sorted(set(revisions))
        cluster.nodes[1].kill()
        client.put("k", "last")
        found = client.get("k")
        assert found is not None and found.value == b"last" and found.version == 6
        seen = []

        @client.transactional
        def move(t) -> None:
            seen.append(t.get("k").value)
            if len(seen) == 1:
                client.put("k", "changed")
            t.put("copy", seen[-1], ttl=600)
            t.add("copies", 1)

        move()
        assert [pair.value for pair in client.scan(prefix="cop")] == [b"1", b"changed"] and len(seen) == 2
