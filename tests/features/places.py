"""A cluster with each kind of node and keyspace, and the places at which a client can use it."""

from __future__ import annotations

import io
import re
import shlex
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import cache
from itertools import count
from unittest.mock import patch

from google.protobuf.text_format import MessageToString

from ostraka.api.services import KEYSPACE, METHODS
from ostraka.cli.__main__ import main
from ostraka.cli.command_table import TOP_LEVEL, Group
from ostraka.client.connections import outcomes
from ostraka.consensus.engines import ENGINES
from ostraka.errors import Refused
from ostraka.harness import cluster
from ostraka.harness.cluster import Cluster, MemberProcess, choose_addresses, free_ports
from ostraka.translation.refusals import NOT_FOR_LEARNERS
from ostraka.transport.http2.client import ClientConnection
from tests.soak.requests import Replies
from tests.timeouts import WHILE_STARTING

METHOD_NAMES = {re.sub(r"^/(?!grpc\.reflection\.v1alpha).*\.", "", path): each for path, each in METHODS.items()}
SHARDED = "orders"
# A role belongs to the cluster, unlike its permissions. So do alarms and disks.
WITHOUT_KEYSPACE = "role add", "role list", "role delete", "alarm list", "alarm disarm", "defrag"
FLAGS = "--bcrypt-cost=4", "--max-learners=2", "--election-timeout=3000", "--heartbeat-interval=100"

REASONS = {
    "not supported for learner": lambda at: at.kind == "learner",
    "etcdserver: not leader": lambda at: at.kind != "leader",
    "need --consensus pbft": lambda at: not at.site.signs,
    "the leader is not among": lambda at: at.kind != "leader",
    "needs Raft or Multi-Paxos": lambda at: at.site.signs,
    "only with PBFT": lambda at: not at.site.signs,
    "PBFT (clusters? )?(has no|have no|refuse)|ostraka: with PBFT": lambda at: at.site.signs,
}
"""The reasons for which a valid request may be refused, and the places at which each one is true."""
MISSING = re.compile("name not found|authentication is not enabled|there is no node")
"""The errors for things whose creation was refused."""


def run_command(words, stdin=""):
    """The exit code and output of a command, in this process."""
    output = io.TextIOWrapper(io.BytesIO(), write_through=True)
    given = patch.object(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
    # A client would repeat a learner's refusal until its timeout, since the learner may become a voter.
    at_once = patch.dict(outcomes.BY_TEXT, {NOT_FOR_LEARNERS[1]: Refused})
    with given, at_once, redirect_stdout(output), redirect_stderr(output):
        try:
            code = main(words)
        except SystemExit as ended:
            code = ended.code
    return code, output.buffer.getvalue().decode()


def first_line(words):
    """As `run_command`, for a command that runs until it gets a signal."""
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with cluster.Popen([sys.executable, "-P", "-m", "ostraka.cli", *words], **pipes) as process:
        if line := process.stdout.readline():
            process.terminate()
        complaint = process.communicate()[1]
    return (0, line) if line else (1, complaint)


def _names_in(group):
    for name, each in group.commands.items():
        yield from [f"{name} {inner}" for inner in _names_in(each)] if isinstance(each, Group) else [name]


@cache
def commands():
    """The usage of each command that calls a cluster, by its name."""
    usages = {name: run_command([*name.split(), "--help"])[1].partition("\n\n")[0] for name in _names_in(TOP_LEVEL)}
    return {name: usage for name, usage in usages.items() if "--endpoints" in usage}


def call_method(port, method, request, metadata):
    """The status of a call, its text or that of its reply, and its first reply."""
    replies, connection = Replies(), ClientConnection("test", lambda: None, 0)
    call = connection.stream(method.path, replies, 0, metadata=metadata.items())
    call.send(request.SerializeToString())
    if not method.client_streaming:
        call.half_close()
    with socket.create_connection(("127.0.0.1", port), WHILE_STARTING) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while replies.outcome is None and not replies.messages:
            sock.sendall(connection.take())
            data = sock.recv(1 << 20)
            assert data, "the node has closed the connection"
            connection.feed(data, 0)
    if not replies.messages:
        return replies.outcome.status, replies.outcome.message, method.response()
    reply = method.response.FromString(replies.messages[0])
    if getattr(getattr(reply, "error", None), "code", 0):  # A stream of transactions goes on after a refusal.
        return reply.error.code, reply.error.message, reply
    return 0, MessageToString(reply, as_one_line=True), reply


class Site:
    """The running nodes of one engine. `other`: the endpoint of another cluster."""

    def __init__(self, servers, other):
        self.cluster, self.other, self.signs = servers, other, servers.keys is not None
        self.numbers, self.keyspace_ports, self.others = count(1), {}, {}
        self.voters = list(servers.nodes)
        self.backup, self.bucket_backup = servers.directory / "other.db", servers.directory / "other.bucket"

    def port_flag(self, node):
        """The flag that gives a node a port for the sharded keyspace."""
        [self.keyspace_ports[node]] = free_ports(1)
        return [] if self.signs else [f"--listen-keyspace-urls={SHARDED}=http://127.0.0.1:{self.keyspace_ports[node]}"]

    def nodes(self):
        """A node of each kind."""
        status = METHOD_NAMES["Maintenance/Status"]
        found = {each: call_method(each.address.client, status, status.request(), {})[2] for each in self.voters}
        leader, follower, *_ = sorted(found, key=lambda each: found[each].leader != found[each].header.member_id)
        return {"leader": leader, "follower": follower, **self.others}

    def do(self, command, endpoint=""):
        """Run a command that must succeed. Returns its output."""
        endpoints = endpoint or ",".join(each.endpoint for each in self.voters)
        code, output = run_command([*command.split(), f"--endpoints={endpoints}", f"--timeout={WHILE_STARTING}"])
        assert code == 0, output
        return output

    def new_key(self, name, command="new"):
        """Make a key, and return its public part. The command "add" also lists it among those of the members."""
        code, output = run_command(["keys", command, str(self.cluster.directory / "keys"), name])
        assert code == 0, output
        return re.search(r"\b[0-9a-f]{64}\b", output)[0]

    def save_other_cluster(self):
        self.do("put key value", self.other)
        self.do(f"snapshot save {self.backup}", self.other)
        self.do("bucket create cart --type=map --replicas=1", self.other)
        self.do(f"bucket save cart {self.bucket_backup}", self.other)
        self.do("bucket delete cart --yes", self.other)

    def await_newest_version(self):
        """A member refuses a downgrade from then on."""
        downgrade = METHOD_NAMES["Maintenance/Downgrade"]
        for node in self.voters:
            while not call_method(node.address.client, downgrade, downgrade.request(version="3.5"), {})[0]:
                time.sleep(0.05)

    def add_learner(self):
        node = self.others["learner"] = MemberProcess("learner", choose_addresses(1)[0], self.cluster.directory)
        key = f"--key={self.new_key(node.name, 'add')}" if self.signs else ""
        self.do(f"member add {node.name} --learner --peer-urls={node.peer_url} {key}")
        self.cluster.nodes.append(node)
        self.cluster.launch(node, ["--initial-cluster-state=existing", *self.port_flag(node.name)])

    def add_data(self):
        for kind, name in (("data node", "d1"), ("node without replicas", "d2")):
            self.others[kind] = self.cluster.add_data_node(flags=self.port_flag(name))
        self.cluster.await_ready()
        self.do("node drain d2")
        self.do(f"keyspace create {SHARDED} --sharded --split m")
        self.do("bucket create cart --type=map")


@contextmanager
def running_site(directory, engine):
    size = 4 if ENGINES[engine].signs else 2
    with (
        Cluster(directory, size, consensus=engine, flags=FLAGS) as servers,
        Cluster(directory / "other", 1, consensus="raft") as other,
    ):
        other.start()
        site = Site(servers, other.endpoints[0])
        for node in servers.nodes:
            servers.launch(node, site.port_flag(node.name))
        site.save_other_cluster()
        servers.await_ready()
        site.await_newest_version()
        if not site.signs:
            site.add_data()
        site.add_learner()
        servers.await_ready()
        yield site
        servers.check()
        for node in (*servers.all_nodes, *other.nodes):
            node.kill()  # An orderly stop would wait for the transfer of each leadership.


class Place:
    """One kind of node and keyspace. It records which methods and commands work there.

    `keyspace`: "default", "sharded" (calls name it), or "port" (calls go to its own port).
    """

    def __init__(self, site, kind, keyspace):
        nodes = site.nodes()
        self.site, self.kind, self.keyspace = site, kind, keyspace
        self.node, self.leader = nodes[kind], nodes["leader"]
        self.number = next(site.numbers)
        self.name = f"x{self.number}"  # For the things that a scenario creates.
        self.key, self.file = self.name.encode(), site.cluster.directory / self.name
        self.metadata = {KEYSPACE: SHARDED} if keyspace == "sharded" else {}
        self.works, self.faults = {}, []
        self._lacks_step = False  # True once the leader has refused a request, too.

    def prepare(self, method, **fields):
        """Call a method of another feature at the leader, and return its reply."""
        called, named = METHOD_NAMES[method], {} if self.keyspace == "default" else {KEYSPACE: SHARDED}
        return call_method(self.leader.address.client, called, called.request(**fields), named)[2]

    def call(self, method, shows="", /, *, refusal="", seconded=False, **fields):
        """Call a method, and return its first reply: see `_judge`. `seconded`: with PBFT, ask two members."""
        called = METHOD_NAMES[method]

        def send(node):
            port = self.site.keyspace_ports[node.name] if self.keyspace == "port" else node.address.client
            return call_method(port, called, called.request(**fields), self.metadata)

        def send_to_two(node):
            with ThreadPoolExecutor() as pool:
                return min(pool.map(send, self._with_second(node)), key=lambda answer: answer[0])

        return self._judge(method, send_to_two if seconded else send, shows, refusal)[2]

    def run(self, command, shows="", *, refusal="", seconded=False, stdin="", is_endless=False):
        """Run a command, and return its output. See `call`."""
        name = next(each for each in commands() if f"{command} ".startswith(f"{each} "))

        def send(node):
            asked = self._with_second(node) if seconded else [node]
            ports = [each.address.client for each in (self.site.voters if "--cluster-keys" in command else asked)]
            ports = [self.site.keyspace_ports[node.name]] if self.keyspace == "port" else ports
            flags = ["--endpoints=" + ",".join(f"127.0.0.1:{port}" for port in ports), f"--timeout={WHILE_STARTING}"]
            flags += [f"--keyspace={SHARDED}"] if self.keyspace == "sharded" and name not in WITHOUT_KEYSPACE else []
            words = [*name.split(), *flags, *shlex.split(command.removeprefix(name))]
            return first_line(words) if is_endless and node.name != "learner" else run_command(words, stdin)

        return self._judge(name, send, shows, refusal)[1]

    def run_with_consent(self, command):
        """Run a command with the keys of two PBFT members, one after the other."""
        self.run(command + self.signed_by("n1"), refusal="your consent is recorded")
        self.run(command + self.signed_by("n2"))

    def signed_by(self, name):
        keys = self.site.cluster.keys
        return f" --cluster-keys={keys}/cluster.pub --user-key={keys}/{name}.key"

    def _with_second(self, node):
        is_needed = self.site.signs and node in self.site.voters
        return [node, next(each for each in self.site.voters if each is not node)] if is_needed else [node]

    def _judge(self, name, send, shows, refusal):
        """Send a request. The answer must match `shows`, or give one of the `REASONS` that is true here.

        `refusal`: the right answer is this error, because of the state of the cluster. The leader gets the requests
        that this node refuses, so that the scenario can go on.
        """
        failed, text, *_ = answer = _patiently(send, self.node)
        works = bool(failed) == bool(refusal) and re.search(refusal or shows, text) is not None
        has_reason = failed and any(re.search(reason, text) and is_true(self) for reason, is_true in REASONS.items())
        is_consequence = self._lacks_step and (not failed or MISSING.search(text))
        self.works[name] = works and not self._lacks_step and self.works.get(name, True)
        if not (works or has_reason or is_consequence):
            self.faults.append(f"{name} ({self.kind}, {self.keyspace}): {text.strip()[-400:]!r}")
        if failed and not works:
            answer = answer if self.node is self.leader else _patiently(send, self.leader)
            self._lacks_step |= bool(answer[0]) and not (refusal and re.search(refusal, answer[1]))
        return answer


def _patiently(send, node):
    """Repeat a request while its refusal says that nothing was done, and that it should be tried again."""
    deadline = time.monotonic() + WHILE_STARTING
    while (
        (answer := send(node))[0]
        and re.search(r"nothing was \w+; try again|etcdserver: no leader|still hand over data", answer[1])
        and time.monotonic() < deadline
    ):
        time.sleep(0.02)
    return answer
