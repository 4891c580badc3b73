"""The dashboard names partitions, and reports an outage only if writes fail."""

import pytest

from ostraka.api.monitoring import Health, NodeStatus
from ostraka.client.topology import SETTLING_TIME, network_problem, read_health
from ostraka.dashboard.problems import Problems


def cluster(names, *sides, led=""):
    """Nodes that hear those on their sides. Nodes on no side don't answer. `led`: those that know a leader."""
    nodes = []
    for name in names:
        heard = "".join(side for side in sides if name in side)
        health = Health(has_leader=name in led, links={other: other in heard for other in names if other != name})
        nodes.append(NodeStatus(name, name, health=health if heard else None))
    return nodes


def found(nodes, byzantine=False, after=SETTLING_TIME):
    """The texts of the outages, and those of the warnings."""
    problems, unanswered = Problems(byzantine), [each.id for each in nodes if each.name and not each.health]
    problems.find(nodes, unanswered, 0)
    findings = problems.find(nodes, unanswered, after)
    return ["\n".join(f"{each.where}: {each.what}" for each in findings if each.is_outage == kind) for kind in (1, 0)]


def test_one_dead_member_and_one_that_is_cut_off():
    outages, warnings = found(cluster("abc", "a", "b"))
    assert "writes wait" in outages and "network partition: a | b;" in warnings and "c: down" in warnings


def test_a_partition_with_a_majority_is_a_warning():
    outages, warnings = found(cluster("abcde", "ae", "bcd", led="bcd"))
    assert not outages and "network partition: b, c, d | a, e;" in warnings


def test_a_dead_member_is_no_partition():
    assert not network_problem(cluster("abc", "ab"))


def test_a_link_that_fails_in_one_direction_is_named():
    nodes = cluster("abc", "abc")
    nodes[0].health.links["c"] = False
    assert network_problem(nodes).endswith("no link between a and c")


@pytest.mark.parametrize("byzantine", [False, True])
def test_a_learner_that_has_not_started_is_not_needed(byzantine):
    outages, warnings = found([*cluster("abc", "ab", led="ab"), NodeStatus("d", "", votes=False)], byzantine)
    assert not outages and "has not started" in warnings


def test_late_members_that_others_hear_are_no_problem():
    nodes = cluster("abc", "abc", led="abc")
    nodes[0].health = nodes[1].health = None
    assert found(nodes) == ["", ""]


def test_a_short_election_is_no_outage():
    assert found(cluster("abc", "abc"), after=SETTLING_TIME / 2) == ["", ""]
    assert "no leader" in found(cluster("abc", "abc"))[0]


@pytest.mark.parametrize("sides", [["abcd"], ["abcd", "efg"]])
def test_pbft_needs_more_than_a_majority(sides):
    nodes = cluster("abcdefg", *sides, led="abcdefg")
    assert "5 of 7" in found(nodes, byzantine=True)[0] and not found(nodes)[0]


def test_the_metrics_of_another_node_are_not_taken():
    page = 'etcd_server_id{server_id="a"} 1.0\netcd_server_proposals_applied_total 1.5e+06\n'
    assert read_health(NodeStatus("a", "a"), page).applied == 1_500_000
    assert read_health(NodeStatus("b", "b"), page) is None


@pytest.mark.parametrize(("sides", "is_one_down"), [("abc", False), ("ab", True)])
def test_members_that_are_only_cut_off_need_no_start(sides, is_one_down):
    problems, nodes = Problems(False), cluster("abc", *sides)
    problems.find(nodes, "c", 0)
    outage = problems.find(nodes, "c", SETTLING_TIME)[0]
    assert outage.is_outage and ("start" in outage.do) == is_one_down
