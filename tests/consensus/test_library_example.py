"""examples/consensus_library.py keeps the duties of a driver, and its guide shows parts of it."""

import asyncio
import itertools
import json
import os
import random
import re
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import consensus_library as example
from ostraka.consensus.raft.messages import Vote
from ostraka.harness.cluster import free_ports
from ostraka.model.events import Receive, Wake
from ostraka.model.ids import MILLISECOND, SECOND

PROGRAM = Path(example.__file__)
PAGE = (PROGRAM.parents[1] / "docs/reference/consensus-library.md").read_text()
GUIDE = PAGE.partition("## A larger driver")[0]
MEMBERS = (1, 2, 3)
WAIT_TIMEOUT = 120  # Seconds.

both_engines = pytest.mark.parametrize("engine", example.ENGINES)


# The drivers in one process, in virtual time.


class Drivers:
    """Three drivers with real logs. Each message fails the test if its sender's log is not synced."""

    def __init__(self, directory, consensus):
        self.directory = directory
        self.consensus = consensus
        self.now = 0
        self.isolated = None
        self.synced = {}  # The size of each file at its last sync, by inode.
        self.members = {}

    def path(self, node):
        return self.directory / f"{node}.log"

    def sync(self, descriptor):
        status = os.fstat(descriptor)
        self.synced[status.st_ino] = status.st_size

    def start(self, node, voters=MEMBERS):
        log = example.Log(self.path(node), self.consensus)
        try:
            engine = example.restore(self.consensus, node, voters, log, self.now)
        except SystemExit:
            log.file.close()
            raise
        network = SimpleNamespace(send=lambda peer, message: self.send(node, peer, message))
        self.members[node] = example.Driver(engine, log, network, asyncio.Queue())

    def cut_power(self, *nodes):
        for node in nodes:
            self.members.pop(node).log.file.close()
            os.truncate(self.path(node), self.synced[self.path(node).stat().st_ino])

    def send(self, sender, peer, message):
        status = self.path(sender).stat()
        assert self.synced[status.st_ino] == status.st_size
        if peer in self.members and self.isolated not in (sender, peer):
            self.members[peer].inbox.put_nowait(Receive(sender, message))

    def run_until(self, condition):
        end = self.now + 60 * SECOND
        while not condition():
            assert self.now < end
            self.now += 10 * MILLISECOND
            for driver in self.members.values():
                driver.step(Wake(), self.now)

    def ask(self, node, command):
        answers = []
        self.members[node].propose(command.encode(), answers.append)
        self.run_until(lambda: answers)
        return answers[0]

    def leader(self):
        """Run until a member that is not isolated leads, and return it."""

        def leaders():
            connected = [node for node in self.members if node != self.isolated]
            return [node for node in connected if self.members[node].engine.status().role == "leader"]

        self.run_until(leaders)
        return leaders()[0]


@pytest.fixture
def drivers(engine, tmp_path, monkeypatch):
    drivers = Drivers(tmp_path, example.ENGINES[engine])
    seeds = itertools.count()
    monkeypatch.setattr(example, "random", SimpleNamespace(Random=lambda: random.Random(next(seeds))))
    monkeypatch.setattr(example, "os", SimpleNamespace(**{**vars(os), "fsync": drivers.sync}))
    for node in MEMBERS:
        drivers.start(node)
    drivers.leader()
    yield drivers
    drivers.cut_power(*drivers.members)


@both_engines
def test_the_commands_of_the_guide_give_its_answers(drivers):
    shown = re.findall(r"^\$ echo (.*) \| nc 127.0.0.1 800(\d)\n(.*)", GUIDE, re.MULTILINE)
    assert len(shown) == 3
    for command, node, answer in shown:
        assert drivers.ask(int(node), command) == answer


@both_engines
def test_each_client_gets_the_result_of_its_own_command(drivers):
    answers = {f"{node}-{number}": [] for node in MEMBERS for number in range(3)}
    for item, answer in answers.items():
        drivers.members[int(item[0])].propose(f"append {item}".encode(), answer.append)
    drivers.members[1].propose(b"\xff", (nonsense := []).append)
    drivers.run_until(lambda: nonsense and all(answers.values()))
    items = json.loads(drivers.ask(1, "list").removeprefix("applied: "))
    assert answers == {item: [f"applied: {place}"] for place, item in enumerate(items, 1)}
    assert "no such command" in nonsense[0]


@both_engines
def test_a_replaced_entry_is_not_acknowledged_and_does_not_return_after_a_restart(drivers):
    old = drivers.leader()
    assert drivers.ask(old, "append first") == "applied: 1"
    drivers.isolated = old
    size = drivers.path(old).stat().st_size
    assert drivers.ask(old, "append replaced").startswith("unknown")
    assert drivers.path(old).stat().st_size > size
    assert drivers.ask(old, "append refused") == "rejected: no leader"
    assert drivers.ask(drivers.leader(), "append second") == "applied: 2"

    drivers.isolated = None
    drivers.run_until(lambda: drivers.members[old].machine.items == ["first", "second"])
    drivers.cut_power(*MEMBERS)
    for node in MEMBERS:
        drivers.start(node)
    drivers.leader()
    assert drivers.ask(old, "list") == 'applied: ["first", "second"]'


@pytest.mark.medium
@both_engines
def test_a_last_line_that_is_torn_anywhere_is_removed(drivers):
    drivers.ask(1, "append milk")
    drivers.cut_power(1)
    *earlier, last = drivers.path(1).read_bytes().splitlines(keepends=True)
    cut_off = [last[:length] for length in range(len(last))]
    for torn in (*cut_off, bytes(len(last)), bytes(20) + last[20:]):
        drivers.path(1).write_bytes(b"".join(earlier) + torn)
        log = example.Log(drivers.path(1), drivers.consensus)
        with log.file:
            log.recover(owner=log.data_of(earlier[0]).decode())
            log.save(log.decoder.decode(log.data_of(last)))
        assert drivers.path(1).read_bytes() == b"".join([*earlier, last])


def assert_refused_and_kept(drivers, error, node, voters=MEMBERS):
    content = drivers.path(node).read_bytes()
    with pytest.raises(SystemExit, match=error):
        drivers.start(node, voters)
    assert drivers.path(node).read_bytes() == content


@both_engines
def test_a_damaged_log_is_refused_and_kept(drivers):
    drivers.ask(1, "append milk")
    drivers.cut_power(1)
    whole = drivers.path(1).read_bytes()
    for line, damaged in ((1, whole.replace(b"member", b"nember")), (2, whole.replace(b"[[", b"[{", 1))):
        drivers.path(1).write_bytes(damaged)
        assert_refused_and_kept(drivers, f"Line {line} of .* is damaged", 1)


@both_engines
def test_a_start_with_other_voters_another_id_or_another_engine_is_refused(drivers, engine):
    """With itself as the only voter, a member would commit commands that the others never get."""
    drivers.ask(1, "append milk")
    drivers.cut_power(1, 2)
    error = re.escape(f"belongs to member 1 of [1, 2, 3] with {engine}, not to")
    for voters in ((1,), (1, 2), (1, 2, 4), (1, 2, 3, 4, 5)):
        assert_refused_and_kept(drivers, error, 1, voters)

    drivers.path(2).write_bytes(drivers.path(1).read_bytes())
    assert_refused_and_kept(drivers, error, 2)

    [drivers.consensus] = [each for name, each in example.ENGINES.items() if name != engine]
    assert_refused_and_kept(drivers, error, 1)


@both_engines
def test_the_first_start_that_is_not_interrupted_fixes_the_voters(drivers):
    drivers.start(4, voters=(4,))
    drivers.cut_power(4)
    assert_refused_and_kept(drivers, "belongs to member 4", 4, voters=(4, 5))

    drivers.path(4).write_bytes(drivers.path(4).read_bytes()[:20])
    drivers.start(4, voters=(4, 5))
    drivers.cut_power(4)
    assert_refused_and_kept(drivers, "belongs to member 4", 4, voters=(4,))


@pytest.mark.parametrize(("receiver", "is_delivered"), [(2, True), (3, False)])
def test_only_the_member_that_a_message_is_for_takes_it(receiver, is_delivered, capsys):
    """With --members in another order, a vote for one candidate would count for another one."""
    vote = Vote(term=1, granted=True)
    inbox = asyncio.Queue()

    async def send_to_member_2():
        reader = asyncio.StreamReader()
        writer = Mock(write=reader.feed_data, is_closing=lambda: False)
        writer.transport.get_write_buffer_size.return_value = 0
        sender = example.Network(1, example.RAFT, asyncio.Queue())
        sender.writers[2] = writer
        sender.send(2, vote)
        reader.feed_eof()
        await example.Network(receiver, example.RAFT, inbox).receive(reader, writer)

    asyncio.run(send_to_member_2())
    assert [inbox.get_nowait() for _ in range(inbox.qsize())] == ([Receive(1, vote)] if is_delivered else [])
    assert ("--members" in capsys.readouterr().err) != is_delivered


# Real processes.


class Processes:
    """Three members, and a client in a thread that appends new items to each of them in turn."""

    def __init__(self, directory, engine):
        self.directory = directory
        self.engine = engine
        ports = free_ports(6)
        self.peer_ports = ports[:3]
        self.client_ports = dict(zip(MEMBERS, ports[3:], strict=True))
        self.running = {}
        self.answers = {}  # For each item that the client has sent.
        self.stopping = threading.Event()
        self.client = threading.Thread(target=self.append_items)

    def start(self, *nodes):
        for node in nodes:
            options = ["--engine", self.engine, "--listen", self.client_ports[node], "--members", *self.peer_ports]
            with (self.directory / f"{node}.out").open("a") as output:
                command = [sys.executable, PROGRAM, *map(str, [node, *options])]
                self.running[node] = subprocess.Popen(command, cwd=self.directory, stdout=output)

    def kill(self, *nodes):
        for node in nodes:
            self.running[node].kill()
        for node in nodes:
            self.running.pop(node).wait()

    def ask(self, node, command):
        """The answer, or "" if there is no whole one."""
        try:
            with socket.create_connection(("127.0.0.1", self.client_ports[node]), WAIT_TIMEOUT) as connection:
                connection.sendall(f"{command}\n".encode())
                with connection.makefile() as reader:
                    answer = reader.readline()
        except OSError:
            return ""
        return answer.strip() if answer.endswith("\n") else ""

    def append_items(self):
        for number, node in enumerate(itertools.cycle(MEMBERS)):
            if self.stopping.wait(0.01):
                return
            self.answers[f"item-{number}"] = self.ask(node, f"append item-{number}")

    def acknowledged(self):
        """The place in the list that each acknowledged item was given."""
        answers = self.answers.copy()
        return {item: int(answer.split()[1]) for item, answer in answers.items() if answer.startswith("applied")}

    def wait_for(self, condition):
        end = time.monotonic() + WAIT_TIMEOUT
        while not (result := condition()):
            assert all(process.poll() is None for process in self.running.values()), "a member has ended"
            assert time.monotonic() < end
            time.sleep(0.02)
        return result

    def wait_for_more_writes(self):
        wanted = len(self.acknowledged()) + 10
        self.wait_for(lambda: len(self.acknowledged()) >= wanted)

    def last_leader(self):
        printed = {node: (self.directory / f"{node}.out").read_text() for node in MEMBERS}
        led = [
            (int(epoch), node) for node in MEMBERS for epoch in re.findall(r"leader in epoch (\d+)\n", printed[node])
        ]
        return max(led)[1]

    def items(self, node):
        listed = self.wait_for(lambda: re.fullmatch("applied: (.*)", self.ask(node, "list")))
        return json.loads(listed[1])


@pytest.fixture
def processes(engine, tmp_path):
    processes = Processes(tmp_path, engine)
    processes.client.start()
    yield processes
    processes.stopping.set()
    processes.kill(*processes.running)
    processes.client.join()


@pytest.mark.slow
@pytest.mark.real("the example's processes")
@both_engines
def test_no_acknowledged_command_is_lost_when_the_leader_and_then_all_members_are_killed(processes, tmp_path):
    processes.start(*MEMBERS)
    processes.wait_for_more_writes()

    leader = processes.last_leader()
    processes.kill(leader)
    processes.wait_for_more_writes()
    processes.start(leader)
    processes.items(leader)  # It has caught up.

    processes.kill(*MEMBERS)
    for node in MEMBERS:
        with (tmp_path / f"member-{node}.log").open("ab") as log:
            log.write(b"0badc0de [[2,[")
    processes.start(*MEMBERS)
    processes.wait_for_more_writes()
    processes.stopping.set()
    processes.client.join()

    # A command with an unknown outcome may still be applied between two of these reads.
    lists = [processes.items(node) for node in MEMBERS]
    rejected = {item for item, answer in processes.answers.items() if answer.startswith("rejected")}
    for items in lists:
        places = {item: place for place, item in enumerate(items, 1)}
        assert items == lists[-1][: len(items)]
        assert len(places) == len(items), "a command was applied twice"
        assert processes.acknowledged().items() <= places.items()
        assert not rejected & places.keys()
