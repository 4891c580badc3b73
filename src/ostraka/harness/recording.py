"""Records a real cluster and its clients as a trace, which the viewer of simulated runs shows.

The proxies between the members see their messages. The members write the changes of their logs to files: see
`recorded_member`. A thread polls the processes and the links, so their events are up to `INTERVAL` late.
"""

from __future__ import annotations

import threading
import time
from asyncio import CancelledError
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from operator import itemgetter
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import msgspec

from ostraka.api.services import METHODS
from ostraka.client import AsyncClient, Client, buckets
from ostraka.client.connections.calls import READS, Ended
from ostraka.client.connections.channel import Metadata
from ostraka.client.connections.outcomes import error_of
from ostraka.consensus.engines import find_engine
from ostraka.database import commands, txn
from ostraka.errors import NotExecuted
from ostraka.harness.proxies import Proxied
from ostraka.harness.recorded_member import Executed, events_file
from ostraka.model.consistency import CONSISTENCY
from ostraka.model.ids import Index, Instant, NodeId
from ostraka.model.requests import Batch, Entry, Request, pack, unpack
from ostraka.simulation import trace
from ostraka.simulation.oracles.log_recorder import short_text
from ostraka.simulation.oracles.recorded_run import RecordedRunOracle
from ostraka.simulation.oracles.rules import failed_line, rule_of, violated_rule
from ostraka.simulation.tools.trace_formats import FORMATS
from ostraka.system.files import delete, replace
from ostraka.translation import operations
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.errors import Status

INTERVAL: Final = 0.02  # Seconds.
MEMBER_TIMEOUT: Final = 10.0  # Seconds to wait until all running members write their logs.
MAX_EVENTS: Final = 500_000
"""Maximum number of recorded events. The last tenth is reserved for events other than messages."""

MAX_VALUES: Final = 3  # Additional values that a request has read are not shown.
COMMANDS: Final[dict[str, Callable[[Any], commands.Command]]] = {
    "/etcdserverpb.KV/Range": operations.range_of,
    "/etcdserverpb.KV/Put": operations.put_of,
    "/etcdserverpb.KV/DeleteRange": operations.delete_of,
    "/etcdserverpb.KV/Txn": operations.txn_of,
}
"""The requests for which the recording shows when they took effect."""

CHECKS: Final = {
    RecordedRunOracle.executed: "equal execution on all nodes",
    RecordedRunOracle.leads: "one leader in each term",
    RecordedRunOracle.read: "answers to reads",
}

_decoder: Final = msgspec.json.Decoder(trace.AnyEvent | Executed)


class Attempt:
    """One request of a client to one member."""

    def __init__(self, client: str, node: NodeId, path: str, request: Any, metadata: Metadata, at: Instant) -> None:
        self.client: Final = client
        self.node: Final = node
        self.path: Final = path
        self.request: Final = request
        self.at: Final = at
        self.id = 0  # Its id in the trace.
        fields = dict(metadata)
        self.level: Final = fields.get(CONSISTENCY, "")  # "": linearizable.
        # The command in the log of the default keyspace. None: it has none, or the time of its effect is not recorded.
        self.command: Final = COMMANDS[path](request) if path in COMMANDS and "ostraka-keyspace" not in fields else None

    def __str__(self) -> str:
        method = "get" if isinstance(self.command, commands.Range) else self.path.rpartition("/")[2].lower()
        words = [short_text(getattr(self.request, name, b"")) for name in ("key", "value")]
        return " ".join(filter(None, (method, *words, self.level)))

    @property
    def reads(self) -> bool:
        """True if the answer shows the state at one revision, and the log has no entry for this request."""
        command = self.command
        return isinstance(command, commands.Range) or (isinstance(command, commands.Txn) and txn.is_read_only(command))


class Recorder:
    """Records the cluster until the context ends. `flush` passes the events to the sink, ordered by time."""

    def __init__(self, cluster: Proxied, sink: trace.Sink, load: str = "clients") -> None:
        """`load`: a name for the work of the clients, such as "a test"."""
        self._cluster: Final = cluster
        self._sink: Final = sink
        self._start: Final = time.monotonic_ns()
        self._trace: Final = trace.Trace(self, find_engine(cluster.consensus), sink)
        self._oracle: Final = RecordedRunOracle()
        self._is_violated = False
        # The actions that add the events, each with its time. They run in the order of these times.
        self._waiting: list[tuple[Instant, Callable[[], object]]] = []
        self._count = 0  # The number of all these actions.
        self.now: Instant = 0  # The time of the action that runs now.
        self._revisions: Final[list[int]] = []  # The revisions after the entries that have changed keys.
        self._changes: Final[list[tuple[Index, Instant]]] = []  # The index and the time of each of these entries.
        self._lock: Final = threading.Lock()
        self._frames = 0  # The last id of a message.
        self._clients = 0
        self._numbers: Final = {str(id_).encode(): name[1:].encode() for id_, name in cluster.ids.items()}
        self._files: Final = {node.name: events_file(node.data) for node in cluster.nodes}
        self._read_bytes: Final = dict.fromkeys(self._files, 0)
        self._stopping: Final = threading.Event()
        self._thread: Final = threading.Thread(target=self._watch, name="recording", daemon=True)
        nodes = tuple(number(node.name) for node in cluster.nodes)
        rules = tuple(map(rule_of, CHECKS))
        sink(trace.Run(0, -1, cluster.consensus, load, nodes, ("real processes",), tuple(CHECKS.values()), rules))

    def __enter__(self) -> Self:
        for file in self._files.values():
            file.write_bytes(b"")
        self._cluster.on_data = self._see_messages
        self._thread.start()
        deadline = time.monotonic() + MEMBER_TIMEOUT
        nodes = self._cluster.nodes
        running = [self._files[node.name] for node in nodes if node.pid is not None and not node.is_paused]
        while time.monotonic() < deadline and not all(file.stat().st_size for file in running):
            time.sleep(INTERVAL / 4)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._cluster.on_data = None
        self._stopping.set()
        self._thread.join()
        if isinstance(error, Exception):  # A test has failed.
            what = f"{type(error).__name__}: {error}"
            self.violate(what, "error in the recorded program", *failed_line(error))
        self.flush()
        for file in self._files.values():
            with suppress(FileNotFoundError):  # On Windows, a deleted file may keep its name while it is open.
                replace(file, ended := file.with_suffix(".ended"))
                delete(ended)
        self._files.clear()

    def clock(self) -> Instant:
        """The time since the start of the recording; after its end, the time of the last event."""
        return time.monotonic_ns() - self._start if self._files else self.now

    def add(self, event: trace.Event) -> None:
        """Add an event. Events may be added out of order."""
        self._do(event.at, partial(self._sink, event), isinstance(event, trace.Sent | trace.Arrived))

    def violate(self, what: str, *rule: str) -> None:
        """Add a violation that the recorded program has found. `rule`: the other fields of `trace.Violated`."""
        self._do(self.clock(), partial(self._violated, what, *rule))

    def _do(self, at: Instant, action: Callable[[], object], is_message: bool = False) -> None:
        with self._lock:
            if self._count < (0.9 * MAX_EVENTS if is_message else MAX_EVENTS):
                self._count += 1
                self._waiting.append((at, action))

    def flush(self, until: Instant | None = None) -> None:
        """Pass all events up to this time to the sink; None: all events so far."""
        self._read_logs()
        with self._lock:
            waiting = sorted(self._waiting, key=itemgetter(0))
            end = len(waiting) if until is None else bisect_right(waiting, until, key=itemgetter(0))
            self._waiting = waiting[end:]
        for self.now, action in waiting[:end]:
            try:
                action()
            except AssertionError as error:
                rule = violated_rule(error)
                name = next((name for check, name in CHECKS.items() if check.__qualname__ == rule.function), "")
                self._violated(str(error), name, *rule)

    def _violated(self, what: str, *rule: str) -> None:
        """Add the first violation. Later ones are often its consequences."""
        if not self._is_violated:
            self._is_violated = True
            self._trace.add(trace.Violated, what, *rule)

    # Clients.

    def observe(self, client: Client | AsyncClient, name: str = "") -> None:
        """Record the calls of this client from now on."""
        self._clients += 1
        calls = (client._wrapped if isinstance(client, Client) else client)._calls
        client_name = name or f"client {self._clients}"
        ports = {node.endpoint: number(node.name) for node in self._cluster.nodes}

        def attempted(endpoint: str, path: str, request: Any, metadata: Metadata) -> Ended:
            attempt = Attempt(client_name, ports.get(endpoint, 0), path, request, metadata, self.clock())
            self._do(attempt.at, partial(self._called, attempt))
            return lambda outcome: self._do(self.clock(), partial(self._answered, attempt, outcome))

        calls.on_attempt = attempted

    def _called(self, attempt: Attempt) -> None:
        attempt.id = self._trace.called(attempt.client, attempt.node, str(attempt))
        if attempt.command is not None and not attempt.reads:
            self._trace.proposed(attempt.id, Request(commands.encode(attempt.command)))

    def _answered(self, attempt: Attempt, outcome: Outcome | BaseException) -> None:
        if not attempt.id:
            return  # The call was not recorded, since there were too many events.
        if isinstance(outcome, BaseException) or outcome.status != Status.OK:
            error: BaseException
            if isinstance(outcome, Outcome):
                error = error_of(trace.node_name(attempt.node), outcome, attempt.path not in READS)
            else:
                error = outcome
            how = "cancelled" if isinstance(error, CancelledError) else str(error)
            self._trace.answered(attempt.id, how, False if isinstance(error, NotExecuted) else None)
            return
        response = METHODS[attempt.path].response.FromString(outcome.body)
        try:
            if attempt.reads:
                self._has_read(attempt, response.header.revision)
        finally:
            self._trace.answered(attempt.id, _result(attempt, response))

    def _has_read(self, attempt: Attempt, revision: int) -> None:
        """Add the moment at which the state had this revision."""
        later = bisect_right(self._revisions, revision)
        index, outdated = (
            self._changes[later] if later < len(self._changes) else (self._trace.decided_last + 1, self.now)
        )
        is_old = outdated < attempt.at
        if not is_old:
            self._trace.has_read(attempt.id, index - 1)
        elif not attempt.level and not getattr(attempt.request, "serializable", False):
            self._oracle.read(f"{attempt.client}: {attempt}", attempt.at, outdated)

    # Members.

    def _numbered(self, text: bytes) -> bytes:
        """Replace the members' ids by their numbers."""
        for id_, number in self._numbers.items():
            text = text.replace(id_, number)
        return text

    def _read_logs(self) -> None:
        """Read the new events in the members' files."""
        for name, file in self._files.items():
            with file.open("rb") as lines:
                lines.seek(self._read_bytes[name])
                complete = lines.read().rpartition(b"\n")[0]
            self._read_bytes[name] += len(complete) + 1 if complete else 0
            for line in complete.splitlines():
                event = _decoder.decode(self._numbered(line))
                event = msgspec.structs.replace(event, at=event.at - self._start)
                self._do(event.at, partial(self._logged, event))

    def _logged(self, event: trace.Event) -> None:
        """Add an event of a member's file."""
        if not isinstance(event, Executed):
            self._sink(event)
            if isinstance(event, trace.RoleEntered) and event.role == "leader" and self._cluster.consensus == "raft":
                self._oracle.leads(event.node, event.epoch)
            return
        if event.entry.index > self._trace.decided_last:
            self._trace.decided(_only_commands(event.entry))
            if event.revision:
                self._revisions.append(event.revision)
                self._changes.append((event.entry.index, self.now))
        self._oracle.executed(event.node, event.entry, event.results)

    def _see_messages(self, sender: str, to: str, frames: list[bytes]) -> Callable[[], None]:
        """Record the frames that a proxy has received. The result records their delivery."""
        sent = []
        for frame in frames:
            try:
                content = self._trace.content_of(frame)
            except msgspec.DecodeError:
                continue  # The answer of the handshake.
            text = self._numbered(trace.fields_of(content).encode()).decode()
            self._frames += 1  # Only the thread of the proxies calls this.
            sent.append((self._frames, number(sender), number(to), type(content).__name__))
            self.add(trace.Sent(self.clock(), *sent[-1], text, 0))

        def delivered() -> None:
            for arrival in sent:
                self.add(trace.Arrived(self.clock(), *arrival))

        return delivered

    def _watch(self) -> None:
        pids: dict[str, int | None] = {}
        pauses: dict[str, Instant] = {}
        cut: frozenset[tuple[str, str]] = frozenset()
        is_over = False
        while not is_over:
            is_over = self._stopping.wait(INTERVAL)
            now = self.clock()
            for node in self._cluster.nodes:
                name, member, pid = node.name, number(node.name), node.pid
                if pids.get(name) not in (None, pid):
                    self.add(trace.Died(now, member))
                pids[name] = pid
                if node.is_paused and pid is not None:
                    pauses.setdefault(name, now)
                if name in pauses and (is_over or pid is None or not node.is_paused):
                    self.add(trace.Paused(pauses.pop(name), member, now))
            current = frozenset(self._cluster.cut_links)
            for kind, links in ((trace.Cut, current - cut), (trace.Healed, cut - current)):
                if links:
                    self.add(kind(now, tuple((number(one), number(other)) for one, other in sorted(links))))
            cut = current


class Recording(Recorder):
    """Records the cluster until the context ends, and then writes the file.

    A file whose name ends with `.html` is a page. Other extensions are those of `ostraka simulate --trace`.
    """

    def __init__(self, cluster: Proxied, file: str | Path, load: str = "clients") -> None:
        """`load`: a name for the work of the clients, such as "a test"."""
        self._file: Final = Path(file)
        self._events: Final[list[trace.Event]] = []
        super().__init__(cluster, self._events.append, load)

    def __enter__(self) -> Self:
        """Begin. Raises OSError at once if the file can't be written."""
        self._file.write_bytes(b"")
        return super().__enter__()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        super().__exit__(kind, error, at)
        convert = FORMATS.get(self._file.suffix)
        lines = b"".join(map(trace.to_line, self._events)) if convert is None else convert(self._events).encode()
        self._file.write_bytes(lines)


def _result(attempt: Attempt, response: Any) -> str:
    """The result of a successful request: the first values that it has read, or "done"."""
    if isinstance(attempt.command, commands.Range):
        return ", ".join(short_text(pair.value) for pair in response.kvs[:MAX_VALUES]) or f"{response.count} keys"
    if attempt.path == buckets.GET:
        content: Any = buckets.plain(response.value) if response.HasField("value") else ()
        values = [content] if isinstance(content, bytes | int) else sorted(content)[:MAX_VALUES]
        return ", ".join(short_text(value) if isinstance(value, bytes) else str(value) for value in values) or "nothing"
    return "done"


def _only_commands(entry: Entry) -> Entry:
    """The entry without sessions and users, so that its requests equal those that the clients have sent."""
    batches = []
    for batch in entry.batches:
        payloads = []
        for request in unpack(batch.requests):
            command = None if request.signature else commands.decode_command(request.payload)
            payloads.append(
                commands.encode(command.command) if isinstance(command, commands.ForUser) else request.payload
            )
        batches.append(Batch(batch.origin, batch.life, batch.number, pack(tuple(map(Request, payloads)))))
    return msgspec.structs.replace(entry, batches=tuple(batches))


def number(name: str) -> NodeId:
    """The number of a node, which is its id in traces: 2 for n2. 0 for a process that is no member."""
    return int(name[1:] or 0)
