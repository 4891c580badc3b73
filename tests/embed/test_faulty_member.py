"""A simulated PBFT member lies about replicated objects. It can't forge a result or a state, or stop a member."""

from functools import partial

import pytest
from msgspec.structs import replace

from ostraka.consensus.engines import ENGINES
from ostraka.database import commands
from ostraka.database.call_journal import ENVELOPE, SAVE
from ostraka.database.commands import CallObjects, Fingerprint, ReadApplication, encode
from ostraka.database.objects.code import Codes
from ostraka.database.objects.transfer import hash_of
from ostraka.embed.calling.relay import Relay
from ostraka.embed.classes.definition import Replies
from ostraka.embed.deploying import checkpointer
from ostraka.embed.replica import objects, results
from ostraka.embed.replica.envelopes import Envelope
from ostraka.errors import OutcomeUnknown
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.node.tasks.steps import Pause
from ostraka.simulation.cluster.world import World
from tests.embed.simulated_service import Service, definition
from tests.seeds import IS_SOAK, with_long_searches

LIAR = 4
EMPTY_BANK = encode({"Bank": definition("").initial})
pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("quick_deploys")]
seeds = pytest.mark.parametrize("seed", range(6) if IS_SOAK else [4])


def with_liar(seed=4, edits=()):
    service = Service(seed, 4, engine="pbft", edits=edits)
    service.faulty = {LIAR}
    service.crash(LIAR)
    service.run_for(SECOND // 4)
    return service


def lie(world, *lies):
    """Returns a list that gets the error of each proposal, or None."""
    member, errors = world.members[LIAR], []
    for each in lies:
        member.post(partial(member.group.propose, Request(encode(each)), lambda _, error: errors.append(error)))
    return errors


def commit(world, *lies):
    for each in lies:
        errors = lie(world, each)
        assert world.run_until(partial(bool, errors), 9 * SECOND) and errors == [None]


def false_transfer(member, step, position, parts):
    yield commands.OfferObjects(member, step, position, tuple(map(hash_of, parts)))
    yield commands.SendObjects(member, step, EMPTY_BANK)
    yield from 2 * [commands.AdoptObjects(member, step), commands.SaveObjects(member, step)]


def keep_lying(service, rng, announces):
    active, member = service.active(LIAR), rng.choice([LIAR, LIAR, 2, 99])
    position = rng.choice([0, active.position, 2**63 - 1])
    lie(service, *false_transfer(member, active.step, position, rng.choice([[], [EMPTY_BANK]])))
    if announces:
        true = service.members[LIAR].group.query(ReadApplication()).codes.announcement(1).fingerprint
        code = rng.choice([true, replace(true, parts={}), replace(true, name="other"), Fingerprint("")])
        flags = [rng.random() < 0.5 for _ in range(3)]
        lie(service, commands.AnnounceCode(member, code, 1, (1,), position, rng.choice(["", "no"]), *flags))
    service.at(service.now + 100 * MILLISECOND, partial(keep_lying, service, rng, announces))


def check_calls_and_checkpoints(service):
    queues = dict(service.queues)
    service.check()
    assert service.run_until(
        lambda: not any(each.application.journal.is_unsaved for each in queues.values()), 9 * SECOND
    )
    assert service.queues == queues


@pytest.mark.slow
@seeds
@pytest.mark.parametrize("hosts", with_long_searches(["", "1234", "1123"], "1234"))
def test_false_announcements_offers_and_votes_change_nothing(hosts, seed):
    service = with_liar(seed, [f"host {each}" for each in hosts])
    code = service.active(1).code
    keep_lying(service, service.rng("lies"), announces=True)
    service.workload.run(80 * MILLISECOND)
    assert not service.run_until(lambda: service.active(1).next_code or service.active(1).is_unstorable, 2 * SECOND)
    check_calls_and_checkpoints(service)
    assert service.active(1).code == code


@pytest.mark.slow
@seeds
def test_a_deploy_ends_beside_false_offers(seed):
    service = with_liar(seed)
    keep_lying(service, service.rng("lies"), announces=False)
    service.deploy("constant", 1, 2, 3)
    assert service.credit() == 98
    service.check()


def test_a_false_state_is_not_adopted_even_if_it_is_the_only_one(monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", 1 << 20)
    monkeypatch.setattr(checkpointer, "IDLE_TIME", 1000 * SECOND)
    service = with_liar()
    service.deploy("constant", 1, 2, 3, crashes=True)
    assert service.run_until(lambda: service.active(LIAR).next_code, 9 * SECOND)
    active = service.active(LIAR)
    for member in (LIAR, 2):
        commit(service, *false_transfer(member, active.step, active.position, [EMPTY_BANK]))
    service.run_for(SECOND)
    assert not service.executing()
    service.deploy("", 1, 2, 3)
    service.check()


def test_one_vote_begins_no_checkpoint():
    service = with_liar()
    service.run_for(SECOND)
    step = service.active(1).step
    for member in (LIAR, LIAR, 2):
        commit(service, commands.SaveObjects(member, step))
    assert service.active(LIAR).step == step


@seeds
def test_a_member_with_other_code_believes_no_false_answer(seed, monkeypatch):
    service, answer = with_liar(seed), Relay._answer
    false = encode(results.Results(encode(Replies([666], {}))))

    def answer_late(relay, question):
        lie(service, *[commands.AnswerObjects(each, hash_of(encode(question)), false) for each in (LIAR, 2)])
        relay._host.clock.call_at(relay._host.clock.now() + 100 * MILLISECOND, partial(answer, relay, question))

    monkeypatch.setattr(Relay, "_answer", answer_late)
    service.roll("constant", 1)
    assert service.credit() == 100
    service.check()


@pytest.mark.slow
@pytest.mark.parametrize("change", [{"calls": encode([])}, {"parameters": {}}], ids=["calls", "parameters"])
def test_a_caller_does_not_get_the_result_of_another_envelope_with_its_number(change, monkeypatch):
    service, fetch = with_liar(), Relay.results
    service.roll("constant", 1)
    sent, pack = [], Envelope.packed

    def fetch_late(relay, deadline, client=0, number=0):
        if client:
            lie(service, CallObjects(pack(replace(sent[-1], **change))))
            yield Pause(SECOND // 2)
        return (yield from fetch(relay, deadline, client, number))

    monkeypatch.setattr(Envelope, "packed", lambda envelope: sent.append(envelope) or pack(envelope))
    monkeypatch.setattr(Relay, "results", fetch_late)
    assert type(service.call(1, "pay", 100)) is OutcomeUnknown


def call_of(method, argument):
    return b"\x91\x92" + encode(f"Bank.{method}") + b"\x91" + argument


FALSE_CALLS = {
    "malformed": [b"", SAVE, ENVELOPE, encode([1]), encode([("Bank.lost", [])]), call_of("gift", b"\xa1\xff")],
    "nested": [call_of("gift", b"\x91" * 50_000 + b"\0"), Envelope(b"\xc1", {}).packed()],
    "false corrections": [encode([("Bank.gift", ["x"], each)]) for each in (b"\xc1", encode([[[7], 7]]))],
    "an argument that raises": [call_of("insert", encode({"name": "button"}))],
    "a read": [encode([("Bank.address", [])])],
}


@pytest.mark.slow
@pytest.mark.parametrize("case", FALSE_CALLS)
def test_false_calls_and_questions_stop_neither_a_member_nor_its_checkpoints(case, monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", 1 << 20)
    service = with_liar(edits=4 * ["delicate"])
    queues = dict(service.queues)
    parameters = {each.key: each.parameters for each in definition("delicate").methods.values()}
    for calls in FALSE_CALLS[case]:
        envelopes = [Envelope(calls, parameters, code, False, 7, 1) for code in ("", service.active(1).code.name)]
        for payload in (calls, ENVELOPE + calls, *map(Envelope.packed, envelopes)):
            commit(service, CallObjects(payload), commands.Calls(payload), commands.AskObjects(0, 7, 1, payload))
    service.run_for(SECOND // 2)
    assert service.queues == queues
    service.roll("delicate", 2, crashes=True)
    check_calls_and_checkpoints(service)
    assert service.executing() == {1, 2, 3}


@pytest.mark.parametrize("application", [None, partial(objects.ReplicatedObjects, [])], ids=["server", "embedded"])
def test_a_cluster_without_objects_gets_none(application):
    world = World(0, consensus=ENGINES["pbft"], nodes=4, faults=())
    world.make_application = application
    for each in world.members.values():
        each.version = commands.VERSION_15
    world.start()
    world.workload.end()
    world.run_for(SECOND)
    groups = [each.group for each in world.members.values()]
    calls = call_of("gift", encode("x"))
    commit(world, *[commands.AnnounceCode(each, Fingerprint("code"), 1) for each in world.nodes])
    commit(world, commands.Calls(calls), CallObjects(Envelope(calls, {}, "code").packed()))
    commit(world, *false_transfer(LIAR, 0, 0, [EMPTY_BANK]), commands.AskObjects(0, 0, 0, calls))
    world.run_for(SECOND)
    assert groups == [each.group for each in world.members.values()]
    for each in groups:
        codes = Codes(each.machine._tracked, True)
        assert list(codes.announcements()) == [LIAR] and not codes.rows.exist()


def test_calls_continue_after_a_request_in_their_session():
    service = with_liar()
    liar = service.members[LIAR]
    request = Request(encode(CallObjects(ENVELOPE)), service.queues[1]._session, 10**6, 10**6 - 1)
    liar.post(partial(liar.group.propose, request, lambda *_: None))
    service.run_for(SECOND // 2)
    service.check()


def test_results_under_one_number_count_once(monkeypatch):
    monkeypatch.setattr(results, "MAX_KEPT_BYTES", 1000)
    kept = results.KeptResults(10 * [(7, 1, results.Results())])
    kept.trim()
    assert kept.get(7, 1)
