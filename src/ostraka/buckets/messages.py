"""Messages between bucket replicas.

`number` is the sender's number of a request, which the response repeats. `epoch` is that of the sender's ring. A
replica with a newer ring does not execute the request, and answers `NewerRing`.
"""

from __future__ import annotations

import msgspec

from ostraka.buckets.causality import Actor, Context, Dot
from ostraka.buckets.requests import BucketRequest, Changed, Failed, Found, Scanned, Session
from ostraka.buckets.values import Cell, Delta
from ostraka.buckets.values.cells import EntryPath
from ostraka.buckets.values.deferred import Removal
from ostraka.buckets.values.lifetimes import Lifetimes
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.events import Message
from ostraka.model.ids import Count, Duration, NodeId


class Row(msgspec.Struct, frozen=True, array_like=True):
    """The state of a key, as a replica stores it."""

    cell: Cell
    after: Session = Session()  # The writes that this state depends on. A session that reads it must see them, too.
    deferred: tuple[Removal, ...] = ()  # Sorted. Only buckets with sloppy quorums have any.
    lifetimes: Lifetimes = ()  # Empty: they are `unbroken`.


class Forward(Message, frozen=True, tag=1):
    """A client's request, from a member that can't coordinate it to an owner of the key."""

    number: Count
    request: BucketRequest
    wall_clock: int
    life: Count  # The receiver's `Beat.life`; 0: unknown. Then a change is not executed, and the response is a `Beat`.
    hint: Row | None = (
        None  # The sender's durable hint for the key. So its clients read their writes before the handoff.
    )
    stands_in: bool = False  # The sender reaches no owner, and is outside the ring. The receiver may stand in.


class Forwarded(Message, frozen=True, tag=2):
    """The response to `Forward`."""

    number: Count
    reply: Found | Changed | Scanned | Failed


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """The ids of a write: its dot, and the id of the client's request."""

    actor: Actor
    count: Count  # With `actor`, the dot of the write.
    previous: Count  # The actor's write before this one in the same partition. A replica that lacks it has a gap.
    request: bytes = b""  # `Change.request`.


class Write(Message, frozen=True, tag=3):
    """A coordinator's write, as a delta or a whole row. The responses are `Written` or `NeedRow`."""

    number: Count
    epoch: Count
    bucket: Count
    key: bytes
    origin: Origin
    delta: Delta | None
    row: Row | None
    after: Session
    early: bool  # Answer when the write is accepted, and again when it is durable.
    purges: int = -1  # The number in `NeedRow`, if this is the response to it.
    home: NodeId = 0  # The owner that can't be reached. The receiver keeps the row as a hint for it. 0: no hint.
    lifetimes: Lifetimes = ()  # With `delta`: those of the coordinator's row after the write.


class Written(Message, frozen=True, tag=4):
    """The receiver has the write. `durable`: on its disk."""

    number: Count
    durable: bool
    home: NodeId = 0  # As in `Write`. A hint is never durable.


class NeedRow(Message, frozen=True, tag=5):
    """The receiver of `Write` needs the whole row: it lacks earlier writes, or may have removed the tombstone."""

    number: Count
    purges: Count  # `Knowledge.purges`.


class Read(Message, frozen=True, tag=6):
    """Ask for a key's row. The response is `ReadDone`."""

    number: Count
    epoch: Count
    bucket: Count
    key: bytes
    digest: int  # The digest of the sender's own row; 0: it has none.
    is_survey: bool = False  # Ask also for `ReadDone.newest` and `ReadDone.actor`.


class ReadDone(Message, frozen=True, tag=7):
    """The response to `Read`."""

    number: Count
    whole: bool  # False if the replica is still fetching the partition's data from others.
    same: bool  # The row has the same digest.
    row: Row | None = None
    newest: Context | None = None  # `Knowledge.newest` of the partition; None: no survey, or an earlier version.
    actor: Actor = 0  # With `newest`: the sender's actor in the partition.


class ReadRows(Message, frozen=True, tag=8):
    """Ask for the next rows of a partition. The response is `RowsRead`."""

    number: Count
    epoch: Count
    bucket: Count
    partition: int
    after: bytes | None
    limit: int


class RowsRead(Message, frozen=True, tag=9):
    """The response to `ReadRows`."""

    number: Count
    whole: bool
    rows: tuple[tuple[bytes, Row], ...]
    ended: bool  # There are no more rows.


class Store(Message, frozen=True, tag=10):
    """Rows that the receiver lacks: read repair, and hints that are handed over. Response: `Stored`."""

    number: Count  # 0: no response is needed.
    epoch: Count
    bucket: Count
    rows: tuple[tuple[bytes, Row], ...]


class Stored(Message, frozen=True, tag=11):
    """The rows of `Store` are durable."""

    number: Count


class NewerRing(Message, frozen=True, tag=12):
    """The response to a request with an older epoch, which was not executed."""

    number: Count
    ring: Ring
    buckets: tuple[Bucket, ...] = ()  # The settings in that epoch. Earlier versions send none, and never change any.


class NodeSummary(msgspec.Struct, frozen=True, array_like=True):
    """A node of the sender's Merkle tree."""

    node: int  # See `merkle`.
    sum: int  # The digest of its rows; 0 if `rows` has them one by one.
    rows: bytes | None = None  # The digests of all its rows, 8 bytes each; None: there are too many.


class Compare(Message, frozen=True, tag=13):
    """Compare these nodes with the receiver's. The sender repairs itself with the response, `Compared`."""

    number: Count
    epoch: Count
    bucket: Count
    step: Count  # Counts the requests of this comparison. The response repeats it.
    nodes: tuple[NodeSummary, ...]
    clocks: tuple[tuple[int, int], ...]  # With the roots: each partition, with the digest of its clocks.
    summary: int = 0  # In step 0, which has no nodes: the digest of all partitions that both replicas store.


class Clocks(msgspec.Struct, frozen=True, array_like=True):
    """The part of `Knowledge` that another replica may adopt once it has merged all rows."""

    partition: int
    seen: Context
    purged: Context
    requests: tuple[tuple[bytes, Dot], ...]  # While the ring changes: see `RememberedRequests.executed`.


class Compared(Message, frozen=True, tag=14):
    """The response to `Compare`."""

    number: Count
    step: Count
    nodes: tuple[NodeSummary, ...]  # Nodes of this replica that must be compared again.
    children: tuple[tuple[int, bytes], ...]  # Nodes whose children must be compared, with the children's digests.
    rows: tuple[tuple[bytes, Row], ...]  # Rows that the sender of `Compare` lacks, or has in another state.
    wanted: bytes  # The digests of listed rows that this replica lacks. The sender of `Compare` stores them here.
    clocks: tuple[Clocks, ...]  # Only those that differ.
    equal: bool = False  # In step 0: both have the same summary.


class TombstonesRequest(Message, frozen=True, tag=15):
    """Ask an owner if it has the same tombstones. The response is `TombstonesResponse`."""

    number: Count
    epoch: Count
    bucket: Count
    rows: tuple[tuple[bytes, int], ...]  # Keys and digests.
    is_whole_bucket: bool = False  # The bucket was deleted. The receiver deletes it before it answers.


class TombstonesResponse(Message, frozen=True, tag=16):
    """The owner has these tombstones on its disk."""

    number: Count
    keys: tuple[bytes, ...]


class Purge(Message, frozen=True, tag=17):
    """All owners have confirmed these tombstones, so they can be removed."""

    epoch: Count
    bucket: Count
    rows: tuple[tuple[bytes, int], ...]


class RetryCheckRequest(Message, frozen=True, tag=18):
    """Ask an owner if it knows a request that is repeated. If not, it refuses all earlier attempts from then on."""

    number: Count
    epoch: Count
    bucket: Count
    key: bytes
    request: bytes
    attempt: Count  # A random number that names this attempt.
    age: Duration  # As in `Change`.


class RetryCheckResponse(Message, frozen=True, tag=19):
    """The response to `RetryCheckRequest`."""

    number: Count
    dot: Dot | None  # The request's write; None: the replica does not know the request.
    row: Row | None  # With `dot`: the current row of the key.
    forgotten: bool  # The replica may have known the request, and forgotten it.
    claimants: tuple[NodeId, ...] = ()  # As in `Remembered`.


class RightsRequest(Message, frozen=True, tag=20):
    """Ask an owner for rights to decrease a bounded counter. It transfers them by a write."""

    number: Count
    epoch: Count
    bucket: Count
    key: bytes
    actor: Actor
    amount: int
    place: EntryPath = ()  # The path of the counter in a map.


class RightsResponse(Message, frozen=True, tag=21):
    """The response to `RightsRequest`: the row, with the transfer if the owner had rights to give."""

    number: Count
    row: Row | None


class Beat(Message, frozen=True, tag=22):
    """A heartbeat, sent to all members of the ring every second."""

    epoch: Count
    handed_over: bool  # The sender has all data that it owns in this epoch.
    wall_clock: int  # The sender's time of day; 0: unknown.
    life: Count  # A random number, chosen at each start; 0: the sender is about to stop.
    number: Count = 0  # The number of the `Forward` that this heartbeat answers; 0: none.


class ReadHint(Message, frozen=True, tag=23):
    """A stand-in asks for all that the receiver has of a key. The response is `ReadDone`."""

    number: Count
    epoch: Count
    bucket: Count
    key: bytes


class KeepHint(Message, frozen=True, tag=24):
    """Keep a row as a durable hint. The response is `Stored`."""

    number: Count
    epoch: Count
    bucket: Count
    key: bytes
    row: Row


class HandOff(Message, frozen=True, tag=25):
    """Durable hints of one partition, for an owner. The response is `Stored`; an owner without its data gives none."""

    number: Count
    epoch: Count
    bucket: Count
    partition: int
    life: Count  # The receiver's `Beat.life` at the first batch. After a restart, its disk may lack earlier batches.
    rows: tuple[tuple[bytes, Row], ...]
    seen: Context  # In the last batch: the sender's own writes, all of which the receiver now has.


class HintsRequest(Message, frozen=True, tag=26):
    """Ask a member for the partitions in which it keeps durable hints. The response is `HintsResponse`."""

    number: Count
    epoch: Count
    bucket: Count


class HintsResponse(Message, frozen=True, tag=27):
    """The response to `HintsRequest`."""

    number: Count
    partitions: tuple[int, ...]


class ClocksRequest(Message, frozen=True, tag=28):
    """Ask which writes a member has on its disk. The response is `ClocksResponse`."""

    number: Count
    epoch: Count
    partitions: tuple[tuple[Count, int], ...]  # Each with its bucket.


class ClocksResponse(Message, frozen=True, tag=29):
    """The response to `ClocksRequest`: `Knowledge.seen` of each partition; empty if the member lacks its data."""

    number: Count
    clocks: tuple[Context, ...]
    receipts: dict[Count, Count]  # By bucket. A clock counts only with a receipt: see `serving.receipts`.


class Bundle(Message, frozen=True, tag=30):
    """Messages of one turn that share a frame."""

    messages: tuple[Forward | Forwarded | Write | Written | Read | ReadDone, ...]


AnyMessage = (
    Forward
    | Forwarded
    | Write
    | Written
    | NeedRow
    | Read
    | ReadDone
    | ReadRows
    | RowsRead
    | Store
    | Stored
    | NewerRing
    | Compare
    | Compared
    | TombstonesRequest
    | TombstonesResponse
    | Purge
    | RetryCheckRequest
    | RetryCheckResponse
    | RightsRequest
    | RightsResponse
    | Beat
    | ReadHint
    | KeepHint
    | HandOff
    | HintsRequest
    | HintsResponse
    | ClocksRequest
    | ClocksResponse
    | Bundle
)
"""All messages, for `msgspec.msgpack.Decoder`."""
