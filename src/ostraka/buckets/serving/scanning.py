"""Scans: the next keys of a partition, merged from R owners.

A scan looks at a limited number of rows, deleted ones included. So a bucket with many tombstones answers as fast as
others, with more and shorter replies.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce
from typing import Final

from ostraka.buckets.causality import Seen
from ostraka.buckets.contexts import joined
from ostraka.buckets.messages import ReadRows, Row, RowsRead
from ostraka.buckets.placement import Owners
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Scan, Scanned, Session
from ostraka.buckets.serving.quorum_reads import QuorumRead, Reply
from ostraka.buckets.sessions import after_seeing, join
from ostraka.buckets.state.data import merged
from ostraka.buckets.state.store import row_key
from ostraka.buckets.values import Cell
from ostraka.model.buckets import Bucket
from ostraka.model.events import Message
from ostraka.model.ids import NodeId


def begin(replica: BucketReplica, bucket: Bucket, request: Scan, reply: Reply) -> None:
    """Read the next rows from R owners, of which this replica is one."""
    _Scanning(replica, bucket, request, reply).begin()


class _Scanning(QuorumRead):
    """A scan that waits for the responses of other owners."""

    def __init__(self, replica: BucketReplica, bucket: Bucket, request: Scan, reply: Reply) -> None:
        super().__init__(replica, bucket, request.partition, request, reply)
        self._request: Final = request
        self._rows: Final[dict[bytes, Row]] = {}
        self._ends: Final[list[bytes]] = []  # The last row of each response that has not reached the partition's end.

    def read_own(self) -> None:
        request = self._request
        rows, ended = self._replica.data.rows(request.bucket, request.partition, request.after, request.limit)
        self._add(self._replica.id, True, rows, ended)

    def _are_enough(self, owners: Owners, whole: set[NodeId], answering: set[NodeId]) -> bool:
        """A backup must meet each write. During an update, no single R says that for the earlier and the new owners."""
        bucket = self._replica.buckets.get(self._bucket.number)
        if not self._request.waits or bucket is None or bucket.earlier is None or not owners.before:
            return super()._are_enough(owners, whole, answering)
        finds_earlier = len(set(owners.before) - whole) < bucket.lowest_durable_write
        return finds_earlier and len(set(owners.now) - answering) < bucket.durable_write

    def question(self) -> ReadRows:
        request, epoch = self._request, self._replica.epoch
        return ReadRows(self.number, epoch, request.bucket, request.partition, request.after, request.limit)

    def on_response(self, sender: NodeId, message: Message) -> None:
        super().on_response(sender, message)
        if isinstance(message, RowsRead) and not self.has_answered(sender):
            self._add(sender, message.whole, message.rows, message.ended)

    def _add(self, node: NodeId, whole: bool, rows: Iterable[tuple[bytes, Row]], ended: bool) -> None:
        last = None
        for last, row in rows:
            self._rows[last] = merged(self._rows.get(last), row)
        if not ended and last is not None:
            self._ends.append(row_key(self._bucket.number, last))
        self.add_response(node, whole)

    def finish(self) -> None:
        self._replica.when_saved(lambda: self._reply(self._scanned()))

    def _scanned(self) -> Scanned:
        """The merged rows, up to the first position where an owner has stopped."""
        number, end = self._bucket.number, min(self._ends, default=None)
        stored_keys = sorted((row_key(number, key), key) for key in self._rows)
        keys = [key for stored_key, key in stored_keys if end is None or stored_key <= end]
        values = [(key, self._replica.value(self._bucket, self._rows[key])) for key in keys]
        exist = [(key, value, Seen(self._rows[key].cell.context)) for key, value in values if value is not None]
        return Scanned(tuple(exist), None if end is None else keys[-1], self._session_after(keys), len(self._whole))

    def _session_after(self, keys: list[bytes]) -> Session | None:
        """The client's session after it has read these rows."""
        if self._request.session is None or not keys:
            return self._request.session
        rows = [self._rows[key] for key in keys]
        together = Row(Cell(reduce(joined, [row.cell.context for row in rows])), join(*(row.after for row in rows)))
        deleted = self._replica.data.deleted
        return after_seeing(self._request.session, self._bucket.number, self._partition, together, deleted)


def on_read_rows(replica: BucketReplica, sender: NodeId, message: ReadRows) -> None:
    """Send the next rows of a partition."""
    limit = min(message.limit, 1000)
    rows, ended = replica.data.rows(message.bucket, message.partition, message.after, limit)
    whole = replica.data.knowledge(message.bucket, message.partition).whole
    replica.send(sender, RowsRead(message.number, whole, tuple(rows), ended))
