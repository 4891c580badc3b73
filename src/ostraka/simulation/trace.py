"""Traces: the events of a run. The same seed gives the same trace on any machine.

A trace file is in JSON Lines format, with one object for each event. `at` is the virtual time in nanoseconds; the other
fields are those of the classes below. `tag` and `rename` give other names for the files. The SHA-256 of a file
identifies its run.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any, Final, Protocol
from zlib import crc32

import msgspec

from ostraka.buckets.messages import AnyMessage as BucketMessage
from ostraka.model.engine import Consensus
from ostraka.model.ids import BUCKETS, SECOND, Epoch, Index, Instant, NodeId
from ostraka.model.requests import Entry, Request, unpack
from ostraka.transport.peers import wire

Link = tuple[NodeId, NodeId]


def node_name(node: NodeId) -> str:
    """The readable name of a node. A Byzantine node's twin has its negative id, and a prime after the name.

    0: a client sends its call to all nodes.
    """
    return f"n{node}" if node > 0 else f"n{-node}′" if node else "all"


def _link_names(links: tuple[Link, ...]) -> str:
    return ", ".join(f"{node_name(sender)} → {node_name(to)}" for sender, to in links)


class Event(msgspec.Struct, frozen=True, gc=False, tag_field="event", tag=str.lower, omit_defaults=True):
    """The base class of all events. `str(event)` is a readable description."""

    at: Instant


class Run(Event, frozen=True, gc=False, rename={"faults": "misfortunes"}):
    """The first event of each trace. It has the run's seed and options."""

    seed: int  # -1: a recorded run of real processes.
    engine: str
    workload: str
    nodes: tuple[NodeId, ...]
    faults: tuple[str, ...]
    invariants: tuple[str, ...] = ()  # The names of the oracle's checks.
    rules: tuple[str, ...] = ()  # For each of these checks, the rule in one sentence.
    interventions: tuple[str, ...] = ()  # Faults that the user added: see `faults.interventions`.

    def __str__(self) -> str:
        how = "; ".join(self.faults) or "no faults"
        source = "recorded" if self.seed < 0 else f"seed {self.seed}"
        return f"{source}: {len(self.nodes)} nodes run {self.engine} with the workload {self.workload}; {how}"


class Note(Event, frozen=True, gc=False):
    """A line of text in the trace."""

    text: str

    def __str__(self) -> str:
        return self.text


class Explained(Event, frozen=True, gc=False):
    """An explanation of the events at this moment. Labs add these."""

    text: str
    node: NodeId = 0  # The node that it is about; 0: no single one.
    function: str = ""  # The function that implements the concept, such as `ostraka.consensus.raft.election.vote`.
    paper: str = ""  # A section of a paper, such as "Raft §5.2".

    def __str__(self) -> str:
        where = "; ".join(filter(None, (self.paper, self.function)))
        return f"{self.text} ({where})" if where else self.text


class Sent(Event, frozen=True, gc=False):
    """A node has sent a frame. Later events about this frame have the same `id`."""

    id: int
    sender: NodeId
    to: NodeId
    message: str
    fields: str
    crc: int  # Checksum of the whole frame.

    def __str__(self) -> str:
        return f"{node_name(self.sender)} → {node_name(self.to)}  #{self.id} {self.message} {self.fields}"


class Arrived(Event, frozen=True, gc=False):
    """A frame has arrived. A duplicated or replayed frame arrives more than once."""

    id: int
    sender: NodeId
    to: NodeId
    message: str

    def __str__(self) -> str:
        return f"{node_name(self.to)} ← {node_name(self.sender)}  #{self.id} {self.message}"


class Lost(Event, frozen=True, gc=False):
    """A frame was lost. If the frame was duplicated, this concerns one copy."""

    id: int
    sender: NodeId
    to: NodeId
    message: str
    why: str

    def __str__(self) -> str:
        return f"{node_name(self.sender)} × {node_name(self.to)}  #{self.id} {self.message}: {self.why}"


class Started(Event, frozen=True, gc=False):
    """A process has started."""

    node: NodeId

    def __str__(self) -> str:
        return f"{node_name(self.node)} starts"


class Died(Event, frozen=True, gc=False):
    """A process has crashed. Everything in its memory is lost."""

    node: NodeId

    def __str__(self) -> str:
        return f"{node_name(self.node)} dies"


class Paused(Event, frozen=True, gc=False):
    """A process is paused, as by SIGSTOP."""

    node: NodeId
    until: Instant

    def __str__(self) -> str:
        return f"{node_name(self.node)} is paused until {self.until / SECOND:.6f}"


class Cut(Event, frozen=True, gc=False):
    """The network loses all frames on these links until `Healed`."""

    links: tuple[Link, ...]

    def __str__(self) -> str:
        return f"cut: {_link_names(self.links)}"


class Healed(Event, frozen=True, gc=False, tag="mended"):
    """The network delivers frames on these links again."""

    links: tuple[Link, ...]

    def __str__(self) -> str:
        return f"healed: {_link_names(self.links)}"


class RoleEntered(Event, frozen=True, gc=False, tag="stands"):
    """A node has a new role or a new epoch."""

    node: NodeId
    role: str
    epoch: Epoch

    def __str__(self) -> str:
        return f"{node_name(self.node)} is {self.role} in epoch {self.epoch}"


class Decided(Event, frozen=True, gc=False):
    """An entry was decided: one node has executed it."""

    index: Index
    epoch: Epoch
    requests: int

    def __str__(self) -> str:
        return f"entry {self.index} of epoch {self.epoch} decided: {self.requests} batches"


class LogEntry(msgspec.Struct, frozen=True, array_like=True, gc=False, omit_defaults=True):
    """An entry in a node's log."""

    index: Index
    epoch: str  # Raft's term, Multi-Paxos's ballot, or PBFT's view.
    what: str  # A short description, such as "put k1 2.7".
    phase: str = ""  # PBFT: "prepared" or "committed".


class LogChanged(Event, frozen=True, gc=False, tag="log"):
    """A node's log, its positions or its vote have changed. Entries after `last` were removed from the log."""

    node: NodeId
    last: Index
    committed: Index
    applied: Index
    entries: tuple[LogEntry, ...] = ()  # New entries, and those that replace others.
    vote: str = ""  # The vote or promise that the node remembers, such as "voted for n2 in term 3".

    def __str__(self) -> str:
        entries = "".join(f"{entry.epoch}.{entry.index} {entry.what}; " for entry in self.entries)
        positions = f"ends at {self.last}, committed {self.committed}, applied {self.applied}"
        return f"{node_name(self.node)}'s log: {entries}{positions}{self.vote and f'; {self.vote}'}"


class Called(Event, frozen=True, gc=False):
    """A client has sent a request to a node. The reply has the same `id`."""

    id: int
    client: str
    node: NodeId
    asks: str

    def __str__(self) -> str:
        return f"{self.client} → {node_name(self.node)}  ({self.id}) {self.asks}"


class Answered(Event, frozen=True, gc=False):
    """A client has received a reply.

    `done` is True if the request was executed, False if it was not, and None if its outcome is unknown.
    """

    id: int
    client: str
    node: NodeId
    how: str
    done: bool | None = True

    def __str__(self) -> str:
        return f"{self.client} ← {node_name(self.node)}  ({self.id}) {self.how}"


class TookEffect(Event, frozen=True, gc=False, tag="effect"):
    """A client's call has taken effect: its entry was decided, or it has read the state after an entry."""

    id: int
    index: Index
    # A read takes effect before the next entry is decided. So this time may be earlier than `at`.
    moment: Instant
    place: str = ""  # For calls that are not in the log of the default group, such as "at timestamp 7".

    def __str__(self) -> str:
        return f"({self.id}) takes effect {self.place or f'with entry {self.index}'}"


class GivenUp(Event, frozen=True, gc=False):
    """A client has stopped waiting for a reply. The reply may still arrive."""

    id: int
    client: str
    node: NodeId

    def __str__(self) -> str:
        return f"{self.client} × {node_name(self.node)}  ({self.id}) given up"


class FaultInjected(Event, frozen=True, gc=False, tag="struck", rename={"fault": "misfortune"}):
    """A recurring fault has occurred. `number` counts its occurrences."""

    fault: str
    number: int

    def __str__(self) -> str:
        return f"{self.fault} ({self.number})"


class FaultsEnded(Event, frozen=True, gc=False, tag="peace"):
    """All faults have ended. From now on, the cluster must recover."""

    def __str__(self) -> str:
        return "the faults have ended"


class Violated(Event, frozen=True, gc=False):
    """A check has failed. The run ends."""

    what: str
    invariant: str = ""  # The name of the oracle's check. "": another assertion has failed.
    rule: str = ""  # The violated rule in one sentence.
    paper: str = ""  # The section of the paper that has the rule, such as "Raft, Figure 3".
    function: str = ""  # The function that checks the rule.
    source: str = ""  # The file and the line of the check.
    code: str = ""  # The lines around the check, with their numbers.

    def __str__(self) -> str:
        return f"VIOLATED: {self.what}"


AnyEvent = (
    Run | Note | Explained | Sent | Arrived | Lost | Started | Died | Paused | Cut | Healed | RoleEntered
    | Decided | LogChanged | Called | Answered | TookEffect | GivenUp | FaultInjected | FaultsEnded | Violated
)  # fmt: skip
Sink = Callable[[Event], object]
"""A function that receives the events of a trace."""

_encoder: Final = msgspec.json.Encoder()
_decoder: Final = msgspec.json.Decoder(AnyEvent)
_decode_of_buckets: Final = msgspec.msgpack.Decoder(BucketMessage).decode


def to_line(event: Event) -> bytes:
    """Encode an event as a line of a trace file."""
    return _encoder.encode(event) + b"\n"


def from_line(line: bytes) -> Event:
    """Decode a line of a trace file. Raises msgspec.DecodeError or ValidationError if it is invalid."""
    event: Event = _decoder.decode(line)
    return event


def to_text(event: Event) -> str:
    """A readable line for an event: its virtual time in seconds, and its description."""
    return f"{event.at / SECOND:.6f}  {event}"


class Garbled(msgspec.Struct):
    """Replaces a message that can't be decoded. Only Byzantine nodes send such messages."""


class HasTime(Protocol):
    """The source of the events' times: the simulated world, or a clock."""

    @property
    def now(self) -> Instant: ...


class Trace:
    """Passes the events of a run to the sink. Without a sink it does nothing, at almost no cost."""

    def __init__(self, world: HasTime, consensus: Consensus, sink: Sink | None) -> None:
        self._world: Final = world
        self._sink: Final = sink
        self._decode: Final = msgspec.msgpack.Decoder(consensus.message).decode
        self._calls = 0
        # The client and the node of each open call, by the call's id.
        self._open: Final[dict[int, tuple[str, NodeId]]] = {}
        # The calls that wait for the decision on each request, with their nodes: see `_request_name`.
        self._proposed: Final[dict[tuple[bytes, int, int], list[tuple[int, NodeId]]]] = {}
        self._decided_at: Final[dict[Index, Instant]] = {}
        self.decided_last: Index = 0  # The latest decided entry.
        self._roles: Final[dict[NodeId, tuple[str, Epoch]]] = {}

    @property
    def is_kept(self) -> bool:
        return self._sink is not None

    @property
    def now(self) -> Instant:
        return self._world.now

    def add(self, kind: Callable[..., Event], *fields: Any) -> None:
        """Add an event at the current virtual time."""
        if self._sink is not None:
            self._sink(kind(self._world.now, *fields))

    def sent(self, number: int, sender: NodeId, to: NodeId, frame: bytes) -> Frame:
        """Add a sent frame, which has this number. Returns the fields that later events about this frame need."""
        if self._sink is None:
            return NO_FRAME
        try:
            content = self.content_of(frame)
        except msgspec.DecodeError:
            content = Garbled()
        name = type(content).__name__
        self.add(Sent, number, sender, to, name, fields_of(content), crc32(frame))
        return (number, sender, to, name)

    def content_of(self, frame: bytes) -> msgspec.Struct:
        """The message in a frame. Raises msgspec.DecodeError if this is no frame."""
        decoded = wire.decode_frame(frame)
        if not isinstance(decoded, wire.ConsensusMessage):
            return decoded
        try:
            message: msgspec.Struct = (_decode_of_buckets if decoded.group == BUCKETS else self._decode)(
                decoded.message
            )
        except msgspec.DecodeError:
            return Garbled()
        return message

    def called(self, client: str, node: NodeId, asks: str) -> int:
        """Add a client's call. Returns the call's id."""
        if self._sink is None:
            return 0
        self._calls += 1
        self._open[self._calls] = (client, node)
        self.add(Called, self._calls, client, node, asks)
        return self._calls

    def answered(self, call: int, how: str, done: bool | None = True) -> None:
        """Add the reply to a call. `Answered` explains the arguments."""
        if self._sink is not None:
            self.add(Answered, call, *self._open.pop(call), how, done)

    def proposed(self, call: int, request: Request) -> None:
        """Remember the request of a call. The call takes effect when the request is decided."""
        if self._sink is not None:
            self._proposed.setdefault(_request_name(request), []).append((call, self._open[call][1]))

    def decided(self, entry: Entry) -> None:
        """Add a newly decided entry. The calls whose requests it contains take effect."""
        if self._sink is None:
            return
        self.add(Decided, entry.index, entry.epoch, len(entry.batches))
        self._decided_at[entry.index], self.decided_last = self._world.now, entry.index
        for batch in entry.batches:
            for request in unpack(batch.requests):
                for call in self._calls_of(request, batch.origin):
                    self.took_effect(call)

    def _calls_of(self, request: Request, origin: NodeId) -> list[int]:
        """The calls that sent a newly decided request. `origin` is the member that received it."""
        name = _request_name(request)
        if request.client:
            return [call for call, _ in self._proposed.pop(name, ())]  # All are attempts of one operation.
        # Without a session, calls can have equal requests. An answered call has probably lost its request in a crash.
        waiting = self._proposed.get(name, [])
        own = [call for call in waiting if call[1] in (0, origin)]
        if not own:
            return []
        first = min(own, key=lambda call: call[0] not in self._open)
        waiting.remove(first)
        return [first[0]]

    def took_effect(self, call: int, position: str = "") -> None:
        """Record that a call takes effect now, with the latest decided entry. `position`: see `TookEffect`."""
        if self._sink is not None:
            self.add(TookEffect, call, 0 if position else self.decided_last, self._world.now, position)

    def has_read(self, call: int, index: Index) -> None:
        """Record that a call has read the state after entry `index`. Later entries may already be decided."""
        if self._sink is not None:
            self.add(TookEffect, call, index, self._decided_at.get(index + 1, self._world.now))

    def given_up(self, call: int) -> None:
        """Record that a client has stopped waiting for a reply."""
        if self._sink is not None:
            self.add(GivenUp, call, *self._open[call])

    def role_entered(self, node: NodeId, role: str, epoch: Epoch) -> None:
        """Add a node's role and epoch if one of them has changed."""
        if self._sink is not None and self._roles.get(node) != (role, epoch):
            self._roles[node] = (role, epoch)
            self.add(RoleEntered, node, role, epoch)

    def died(self, node: NodeId) -> None:
        self._roles.pop(node, None)
        self.add(Died, node)


Frame = tuple[int, NodeId, NodeId, str]
"""A frame in the trace: its id, sender, receiver, and the kind of its message."""

NO_FRAME: Final[Frame] = (0, 0, 0, "")


class Digest:
    """A sink that computes the SHA-256 of the trace file, without writing the file."""

    def __init__(self) -> None:
        self._hash: Final = hashlib.sha256()
        self.events = 0

    def __call__(self, event: Event) -> None:
        self.events += 1
        self._hash.update(to_line(event))

    def __str__(self) -> str:
        return self._hash.hexdigest()


def _request_name(request: Request) -> tuple[bytes, int, int]:
    """The payload, session and number of a request. A retry has the same ones."""
    return (request.payload, request.client, request.number)


def fields_of(message: msgspec.Struct) -> str:
    """The fields of a message as short text. Tuples and byte strings are shown by their length."""
    return " ".join(f"{name}={_brief(getattr(message, name))}" for name in message.__struct_fields__)


def _brief(value: Any) -> str:
    match value:
        case bytes():
            return f"{len(value)}B"
        case tuple() if hasattr(value, "_fields"):
            return ".".join(map(str, value))  # The value is a position or a ballot.
        case tuple():
            return f"{len(value)}×" if value else "[]"
        case msgspec.Struct():
            return type(value).__name__
        case _:
            return str(value)
