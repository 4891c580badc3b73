"""examples/consensus_cluster.py, unchanged, as processes in virtual time: the guide's steps, and seeded faults."""

import itertools
import json
import random
import re
import shlex
import socket
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.releases import HAS_HISTORY, LAST, ROOT, needs_history, read
from tests.seeds import IS_SOAK, until_seen
from tests.virtual.cluster import until
from tests.virtual.system.world import World

pytestmark = pytest.mark.medium

GUIDE = (ROOT / "docs/reference/consensus-library.md").read_text().partition("## A larger driver")[2]
RELEASED_PROGRAM = read(LAST, "examples/consensus_cluster.py") if HAS_HISTORY else ""
TAIL = 10


class Members:
    """Each member has a machine of its own."""

    def __init__(self, world, engine):
        self.world = world
        self.engine = engine
        self.running = {}

    def start(self, number, *flags, program="consensus_cluster"):
        if program == "consensus_cluster":
            flags = ["--host=192.0.2.{id}", f"--tail={TAIL}", *flags]
        process = self.running[number] = self.world.new_process(self.world.machine(f"192.0.2.{number}"))
        command = [sys.executable, "-m", program, str(number), f"--engine={self.engine}", *flags]
        process.start(command, {}, Path(f"{number}.out"))
        return process

    def kill(self, number):
        self.running.pop(number).kill()

    def link(self, sender, receiver):
        return self.world.network.links[f"192.0.2.{sender}", f"192.0.2.{receiver}"]

    def set_cut(self, number, is_cut):
        for other in range(1, 20):
            self.link(number, other).is_cut = self.link(other, number).is_cut = is_cut

    def ask(self, number, command, timeout=10):
        """The answer, or "" if there is no whole one."""
        for each, process in self.running.items():
            assert process.poll() is None, Path(f"{each}.out").read_text()
        try:
            with socket.create_connection((f"192.0.2.{number}", 8000 + number), timeout) as connection:
                connection.sendall(f"{command}\n".encode())
                answer = b"".join(iter(lambda: connection.recv(1 << 20), b"")).decode()
        except OSError:
            return ""
        return answer.strip() if answer.endswith("\n") else ""

    def insist(self, number, command, seconds=60):
        """Repeat a command until it succeeds, and return its result."""

        def attempt():
            return re.fullmatch("applied: (.*)|done", self.ask(number, command)) or time.sleep(0.2)

        return until(attempt, seconds)[1]

    def items(self, number):
        return json.loads(self.insist(number, "list"))

    def found(self, *flags):
        self.start(1, "--found", *flags)
        self.start(2, "--join")
        self.start(3, "--join")
        self.insist(1, "voters 1 2 3")

    def write(self, number, count):
        for _ in range(count):
            self.insist(number, "append more")

    def state(self, number):
        return json.loads(Path(f"cluster-{number}.state").read_text())

    def has_led(self, number):
        return "leader in" in Path(f"{number}.out").read_text()


@pytest.fixture(params=["raft", "multipaxos"])
def engine(request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return request.param


@pytest.fixture
def members(engine):
    with World() as world:
        yield Members(world, engine)


@needs_history
def test_the_program_of_the_last_release_runs(members, tmp_path, monkeypatch):
    Path("released_cluster.py").write_text(RELEASED_PROGRAM)
    monkeypatch.syspath_prepend(tmp_path)
    for number, flag in (1, "--found"), (2, "--join"), (3, "--join"):
        members.start(number, flag, "--host=192.0.2.{id}", f"--tail={TAIL}", program="released_cluster")
    members.insist(1, "voters 1 2")
    members.write(1, 3 * TAIL)
    members.insist(1, "voters 1 2 3")  # The new member needs a snapshot.
    assert members.items(3) == ["more"] * 3 * TAIL


def test_the_commands_of_the_guide_give_its_answers(members):
    steps = re.findall(
        r"^    python consensus_cluster.py (\d) (.*)|^\$ echo (.*) \| nc 127.0.0.1 800(\d)(.*)\n([^$`]*)", GUIDE, re.M
    )
    assert len(steps) == 9
    for started, flags, command, asked, redirection, answer in steps:
        if started:
            if "--data" in flags:
                for number in list(members.running):
                    members.kill(number)
            members.start(int(started), *shlex.split(flags))
            time.sleep(2)
        elif redirection:
            Path(redirection.split()[-1]).write_text(members.ask(int(asked), command))
        else:
            assert members.ask(int(asked), command) == answer.strip()


def test_each_member_gets_the_data_that_the_founder_has_loaded(members):
    Path("old.json").write_text(json.dumps(["old"] * 1000), encoding="utf-8-sig")
    members.found("--data=old.json")
    assert members.insist(2, "append new") == "1001"
    assert [len(members.items(number)) for number in (1, 2, 3)] == [1001] * 3


@pytest.mark.slow
def test_a_member_catches_up_after_the_snapshot_for_an_earlier_one_was_deleted(members):
    members.found()
    time.sleep(60)
    members.start(4, "--join")
    members.insist(1, "voters 1 2 3 4")
    assert members.items(4) == []


def test_a_member_that_was_down_while_the_leader_joined_catches_up(members):
    members.found()
    members.kill(3)
    for number in (4, 5):
        members.start(number, "--join")
    members.insist(1, "voters 3 4 5")
    members.kill(1)
    members.kill(2)
    members.insist(4, "append milk")
    members.start(3)
    assert members.items(3) == ["milk"]


def test_a_slow_transfer_under_writes_ends(members):
    Path("old.json").write_text(json.dumps(["x" * 1000] * 50))
    members.start(1, "--found", "--data=old.json")
    members.start(2, "--join")
    members.link(1, 2).rate = 12_000  # A transfer takes 8 s, in which the log would be compacted several times.
    time.sleep(1)
    members.ask(1, "voters 1 2", timeout=0.1)
    for _ in range(200):
        members.write(1, 1)
        time.sleep(0.1)
    assert len(json.loads(members.ask(2, "dump"))) > 240


@pytest.mark.parametrize("program", ["consensus_library", "consensus_cluster"])
def test_service_returns_soon_after_a_long_silent_partition(members, program):
    if program == "consensus_cluster":
        members.found()
    else:
        addresses = [f"192.0.2.{number}:700{number}" for number in (1, 2, 3)]
        for number in (1, 2, 3):
            members.start(number, f"--listen=192.0.2.{number}:800{number}", "--members", *addresses, program=program)
    members.write(1, 1)
    for is_cut in (True, False):
        for number in (1, 2):
            members.set_cut(number, is_cut)
        time.sleep(60 if is_cut else 7)
    assert members.ask(1, "append milk") == "applied: 2"


def test_a_start_that_could_break_a_promise_is_refused(members):
    def refusal(number, *flags):
        assert members.start(number, *flags).wait(5) == 1
        del members.running[number]
        return Path(f"{number}.out").read_text().splitlines()[-1]

    members.found()
    members.write(1, 1)
    for number in (1, 2, 3):
        members.kill(number)
    assert "exists already" in refusal(1, "--found")
    Path("cluster-2.log").unlink()
    assert "is missing" in refusal(2)
    assert "exists already" in refusal(2, "--join")
    assert "is missing" in refusal(2)
    Path("cluster-3.state").unlink()
    assert "is missing" in refusal(3)
    assert "exists already" in refusal(3, "--join")
    assert "must be a list of texts" in refusal(4, "--found", "--data=missing.json")


@pytest.mark.parametrize("host", ["{x}", "{}", "{", "{id.x}", "{id[0]}", "{id:s}"])
def test_a_wrong_placeholder_is_refused_before_a_file_is_created(members, host):
    assert members.start(1, "--found", f"--host={host}").wait(5) == 2
    assert "the only placeholder" in Path("1.out").read_text()
    assert not list(Path().glob("cluster-*"))


def test_a_host_of_another_machine_is_explained(members):
    assert members.start(1, "--found", "--host=192.0.2.2").wait(5) == 1
    assert Path("1.out").read_text().startswith("Can't listen at 192.0.2.2")
    members.start(1)
    time.sleep(5)
    assert members.ask(1, "append milk") == "applied: 1"


class Clients:
    """Threads that append new items and read the list. Each read must have the items that were acknowledged before."""

    def __init__(self, members, rng):
        self.members = members
        self.rng = rng
        self.numbers = itertools.count()
        self.places = {}  # Of each acknowledged item.
        self.rejected = set()
        self.reads = []  # The highest acknowledged place before each read, and its list.
        self.is_running = True
        self.threads = [threading.Thread(target=self.run) for _ in range(3)]
        for thread in self.threads:
            thread.start()

    def run(self):
        while self.is_running:
            time.sleep(0.15)
            member = self.rng.choice(sorted(self.members.running) or [1])
            known, item = max(self.places.values(), default=0), f"item-{next(self.numbers)}"
            is_read = self.rng.random() < 0.2
            outcome, _, result = self.members.ask(member, "list" if is_read else f"append {item}", 1).partition(": ")
            if outcome == "applied" and is_read:
                self.reads.append((known, json.loads(result)))
            elif outcome == "applied":
                self.places[item] = int(result)
            elif outcome == "rejected":
                self.rejected.add(item)

    def stop(self):
        self.is_running = False
        for thread in self.threads:
            thread.join()

    def check(self, final):
        places = {item: place for place, item in enumerate(final, 1)}
        assert len(places) == len(final), "a command was applied twice"
        assert self.places.items() <= places.items()
        assert not self.rejected & places.keys()
        assert self.reads and all(known <= len(items) and items == final[: len(items)] for known, items in self.reads)


def run_with_faults(members, rng, seen):
    voters, new_ids = [1, 2, 3], itertools.count(4)
    for number in range(1, 20):
        members.world.machine(f"192.0.2.{number}").sync_time = rng.choice([0.001, 0.02])  # Kills also hit syncs.
    members.found()
    clients = Clients(members, rng)
    for _ in range(6):
        fault, victim = rng.choice(["kill", "kill all", "cut", "replace"]), rng.choice(voters)
        installed = members.state(victim)["installed"]
        if fault == "cut":
            members.set_cut(victim, True)
            time.sleep(rng.uniform(1, 12))
            members.set_cut(victim, False)
        elif fault == "replace":
            voters = [*(each for each in voters if each != victim), next(new_ids)]
            members.start(voters[-1], "--join")
            members.insist(voters[0], "voters " + " ".join(map(str, voters)))
            members.kill(victim)
        else:
            killed = voters if fault == "kill all" else [victim]
            for number in killed:
                members.kill(number)
            time.sleep(rng.uniform(0, 12))
            for number in killed:
                members.start(number)
        time.sleep(rng.uniform(0, 4))
        seen[fault] += 1
        seen["an old member installs a snapshot"] += members.state(victim)["installed"] > installed
    clients.stop()
    time.sleep(40)  # The last snapshot is released.
    members.write(voters[0], 200)
    lists = [members.items(number) for number in voters]
    assert lists[0] == lists[1] == lists[2]
    clients.check([item for item in lists[0] if item != "more"])
    for number in voters:
        assert Path(f"cluster-{number}.log").read_text().count("\n") < 100


@pytest.mark.slow
def test_no_fault_loses_a_command_or_makes_a_read_stale(engine, tmp_path, monkeypatch):
    seen = Counter()
    wanted = ["kill", "kill all", "cut", "replace", "an old member installs a snapshot"]
    for seed in until_seen(range(60 if IS_SOAK else 6), seen, wanted):
        (tmp_path / str(seed)).mkdir()
        monkeypatch.chdir(tmp_path / str(seed))
        with World(seed) as world:
            run_with_faults(Members(world, engine), random.Random(seed), seen)
    assert all(seen[each] for each in wanted)
