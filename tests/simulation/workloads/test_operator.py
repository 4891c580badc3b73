"""The workload `operator`. tests/mutants/operator.toml has the faults that it must find, and `make soak` a sweep."""

import pytest

from ostraka.cli.__main__ import main
from ostraka.consensus.engines import ENGINES
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import group_prefix
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.fault_plan import parse_fault
from ostraka.simulation.oracles.scripted_faults import LastCopies, ReplyChecker

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "engine", "members"),
    [
        ("older-copies", "raft", 3),
        ("older-catalogs", "multipaxos", 1),
        ("wiped-nodes", "raft", 1),
        ("second-restores", "multipaxos", 3),
        ("clones", "raft", 1),
        ("new-addresses", "raft", 1),
    ],
)
def test_a_mishap_causes_no_wrong_answer_and_no_deletion(fault, engine, members):
    faults = [parse_fault(fault)]
    world = World(1, consensus=ENGINES[engine], nodes=members, data_nodes=2, workload="operator", faults=faults)
    world.run()
    assert world.faults[0].occurrences and world.counts["a judged read"]


@pytest.mark.slow
def test_a_clone_of_the_only_member_stops_although_its_catalog_is_older():
    world = World(2700222, data_nodes=1, workload="operator")
    world.run()
    assert -1 in world.members and world.members[-1].host is None


@pytest.mark.parametrize(
    ("values", "verdict"),
    [
        ({b"a": b"<1><2>", b"x": b"<1>"}, "a part of the transactions"),
        ({b"a": b"<2>", b"x": b"<2>"}, "two databases"),
        ({b"a": b"<1>", b"x": b"<1>"}, "lacks the acknowledged"),
    ],
)
def test_the_judge_finds_wrong_answers(values, verdict):
    answers = ReplyChecker()
    answers.read(1, {b"a": b"<1>", b"x": b"<1>"})
    answers.acknowledged(b"<2>")
    with pytest.raises(AssertionError, match=verdict):
        answers.read(2, values)


@pytest.mark.slow
def test_the_judge_finds_the_deletion_of_a_last_copy():
    world = World(1, nodes=1, workload="operator", faults=[])
    world.run()
    copies = LastCopies(world)
    copies.take_stock()
    for member in world.members.values():
        for group in (DEFAULT_GROUP + 1, DEFAULT_GROUP + 2):
            member.store.drop(group_prefix(group))
    with pytest.raises(AssertionError, match="last copies"):
        copies.check()


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--faults clones", "needs --workload operator"),
        ("--workload operator --faults bit-rot", "has no fault bit-rot"),
        ("--workload operator --engine pbft", "PBFT has no sharded keyspaces"),
    ],
)
def test_options_that_do_not_fit_are_refused(options, error, capsys):
    assert main(["simulate", *options.split()]) == 2
    assert error in capsys.readouterr().err
