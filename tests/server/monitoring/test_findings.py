"""The findings name partitions, and are an outage only if requests fail."""

import pytest
from msgspec.structs import replace

from ostraka.api.findings import find
from ostraka.api.monitoring import Health, NodeStatus
from ostraka.client.diagnosis import read_health


def cluster(names, *sides, led=""):
    """Nodes that hear those on their sides. Nodes on no side don't answer. `led`: those that know a leader."""
    nodes = []
    for name in names:
        heard = "".join(side for side in sides if name in side)
        health = Health(has_leader=name in led, links={other: other in heard for other in names if other != name})
        nodes.append(NodeStatus(name, name, health=health if heard else None))
    return nodes


def found(nodes, **health):
    """The texts of the outages, and those of the warnings. `health`: further fields for all nodes."""
    findings = find([replace(each, health=each.health and replace(each.health, **health)) for each in nodes])
    texts = [(each.outage, f"{', '.join(each.where)}: {each.what}") for each in findings]
    return ["\n".join(text for outage, text in texts if outage == kind) for kind in (True, False)]


def test_one_dead_member_and_one_that_is_cut_off():
    outages, warnings = found(cluster("abc", "a", "b"))
    assert "writes wait" in outages and "network partition: a | b;" in warnings and "c: down" in warnings


def test_a_partition_with_a_majority_is_a_warning():
    outages, warnings = found(cluster("abcde", "ae", "bcd", led="bcd"))
    assert not outages and "network partition: b, c, d | a, e;" in warnings


def test_a_dead_member_is_no_partition():
    assert found(cluster("abc", "ab", led="ab")) == ["", "c: down, or unreachable"]


def test_a_link_that_fails_in_one_direction_is_named():
    nodes = cluster("abc", "abc")
    nodes[0].health.links["c"] = False
    assert found(nodes)[1].endswith("no link between a and c")
    assert not found(nodes, has_new_links=True)[1], "the other reports may be a second older"


@pytest.mark.parametrize("faults", [0, 1])
def test_a_learner_that_has_not_started_is_not_needed(faults):
    outages, warnings = found(
        [*cluster("abce", "abc", led="abc"), NodeStatus("d", "", votes=False)], tolerated_faults=faults
    )
    assert not outages and "has not started" in warnings


def test_late_members_that_others_hear_are_no_problem():
    nodes = cluster("abc", "abc", led="abc")
    nodes[0].health = nodes[1].health = None
    assert found(nodes) == ["", ""]


def test_a_short_election_is_no_outage():
    assert found(cluster("abc", "abc"), had_leader=True) == ["", ""]
    assert "no leader" in found(cluster("abc", "abc"))[0]


@pytest.mark.parametrize(("sides", "text"), [(["abcd"], "5 are needed"), (["abcd", "efg"], "5 of 7")])
def test_pbft_needs_more_than_a_majority(sides, text):
    nodes = cluster("abcdefg", *sides, led="abcdefg")
    assert text in found(nodes, tolerated_faults=2)[0] and not found(nodes)[0]


def test_the_metrics_of_another_node_are_not_taken():
    page = 'etcd_server_id{server_id="a"} 1.0\netcd_server_proposals_applied_total 1.5e+06\n'
    assert read_health(NodeStatus("a", "a"), page).applied == 1_500_000
    assert read_health(NodeStatus("b", "b"), page) is None


@pytest.mark.parametrize(("sides", "is_one_down"), [("abc", False), ("ab", True)])
def test_members_that_are_only_cut_off_need_no_start(sides, is_one_down):
    outage = find(cluster("abc", *sides))[0]
    assert outage.outage and ("start" in outage.advice) == is_one_down


@pytest.mark.parametrize("sides", [["a"], ["a", "b", "c"], ["abc"]])
def test_the_repair_of_the_quorum_comes_before_advice_that_needs_it(sides):
    assert find(cluster("abc", *sides))[0].advice.startswith("solve this first, since backups and removals")


def test_equal_problems_of_nodes_are_one_finding():
    warnings = found(cluster("ab", "ab", led="ab"), has_slow_disk=True, is_overloaded=True)[1].splitlines()
    assert [each.split(": ")[:2] for each in warnings] == [["a, b", "slow disk"], ["a, b", "overload"]]


def test_only_a_quorum_advises_to_replace_a_node():
    outage, down = find(cluster("abc", "a"))
    assert "ostraka recover" in outage.advice and down.advice == "check the process, its machine and the network"
    assert "member remove" in find(cluster("abc", "ab", led="ab"))[0].advice
