"""Members join and leave a PBFT cluster under load with `ostraka member`, and no write is lost."""

from __future__ import annotations

import json
from typing import Any

import pytest
from nacl.signing import SigningKey

from ostraka.client import Client
from ostraka.harness.cluster import Cluster, MemberProcess, choose_addresses
from ostraka.server.services.cluster.member_changes import NO_KEY, TOO_FEW_VOTERS
from ostraka.transport.keys import add_key
from tests.process.conftest import FAST, Start
from tests.process.pbft.pbft_programs import ostraka
from tests.process.recorder import Recorder, until, verify
from tests.timeouts import DURING_FAULTS

pytestmark = pytest.mark.slow


def change(cluster: Cluster, *words: str) -> None:
    """Repeat the command until it succeeds: a view change may be needed first."""
    said: list[str] = []

    def done() -> bool:
        ended = ostraka(cluster.endpoints, "member", *words)
        said.append(ended.stderr)
        return ended.returncode == 0

    until(done, f"member {' '.join(words)}: {said}", cluster)


def voters(cluster: Cluster) -> dict[str, bool]:
    """The voting status of each started member, by its name."""
    members: list[dict[str, Any]] = json.loads(ostraka(cluster.endpoints, "members", "-o", "json").stdout)["members"]
    return {each["name"]: not each.get("isLearner") for each in members if "name" in each}


def add(cluster: Cluster, name: str) -> MemberProcess:
    """Add a member, which begins as a learner."""
    assert cluster.keys is not None
    key = add_key(cluster.keys, name)
    node = MemberProcess(name, choose_addresses(1)[0], cluster.directory)
    change(cluster, "add", name, f"--peer-urls={node.peer_url}", f"--key={key.hex()}")
    cluster.nodes.append(node)
    cluster.launch(node, ["--initial-cluster-state", "existing"])
    until(lambda: voters(cluster).get(name) is False, f"{name} learns", cluster)
    return node


def remove(cluster: Cluster, node: MemberProcess) -> None:
    change(cluster, "remove", node.name)
    cluster.nodes.remove(node)
    until(lambda: node.pid is None, f"{node.name} ends", cluster)


def test_members_join_and_leave_a_pbft_cluster_under_load(start: Start) -> None:
    cluster = start(4, "pbft", FAST)
    first, second, *_ = cluster.nodes
    verifying = Client(cluster.endpoints[:3], cluster_keys=cluster.keys / "cluster.pub", timeout=DURING_FAULTS)
    with Recorder(cluster) as load, verifying, verifying.watch("followed") as events:
        load.wait_for_more()
        fifth = add(cluster, "n5")
        load.wait_for_more()
        change(cluster, "promote", "n5")
        load.wait_for_more()
        first.kill()  # A dead member is replaced. The new one has already joined.
        remove(cluster, first)
        load.wait_for_more()
        fifth.kill()
        load.wait_for_more()
        cluster.launch(fifth)  # The fifth member uses its stored configuration.
        add(cluster, "n6")
        change(cluster, "promote", "n6")
        remove(cluster, second)  # The removed member still runs, and stops by itself.
        load.wait_for_more()
        assert verifying.put("followed", "").revision == next(events).revision, "one given endpoint is left"
    cluster.await_ready()
    assert voters(cluster) == {"n3": True, "n4": True, "n5": True, "n6": True}
    verify(load)
    assert "was removed from the cluster" in second.output()


def test_refusals_name_the_cause_and_the_next_step(start: Start) -> None:
    cluster = start(4, "pbft", FAST)
    for words, refusal in (("remove n2", TOO_FEW_VOTERS), ("add n5 --peer-urls=http://127.0.0.1:1", NO_KEY)):
        refused = ostraka(cluster.endpoints, "member", *words.split())
        assert refused.returncode == 1 and refusal[1] in refused.stderr


def test_a_change_requested_from_one_member_has_no_effect(start: Start) -> None:
    cluster = start(4, "pbft", FAST)
    key = f"--key={SigningKey(bytes(32)).verify_key.encode().hex()}"
    words = ("member", "add", "n5", "--peer-urls=http://127.0.0.1:1", key)

    def is_recorded() -> bool:  # A new cluster logs no consent until its command version has risen.
        alone = ostraka(cluster.endpoints[:1], *words)
        assert alone.returncode == 3, alone.stderr
        return "your consent is recorded" in alone.stderr

    until(is_recorded, "the consent is recorded", cluster)
    assert len(json.loads(ostraka(cluster.endpoints, "members", "-o", "json").stdout)["members"]) == 4
    assert ostraka(cluster.endpoints[1:2], *words).returncode == 0
