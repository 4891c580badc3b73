"""Membership changes through etcdctl, with our server and a real etcd, and through our own commands."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.harness.cluster import Cluster, MemberProcess, choose_addresses
from tests.process.conftest import STEADY
from tests.server.etcd_tools import CALL_TIMEOUT, ETCDCTL_TIMEOUT, OURS, TOOLS, Process, outcome
from tests.timeouts import DURING_FAULTS

pytestmark = [
    pytest.mark.medium,
    pytest.mark.real("etcd's server and tools"),
    pytest.mark.timeout(150),
    pytest.mark.skipif(
        "pbft" in OURS, reason="etcdctl has no keys to give: see tests/process/pbft/test_pbft_members.py"
    ),
]


@pytest.fixture(scope="module")
def ours(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    server = Process(OURS, tmp_path_factory.mktemp("ours"))
    yield server
    server.stop()


@pytest.fixture(scope="module")
def theirs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    server = Process((str(TOOLS / "etcd"),), tmp_path_factory.mktemp("theirs"))
    yield server
    server.stop()


def session(server: Process) -> list[str]:
    """The output of etcdctl for each change, successful or refused, without ids, because these are random."""

    def run(*words: str) -> str:
        for _ in range(3):  # etcd's request times out if the disk is slow for a moment.
            done = server.etcdctl("--command-timeout=25s", *words)
            if "request timed out" not in done.stderr:
                break
        return done.stdout + done.stderr

    def member(*words: str) -> str:
        return run("member", *words)

    def ids() -> list[str]:
        listed = json.loads(member("list", "-w", "json"))["members"]
        return [f"{each['ID']:x}" for each in sorted(listed, key=lambda each: each.get("name", ""), reverse=True)]

    said = [member("add", "n2", "--learner", "--peer-urls=http://127.0.0.1:1")]
    own_id, learner = ids()
    said += [
        member("list"),
        member("add", "n3", "--learner", "--peer-urls=http://127.0.0.1:1,http://127.0.0.1:5"),
        member("add", "n3", "--peer-urls=http://127.0.0.1:1,http://127.0.0.1:6"),
        member("add", "n3", "--learner", "--peer-urls=http://127.0.0.1:2"),
        member("add", "n3", "--learner", "--peer-urls=http://127.0.0.1:2/path"),
        member("promote", learner),
        member("promote", own_id),
        member("promote", "1234"),
        member("update", "1234", "--peer-urls=http://127.0.0.1:3"),
        member("update", learner, f"--peer-urls={server.peer_url}"),
        # For a learner, this version of etcd would make it a voter.
        member("update", own_id, f"--peer-urls={server.peer_url}"),
        member("list"),
        run("move-leader", "1234"),
        run("move-leader", learner),
        run("move-leader", own_id),
        member("remove", "1234"),
        member("remove", own_id),
        member("remove", learner),
        member("remove", learner),
        member("list"),
    ]
    hidden = r'"ts":"[^"]*"|0x\w+|127.0.0.1:\d{4,}|\b[0-9a-f]{9,16}\b|logger.go:\d+'
    # This version of etcd declares a code for that error, but does not use it.
    leaked = ("code = Unknown desc = etcdserver: re-conf", "code = FailedPrecondition desc = etcdserver: re-conf")
    texts = [re.sub(hidden, "#", text).replace(*leaked) for text in said]
    # The order of members depends on their ids, so the words of each text are sorted.
    return [" ".join(" ".join(sorted(re.split(r'[,\n"]+', text))).split()) for text in texts]


@pytest.mark.slow
def test_etcdctl_prints_the_same(ours: Process, theirs: Process) -> None:
    told, expected = session(ours), session(theirs)
    for mine, his in zip(told, expected, strict=True):
        assert mine == his
    for number, text in (
        (2, "Peer URLs already exists"),
        (4, "too many learner members"),
        (6, "in sync with leader"),
        (7, "can only promote a learner member"),
        (13, "bad leader transferee"),
        (16, "member not found"),
        (17, "not enough started members"),
    ):
        assert text in told[number], told[number]


@pytest.mark.parametrize("urls", [[], [""], ["127.0.0.1:2"], ["http://127.0.0.1:2/path"], ["http://127.0.0.1"]])
def test_invalid_urls_get_etcds_code_and_text(ours: Process, theirs: Process, urls: list[str]) -> None:
    """etcdctl refuses such URLs itself."""
    asked = ("/etcdserverpb.Cluster/MemberAdd", etcd.MemberAddRequest(peerURLs=urls))
    assert outcome(ours, *asked) == outcome(theirs, *asked)


class Learner(Process):
    """A second member, which is a learner."""

    def __init__(self, voter: Process, command: tuple[str, ...], directory: Path) -> None:
        self.voter = voter
        super().__init__(command, directory)

    def start(self) -> None:
        self.voter.etcdctl("--command-timeout=25s", "member", "add", "n2", "--learner", f"--peer-urls={self.peer_url}")
        everyone = f"n1={self.voter.peer_url},n2={self.peer_url}"
        self.command += ["--name", "n2", "--initial-cluster", everyone, "--initial-cluster-state", "existing"]
        super().start()


def test_a_learner_answers_and_refuses_like_etcds(ours: Process, theirs: Process, tmp_path: Path) -> None:
    calls = [
        ("KV/Put", etcd.PutRequest(key=b"k")),
        ("KV/Range", etcd.RangeRequest(key=b"k")),
        ("KV/Range", etcd.RangeRequest(key=b"k", serializable=True)),
        ("KV/Range", etcd.RangeRequest()),
        ("KV/Txn", etcd.TxnRequest()),
        ("Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=5)),
        ("Cluster/MemberList", etcd.MemberListRequest()),
        ("Cluster/MemberRemove", etcd.MemberRemoveRequest(ID=1)),
        ("Maintenance/Status", etcd.StatusRequest()),
        ("Maintenance/Alarm", etcd.AlarmRequest()),
        ("Maintenance/HashKV", etcd.HashKVRequest()),
        ("Maintenance/MoveLeader", etcd.MoveLeaderRequest(targetID=1)),
    ]
    told = []
    for voter, command in ((ours, OURS), (theirs, (str(TOOLS / "etcd"),))):
        voter.etcdctl("put", "k", "v")
        (tmp_path / voter.endpoint).mkdir()
        learner = Learner(voter, command, tmp_path / voter.endpoint)
        try:
            found = [outcome(learner, f"/etcdserverpb.{path}", request) for path, request in calls]
        finally:
            learner.stop()
            listed = json.loads(voter.etcdctl("member", "list", "-w", "json").stdout)["members"]
            [learning] = [each["ID"] for each in listed if each.get("isLearner")]
            voter.etcdctl("member", "remove", f"{learning:x}")
        assert found[8][1].isLearner
        told.append([(code, said if isinstance(said, str) else "") for code, said in found])
    refusal = (grpc.StatusCode.UNAVAILABLE, "etcdserver: rpc not supported for learner")
    since_3_6 = (grpc.StatusCode.FAILED_PRECONDITION, refusal[1])
    assert told[0] == [since_3_6 if each == refusal else each for each in told[1]]


class Grown:
    """Three initial nodes, and those added later."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def etcdctl(self, *words: str) -> str:
        return subprocess.run(
            [TOOLS / "etcdctl", "--endpoints", ",".join(self.cluster.endpoints[:3]), ETCDCTL_TIMEOUT, *words],
            capture_output=True,
            text=True,
            timeout=CALL_TIMEOUT,
            check=True,
        ).stdout

    def node(self, name: str) -> MemberProcess:
        """A node to be added."""
        node = MemberProcess(name, choose_addresses(1)[0], self.cluster.directory)
        self.cluster.nodes.append(node)
        return node

    def ids(self) -> dict[str, str]:
        """The ids of all started members, by name."""
        listed = json.loads(self.etcdctl("member", "list", "-w", "json"))["members"]
        return {each["name"]: f"{each['ID']:x}" for each in listed if "name" in each}

    def until(self, condition: Callable[[], bool], what: str) -> None:
        give_up = time.monotonic() + CALL_TIMEOUT
        while not condition():
            assert time.monotonic() < give_up, f"still not: {what}"
            time.sleep(0.05)

    def votes(self, name: str) -> bool:
        listed = json.loads(self.etcdctl("member", "list", "-w", "json"))["members"]
        return any(each.get("name") == name and not each.get("isLearner") for each in listed)

    def leader(self) -> str:
        """The id of the leader that the first node knows."""
        statuses = json.loads(self.etcdctl("endpoint", "status", "-w", "json"))
        return f"{statuses[0]['Status'].get('leader', 0):x}"


def connected_peers(node: MemberProcess) -> int:
    return len(re.findall(r"(?m)^etcd_network_active_peers\{.*\} 1", node.fetch("/metrics")[1]))


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Grown]:
    with Cluster(tmp_path / "cluster", 3, flags=STEADY) as cluster:
        cluster.start()
        grown = Grown(cluster)
        # A healthy follower may have only the leader's connection. It would refuse to add a member.
        grown.until(lambda: all(connected_peers(node) == 2 for node in cluster.nodes), "all nodes are connected")
        yield grown


@pytest.mark.slow
def test_etcdctl_adds_members_moves_the_leader_and_removes_them(three: Grown) -> None:
    three.etcdctl("put", "before", "1")
    four = three.node("n4")
    printed = three.etcdctl("member", "add", "n4", f"--peer-urls={four.peer_url}")
    flags = dict(line.removeprefix("ETCD_").split("=", 1) for line in printed.splitlines() if line.startswith("ETCD_"))
    assert flags["INITIAL_CLUSTER_STATE"] == '"existing"'
    three.cluster.launch(
        four,
        [
            *("--initial-cluster", flags["INITIAL_CLUSTER"].strip('"'), "--initial-cluster-state", "existing"),
            *("--initial-advertise-peer-urls", flags["INITIAL_ADVERTISE_PEER_URLS"].strip('"')),
        ],
    )
    three.until(lambda: three.votes("n4"), "n4 votes, by itself")
    ids = three.ids()
    assert three.leader() != ids["n4"]
    assert "Leadership transferred" in three.etcdctl("move-leader", ids["n4"])
    three.until(lambda: three.leader() == ids["n4"], "n1 knows that n4 leads")  # The transfer needs no vote of n1.
    assert "removed from cluster" in three.etcdctl("member", "remove", ids["n4"]), "the leader, who hands over"
    three.until(lambda: four.pid is None, "n4 ends")
    assert "was removed from the cluster" in four.output() and "Traceback" not in four.output()
    assert sorted(three.ids()) == ["n1", "n2", "n3"]
    assert three.etcdctl("get", "before", "--print-value-only") == "1\n"
    three.cluster.launch(four, ["--initial-cluster-state", "existing"])
    three.until(lambda: four.pid is None, "n4 does not start again")
    assert "was removed from the cluster, and never comes back" in four.output()


@pytest.mark.slow
def test_our_own_commands_change_members(three: Grown, capsys: pytest.CaptureFixture[str]) -> None:
    endpoints = ",".join(three.cluster.endpoints[:3])

    def run(*words: str) -> tuple[int, str]:
        *path, rest = (words[0], words[1:]) if words[0] == "move-leader" else (words[0], words[1], words[2:])
        code = main([*path, "--endpoints", endpoints, f"--timeout={DURING_FAULTS}", *rest])
        shown = capsys.readouterr()
        return code, shown.out + shown.err

    four = three.node("n4")
    code, said = run("member", "add", "n4", "--peer-urls", four.peer_url, "--learner")
    assert code == 0 and f"n4={four.peer_url}" in said and "--initial-cluster-state existing" in said, said
    three.cluster.launch(four, ["--initial-cluster-state", "existing"])
    three.until(lambda: "n4" in three.ids(), "n4 says its name")
    rows = [line.split() for line in run("member", "list")[1].splitlines()[1:]]
    assert [row[-1] for row in rows if row[1] == "n4"] == ["True"]
    assert main(["put", "--endpoints", four.endpoint, "k", "v"]) == 1
    assert "rpc not supported for learner" in capsys.readouterr().err
    three.until(lambda: run("member", "promote", "n4")[0] == 0, "n4 has caught up")
    code, said = run("move-leader", "n2")
    assert code == 0 and said == f"member {three.ids()['n2']} leads\n"
    code, said = run("member", "update", "n4", "--peer-urls", "http://127.0.0.1:4,http://127.0.0.1:5")
    assert code == 0 and "is updated" in said
    assert "http://127.0.0.1:4,http://127.0.0.1:5" in run("member", "list", "-o", "table")[1]
    code, said = run("member", "remove", "n4", "-o", "yaml")
    assert code == 0 and "members:" in said and "n4" not in said
    assert run("member", "remove", "n4") == (1, run("member", "remove", "n4")[1])
    assert "there is no member 'n4'" in run("member", "remove", "n4")[1]
    code, said = run("member", "remove", "abc")
    assert code == 1 and "member not found" in said
    assert main(["member"]) == 2 and main(["member", "--help"]) == 0 and main(["member", "praise"]) == 2
