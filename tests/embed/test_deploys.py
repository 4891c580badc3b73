"""Deploys and rollbacks in a simulated cluster: each answered call keeps its effect, and no member stops."""

from functools import partial

import pytest

from ostraka.database.commands import (
    VERSION_14,
    VERSION_15,
    CompareStates,
    encode,
)
from ostraka.embed.deploying import checkpointer, comparison, deploys
from ostraka.embed.deploying.deploy_context import DeployContext
from ostraka.errors import NotSupported, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.simulation.faults.faults import Crashes, Partitions
from tests.embed.banks import EDITS
from tests.embed.simulated_service import HOSTS, Service
from tests.seeds import IS_SOAK

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100 if IS_SOAK else 2))
def test_rolling_deploys_under_load_and_faults(seed, monkeypatch):
    monkeypatch.setattr("ostraka.embed.replica.checkpoints.ROW_BYTES", 300)
    monkeypatch.setattr(checkpointer, "MAX_PASSIVE_BYTES", 3000)
    service = Service(seed, 5 if seed % 5 == 4 else 3, (Crashes, Partitions), ("raft", "multipaxos")[seed % 2])
    rng = service.rng("deploys")
    service.workload.run(40 * MILLISECOND)
    for edit in (*rng.sample(list(EDITS), 2), ""):
        for node in rng.sample(service.nodes, len(service.nodes)):
            service.deploy(edit, node, crashes=rng.random() < 0.5)
            service.wait_for_calls()
    service.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30 if IS_SOAK else 1))
def test_all_members_stop_cleanly_under_load(seed):
    """The journal ends with calls that no old code has answered, or even seen."""
    service = Service(seed)
    service.workload.run(3 * MILLISECOND)
    for edit in ("constant", "removed method", ""):
        service.deploy(edit, *service.nodes)
        service.wait_for_calls()
    service.check()
    service.compare_rows()


def test_a_call_that_was_never_committed_does_not_block_new_code_after_two_clean_stops(monkeypatch):
    """The second stop is that of a worker which has taken over without a quorum."""
    monkeypatch.setattr(deploys.Deploys, "leave", lambda _: True)  # As when the program's loop just ends.
    service = Service()
    [leader] = filter(service.leads, service.nodes)
    first, second = set(service.nodes) - {leader}
    service.down = {first, second}
    service.deploy("constant", first, second)
    service.send(leader, "pay", 100)
    service.run_for(50 * MILLISECOND)
    for edit in ("", "constant"):
        service.deploy(edit, leader)
        service.run_for(SECOND)
    service.down = set()
    for node in (first, second):
        service.boot(node)
        service.run_for(3 * SECOND)
    assert service.active(leader).position == 4, "the call should be in the journal"
    service.check()


def test_the_majority_decides_the_code():
    service = Service()
    service.deploy("new method", 1)
    assert type(service.call(1, "bonus")) is NotSupported
    service.deploy("new method", 2)
    assert service.call(2, "bonus") == service.call(1, "bonus") == 7
    service.deploy("parameter", 1, 2)
    assert (service.call(1, "pay", 10, 5), service.call(3, "pay", 10)) == (15, 10)
    service.check()


def test_a_canary_is_not_taken_for_damaged_and_its_journal_is_limited(monkeypatch):
    monkeypatch.setattr(checkpointer, "MAX_PASSIVE_BYTES", 1000)
    service = Service()
    service.deploy("constant", 1)
    assert [service.call(1, "pay", 100) for _ in range(30)] == 30 * [100]
    canary = service.members[1].group
    service.members[1].post(partial(canary.propose, Request(encode(CompareStates())), lambda *_: None))
    service.run_for(3 * SECOND)
    assert service.members[1].group is canary and not service.members[1].host.problems
    assert service.queues[1].application.journal.size <= 1000
    service.call(2, "pay", 1)
    service.deploy("", 1)
    service.check()
    service.compare_rows()


@pytest.mark.parametrize("was_idle", [False, True])
def test_after_a_crash_of_all_new_code_needs_a_checkpoint_or_one_old_member(was_idle):
    service = Service()
    service.run_for(4 * SECOND * was_idle)
    service.deploy("constant", *service.nodes, crashes=True)
    if not was_idle:
        refusal = service.call(1, "pay", 100)
        assert type(refusal) is TimedOut and "start it once on any member" in str(refusal)
        service.deploy("", 2)
    assert service.call(1, "pay", 100) == 98
    service.check()


def test_a_clean_stop_is_not_enough_if_another_member_has_answered_later_calls():
    service = Service()
    service.deploy("constant", 1)
    assert service.call(2, "pay", 100) == 100
    service.deploy("constant", 2, 3, crashes=True)
    assert type(service.call(2, "all")) is TimedOut


def test_code_that_can_not_load_the_objects_does_not_become_active():
    service = Service()
    service.deploy("no conversion", 1, 2)
    service.check()
    assert service.queues[3].application.executes and "can't load" in str(service.queues[1].deploys.failure)


def test_an_upgrade_under_load_records_the_code():
    service = Service(version=VERSION_14)
    service.workload.run(10 * MILLISECOND)
    for node in service.nodes:
        assert service.active(node) is None
        service.members[node].version = VERSION_15
        service.deploy("", node)
        service.wait_for_calls()
    assert service.run_until(lambda: all(each.deploys.is_announced() for each in service.queues.values()), 9 * SECOND)
    service.deploy("constant", *service.nodes)
    service.check()
    service.compare_rows()


@pytest.mark.slow
@pytest.mark.parametrize("version", [VERSION_14, VERSION_15])
@pytest.mark.parametrize("edits", [HOSTS, ("host 1", "host 2", "host 2")])
def test_members_with_different_fingerprints_survive_the_death_of_each(version, edits):
    service = Service(version=version, edits=edits)
    assert len({each.application.fingerprint.name for each in service.queues.values()}) == len(set(edits))
    for node in service.nodes if version == VERSION_14 else ():
        service.members[node].version = VERSION_15
        service.deploy(service.edits[node], node)
        service.wait_for_calls()
    assert service.run_until(lambda: all(each.deploys.is_announced() for each in service.queues.values()), 9 * SECOND)
    service.check_without_each_member()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20 if IS_SOAK else 1))
def test_a_cluster_loses_its_common_code_and_gets_one_again(seed):
    service = Service(seed)
    service.workload.run(40 * MILLISECOND)
    for node, edit in zip(service.nodes, HOSTS, strict=True):
        service.deploy(edit, node)
        service.wait_for_calls()
    service.check_without_each_member()
    service.compare_rows()
    service.workload.run(40 * MILLISECOND)
    for edit in ("", "constant"):
        for node in service.nodes:
            service.deploy(edit, node)
            service.wait_for_calls()
    service.check()


def test_two_canaries_do_not_execute_calls():
    service = Service()
    service.deploy("constant", 1)
    service.deploy("function", 2)
    service.check()
    assert [service.call(node, "pay", 100) for node in service.nodes] == 3 * [100]


WITHOUT_ACTIVE_CODE = {
    "held": {"version": VERSION_14},
    "held pbft": {"engine": "pbft", "nodes": 4, "version": VERSION_14},
}


@pytest.mark.parametrize("case", WITHOUT_ACTIVE_CODE)
def test_a_new_method_waits_for_all_members_and_can_be_rolled_back(case, monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", 1 << 20)
    service = Service(**WITHOUT_ACTIVE_CODE[case])
    for node in service.nodes:
        service.deploy("new method", node, crashes=node == 2)
        service.wait_for_calls()
        reply = service.call(1, "bonus")
        assert reply == 7 if node == service.nodes[-1] else type(reply) is NotSupported
    service.wait_for_calls()
    for node in service.nodes:
        service.deploy("", node)
        service.wait_for_calls()
    service.check()
    service.compare_rows()
    assert all(each.application.journal.depends_on_stop == (case == "held pbft") for each in service.queues.values())


@pytest.mark.slow
@pytest.mark.parametrize("case", WITHOUT_ACTIVE_CODE)
def test_members_report_it_if_an_edit_gives_them_different_objects(case, monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", 1 << 20)
    monkeypatch.setattr(comparison, "INTERVAL", SECOND)
    service = Service(**WITHOUT_ACTIVE_CODE[case])

    def reporters():
        service.wait_for_calls()
        service.call(1, "pay", 100)
        service.run_for(3 * SECOND)
        return {node for node, each in service.members.items() if "objects" in each.host.problems}

    service.deploy("host 1: attribute", 1)
    assert not reporters()
    service.deploy("host 1: hidden fee", 1)
    assert reporters() == ({1} if "pbft" in case else {1, 2, 3})
    assert "Bank.credits" in service.members[1].host.problems["objects"].what
    if case == "held":  # The end of the upgrade repairs it.
        for node in service.nodes:
            service.members[node].version = VERSION_15
        service.deploy("host 1: hidden fee", *service.nodes)
        reporters()
        assert not reporters() and service.call(1, "all") == service.call(2, "all")


def test_members_that_start_together_can_call_a_new_method_at_once():
    service = Service(version=VERSION_14)
    service.down = {3}
    service.deploy("new method", *service.nodes)
    assert any(service.call(1, "pay", 10) == 10 for _ in range(4))
    reply = service.send(1, "bonus")
    service.down = set()
    service.boot(3)
    assert service.run_until(reply.done, 9 * SECOND) and reply.result() == 7


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20 if IS_SOAK else 1))
@pytest.mark.parametrize("edit", ["new method", "constant", "removed method", "parameter"])
def test_members_with_their_own_settings_deploy_an_edit_under_load(edit, seed):
    service = Service(seed, edits=HOSTS)
    service.workload.run(40 * MILLISECOND)
    for version in (edit, ""):
        for node, host in zip(service.nodes, HOSTS, strict=True):
            service.deploy(f"{host}: {version}", node, crashes=(seed + node) % 2)
            service.wait_for_calls()
        assert service.run_until(lambda: all(each.application.executes for each in service.queues.values()), 9 * SECOND)
    service.check()
    service.compare_rows()


@pytest.mark.parametrize("others", [("host 2", "host 3"), ("host 2", "host 2")])
def test_objects_that_can_not_be_stored_do_not_depend_on_their_founder(others, monkeypatch):
    with monkeypatch.context() as alone:  # The first call is made as if the others had not joined yet.
        alone.setattr(deploys.Deploys, "knows_codes", lambda _: True)
        real = deploys.Deploys._must_announce
        alone.setattr(
            deploys.Deploys, "_must_announce", lambda it, active: it._host.identity.member == 1 and real(it, active)
        )
        alone.setattr(Service, "wait_for_calls", lambda _: None)
        service = Service(edits=[f"{host}: unstorable" for host in ("host 1", *others)])
        assert any(service.call(1, "pay", 10) == 10 for _ in range(4))
        assert not service.active(1).code.excluded
    service.wait_for_calls()
    service.check_without_each_member()


def test_a_stop_from_before_the_first_active_code_is_never_handed_over():
    service = Service(version=VERSION_14)
    service.deploy("new method", 1)
    service.wait_for_calls()  # The saved state of member 1 lacks these calls.
    for node in service.nodes:
        service.members[node].version = VERSION_15
        service.crash(node)
    queues = service.queues.values()
    assert service.run_until(lambda: sum(bool(each.application.mode.active_code) for each in queues) == 3, 30 * SECOND)
    service.deploy("new method", 2, 3)
    service.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6 if IS_SOAK else 1))
@pytest.mark.parametrize(("engine", "hosts"), [("raft", "123"), ("raft", "1123"), ("pbft", "1234"), ("pbft", "1123")])
def test_settings_hide_no_changed_effect_and_end_when_the_members_agree(engine, hosts, seed, quick_deploys):
    service = Service(seed, len(hosts), engine=engine, edits=[f"host {each}" for each in hosts])
    service.wait_until_all_execute()
    assert service.active(1).code.excluded
    service.workload.run(80 * MILLISECOND)
    service.roll("constant", 1)
    assert {service.credit(node) for node in service.nodes} == {100}
    service.roll("constant", *service.nodes[1:])
    service.wait_until_all_execute()
    assert {service.credit(node) for node in service.nodes} == {98}
    for node in service.nodes[1:]:
        service.deploy("host 1: constant", node)
        service.wait_for_calls()
    service.check()
    assert not service.active(1).code.excluded
    service.compare_rows()


@pytest.mark.parametrize("together", [False, True])
def test_a_conversion_counts_even_if_no_call_follows_it(together):
    service = Service()
    for edit, credit in (("cents", 1000), ("euros again", 10)):
        for nodes in [service.nodes] if together else zip(service.nodes):
            service.deploy(edit, *nodes)
            state = next(found for _ in range(9) if type(found := service.call(nodes[0], "all")) is dict)
        assert set(state.values()) == {credit}


def test_three_different_fees_are_not_taken_for_a_setting():
    service = Service()
    for node in service.nodes:
        service.roll(f"fee {node}", node)
    assert len({service.credit(node) for node in service.nodes}) == 1
    service.check()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20) if IS_SOAK else [4])
@pytest.mark.parametrize(("engine", "nodes"), [("raft", 3), ("pbft", 4)])
def test_clean_stops_deploy_a_changed_effect_while_a_member_is_down(engine, nodes, seed, monkeypatch):
    monkeypatch.setattr(DeployContext, "reachable", lambda _: set(range(1, nodes + 1)))  # It is frozen: its links stay.
    service = Service(seed, nodes, engine=engine)
    service.down = {nodes}
    service.crash(nodes)
    service.workload.run(20 * MILLISECOND)
    service.wait_for_calls()
    service.roll("constant")
    assert service.credit() == 98
    service.check()


def test_calls_wait_while_they_need_a_member_that_has_announced_its_stop():
    """The member still votes, so the call could be committed. It would outdate the state that the member leaves."""
    service = Service()
    service.down = {3}
    service.crash(3)
    service.wait_for_calls()
    service.members[1].post(service.queues[1].deploys.leave)
    assert service.run_until(lambda: service.active(2).stops == 1, SECOND)
    service.run_for(2 * deploys.CONFIRM_TIME)
    call = service.send(2, "pay", 10)
    service.run_for(deploys.DRAIN_TIME)
    assert not call.done()
    assert "a member has stopped" in service.queues[2].deploys.blocker()
    service.roll("", 1)
    assert service.run_until(call.done, SECOND) and call.result() == 10
    service.check()


def test_an_edit_is_remembered_while_a_member_lacks_the_definition():
    service = Service()
    service.roll("no fee", 1, 2)
    for node in (1, 2):
        service.roll(f"fee {node}", node)
    assert len({service.credit(node) for node in service.nodes}) == 1
    service.check()
