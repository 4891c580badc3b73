"""A sharded keyspace on one node in virtual time, with real logs, groups and state machines."""

from __future__ import annotations

from ostraka.consensus.raft import RAFT
from ostraka.database.commands import COMMAND_VERSION, VERSION_13, Keyspace
from ostraka.errors import OstrakaError
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.model.requests import Members, unpack
from ostraka.node.host import Host
from ostraka.node.sharding.group_checks import GroupChecks
from ostraka.node.sharding.keyspaces import machines
from ostraka.node.sharding.routes import Routes
from ostraka.node.sharding.step_runner import StepRunner
from ostraka.sharding.commands import CommitBatch, KeyRange, ListPrepared, decode_command
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.steps import Signal, Start, Together, WaitForSignal
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import MemoryStore
from tests.node.in_memory import make_node
from tests.node.scripted import ManualClock, ManualDisk, ManualNetwork

LEDGER = LEFT = 2
RIGHT = 3
"""The groups. As in each keyspace that a release creates, the ledger is the first data group."""

RANGES = {LEFT: KeyRange(b"", b"m"), RIGHT: KeyRange(b"m", b"")}
KEYSPACE = Keyspace("orders", 1, LEDGER, (LEFT, RIGHT), (b"m",), (1,))


def _host_of_the_groups() -> Host:
    """A node whose catalog lacks the keyspace. It runs no clean-up, which would disturb the test's own."""
    clock, members = ManualClock(), Members((1,))
    parts = clock, ManualDisk(), MemoryStore(clock.call_soon), ManualNetwork()
    host = make_node(Identity(7, 1, 100), members, {1: "http://1"}, *parts).host
    for group, machine in machines(KEYSPACE, page_memory=host.page_memory).items():
        host.open_group(group, RAFT, machine, members, Settings())
    host.start()
    return host


class LocalKeyspace:
    """One node with all groups of a keyspace. `run` lets time pass until a work has ended."""

    def __init__(self, host: Host | None = None) -> None:
        """`host`: that of a node which has opened the keyspace."""
        self.host = host or _host_of_the_groups()
        self.clock, self.disk = self.host.clock, self.host.disk
        self.groups = {group: self.host.groups[group] for group in RANGES}
        checks = GroupChecks(self.host, KEYSPACE, lambda: COMMAND_VERSION, self._run_check)
        checks.begin(RIGHT)
        routes = Routes(self.host, LEDGER, 5 * SECOND, lambda: COMMAND_VERSION, lambda _: (), checks)
        for group in self.groups.values():
            routes.to(group.id).add_replica(group)
        self.runner = StepRunner(routes)
        self._run = self.runner.run
        self.coordinator = Coordinator(LEDGER, (LEFT, RIGHT), 1, 1)
        self.syncs = 0
        self.clock.run()
        while self.disk.waiting or not all(group.applied for group in self.groups.values()):  # Elect leaders.
            self.turn()
        self.proposed = []  # All commands since then, in their order.
        for group in self.groups.values():
            group.observers.append(self._record)

    def _run_check(self, work, done):
        self.runner.run(work, done)

    def _record(self, entry, outcome):
        for batch in entry.batches:
            self.proposed += [decode_command(request.payload) for request in unpack(batch.requests)]

    def use_general_way(self):
        """Let the coordinator act as in a cluster that is held at command version 13: it makes no batches."""
        self.coordinator = Coordinator(LEDGER, (LEFT, RIGHT), 1, 2, lambda: VERSION_13)

    def kinds(self):
        """The types of all commands. Both versions of `CommitBatch` count as one."""
        return [CommitBatch if isinstance(command, CommitBatch) else type(command) for command in self.proposed]

    def advance(self, duration):
        """Let time pass."""
        self.clock.run()
        end = self.clock.time + duration
        while self.clock.time < end:
            self.turn()

    def pause(self, milliseconds=10):
        """Let exactly this time pass."""
        end = self.clock.time + milliseconds * MILLISECOND
        self.clock.run()
        while self.clock.time < end:
            self.turn(end - self.clock.time)

    def turn(self, longest=SECOND):
        """End the syncs that are in progress, or else let time pass until the next timer."""
        if self.disk.waiting:
            self.syncs += 1
            self.disk.finish()
        else:
            due = [timer.when for timer in self.clock.timers if timer.callback]
            self.clock.advance(min([*due, self.clock.time + longest]))
        self.clock.run()

    def start(self, work):
        """Run a work. Its result or error is appended to the returned list when it ends."""
        results = []
        self._run(work, lambda result, error: results.append(error or result))
        return results

    def finish(self, *started):
        """Let time pass until these works have ended. Returns their results, and raises the first error."""
        self.clock.run()
        while not all(started):
            self.turn()
        for [result] in started:
            if isinstance(result, Exception):
                raise result
        return [result for [result] in started]

    def run(self, work):
        """Run a work to its end, and return its result."""
        return self.finish(self.start(work))[0]

    def silence(self, group):
        """Let a group answer no step, like one without a majority. Returns a function that ends this."""
        is_silent, run = True, self.runner.run

        def without_group(work):
            act, value = work.send, None
            while True:
                try:
                    step = act(value)
                except StopIteration as end:
                    return end.value
                if isinstance(step, Together):
                    step = Together(tuple(map(without_group, step.works)))
                elif isinstance(step, Start):
                    step = Start(without_group(step.work))
                elif is_silent and getattr(step, "group", None) == group:
                    step = WaitForSignal(Signal())
                try:
                    act, value = work.send, (yield step)
                except OstrakaError as error:
                    act, value = work.throw, error

        def heal():
            nonlocal is_silent
            is_silent = False

        self._run = lambda work, done: run(without_group(work), done)
        return heal

    def locks(self):
        """The transactions with locks in each data group."""
        return {group: self.groups[group].query(ListPrepared()) for group in RANGES}
