"""Deploys and checkpoints of objects with PBFT. `test_faulty_member` has the lies."""

from functools import partial

import pytest

from ostraka.database.call_journal import SAVE
from ostraka.database.commands import (
    VERSION_14,
    VERSION_15,
    AnnounceMethods,
    Calls,
    ReportObjects,
    encode,
)
from ostraka.database.objects.transfer import ObjectTransfer
from ostraka.embed.deploying import checkpointer, code_change, comparison, deploy_context
from ostraka.errors import NotSupported, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.simulation.cluster import world
from ostraka.simulation.faults.faults import Crashes, Partitions
from tests.embed.banks import EDITS
from tests.embed.simulated_service import Service
from tests.seeds import IS_SOAK, with_long_searches

pbft = partial(Service, engine="pbft", nodes=4)
pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("quick_deploys")]
seeds = pytest.mark.parametrize("seed", range(6) if IS_SOAK else [4])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(96) if IS_SOAK else [3, 4])
def test_each_edit_is_deployed_and_rolled_back_under_load(seed, monkeypatch):
    monkeypatch.setattr("ostraka.embed.replica.checkpoints.ROW_BYTES", 1000)
    service = pbft(seed, nodes=7 if seed % 7 == 1 else 4, faults=(Crashes, Partitions) if seed % 3 == 0 else ())
    rng = service.rng("deploys")
    service.workload.run(80 * MILLISECOND)
    for edit in (list(EDITS)[seed % len(EDITS)], ""):
        for node in rng.sample(service.nodes, len(service.nodes)):
            service.roll(edit, node, crashes=rng.random() < 0.5)
        service.wait_until_all_execute()
    service.check()


@pytest.mark.slow
def test_with_seven_members_the_fourth_changes_the_code():
    service = pbft(1, nodes=7)
    service.deploy("constant", 1, 2, 3)
    assert service.credit() == 100
    service.deploy("constant", 4)
    assert service.credit(4) == service.credit(7) == 98


@seeds
@pytest.mark.parametrize("crashes", [False, True])
def test_a_deploy_is_rolled_back_from_its_halfway_point(crashes, seed):
    """A crash leaves one witness, which is enough only for an edit without another effect."""
    service = pbft(seed)
    service.workload.run(80 * MILLISECOND)
    service.roll("new method" if crashes else "constant", 1, 2)
    assert service.executing() == {1, 2}
    if crashes:
        service.workload.end()
        service.run_for(SECOND)  # No call of the new method stays in the journal.
        service.wait_for_calls()
    service.roll("", 2, crashes=crashes)
    assert service.executing() == {2, 3, 4} and service.credit() == 100
    service.check()


def test_a_change_of_the_code_waits_for_no_timeout(monkeypatch):
    for module in (code_change, deploy_context):
        monkeypatch.setattr(module, "STEP_TIMEOUT", 100 * SECOND)
    service = pbft(1)
    service.roll("constant", 1)
    service.deploy("constant", 2)
    assert service.call(1, "pay", 100) in (98, 100) and service.call(2, "pay", 100) == 98


@pytest.mark.slow
@seeds
def test_all_members_stop_cleanly_under_load(seed):
    service = pbft(seed)
    service.workload.run(20 * MILLISECOND)
    for edit, credit in (("constant", 98), ("", 100)):
        service.deploy(edit, *service.nodes)
        assert service.credit() == credit
    service.check()
    service.compare_rows()


@pytest.fixture
def long_journal(quick_deploys, monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", 1 << 20)
    monkeypatch.setattr(checkpointer, "IDLE_TIME", 1000 * SECOND)


def refusal(service, node):
    service.run_for(SECOND)
    error = service.call(node, "pay", 100)
    assert type(error) is TimedOut
    return str(error)


@seeds
def test_after_a_crash_of_all_idle_members_new_code_starts(seed):
    service = pbft(seed)
    service.run_for(SECOND)
    service.deploy("constant", *service.nodes, crashes=True)
    assert service.credit() == 98
    service.check()


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("way_out", ["earlier code", "replay"])
def test_after_a_crash_of_all_busy_members_each_way_out_works(way_out, seed, long_journal):
    service = pbft(seed)
    edit, earlier = "parameter" if way_out == "replay" else "constant", service.active(1).code.name
    service.deploy(edit, *service.nodes, crashes=True)
    error = refusal(service, 1)
    assert "run it on 2 members" in error and f'replay="{earlier}"' in error
    if way_out == "replay":
        service.replay = earlier
        service.deploy(edit, *service.nodes)
    else:
        service.deploy("", 3, 4)
        service.wait_for_calls()
        service.roll(edit, 3, 4)
    service.wait_until_all_execute()
    service.check()


@seeds
@pytest.mark.parametrize("edit", with_long_searches(["parameter", "constant", "hidden fee"], "constant"))
def test_one_witness_is_enough_only_if_the_new_code_reaches_its_state(edit, seed, long_journal):
    service = pbft(seed)
    service.deploy(edit, 1, 2, 3, crashes=True)
    if edit != "parameter":
        assert "run it on 2 members" in refusal(service, 1)
        service.deploy("", 3)
        assert service.run_until(lambda: service.executing() == {1, 2}, 30 * SECOND)
    if edit == "hidden fee":  # Its own calls would fail the check.
        service.roll("", 1, 2)
    service.check()


@seeds
def test_a_member_returns_with_other_code_after_it_has_missed_checkpoints(seed):
    service = pbft(seed)
    service.down = {4}
    service.deploy("constant", 4, crashes=True)
    for _ in range(2):
        service.credit()
        assert service.run_until(lambda: not service.queues[1].application.journal.is_unsaved, 9 * SECOND)
    service.resume()
    assert service.credit(4) == 100
    service.roll("", 4)
    service.check()
    service.compare_rows()


@pytest.mark.slow
@seeds
def test_checkpoints_of_many_parts_limit_the_journal_and_are_equal_after_restarts(seed, monkeypatch):
    monkeypatch.setattr("ostraka.embed.replica.checkpoints.ROW_BYTES", 300)
    monkeypatch.setattr("ostraka.embed.replica.journal.LONG_JOURNAL_RATIO", 1)
    monkeypatch.setattr("ostraka.embed.replica.journal.CONFIRMED_JOURNAL_FACTOR", 1)
    offers, add = {}, ObjectTransfer.add_offer

    def compare(transfer, offer):
        assert offers.setdefault(offer.step, offer.hashes) == offer.hashes
        add(transfer, offer)

    monkeypatch.setattr(ObjectTransfer, "add_offer", compare)
    service = pbft(seed, edits=4 * ["attribute"])
    service.workload.run(40 * MILLISECOND)
    for node in service.nodes:
        assert service.run_until(lambda: service.active(1).is_saving, 9 * SECOND)
        service.roll("attribute", node, crashes=node % 2)
        position = service.active(1).position

        def is_saved(position=position):
            rows = {node: each.application.journal.envelopes for node, each in service.queues.items()}
            return all(service.active(node).position - unsaved >= position for node, unsaved in rows.items())

        assert service.run_until(is_saved, 9 * SECOND)
    service.check()
    assert max(map(len, offers.values())) > 2
    for each in service.queues.values():
        assert each.application.journal.size == sum(len(row) for _, row in each.application.codes.rows.journal())


def diverge(service, *nodes):
    service.run_for(SECOND)
    for node in nodes:
        service.queues[node].application.objects["Bank"].value.credits["stray"] = node
    service.credit()
    service.run_for(SECOND)


def reporters(service):
    return {node for node, each in service.members.items() if "objects checkpoint" in each.host.problems}


@seeds
def test_a_diverged_member_takes_the_confirmed_checkpoint(seed):
    service = pbft(seed)
    diverge(service, 2)
    assert "stray" not in service.call(2, "all") and not reporters(service)
    service.check()


@pytest.mark.slow
@seeds
def test_members_report_it_while_no_two_agree_on_a_checkpoint(seed):
    service = pbft(seed)
    diverge(service, *service.nodes)
    assert reporters(service) == {1, 2, 3, 4}
    service.roll("", 1, 2, crashes=True)
    service.run_for(SECOND)
    assert "stray" not in service.call(4, "all") and not reporters(service)
    service.check()


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("how", with_long_searches(["rolling", "stop", "crash"], "stop"))
def test_objects_that_can_not_be_stored_keep_their_journal_until_they_are_corrected(how, seed):
    service = pbft(seed, edits=4 * ["unstorable"])
    service.run_for(SECOND)
    assert service.active(1).is_unstorable and not reporters(service)
    service.roll("unstorable", 2, crashes=True)
    if how == "rolling":
        service.roll("corrected")
    else:
        service.deploy("corrected", *service.nodes, crashes=how == "crash")
    service.check()
    service.run_for(SECOND)
    assert not any(each.application.journal.size for each in service.queues.values())


@pytest.mark.slow
@seeds
def test_code_that_can_not_load_the_objects_does_not_become_active(seed):
    service = pbft(seed)
    service.roll("no conversion", 1, 2)
    assert service.executing() == {3, 4} and "can't load" in str(service.queues[1].deploys.failure)
    service.roll("constant", 1, 2)
    assert service.credit() == 98
    service.check()


@pytest.mark.slow
@seeds
def test_an_upgrade_under_load_records_the_code(seed):
    service = pbft(seed, version=VERSION_14)
    service.workload.run(40 * MILLISECOND)
    for node in service.nodes:
        assert service.active(node) is None
        service.members[node].version = VERSION_15
        service.roll("", node)
    assert service.run_until(lambda: all(each.deploys.is_announced() for each in service.queues.values()), 9 * SECOND)
    service.roll("constant")
    assert service.credit() == 98
    service.check()
    service.compare_rows()


@pytest.mark.slow
def test_a_faulty_member_can_not_make_the_others_report_a_difference(monkeypatch):
    monkeypatch.setattr(comparison, "INTERVAL", SECOND)
    service = pbft()
    service.run_for(3 * SECOND)
    last = service.queues[1].comparison
    for member in (2, 3, 4):
        service.propose(4, ReportObjects(member, last._index, dict.fromkeys(last._own, 0)))
        assert not service.members[1].host.problems


def test_in_a_held_upgrade_a_faulty_member_can_neither_withdraw_a_method_nor_invent_one():
    service = pbft(version=VERSION_14)
    service.queues[4].methods._own = {}
    for command in (
        AnnounceMethods(4, {}),
        AnnounceMethods(3, {}),
        Calls(SAVE),
        AnnounceMethods(4, {"Bank.bonus": 1}),
        Calls(encode([("Bank.bonus", ["x"])])),
    ):
        service.propose(4, command)
        assert service.call(1, "pay", 10) == 10
    service.check()
    service.compare_rows()


def test_in_a_held_upgrade_of_pbft_a_member_stops_rather_than_skip_a_call():
    service = pbft(version=VERSION_14, edits=4 * ["new method"])
    service.down = {4}
    service.deploy("", 4)
    assert any(service.call(1, "bonus") == 7 for _ in range(4))
    service.down = set()
    service.boot(4)
    assert service.run_until(lambda: service.counts["an old version that ended"], 9 * SECOND)
    service.edits[4] = "new method"
    service.wait_for_calls()
    service.compare_rows()


def deploy_with_a_snapshot(service, edit, node):
    """The others go on until this member needs their state."""
    generation = service.members[node].group.snapshots.generation
    service.down = {node}
    service.deploy(edit, node)
    for _ in range(70):  # More than two of the longest intervals between checkpoints.
        service.call(1, "pay", 10)
    service.down = set()
    service.boot(node)
    service.check()
    assert service.members[node].group.snapshots.generation > generation


@pytest.mark.slow
@pytest.mark.parametrize("checkpoint_bytes", [1000, 1 << 20])
def test_a_removed_method_stops_no_member_that_needs_a_snapshot(checkpoint_bytes, monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", checkpoint_bytes)
    service = pbft()
    assert service.call(4, "gift") == 1
    service.run_for(SECOND)
    deploy_with_a_snapshot(service, "removed method", 4)
    service.compare_rows()


@pytest.mark.slow
def test_in_a_held_upgrade_of_pbft_a_snapshot_does_not_permit_a_new_method():
    service = pbft(version=VERSION_14)
    deploy_with_a_snapshot(service, "new method", 4)
    assert type(service.call(4, "bonus")) is NotSupported
    service.compare_rows()


def test_after_an_upgrade_a_crash_does_not_let_new_code_execute_the_earlier_calls(monkeypatch):
    monkeypatch.setattr(world, "draw_flush_policy", lambda *_: FlushPolicy())
    service = pbft(4)
    service.roll("parameter", 4, crashes=True)
    service.check()


@pytest.mark.slow
def test_a_class_that_could_not_be_stored_permits_no_replay_after_its_correction(long_journal):
    service = pbft(4, edits=4 * ["unstorable"])
    service.deploy("", *service.nodes)
    service.credit()
    service.deploy("hidden fee", *service.nodes, crashes=True)
    assert "only the earlier code" in refusal(service, 1)


@pytest.mark.slow
def test_new_code_does_not_replay_before_each_running_witness_has_spoken(long_journal, monkeypatch):
    service, saved_state = pbft(4), code_change.CodeChange._saved_state
    service.roll("hidden fee", 1, crashes=True)
    slow_until = service.now + 3 * SECOND

    def slow_or_false(it, active):
        if it._context.member == 4:
            return it._tentative_replay(active, code_change.Replay.VOUCHING)
        return saved_state(it, active) if service.now > slow_until else None

    monkeypatch.setattr(code_change.CodeChange, "_saved_state", slow_or_false)
    service.deploy("hidden fee", 4, crashes=True)
    assert service.run_until(lambda: service.executing() == {1, 4}, 9 * SECOND)
    assert set(service.call(1, "all").values()) == {10}


def test_a_harmless_edit_is_deployed_while_a_member_is_down(long_journal):
    service = pbft(4)
    service.down = {4}
    service.crash(4)
    service.roll("new method", crashes=True)
    service.check()


@pytest.mark.slow
def test_the_new_code_returns_with_a_member_that_restarts_halfway():
    service = pbft(4)
    service.roll("constant", 1, 2, 2)
    assert service.credit() == 98
    service.check()


@pytest.mark.slow
def test_callers_learn_it_if_witnesses_contradict_each_other():
    service = pbft(4)
    diverge(service, *service.nodes)
    service.deploy("constant", 1, 2, crashes=True)
    assert "different states" in refusal(service, 3)


@pytest.mark.slow
def test_the_last_member_with_the_active_code_does_not_outdate_the_others_states():
    service = pbft(4)
    service.roll("fee 1", 1)
    service.roll("fee 2", 2)
    service.deploy("fee 3", 3)
    assert "too few members run the same code" in refusal(service, 4)
    service.deploy("fee 3", 2)
    assert service.credit() == 97
    service.check()
