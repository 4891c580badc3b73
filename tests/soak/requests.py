"""Sends random requests for every method to three members. `python -m tests.soak.requests --minutes 30`.

The cluster has users, a sharded keyspace and buckets, and each member has limited memory. Each round calls all methods
of the `.proto` files over gRPC and JSON. Afterwards all members must run, have counted no internal error, have equal
hashes, restart, and save and restore backups. The seed gives the requests, except for values that they take from
earlier replies.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import re
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count, takewhile
from pathlib import Path
from random import Random
from typing import Any

from ostraka.api.gateway_paths import ROUTES
from ostraka.api.services import KEYSPACE as KEYSPACE_METADATA
from ostraka.api.services import METHODS, Method
from ostraka.harness.cluster import Cluster, MemberProcess, environment, free_ports
from ostraka.model.consistency import CONSISTENCY, MAX_STALENESS, MAX_WAIT, SESSION, Consistency
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.transport.http2.client import ClientConnection, Outcome
from ostraka.transport.http2.errors import Status
from tests.fuzz.messages import BUCKETS, KEYSPACE, Requests, as_json, as_protobuf

MEMORY_BYTES = 900 << 20  # The limit of each member.
CLIENTS = 6  # Requests at the same time.
TIMEOUT = 60  # Seconds within which a member must answer, even on a busy machine.
ROUNDS_PER_CLEANUP = 5
FLAGS = ("--bcrypt-cost", "4", "--election-timeout", "2000", "--auth-token-ttl", "3600")
JSON_PATHS = {method.path: path for path, method in ROUTES.items()}
BY_NAME = {re.sub(r".*\.", "", path): method for path, method in METHODS.items()}  # For example "KV/Put".
# Unary calls that may wait for long.
MAY_WAIT = ("/Lock", "/Campaign", "/MemberAdd", "/MemberRemove", "/MemberPromote")
ODD_METADATA = ("", "0", "-1", "1", "9" * 30, "x" * 3000, "é", "1e400s", "nan", "a,b", "true", "1h", *Consistency)
METADATA = (KEYSPACE_METADATA, CONSISTENCY, MAX_STALENESS, MAX_WAIT, SESSION, "token", "hasleader", "ostraka-client")
ALL_KEYS = {"key": b"\0", "range_end": b"\0"}


class Replies:
    """The messages of a gRPC call, and its outcome."""

    def __init__(self) -> None:
        self.messages: list[bytes] = []
        self.outcome: Outcome | None = None

    def on_message(self, message: bytes) -> None:
        self.messages.append(message)

    def on_end(self, outcome: Outcome) -> None:
        self.outcome = outcome

    def on_drained(self) -> None: ...


def call_grpc(
    node: MemberProcess, path: str, messages: Sequence[bytes], metadata: dict[str, str], limit: Duration
) -> Replies:
    """Make a call on a connection of its own. Only the server watches the time limit."""
    replies, connection = Replies(), ClientConnection("test", lambda: None, 0)
    call = connection.stream(path, replies, 0, limit, metadata.items())
    for message in messages:
        call.send(message)
    call.half_close()
    with socket.create_connection((node.address.host, node.address.client), TIMEOUT) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while replies.outcome is None:
            sock.sendall(connection.take())
            data = sock.recv(1 << 20)
            assert data, "the member has closed the connection"
            connection.feed(data, 0)
    return replies


def call_json(node: MemberProcess, path: str, body: bytes, metadata: dict[str, str], limit: Duration) -> int:
    """Make a call through the gateway, and return the HTTP status."""
    headers = {f"grpc-metadata-{name}": value for name, value in metadata.items()}
    with contextlib.closing(http.client.HTTPConnection(node.address.host, node.address.client, TIMEOUT)) as connection:
        connection.request("POST", path, body, {**headers, "grpc-timeout": f"{limit // MILLISECOND}m"})
        reply = connection.getresponse()
        reply.read()
        return reply.status


class Trial:
    """A cluster, and the random requests to it."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster, self.seed = cluster, seed
        self.sent: Counter[str] = Counter()
        self.succeeded: Counter[str] = Counter()
        self._requests = Requests(f"http://127.0.0.1:{free_ports(1)[0]}")
        self._tokens = {"root": "", "ann": ""}
        self._session, self._numbers = 0, count(1)
        self._limit_memory()
        self._members = {each.ID for each in self.do("Cluster/MemberList").members}
        self.do("Auth/UserAdd", name="root", password="p")
        self.do("Auth/UserGrantRole", user="root", role="root")
        self.repair()

    def _limit_memory(self) -> None:
        if sys.platform == "linux":
            for node in self.cluster.nodes:
                resource.prlimit(node.pid, resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))

    def do(self, method: str, node: MemberProcess | None = None, keyspace: str = "default", /, **fields: Any) -> Any:
        """Call a method as root. Returns its reply, or None if the request is refused for what it asks."""
        called, deadline = BY_NAME[method], time.monotonic() + TIMEOUT
        while True:
            metadata = {KEYSPACE_METADATA: keyspace} | ({"token": self._tokens["root"]} if self._tokens["root"] else {})
            request = called.request(**fields).SerializeToString()
            replies = call_grpc(node or self.cluster.nodes[0], called.path, [request], metadata, 30 * SECOND)
            if replies.outcome.status == Status.UNAUTHENTICATED:
                self._log_in("root")
            elif replies.outcome.status not in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED):
                return called.response.FromString(replies.messages[0]) if replies.messages else None
            assert time.monotonic() < deadline, f"{method}: {replies.outcome.message}"
            time.sleep(0.02)

    def _log_in(self, user: str) -> None:
        login = self.do("Auth/Authenticate", name=user, password="p")
        self._tokens[user] = login.token if login else ""

    def _allow_requests(self) -> None:
        """Enable authentication, log in, and clear all alarms."""
        self._log_in("root")
        self.do("Auth/AuthEnable")
        for user in self._tokens:
            self._log_in(user)
        listed = self.do("Maintenance/Alarm")  # None if another request has just ended the login.
        for alarm in listed.alarms if listed else ():
            self.do("Maintenance/Alarm", action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)

    def repair(self) -> None:
        """Undo what valid requests have done to members, alarms, users, keyspaces and buckets."""
        self._allow_requests()
        for added in {each.ID for each in self.do("Cluster/MemberList", linearizable=True).members} - self._members:
            self.do("Cluster/MemberRemove", ID=added)
        keyspaces = {each.name for each in self.do("Keyspaces/List").keyspaces}
        for name in keyspaces - {KEYSPACE}:
            self.do("Keyspaces/Delete", name=name)
        buckets = self.do("Buckets/List")
        for name in {each.name for each in buckets.buckets} - {*BUCKETS}:
            self.do("Buckets/Delete", name=name)
        if KEYSPACE not in keyspaces:
            self.do("Keyspaces/Create", name=KEYSPACE, sharded=True, splits=[b"m"])
        for member in self._members - {each.id for each in buckets.members}:
            self.do("Buckets/ChangeRing", member=member)
        for name in {*BUCKETS} - {each.name for each in buckets.buckets}:
            self.do("Buckets/Create", name=name, type=BUCKETS[name], replicas=2)
        self.do("Auth/UserAdd", name="ann", password="p")
        self.do("Auth/RoleAdd", name="ann")
        self.do("Auth/UserGrantRole", user="ann", role="ann")
        for keyspace in ("default", KEYSPACE):
            permission = {"permType": "READWRITE", "key": b"/", "range_end": b"n"}
            self.do("Auth/RoleGrantPermission", None, keyspace, name="ann", perm=permission)
        self._log_in("ann")
        self._session = self.do("Sessions/Register").client

    def clean_up(self) -> None:
        """Delete all data, so that a long run does not fill the disk."""
        for keyspace in ("default", KEYSPACE):
            if deleted := self.do("KV/DeleteRange", None, keyspace, **ALL_KEYS):
                self.do("KV/Compact", None, keyspace, revision=deleted.header.revision)
        for name in BUCKETS:
            self.do("Buckets/Delete", name=name)
        for name in {*self.do("Auth/UserList").users} - {"root"}:
            self.do("Auth/UserDelete", name=name)
        for name in self.do("Auth/RoleList").roles:
            self.do("Auth/RoleDelete", role=name)

    def send_empty_requests(self) -> None:
        """Call each method without any field, in both kinds of keyspaces."""

        def send(path: str, keyspace: str) -> None:
            node, metadata = self.cluster.nodes[0], {"token": self._tokens["root"], KEYSPACE_METADATA: keyspace}
            call_grpc(node, path, [b""], metadata, 200 * MILLISECOND)
            if path in JSON_PATHS:
                call_json(node, JSON_PATHS[path], b"{}", metadata, 200 * MILLISECOND)

        paths = [path for path in METHODS if not path.endswith("/AuthDisable")]  # It would end the token.
        with ThreadPoolExecutor(CLIENTS) as clients:
            list(clients.map(send, paths * 2, ["default"] * len(paths) + [KEYSPACE] * len(paths)))

    def run_round(self, number: int) -> None:
        """Call each method over both protocols. Methods with more fields are called more often."""
        if number % ROUNDS_PER_CLEANUP == ROUNDS_PER_CLEANUP - 1:
            self.clean_up()
            self.repair()
        calls = [
            (method, is_json)
            for method in METHODS.values()
            for is_json in (False, True)[: 1 + (method.path in JSON_PATHS)]
            for _ in range(_weight(method))
        ]
        Random(f"{self.seed} {number}").shuffle(calls)
        with ThreadPoolExecutor(CLIENTS) as clients:
            list(clients.map(lambda at: self._send(*calls[at], f"{self.seed} {number} {at}"), range(len(calls))))
        self.check_members()
        self.repair()

    def _send(self, method: Method, is_json: bool, seed: str) -> None:
        rng = Random(seed)
        node, metadata = rng.choice(self.cluster.nodes), self._metadata(method, rng)
        number = rng.randint(1, 3) if method.client_streaming else 1
        messages = [self._requests.make(method.request, rng) for _ in range(number)]
        if method.path.endswith(("/MemberRemove", "/MemberUpdate")) and messages[0].ID in self._members:
            messages[0].ID = 1  # These requests are valid, and would take the cluster apart.
        may_wait = method.server_streaming or method.path.endswith(MAY_WAIT)
        limit = 200 * MILLISECOND if may_wait else 2 * SECOND
        try:
            if is_json:
                body = b"\n".join(as_json(each, rng) for each in messages)
                path = JSON_PATHS[method.path] + rng.choice(("", "", "", "?utf8=1"))
                succeeded = call_json(node, path, body, metadata, limit) == 200
            else:
                replies = call_grpc(node, method.path, [as_protobuf(each, rng) for each in messages], metadata, limit)
                succeeded = bool(replies.messages)
                for reply in replies.messages[:3]:
                    self._requests.learn(method.response.FromString(reply))
        except (OSError, http.client.HTTPException, AssertionError) as error:
            error.add_note(f"{method.path} at {node.name}, seed {seed}: {str(messages)[:1000]}")
            raise
        self.sent[method.path] += 1
        self.succeeded[method.path] += succeeded
        if succeeded:
            self._requests.succeeded(messages[0])
        if succeeded and method.path.endswith(("/AuthDisable", "/AuthEnable", "/Alarm")):
            self._allow_requests()

    def _metadata(self, method: Method, rng: Random) -> dict[str, str]:
        metadata = {"token": self._tokens[rng.choice(("root", "root", "root", "ann"))]}
        if rng.random() < (0.9 if "Transactions" in method.path else 0.35):
            metadata[KEYSPACE_METADATA] = KEYSPACE
        elif rng.random() < 0.2:
            numbers = self._session, next(self._numbers) - rng.randrange(3), 0
            metadata |= zip(("ostraka-client", "ostraka-request", "ostraka-acked"), map(str, numbers), strict=True)
        while rng.random() < 0.15:
            metadata[rng.choice(METADATA)] = rng.choice(ODD_METADATA)
        return metadata

    def check_members(self) -> None:
        """All members run, and have had no unexpected error."""
        self.cluster.check()
        for node in self.cluster.nodes:
            output = node.output()
            assert "Traceback" not in output, f"{node.name}: {output[max(0, output.index('Traceback') - 300) :][:5000]}"
            assert "\nostraka_internal_errors_total 0\n" in node.fetch("/metrics")[1], node.log_tail()

    def check_hashes(self) -> None:
        """The members have the same state, as soon as the last requests and leases have ended."""
        _eventually(lambda: len({self.do("Maintenance/Hash", node).hash for node in self.cluster.nodes}) == 1)

    def check_restart(self) -> None:
        """All members start again after a power cut, so they apply their logs again."""
        for node in self.cluster.nodes:
            node.kill()
        for node in self.cluster.nodes:
            self.cluster.launch(node)
        self._limit_memory()
        self.cluster.await_ready(TIMEOUT)
        self.check_hashes()

    def check_backups(self) -> None:
        """Backups of the default keyspace, of the sharded one and of a bucket can be saved and restored."""
        directory = self.cluster.directory
        for lease in self.do("Lease/LeaseLeases").leases:  # Otherwise keys could expire between the comparisons.
            self.do("Lease/LeaseRevoke", ID=lease.ID)
        self._command("snapshot", "save", directory / "default.db", "--keyspace", "default")
        self._command("snapshot", "save", directory / "shards.db", "--keyspace", KEYSPACE)
        self.do("Keyspaces/Create", name="restored", sharded=True)
        self._command("keyspace", "restore", "restored", directory / "shards.db")
        assert self._contents(None, "restored") == self._contents(None, KEYSPACE)
        self._command("bucket", "save", "map", directory / "map.jsonl")
        self._command("bucket", "restore", "restored-map", directory / "map.jsonl")
        with Cluster(directory / "restored", 1, consensus="raft", flags=FLAGS) as restored:
            (node,) = restored.nodes
            peers = "--initial-cluster", f"{node.name}={node.peer_url}", "--initial-advertise-peer-urls", node.peer_url
            peers += "--initial-cluster-token", "loopback"
            _ostraka(
                "snapshot", "restore", directory / "default.db", "--data-dir", node.data, "--name", node.name, *peers
            )
            restored.start()
            expected = self._contents(None, "default")
            self._tokens["root"] = self.do("Auth/Authenticate", node, name="root", password="p").token
            assert self._contents(node, "default") == expected

    def _contents(self, node: MemberProcess | None, keyspace: str) -> list[tuple[bytes, bytes]]:
        return [(each.key, each.value) for each in self.do("KV/Range", node, keyspace, **ALL_KEYS).kvs]

    def _command(self, *arguments: object) -> None:
        _ostraka(*arguments, "--endpoints", self.cluster.nodes[0].endpoint, "--user", "root:p", "--timeout", "60")


def _ostraka(*arguments: object) -> None:
    command = [sys.executable, "-P", "-m", "ostraka", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False)
    assert done.returncode == 0, f"{arguments}: {done.stderr}"


def _weight(method: Method) -> int:
    """The calls of a method in a round. Transactions and buckets have the most kinds of requests."""
    if method.path.endswith(("KV/Txn", "KV/Put", "Buckets/Change", "Transactions/Commit")):
        return 16
    return 1 + len(method.request.DESCRIPTOR.fields) // 3


def _eventually(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the members have different hashes"
        time.sleep(0.1)


def run(directory: Path, seed: int, go_on: Callable[[int], bool]) -> Trial:
    """Run rounds while `go_on` is true for their number, and then all checks."""
    with Cluster(directory, 3, flags=FLAGS) as cluster:
        cluster.start()
        try:
            trial = Trial(cluster, seed)
            trial.send_empty_requests()
            for number in takewhile(go_on, count()):
                trial.run_round(number)
            trial.check_hashes()
            trial.check_restart()
            trial.check_backups()
            trial.check_members()
        except Exception as error:
            error.add_note("\n".join(node.log_tail() for node in cluster.nodes))
            raise
        return trial


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--seed", type=int, default=Random().randrange(10**6))
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)
    end = time.monotonic() + 60 * options.minutes
    with tempfile.TemporaryDirectory() as directory:
        trial = run(Path(directory), options.seed, lambda _: time.monotonic() < end)
    for path, sent in sorted(trial.sent.items()):
        print(f"{sent:8} sent {trial.succeeded[path]:8} succeeded  {path}")


if __name__ == "__main__":
    main()
