"""A simulated cluster whose members run different versions of a class."""

from concurrent.futures import Future
from functools import cache, partial

from ostraka.consensus.engines import ENGINES
from ostraka.database.commands import (
    COMMAND_VERSION,
    VERSION_15,
    ReadApplication,
    encode,
)
from ostraka.embed.calling.calls import CallQueue
from ostraka.embed.classes.definition import Definition
from ostraka.embed.replica import objects
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.simulation.cluster.world import World
from tests.embed.banks import DELICATE, HIDDEN_FEE, UNSTORABLE, load, source

HOSTS = ("host 1", "host 2", "host 3")  # The same program, with a setting that differs between members.


def converting(version, operation):
    return f"""{source()}
    state_version = {version}
    @staticmethod
    def upgrade_state(state, version):
        return dict(credits={{name: credit {operation} for name, credit in state["credits"].items()}})
"""


SOURCES = {
    "unstorable": UNSTORABLE,
    "corrected": UNSTORABLE + "    def __getstate__(self): return {'credits': self.credits}\n",
    "hidden fee": HIDDEN_FEE,
    "no conversion": source() + "    state_version = 2\n",
    "cents": converting(2, "* 100"),
    "euros again": converting(3, "// 100"),
    **{f"fee {fee}": source().replace("FEE = 0", f"FEE = {fee}") for fee in (1, 2, 3)},
    "no fee": source().replace(" - FEE", ""),
    "delicate": DELICATE,
}


@cache
def definition(edit):
    """`edit`: a `Definition`, or a key of `EDITS` or `SOURCES`, also after a setting: "host 1: constant"."""
    if isinstance(edit, Definition):
        return edit
    setting = ""
    if edit.startswith("host"):
        host, _, edit = edit.partition(": ")
        setting = f"    def host(self): return HOST\nHOST = {host!r}"
    return Definition(load((SOURCES.get(edit) or source(edit)) + setting))


class Service(World):
    """Members with their own versions of the bank. Each call pays into a new account."""

    checkpoint_bytes = 1000

    def __init__(self, seed=0, nodes=3, faults=(), engine="raft", version=COMMAND_VERSION, edits=()):
        super().__init__(seed, consensus=ENGINES[engine], nodes=nodes, faults=faults, workload=lambda *_: Load(self))
        self.edits, self.queues, self.calls = dict.fromkeys(self.nodes, ""), {}, {}
        self.edits.update(zip(self.nodes, edits, strict=False))
        self.down = set()
        self.faulty = set()  # Their programs don't run.
        self.replay = ""
        self.make_application = objects.ReplicatedObjects
        self.oracle._compare_digests = partial(self._compare_digests, self.oracle._compare_digests)
        for each in self.members.values():
            each.version = version
        self.start()
        self.wait_for_calls()
        if engine == "pbft" and version >= VERSION_15:  # Its first calls may come before its version is raised.
            assert self.run_until(lambda: len([*filter(self.active, self.queues)]) == nodes, 30 * SECOND)
            self.run_for(self.config.flush_policy.check_interval + 100 * MILLISECOND)
            self.wait_for_calls()

    def _compare_digests(self, compare, node, index):
        """Without PBFT, only members with the active code have the present checksum of the replies."""
        group = self.members[node].group
        if group is not None and (group.byzantine or group.query(ReadApplication()).executes):
            compare(node, index)

    @property
    def callers(self):
        return [node for node in self.nodes if node not in self.down | self.faulty]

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
        for node in self.callers:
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

    def roll(self, edit, *nodes, crashes=False):
        """Restart these members, or all, one by one. They keep their settings."""
        for node in nodes or self.callers:
            host = self.edits[node].partition(": ")[0]
            self.deploy(f"{host}: {edit}" if host.startswith("host") else edit, node, crashes=crashes)
            self.wait_for_calls()

    def resume(self):
        """Start the members that are down."""
        nodes, self.down = sorted(self.down), set()
        for node in nodes:
            self.boot(node)

    def executing(self):
        return {node for node, each in self.queues.items() if each.application.executes}

    def wait_until_all_execute(self):
        assert self.run_until(lambda: self.executing() == set(self.callers), 30 * SECOND)

    def credit(self, node=1):
        """The result of a payment of 100, which shows the active code."""
        return next(found for _ in range(20) if type(found := self.call(node, "pay", 100)) is int)

    def check(self):
        self.workload.end()
        self.wait_for_calls()
        assert not self.counts["an old version that ended"]
        for node in self.callers:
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
            for node in self.callers:
                assert any(self.call(node, "pay", 10) == 10 for _ in range(4)), f"calls depend on member {dead}"
            self.resume()
            self.wait_for_calls()
        self.check()

    def propose(self, node, command):
        member = self.members[node]
        member.post(partial(member.group.propose, Request(encode(command)), lambda *_: None))
        self.run_for(SECOND // 2)

    def compare_rows(self):
        self.run_for(SECOND)
        assert self.run_until(lambda: len({each.group.applied for each in self.members.values()}) == 1, 9 * SECOND)
        assert len({each.group.machine.pieces(each.group.table) for each in self.members.values()}) == 1


class Load:
    def __init__(self, service):
        self.service, self.rng, self.pause = service, service.rng("load"), 0

    def run(self, pause):
        self.pause = pause
        self._call()

    def _call(self):
        service, node = self.service, self.rng.choice(self.service.nodes)
        name, *arguments = self.rng.choice([["pay", 100], ["pay", 10], ["gift"], ["bonus"]])
        if self.pause:
            if node in service.queues and name in definition(service.edits[node]).methods:
                service.send(node, name, *arguments)
            service.at(service.now + self.pause, self._call)

    def end(self):
        self.pause = 0

    def serve(self, node, host, group):
        if node not in self.service.faulty:
            self.service.queues[node] = CallQueue(host, group, 2 * SECOND, self.service.replay)

    def died(self, node):
        self.service.queues.pop(node, None)

    def under_way(self): ...
    def begin(self): ...
    def applied(self, outcome): ...
