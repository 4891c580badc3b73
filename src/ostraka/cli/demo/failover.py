"""The steps of `ostraka demo`: start a load, kill the leader and restart it, and then freeze the next leader."""

from __future__ import annotations

import contextlib
import shutil
import sys
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from rich import box
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from ostraka.cli.demo.dashboard import Faults
from ostraka.cli.demo.load import REQUEST_TIMEOUT, Load
from ostraka.cli.demo.observers import Observers, Sample
from ostraka.cli.demo.orders import Orders
from ostraka.consensus.engines import find_engine
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown
from ostraka.harness.cluster import START_TIMEOUT, ClusterFailed, MemberProcess
from ostraka.harness.proxies import Proxied
from ostraka.harness.recording import Recording
from ostraka.model.ids import Index
from ostraka.system.processes import needs_posix

MIN_CALLERS: Final = 4  # Larger clusters have one caller for each node.
REQUEST_PAUSE: Final = 0.002  # Seconds between two requests of a caller.
LATER_REQUEST_PAUSE: Final = 0.05  # Seconds between two requests of a caller after the last step.
STEP_PAUSE: Final = 3.0  # Seconds between steps, so that the user can read the table.
ELECTION_TIMEOUT: Final = 20.0  # Maximum seconds until a new leader accepts writes.
CATCH_UP_TIMEOUT: Final = START_TIMEOUT + 20.0  # Maximum seconds until a node has restarted and caught up.
VERIFY_TIMEOUT: Final = 20.0  # Maximum seconds to read all keys from one node.
RESTART_DELAY: Final = 3.0  # Seconds between the end of a node and its restart.
MIN_UPTIME: Final = 10.0  # Seconds. If a restarted node ends sooner, the demo ends with an error.
CHECK_INTERVAL: Final = 0.02  # Seconds.
STOP_TIMEOUT: Final = 2.0  # Maximum seconds until the callers have ended.


class DemoFailed(OstrakaError):
    """The cluster has lost or doubled a write. The message names the keys."""


class FailoverDemo:
    """The demonstration of a failover. Leaving the context stops the load and the observers, and kills the nodes."""

    def __init__(self, cluster: Proxied, console: Console, record: str | None = None) -> None:
        """`record`: the file for a recording of the cluster. None: record nothing."""
        self.cluster: Final = cluster
        self.faults: Final = Faults(cluster)
        self.console: Final = console
        self.started_at: Final = time.monotonic()
        self._record: Final = record
        self._recording = contextlib.ExitStack()
        self.completed = False  # True after the last step.
        self.live = False  # True while the live table is shown.
        self._started = False  # True once `load` and `observers` exist.
        self.load: Load
        self.observers: Observers
        self._restarted: dict[str, float] = {}  # The time of the last restart of each node.

    def __enter__(self) -> FailoverDemo:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._started:
            self._recording.close()  # Before the nodes are killed.
            self.load.stopping.set()
            self.observers.stopping.set()
            for node in self.cluster.all_nodes:
                node.kill()  # So that no caller waits for a reply. This loses no acknowledged data.
            self.load.stop(STOP_TIMEOUT)
            self.observers.stop()

    def say(self, text: str) -> None:
        """Print a line, with the time since the start."""
        self.console.print(f"{time.monotonic() - self.started_at:5.1f} s  {text}", markup=False, soft_wrap=True)

    def start(self) -> None:
        """Start the nodes, and print example commands for them."""
        nodes = self.cluster.nodes
        self.say(f"Starting {_nodes(len(nodes))}; data and logs are in {self.cluster.directory}")
        self.cluster.start()
        self.load = Load(self.cluster.endpoints, max(MIN_CALLERS, len(nodes)))
        self.observers = Observers(self.cluster)
        if self._record is not None:
            recording = self._recording.enter_context(Recording(self.cluster, self._record, "demo"))
            self.load.on_client = recording.observe
        self._started = True
        self.observers.start()
        self._wait_until(lambda: all(map(self.observers.sample, nodes)), ELECTION_TIMEOUT, "not all nodes answer")
        self.say("Ready. Try these commands in another terminal:")
        endpoints = ",".join(self.cluster.endpoints)
        self.console.print(f"    etcdctl --endpoints={endpoints} put hello world", markup=False, soft_wrap=True)
        command = "ostraka" if shutil.which("ostraka") else Path(sys.executable).with_name("ostraka")
        self.console.print(f"    {command} get --endpoints={endpoints} hello", markup=False, soft_wrap=True)

    def run(self) -> None:
        """Run all steps. Raises DemoFailed, ClusterFailed."""
        self.load.pause = REQUEST_PAUSE
        self.load.start()
        self.say(f"{len(self.load.callers)} callers put and get keys, each with one request at a time.")
        self.cluster.sleep(STEP_PAUSE)
        self.print_table()
        leader, sample = self._leader()
        tolerates_failure = len(self.cluster.nodes) > 2
        if tolerates_failure:
            self.say(f"kill -9 {leader.pid}: this was {leader.name}, the leader of term {sample.term}.")
            self._fail_over(leader, sample, leader.kill)
            self._verify([node for node in self.cluster.nodes if node is not leader], self.load)
            self.print_table()
        else:
            self.say(f"kill -9 {leader.pid}: this was {leader.name}. Without a majority, writes wait for its restart.")
            leader.kill()
            self.cluster.sleep(STEP_PAUSE / 2)
        self._restart(leader, max([sample.commit, *self._commits()]))
        self.cluster.sleep(STEP_PAUSE / 2)
        if tolerates_failure:
            self._freeze_leader()
        self.print_table()
        self._verify(self.cluster.nodes, self.load)
        self.say(f"{self.load.summary()}.")
        self.completed = True

    def _freeze_leader(self) -> None:
        """Suspend the leader until another one serves. Its ports stay open, so the others notice only its silence."""
        if refusal := needs_posix("Freezing a leader", "this step is left out."):
            self.say(refusal)
            return
        leader, sample = self._leader()
        self.say(
            f"kill -STOP {leader.pid}: the leader {leader.name} is frozen, and silent like a machine without power."
        )
        self._fail_over(leader, sample, partial(leader.set_paused, True))
        self.say(f"kill -CONT {leader.pid}: {leader.name} runs again.")
        goal = max([sample.commit, *self._commits()])
        leader.set_paused(False)
        self._await_catch_up(leader, goal)

    def _fail_over(self, leader: MemberProcess, sample: Sample, fail: Callable[[], None]) -> None:
        """Make the leader fail, wait for a new one, and print the interruption of the writes."""
        acknowledged, failed = self.load.acknowledged, time.monotonic()
        self.load.longest_gap()
        fail()

        def elected() -> bool:
            leading = self.observers.leader()
            return leading is not None and leading[0] is not leader and leading[1].term > sample.term

        self._wait_until(elected, ELECTION_TIMEOUT, "no other node leads")
        successor, successor_sample = self._leader()
        self.say(f"{successor.name} leads term {successor_sample.term}, {time.monotonic() - failed:.1f} s later.")
        goal = acknowledged + 10
        self._wait_until(lambda: self.load.acknowledged > goal, ELECTION_TIMEOUT, "the new leader accepts no writes")
        self.cluster.sleep(STEP_PAUSE / 2)
        self.say(f"Writes were interrupted for {self.load.longest_gap():.1f} s. They continue without {leader.name}.")

    def _commits(self) -> list[int]:
        """The commit index of each node that answers."""
        samples = [self.observers.sample(node) for node in self.cluster.nodes]
        return [sample.commit for sample in samples if sample is not None]

    def _restart(self, node: MemberProcess, goal: Index) -> None:
        """Restart a node, and wait until it has applied the log up to this index."""
        self.cluster.launch(node)
        self.say(f"Restarted {node.name}, with process id {node.pid}.")
        self._await_catch_up(node, goal)

    def _await_catch_up(self, node: MemberProcess, goal: Index) -> None:
        started = time.monotonic()

        def caught_up() -> bool:
            self.cluster.check()
            sample = self.observers.sample(node)
            return sample is not None and sample.leader != 0 and sample.applied >= goal

        self._wait_until(caught_up, CATCH_UP_TIMEOUT, f"{node.name} did not catch up")
        took = time.monotonic() - started
        self.say(f"{node.name} has caught up after {took:.1f} s: it has applied all missed entries, up to {goal}.")

    def _verify(self, nodes: Sequence[MemberProcess], load: Load) -> None:
        """Read all keys from each of these nodes, and compare them with the acknowledged writes. Raises DemoFailed."""
        compared = 0
        wrong = list(load.errors)
        for node in nodes:
            compared, mismatches = self._in_background(partial(load.verify, node.endpoint))
            wrong += mismatches
        if wrong:
            raise DemoFailed(
                f"{len(wrong)} keys have a wrong value:\n" + "\n".join(f"    {mismatch}" for mismatch in wrong[:10])
            )
        count, names = load.acknowledged, _joined([node.name for node in nodes])
        self.say(f"Read {compared:,} keys back from {names}: none of {count:,} acknowledged writes is lost or doubled.")

    def continue_until_interrupted(self) -> None:
        """Keep the cluster running until `cluster.sleep` raises.

        Restart each node that ends, except those that the user has killed on the dashboard.
        """
        self.load.pause = LATER_REQUEST_PAUSE
        if Feature.SHARDED_KEYSPACES.works_with(find_engine(self.cluster.consensus).signs):
            self.faults.orders = Orders(self.cluster.endpoints, self.load.stopping)
            self.faults.orders.start()
        self.faults.enabled = True
        self.say("Now kill any process in the table with kill -9: it will be restarted. Ctrl-C ends the demo.")
        while True:
            self.cluster.sleep(CHECK_INTERVAL)
            if fault := self.faults.run():
                self.say(fault)
            for node in self.cluster.all_nodes:
                if node.pid is None and node.name not in self.faults.killed:
                    self._restart_later(node)

    def _restart_later(self, node: MemberProcess) -> None:
        """Restart a node that has ended. Raises ClusterFailed if it ended soon after its last restart."""
        if time.monotonic() - self._restarted.get(node.name, self.started_at) < MIN_UPTIME:
            self.cluster.check([node])
        self.say(f"{node.name} has ended; it will be restarted.")
        self.cluster.sleep(RESTART_DELAY)
        self.cluster.launch(node)
        self._restarted[node.name] = time.monotonic()

    def _leader(self) -> tuple[MemberProcess, Sample]:
        """Wait until there is a leader."""
        leaders: list[tuple[MemberProcess, Sample]] = []

        def known() -> bool:
            leading = self.observers.leader()
            leaders[:] = [] if leading is None else [leading]
            return bool(leaders)

        self._wait_until(known, ELECTION_TIMEOUT, "there is no leader")
        return leaders[0]

    def _wait_until(self, condition: Callable[[], bool], timeout: float, problem: str) -> None:
        """Wait for a condition. After `timeout` seconds, raises ClusterFailed with the problem and the nodes' logs."""
        deadline = time.monotonic() + timeout
        while not condition():
            if time.monotonic() > deadline:
                tails = "\n".join(node.log_tail() for node in self.cluster.nodes)
                raise ClusterFailed(f"after {timeout:.0f} s, {problem}.\n{tails}")
            self.cluster.sleep(CHECK_INTERVAL)

    def _in_background(self, read: Callable[[], tuple[int, list[str]]]) -> tuple[int, list[str]]:
        """Run `read` in a thread until it succeeds, and return its result. A signal interrupts the wait."""
        results: list[tuple[int, list[str]]] = []
        deadline = time.monotonic() + VERIFY_TIMEOUT

        def work() -> None:
            while not results and time.monotonic() < deadline:
                try:
                    results.append(read())
                except (NotExecuted, OutcomeUnknown):
                    time.sleep(REQUEST_TIMEOUT / 10)

        threading.Thread(target=work, daemon=True).start()
        self._wait_until(lambda: bool(results), VERIFY_TIMEOUT, "the keys could not be read back")
        return results[0]

    # The table of nodes.

    def live_table(self) -> Live:
        """A context manager that shows the table of nodes, and refreshes it until the context ends."""
        self.live = True
        return Live(get_renderable=self.table, console=self.console, refresh_per_second=5)

    def print_table(self) -> None:
        """Print the table of nodes, unless the live table is shown."""
        if not self.live:
            self.console.print(self.table())

    def table(self) -> RenderableType:
        """The current state of all nodes; in the live table, also of the load."""
        table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
        table.add_column("node")
        table.add_column("role")
        for name in ("term", "commit", "applied", "requests/s", "pid"):
            table.add_column(name, justify="right")
        for node in self.cluster.nodes:
            table.add_row(*_row(node, self.observers.sample(node)))
        for node in self.cluster.data_nodes:
            table.add_row(node.name, "data node" if node.pid else Text("dead", "red"), *[""] * 4, str(node.pid or ""))
        return Group(table, Text(f"{self.load.summary()}.")) if self.live else table


def _row(node: MemberProcess, sample: Sample | None) -> list[RenderableType]:
    pid = node.pid
    if sample is None or pid is None:
        role = Text("dead", style="red") if pid is None else Text("no answer", style="yellow")
        return [node.name, role, "", "", "", "", str(pid or "")]
    if sample.leads:
        role = Text("leader", style="bold green")
    else:
        role = Text("follower") if sample.leader else Text("no leader", style="yellow")
    return [
        node.name,
        role,
        str(sample.term),
        f"{sample.commit:,}",
        f"{sample.applied:,}",
        f"{sample.rate:,.0f}",
        str(pid),
    ]


def _nodes(count: int) -> str:
    return "1 node" if count == 1 else f"{count} nodes"


def _joined(names: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
