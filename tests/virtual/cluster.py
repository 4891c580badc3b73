"""A cluster as its operator sees it: machines, flags, commands and clients. Nodes have their default settings.

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(3)
        client = cluster.client()
        client.put("a", "1")
        cluster.leader().kill()
        time.sleep(60)
        assert "down" in cluster.run("doctor", code=1)

The same test runs on real processes with `real.real_cluster`.
"""

import concurrent.futures
import itertools
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager, suppress

from ostraka.client import Client
from ostraka.errors import OstrakaError
from ostraka.server.tasks.disk_space import RESERVE_FILE
from tests.virtual.system.world import OWN_ADDRESS, World

OSTRAKA = (sys.executable, "-P", "-m", "ostraka")
TIMEOUT = 120  # Seconds after which a wait fails.


def until(condition, seconds=TIMEOUT):
    """Wait until a function returns something true, and return that. An OstrakaError counts as false."""
    deadline, pause, error = time.monotonic() + seconds, 0.001, None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except OstrakaError as failure:
            error = failure
        time.sleep(pause)
        pause = min(2 * pause, 0.2)
    raise AssertionError(f"not within {seconds} s: {getattr(condition, '__qualname__', condition)}") from error


class Node:
    """A machine for a member or a data node. A test may change its `flags` and `variables` between starts."""

    def __init__(self, cluster, number, flags):
        self.cluster = cluster
        self.name = f"n{number}"
        self.address, client_port, self.peer_port, self.listen_port = cluster.platform.place(number)
        self.endpoint = f"{self.address}:{client_port}"
        self.peer_url = f"http://{self.address}:{self.peer_port}"
        self.data = cluster.directory / self.name
        self.log = cluster.directory / f"{self.name}.log"
        self.process = None
        self.variables = {}
        self.flags = [
            f"--name={self.name}",
            f"--data-dir={self.data}",
            f"--listen-client-urls=http://{self.endpoint}",
            f"--advertise-client-urls=http://{self.endpoint}",
            f"--listen-peer-urls=http://{self.address}:{self.listen_port}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            *flags,
        ]

    def __repr__(self):
        return self.name

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def start(self, *flags, **variables):
        """Start `ostraka serve`, this time with some more flags or variables. It does not wait."""
        assert not self.is_running
        self._log_start = len(self.output())
        self.process = self.cluster.spawn(["serve", *self.flags, *flags], self.log, self, **self.variables | variables)

    def is_ready(self):
        assert self.is_running, f"{self} has ended:\n{self.output()[-2000:]}"
        return "ready to serve client requests" in self.output()[self._log_start :]

    def stop(self, how=signal.SIGTERM):
        """Returns the exit code."""
        self.process.send_signal(how)
        return self.process.wait(TIMEOUT)

    def kill(self):
        self.stop(signal.SIGKILL)
        self.cluster.kills.append(time.monotonic())

    def pause(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def lose_disk(self):
        self.kill()
        with suppress(FileNotFoundError):
            shutil.rmtree(self.data)

    def copy_disk(self):
        """A copy of its data directory, as from a snapshot of the volume."""
        copy = tempfile.mkdtemp(prefix=f"{self.name}-copy-", dir=self.cluster.directory)
        return shutil.copytree(self.data, copy, ignore=shutil.ignore_patterns(RESERVE_FILE), dirs_exist_ok=True)

    def restore_disk(self, copy):
        assert not self.is_running
        shutil.rmtree(self.data, ignore_errors=True)
        shutil.copytree(copy, self.data)

    def output(self):
        return self.log.read_text() if self.log.exists() else ""

    def status(self):
        with Client(self.endpoint) as client:
            return client.status()

    # Only in virtual time.

    @property
    def machine(self):
        return self.cluster.platform.world.machine(self.address)

    @property
    def server(self):
        """The `Server` in its process, for tests of internals."""
        main = self.process.threads[0]
        self.process.world.inspected[main] = None
        return until(lambda: main.loop and main.loop.get_exception_handler()).__self__

    def call(self, function, *arguments):
        """Call a function between two callbacks of the server's event loop. The test itself may run during a sync."""
        outcome = concurrent.futures.Future()

        def run():
            try:
                outcome.set_result(function(*arguments))
            except Exception as error:  # noqa: BLE001 - the caller gets it.
                outcome.set_exception(error)

        self.server.loop.call_soon_threadsafe(run)
        return outcome.result(TIMEOUT)


class Cluster:
    def __init__(self, directory, platform):
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.platform = platform
        self.nodes = []
        self.kills = []  # The times at which nodes were killed.
        self._node_numbers = itertools.count(1)
        self._command_numbers = itertools.count(1)
        self._opened = ExitStack()

    def close(self):
        self._opened.close()

    @property
    def endpoints(self):
        return [each.endpoint for each in self.nodes]

    def add(self, *flags):
        """A further machine. Its node does not run yet."""
        self.nodes.append(Node(self, next(self._node_numbers), flags))
        return self.nodes[-1]

    def found(self, size=3, *flags):
        """Start the first members, and return them when they are ready."""
        members = [self.add(*flags) for _ in range(size)]
        for member in members:
            member.flags.append("--initial-cluster=" + ",".join(f"{each}={each.peer_url}" for each in members))
        self.start(*members)
        return members

    def join(self, *flags):
        """Start a data node, and return it when it is ready."""
        node = self.add("--join=" + ",".join(f"http://{each}" for each in self.endpoints), *flags)
        self.start(node)
        return node

    def start(self, *nodes):
        """Start these nodes or all, unless they run, and wait until they are ready."""
        for node in nodes or self.nodes:
            if not node.is_running:
                node.start()
        for node in nodes or self.nodes:
            until(node.is_ready)

    def leader(self, *nodes):
        """Wait until these nodes, or all that run, agree on a leader among them."""

        def agreed_leader():
            answers = {node: node.status() for node in nodes or self.nodes if node.is_running}
            leaders = {each.leader for each in answers.values()}
            return next((node for node, each in answers.items() if leaders == {each.member}), None)

        return until(agreed_leader)

    def client(self, *nodes, **options):
        """A client of these nodes, or of all. It is closed with the cluster."""
        return self._opened.enter_context(Client([each.endpoint for each in nodes or self.nodes], **options))

    def spawn(self, words, output, node=None, **variables):
        """Start `ostraka` on a node's machine, or on that of the operator."""
        variables |= {} if node else {"OSTRAKA_ENDPOINTS": ",".join(self.endpoints)}
        return self.platform.spawn([*OSTRAKA, *map(str, words)], variables, output, node)

    def run(self, *words, code=0):
        """Run a command of `ostraka`, and return all that it prints. `code`: its exit code; None allows any."""
        output = self.directory / f"command-{next(self._command_numbers)}.log"
        ended = self.spawn(words, output).wait(5 * TIMEOUT)
        assert code in (None, ended), f"{words} has ended with {ended}:\n{output.read_text()}"
        return output.read_text()

    def cut(self, senders, receivers):
        """Lose the packets from some nodes to others."""
        for sender, receiver in itertools.product(senders, receivers):
            self.platform.set_cut(sender, receiver, True)

    def isolate(self, *nodes):
        """Cut these nodes off from the others. Clients still reach all."""
        others = [each for each in self.nodes if each not in nodes]
        self.cut(nodes, others)
        self.cut(others, nodes)

    def heal(self):
        for sender, receiver in itertools.permutations(self.nodes, 2):
            self.platform.set_cut(sender, receiver, False)


class VirtualPlatform:
    def __init__(self, world):
        self.world = world

    def place(self, number):
        """A node's address, its port for clients, the port that its peers dial, and the one where it hears them."""
        return f"192.0.2.{number}", 2379, 2380, 2380

    def spawn(self, command, variables, output, node):
        process = self.world.new_process(self.world.machine(node.address if node else OWN_ADDRESS))
        process.start(command, variables, output)
        return process

    def set_cut(self, sender, receiver, is_cut):
        self.world.network.links[sender.address, receiver.address].is_cut = is_cut


@contextmanager
def virtual_cluster(directory, seed=0):
    """A cluster without nodes yet. The caller's time, threads and sockets are virtual, too."""
    with World(seed) as world, closing(Cluster(directory, VirtualPlatform(world))) as cluster:
        yield cluster
