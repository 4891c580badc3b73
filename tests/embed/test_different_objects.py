"""Objects that differ between members are reported, and never stop the keys."""

import itertools
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database.commands import VERSION_15, VERSION_16, CompareStates, Put, ReadStatus
from ostraka.embed.classes.definition import Definition
from ostraka.embed.deploying import comparison
from ostraka.model.ids import SECOND
from ostraka.server.tasks.replica_comparison import ReplicaComparison, Verdict
from tests.embed import simulated_service
from tests.embed.simulated_service import Service

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("quick_deploys")]

OUTSIDE = SimpleNamespace(numbers=itertools.count(), is_late=False)


def check_deadline():
    if OUTSIDE.is_late:
        raise ValueError("too late")


@dataclass
class Ticket:
    def __post_init__(self):
        assert not OUTSIDE.is_late


class Lottery:
    def __init__(self):
        self.number = 0

    def pay(self, name: str, amount: int) -> int:
        return amount

    def draw(self, name: str) -> int:
        self.number = next(OUTSIDE.numbers)
        return self.number

    def show(self, name: str, ticket: Ticket) -> None: ...

    def enter(self, name: str) -> int:
        check_deadline()
        self.number += 1
        return self.number


class Unstorable(Lottery):
    def draw(self, name: str) -> int:
        self.drum = object()
        return super().draw(name)


class Unrestorable(Lottery):
    def __setstate__(self, state):
        check_deadline()
        vars(self).update(state)


@pytest.fixture
def start(monkeypatch):
    def started(cls, engine, version=VERSION_16):
        definition = Definition(cls)
        monkeypatch.setattr(simulated_service, "definition", lambda _: definition)
        return Service(engine=engine, nodes=4 if engine == "pbft" else 3, version=version)

    monkeypatch.setattr(comparison, "INTERVAL", SECOND // 4)
    monkeypatch.setattr(Service, "_compare_digests", lambda *_: None)  # The simulator requires equal replies.
    monkeypatch.setattr(OUTSIDE, "is_late", False)
    return started


def verdicts(service):
    found = {}
    for node, each in service.members.items():
        ReplicaComparison(each.host, each.group, int, lambda _, verdict, node=node: found.update({node: verdict}))
    service.propose(1, CompareStates())
    return [found[node] for node in service.nodes]


def check_keys(service):
    service.propose(1, Put(b"key", b"right"))
    assert {each.group.query(ReadStatus()).revision for each in service.members.values()} == {2}
    if service.members[1].group.byzantine:
        service.compare_rows()
        return
    assert verdicts(service) == 3 * [Verdict.RIGHT]
    table = service.members[3].group.table
    for key, row in list(table.scan(b"c", b"i")):
        table.put(key, row.replace(b"right", b"wrong"))
    assert verdicts(service) == [Verdict.RIGHT, Verdict.RIGHT, Verdict.WRONG]


@pytest.mark.slow
@pytest.mark.parametrize(("cls", "engine"), [*[(Lottery, each) for each in ENGINES], (Unstorable, "raft")])
def test_a_difference_long_after_the_start_is_reported_and_is_no_corruption(start, cls, engine):
    service = start(cls, engine)
    service.run_for(SECOND)
    assert not any("objects" in each.host.problems for each in service.members.values())
    service.call(1, "draw")
    assert service.run_until(lambda: all("objects" in it.host.problems for it in service.members.values()), 3 * SECOND)
    check_keys(service)


@pytest.mark.parametrize("leads", [False, True])
def test_a_member_in_the_minority_takes_the_objects_of_the_others(start, leads):
    service = start(Lottery, "raft")
    service.run_for(SECOND)
    node = next(each for each in service.nodes if service.leads(each) == leads)
    objects = service.queues[node].application
    objects.objects["Lottery"].value.number = 100
    assert service.call(node, "enter") == 101
    assert service.run_until(lambda: not objects.executes, 9 * SECOND)
    assert not objects.journal.is_unsaved, "its checkpoint should be wrong, too"
    assert [service.call(each, "enter") for each in (node, *service.nodes)] == [2, 3, 4, 5]
    service.wait_until_all_execute()
    assert service.run_until(lambda: not any(each.host.problems for each in service.members.values()), 9 * SECOND)
    check_keys(service)


def test_until_an_upgrade_ends_members_hash_the_same_rows_as_earlier_ones(start):
    service = start(Lottery, "raft", VERSION_15)
    check_keys(service)
    service.call(1, "draw")
    assert verdicts(service) == 3 * [Verdict.NO_MAJORITY]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "pbft"])
@pytest.mark.parametrize("cls", [Lottery, Unrestorable])
def test_a_rollback_that_can_not_repeat_the_past_stops_no_member(start, cls, engine):
    service = start(cls, engine)
    assert service.call(1, "enter") == 1
    OUTSIDE.is_late = True
    assert isinstance(service.call(1, "enter"), ValueError)
    assert service.run_until(lambda: f"objects rollback {cls.__name__}" in service.members[1].host.problems, SECOND)
    OUTSIDE.is_late = False
    assert service.call(1, "enter") == 2
    check_keys(service)


def test_an_argument_that_expires_on_its_way_stops_no_member(start):
    service = start(Lottery, "raft")
    service.send(1, "show", Ticket())
    OUTSIDE.is_late = True
    check_keys(service)
    # A member that loads its objects again executes the calls before that one.
    assert service.run_until(lambda: len({each.group.applied for each in service.members.values()}) == 1, SECOND)
    assert not service.executing()
