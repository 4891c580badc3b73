"""The documents of the Monitoring service. Nodes also report them to each other. Ids are hexadecimal texts."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from ostraka.api.finding_kinds import FindingKind

NODES: Final = "/ostraka.v1.Monitoring/Nodes"
EVENTS: Final = "/ostraka.v1.Monitoring/Events"
SAMPLES: Final = "/ostraka.v1.Monitoring/Samples"
LOADS: Final = "/ostraka.v1.Monitoring/Loads"
CALLERS: Final = "/ostraka.v1.Monitoring/Callers"
CAP: Final = "/ostraka.v1.Monitoring/Cap"

MAX_FSYNC_DURATION: Final = 0.025
"""Maximum duration of a normal fsync, in seconds: a quarter of the default heartbeat interval.

A leader with a slower disk may send its heartbeats too late under load, which causes elections.
"""
MAX_LOOP_DELAY: Final = 0.1
"""Maximum normal delay of the event loop, in seconds: the default heartbeat interval."""
MAX_TEXT_LENGTH: Final = 500  # Characters of an event.
MAX_COUNT: Final = 1 << 48  # A faulty member may report any number.

Time = Annotated[float, msgspec.Meta(ge=0, le=1e11)]  # Seconds since 1970, by the clock of the reporting node.
Rate = Annotated[float, msgspec.Meta(ge=0, le=1e15)]  # Per second. JSON has no infinite numbers.
Count = Annotated[int, msgspec.Meta(ge=0, le=MAX_COUNT)]
Text = Annotated[str, msgspec.Meta(max_length=MAX_TEXT_LENGTH)]


class Event(msgspec.Struct, frozen=True, gc=False):
    """An event that one node has recorded."""

    time: Time
    kind: Text
    text: Text
    warning: bool


class ClusterEvent(Event, frozen=True):
    """An event at its first time, with the names of all nodes that have recorded it."""

    nodes: list[str]


class Sample(msgspec.Struct, frozen=True, gc=False):
    """The work of a node in the seconds before `time`. Durations are means in seconds; None: there was no such work."""

    time: Time
    requests: Rate  # Calls of clients per second.
    latency: float | None
    sync: float | None  # The duration of a sync of the log.
    delay: float | None  # The delay of the event loop.
    size: int  # Bytes of the data.
    applied: int  # The last applied entry of the default group; 0 on data nodes.
    lag: int  # Entries of all groups that the node knows as committed, and has not applied yet.
    p99: float | None = None  # The 99th percentile of the latency: the upper bound of its bucket.
    cpu: float | None = None  # Cores in use.
    memory: int | None = None  # Resident bytes.
    free: int | None = None  # Bytes by which the data can grow.


class Load(msgspec.Struct, frozen=True, gc=False):
    """Reads and changed keys per second, in the range of a sharded keyspace that begins with `key`."""

    keyspace: str
    key: bytes
    reads: Rate
    writes: Rate
    ranges: int  # The number of ranges in the keyspace.
    is_hot: bool = False  # Set only in the sums of all nodes.


class Usage(msgspec.Struct, frozen=True, gc=False):
    """A caller's use of the nodes between their last two samples."""

    kind: Text  # "user" or "address"; "node" for the work that another node asks for.
    name: Text
    address: Text  # That of its newest connection.
    time: Rate  # Its share of the time of `node`.
    calls: Rate
    received: Rate  # Bytes of requests.
    sent: Rate  # Bytes of replies and events.
    refused: Rate  # Calls that were refused for a shortage, or for its cap.
    abandoned: Rate  # Calls that it gave up, mostly at their deadline.
    waiting: Count  # Calls that wait for admission.
    connections: Count
    node: Text = ""  # The node where it takes the most time. Set only in the sums of all nodes.


class SlowCall(msgspec.Struct, frozen=True, gc=False):
    """A call that took longer than `--warning-unary-request-duration`."""

    time: Time
    seconds: Time
    method: Text
    status: Text  # gRPC's name for it.
    user: Text
    address: Text
    keys: Text  # Its first keys and ranges, and its keyspace or bucket.
    node: Text = ""  # Set only in the list of all nodes.


class Denial(msgspec.Struct, frozen=True, gc=False):
    """The calls of one user, method and keyspace that a node keeps denying."""

    time: Time  # Of the last one.
    count: Count
    method: Text
    user: Text  # Empty: the calls have none.
    address: Text  # Of a recent call, like the keys.
    keys: Text  # As in `SlowCall`.
    node: Text = ""  # Set only in the list of all nodes.


class Cap(msgspec.Struct, frozen=True):
    """The percentage of each node's time that a user or an address may take."""

    kind: str
    name: str
    percent: int


class Callers(msgspec.Struct, frozen=True):
    """The heaviest callers, the heaviest first; the last slow calls and denials, the newest first; and all caps."""

    callers: list[Usage]
    slow: list[SlowCall]
    caps: list[Cap]
    denials: list[Denial] = []


class Finding(msgspec.Struct, frozen=True):
    """A problem, and the next step."""

    kind: FindingKind
    what: str
    advice: str
    outage: bool = False  # False: a warning.
    where: tuple[str, ...] = ()  # The names of nodes, or an endpoint. Empty: the cluster.


class Health(msgspec.Struct, frozen=True):
    """The current state of a running node. The role, the leader and the log are those of the default group."""

    leads: bool = False
    has_leader: bool = False
    term: int = 0
    applied: int = 0
    revision: int = 0
    alarms: tuple[str, ...] = ()
    links: dict[str, bool] = {}  # For each node that it should hear: True if it does.
    replicas: int = 0  # Its replicas of the groups of sharded keyspaces.
    leaderships: int = 0  # The number of these replicas that lead.
    watches: int = 0
    sample: Sample | None = None  # The newest one.
    has_slow_disk: bool = False
    is_overloaded: bool = False
    is_suspended: bool = False  # True if it refuses calls, since it has met another lineage.
    max_request_bytes: int = 0  # 0: its release does not report this field, and the next ones.
    max_txn_ops: int = 0
    fenced_by: tuple[str, ...] = ()  # The member ids of the alarms CORRUPT under which it acknowledges no write.
    version: str = ""  # The name and the release of its software.
    tolerated_faults: int = 0  # PBFT's f.
    had_leader: bool = False  # True if it knew a leader, or has started, within `findings.SETTLING_TIME`.
    has_new_links: bool = False  # True if `links` has changed within that time.
    last_backup: Time = 0  # 0: it knows no scheduled backup.
    condition: Text = "healthy"  # Relative to the others. Or "full disk", "slow disk", "slow process", "stalled".
    disk_space: Text = "ample"  # Or "low", "full".


class NodeStatus(msgspec.Struct):
    """A member or data node."""

    id: str
    name: str  # Empty: it has never started.
    url: str = ""  # For clients.
    zone: str = ""
    is_member: bool = True
    votes: bool = True
    health: Health | None = None  # None: unknown.
    process: int = 1  # Its number among the processes behind `url`.
    findings: tuple[Finding, ...] = ()  # The answering node's findings that the nodes' health does not show.
