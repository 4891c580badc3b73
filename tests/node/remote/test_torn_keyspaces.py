"""A ledger and a data group on one data node each, of which one goes back to an older copy of its disk."""

import pytest

from ostraka.database import commands as c
from ostraka.errors import Refused
from tests.node.remote.fixed_placement import no_moves as no_moves
from tests.virtual.inside import InspectedCluster

pytestmark = pytest.mark.medium


LEDGER_NODE, GROUP_NODE = 4, 5


class Bank(InspectedCluster):
    def __init__(self, **options):
        super().__init__(**options)
        self.join(LEDGER_NODE, GROUP_NODE)
        self.place_keyspace(((LEDGER_NODE,), (GROUP_NODE,)), (b"m",))
        self.transfer(1)

    def transfer(self, moved):
        puts = c.Put(b"a", b"%d" % (100 - moved)), c.Put(b"x", b"%d" % moved)
        self.run(1, self.at(1).coordinator.execute(c.Txn((), puts)))
        self.wait(0.1)

    def balances(self, node):
        return [int(each.value) for each in self.run(node, self.at(node).coordinator.read(c.Range(b"a", b"z"))).kvs]

    def copy(self, number):
        image = self.stop_and_copy(number)
        self.start(number)
        self.wait(2)
        return image


@pytest.mark.parametrize(("older", "text"), [(LEDGER_NODE, "ledger has lost"), (GROUP_NODE, "has lost changes")])
def test_no_node_serves_a_torn_keyspace_until_the_newest_disk_is_back(older, text):
    bank = Bank()
    old = bank.copy(older)
    bank.transfer(2)
    newest = bank.stop_and_copy(older)
    bank.start_from(older, old)
    bank.wait(2)
    assert any(text in line for line in bank.nodes[older].said), "it needs no client to notice"
    for node in bank.nodes:
        with pytest.raises(Refused, match=text):
            bank.balances(node)
        with pytest.raises(Refused, match="newest disks"):
            bank.put(node, b"a", b"0")
    bank.start_from(older, newest)
    bank.wait(3)
    assert [bank.balances(node) for node in bank.nodes] == [[98, 2]] * 5


@pytest.mark.slow
def test_a_ledger_serves_without_a_group_and_finds_the_tear_when_that_returns():
    bank = Bank()
    old = bank.copy(LEDGER_NODE)
    bank.transfer(2)
    bank.disconnect(GROUP_NODE)
    bank.start_from(LEDGER_NODE, old)
    bank.wait(2)
    for _ in range(20):
        bank.put(LEDGER_NODE, b"0", b"The ledger uses its timestamps again.")
    bank.connect(GROUP_NODE)
    for node in (GROUP_NODE, 1, LEDGER_NODE):
        with pytest.raises(Refused, match="is torn"):
            bank.balances(node)


@pytest.mark.slow
def test_copies_of_one_moment_are_served_also_by_nodes_that_have_seen_more():
    bank = Bank()
    copies = {number: bank.copy(number) for number in (LEDGER_NODE, GROUP_NODE)}
    for moved in range(2, 20):
        bank.transfer(moved)
    bank.start_all_from(copies)
    bank.wait(2)
    assert bank.balances(1) == [99, 1]


@pytest.mark.slow
def test_the_groups_are_compared_when_an_upgrade_ends():
    bank = Bank(version=c.VERSION_12)
    old = bank.copy(LEDGER_NODE)
    bank.transfer(2)
    bank.start_from(LEDGER_NODE, old)
    bank.wait(2)
    assert not bank.at(LEDGER_NODE).checks.torn_groups
    bank.do(c.ClusterVersion(c.VERSION_13))
    bank.until(lambda: bank.at(LEDGER_NODE).checks.torn_groups)
