"""Deploys and rollbacks in a simulated cluster: each answered call keeps its effect, and no member stops."""

from concurrent.futures import Future
from functools import cache, partial

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database.call_journal import SAVE
from ostraka.database.commands import (
    VERSION_14,
    VERSION_15,
    AnnounceMethods,
    Calls,
    CompareStates,
    ReadApplication,
    ReportObjects,
    encode,
)
from ostraka.embed import comparison, deploys, objects
from ostraka.embed.calls import CallQueue
from ostraka.embed.definition import Definition
from ostraka.errors import NotExecuted, NotSupported, OutcomeUnknown, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes, Partitions
from tests.embed.banks import EDITS, HIDDEN_FEE, UNSTORABLE, bank, load, source
from tests.seeds import IS_SOAK

HOSTS = ("host 1", "host 2", "host 3")  # The same program, with a setting that differs between members.


@cache
def definition(edit):
    if edit.startswith(HOSTS):
        host, _, edit = edit.partition(": ")
        text = {"unstorable": UNSTORABLE, "hidden fee": HIDDEN_FEE}.get(edit) or source(edit)
        return Definition(load(text + f"    def host(self): return {host!r}"))
    return Definition(load(source() + "    state_version = 2") if edit == "no conversion" else bank(edit))


class Service(World):
    """Members with their own versions of the bank. Each call pays into a new account."""

    checkpoint_bytes = 1000

    def __init__(self, seed=0, nodes=3, faults=(), engine="raft", version=VERSION_15, edits=()):
        super().__init__(seed, consensus=ENGINES[engine], nodes=nodes, faults=faults, workload=lambda *_: Load(self))
        self.edits, self.queues, self.calls = dict.fromkeys(self.nodes, ""), {}, {}
        self.edits.update(zip(self.nodes, edits, strict=False))
        self.down = set()
        self.make_application = objects.ReplicatedObjects
        self.judge._compare_digests = partial(self._compare_digests, self.judge._compare_digests)
        for each in self.members.values():
            each.version = version
        self.start()
        self.wait_for_calls()

    def _compare_digests(self, compare, node, index):
        """Only members with the active code have the present checksum of the replies."""
        group = self.members[node].group
        if group is not None and group.query(ReadApplication()).executes:
            compare(node, index)

    def active(self, node):
        return self.members[node].group.query(ReadApplication()).codes.active()

    def boot(self, node):
        if node not in self.down:
            super().boot(node)

    def make_database(self, member, table):
        own = [definition(self.edits[member.node])]
        self.make_application = partial(objects.ReplicatedObjects, own, checkpoint_bytes=self.checkpoint_bytes)
        return super().make_database(member, table)

    def send(self, node, name, *arguments):
        own, future, queue = definition(self.edits[node]), Future(), self.queues[node]
        method = own.methods[name]
        if not method.reads:
            arguments = (str(len(self.calls)), *arguments)
            self.calls[arguments[0]] = future
        call = own, method, method.encode_call(arguments, {}), future
        self.members[node].post(lambda: queue.refusal or (queue.read if method.reads else queue.call)(call))
        return future

    def call(self, node, name, *arguments):
        assert self.run_until(lambda: node in self.queues, 60 * SECOND)
        future, queue = self.send(node, name, *arguments), self.queues[node]
        assert self.run_until(lambda: future.done() or self.queues.get(node) is not queue, 60 * SECOND)
        return (future.exception() or future.result()) if future.done() else OutcomeUnknown("it has crashed")

    def wait_for_calls(self):
        for node in self.nodes:
            assert any(type(last := self.call(node, "pay", 10)) is int for _ in range(20)), last

    def deploy(self, edit, *nodes, crashes=False):
        """Stop these members together, and start them with this edit."""
        waiting = {node: self.queues[node] for node in nodes if node in self.queues and not crashes}

        deadline = self.now + 2 * SECOND

        def save(node, queue):
            if not queue.deploys.leave() and self.now < deadline:
                clock = self.members[node].host.clock
                clock.call_at(clock.now() + 10 * MILLISECOND, partial(save, node, queue))
                return
            queue.close(NotExecuted("closed"))
            queue.deploys.save_at_stop()
            self.members[node].host.flusher.flush(partial(waiting.pop, node))

        for node, queue in waiting.items():
            self.members[node].post(partial(save, node, queue))
        assert self.run_until(lambda: all(self.queues.get(n) is not each for n, each in waiting.items()), 60 * SECOND)
        for node in nodes:
            self.edits[node] = edit
            self.crash(node)

    def check(self):
        self.workload.end()
        self.wait_for_calls()
        assert not self.counts["an old version that ended"]
        for node in self.nodes:
            answered = {name: each for name, each in self.calls.items() if each.done()}
            state = next(found for _ in range(20) if type(found := self.call(node, "all")) is dict)
            for name, each in answered.items():
                if not isinstance(each.exception(), OutcomeUnknown):
                    assert isinstance(each.exception(), NotExecuted | ValueError | None)
                    assert state.get(name) == (None if each.exception() else each.result()), name

    def check_without_each_member(self):
        for dead in self.nodes:
            self.down = {dead}
            self.crash(dead)
            for node in set(self.nodes) - self.down:
                assert any(self.call(node, "pay", 10) == 10 for _ in range(4)), f"calls depend on member {dead}"
            self.down = set()
            self.boot(dead)
            self.wait_for_calls()
        self.check()

    def propose(self, node, command):
        member = self.members[node]
        member.post(partial(member.group.propose, Request(encode(command)), lambda *_: None))
        self.run_for(SECOND // 2)

    def compare_rows(self):
        self.run_for(SECOND)
        assert len({each.group.machine.pieces(each.group.table) for each in self.members.values()}) == 1


class Load:
    def __init__(self, service):
        self.service, self.dice, self.pause = service, service.dice("load"), 0

    def run(self, pause):
        self.pause = pause
        self._call()

    def _call(self):
        service, node = self.service, self.dice.choice(self.service.nodes)
        name, *arguments = self.dice.choice([["pay", 100], ["pay", 10], ["gift"], ["bonus"]])
        if self.pause:
            if node in service.queues and name in definition(service.edits[node]).methods:
                service.send(node, name, *arguments)
            service.at(service.now + self.pause, self._call)

    def end(self):
        self.pause = 0

    def serve(self, node, host, group):
        self.service.queues[node] = CallQueue(host, group, 2 * SECOND)

    def died(self, node):
        self.service.queues.pop(node, None)

    def under_way(self): ...
    def begin(self): ...
    def applied(self, outcome): ...


@pytest.mark.parametrize("seed", range(100 if IS_SOAK else 2))
def test_rolling_deploys_under_load_and_faults(seed, monkeypatch):
    monkeypatch.setattr(objects, "ROW_BYTES", 300)
    monkeypatch.setattr(deploys, "MAX_PASSIVE_BYTES", 3000)
    service = Service(seed, 5 if seed % 5 == 4 else 3, (Crashes, Partitions), ("raft", "multipaxos")[seed % 2])
    dice = service.dice("deploys")
    service.workload.run(40 * MILLISECOND)
    for edit in (*dice.sample(list(EDITS), 2), ""):
        for node in dice.sample(service.nodes, len(service.nodes)):
            service.deploy(edit, node, crashes=dice.random() < 0.5)
            service.wait_for_calls()
    service.check()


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


def test_a_call_that_was_never_committed_does_not_block_new_code_after_two_clean_stops():
    """The second stop is that of a worker which has taken over without a quorum."""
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
    monkeypatch.setattr(deploys, "MAX_PASSIVE_BYTES", 1000)
    service = Service()
    service.deploy("constant", 1)
    assert [service.call(1, "pay", 100) for _ in range(30)] == 30 * [100]
    canary = service.members[1].group
    service.members[1].post(partial(canary.propose, Request(encode(CompareStates())), lambda *_: None))
    service.run_for(3 * SECOND)
    assert service.members[1].group is canary and not service.members[1].host.problems
    assert service.queues[1].application.journal_size <= 1000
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
    assert all(each.application.depends_on_stop == (case == "held pbft") for each in service.queues.values())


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
    if case == "held":  # The end of the upgrade does not hide it.
        for node in service.nodes:
            service.members[node].version = VERSION_15
        service.deploy("host 1: hidden fee", *service.nodes)
        assert reporters() == {1, 2, 3} and service.queues[1].application.has_one_code


def test_a_faulty_member_can_not_make_the_others_report_a_difference(monkeypatch):
    monkeypatch.setattr(comparison, "INTERVAL", SECOND)
    service = Service(engine="pbft", nodes=4)
    service.run_for(3 * SECOND)
    last = service.queues[1].comparison
    for member in (2, 3, 4):
        service.propose(4, ReportObjects(member, last._index, dict.fromkeys(last._own, 0)))
        assert not service.members[1].host.problems


def test_members_that_start_together_can_call_a_new_method_at_once():
    service = Service(version=VERSION_14)
    service.down = {3}
    service.deploy("new method", *service.nodes)
    assert any(service.call(1, "pay", 10) == 10 for _ in range(4))
    reply = service.send(1, "bonus")
    service.down = set()
    service.boot(3)
    assert service.run_until(reply.done, 9 * SECOND) and reply.result() == 7


def test_a_faulty_member_can_neither_withdraw_a_method_nor_split_the_others_with_a_new_one():
    service = Service(engine="pbft", nodes=4)
    for node in (1, 2):
        service.deploy("new method", node)
        service.wait_for_calls()
    service.queues[4].methods._own = {}
    for command in (
        AnnounceMethods(4, {}),
        AnnounceMethods(3, {}),
        Calls(SAVE),
        Calls(encode([("Bank.bonus", ["x"])])),
    ):
        service.propose(4, command)
        assert service.call(1, "pay", 10) == 10
    service.check()
    service.compare_rows()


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
        assert service.queues[1].application.has_one_code
    service.wait_for_calls()
    service.check_without_each_member()


def test_in_a_held_upgrade_of_pbft_a_member_stops_rather_than_skip_a_call():
    service = Service(**WITHOUT_ACTIVE_CODE["held pbft"], edits=4 * ["new method"])
    service.down = {4}
    service.deploy("", 4)
    assert any(service.call(1, "bonus") == 7 for _ in range(4))
    service.down = set()
    service.boot(4)
    assert service.run_until(lambda: service.counts["an old version that ended"], 9 * SECOND)
    service.edits[4] = "new method"
    service.wait_for_calls()
    service.compare_rows()


def test_a_stop_from_before_the_first_active_code_is_never_handed_over():
    service = Service(version=VERSION_14)
    service.deploy("new method", 1)
    service.wait_for_calls()  # The saved state of member 1 lacks these calls.
    for node in service.nodes:
        service.members[node].version = VERSION_15
        service.crash(node)
    queues = service.queues.values()
    assert service.run_until(lambda: sum(each.application.has_one_code for each in queues) == 3, 30 * SECOND)
    service.deploy("new method", 2, 3)
    service.check()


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


def test_with_pbft_a_removed_method_stops_no_member_that_needs_a_snapshot(monkeypatch):
    monkeypatch.setattr(Service, "checkpoint_bytes", 1 << 20)
    service = Service(engine="pbft", nodes=4)
    assert service.call(4, "gift") == 1
    service.run_for(SECOND)
    deploy_with_a_snapshot(service, "removed method", 4)
    service.compare_rows()


def test_in_a_held_upgrade_of_pbft_a_snapshot_does_not_permit_a_new_method():
    service = Service(**WITHOUT_ACTIVE_CODE["held pbft"])
    deploy_with_a_snapshot(service, "new method", 4)
    assert type(service.call(4, "bonus")) is NotSupported
    service.compare_rows()
