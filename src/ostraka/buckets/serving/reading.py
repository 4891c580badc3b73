"""Reads: the coordinator merges the rows of R owners, and repairs those that lack something.

The other owners get the digest of the coordinator's row, and send theirs only if it differs.
"""

from __future__ import annotations

from typing import Final

from ostraka.buckets.causality import Seen
from ostraka.buckets.messages import Read, ReadDone, Row, Store, Stored
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Found, Get, Session
from ostraka.buckets.serving.quorum_reads import QuorumRead, Reply
from ostraka.buckets.sessions import after_seeing
from ostraka.buckets.state.data import digest_of, merged
from ostraka.model.buckets import Bucket, ValueType
from ostraka.model.events import Message
from ostraka.model.ids import SECOND, NodeId

SIBLINGS_REPORT_TIME: Final = 900 * SECOND  # The time for which the status shows a read with many siblings.


def begin(replica: BucketReplica, bucket: Bucket, request: Get, reply: Reply) -> None:
    """Read a key from R owners, of which this replica is one."""
    _Reading(replica, bucket, request, reply).begin()


class _Reading(QuorumRead):
    """A read that waits for the responses of other owners."""

    def __init__(self, replica: BucketReplica, bucket: Bucket, request: Get, reply: Reply) -> None:
        super().__init__(replica, bucket, partition_of(request.key), request, reply)
        self._request: Final = request
        self._row = replica.data.row(bucket.number, request.key)
        self._purges: Final = replica.data.knowledge(bucket.number, self._partition).purges
        self._rows: Final[dict[NodeId, Row | None]] = {replica.id: self._row}  # The row of each owner that answered.

    def read_own(self) -> None:
        self.add_response(self._replica.id, whole=True)

    def question(self) -> Read:
        number, key = self._bucket.number, self._request.key
        digest = digest_of(number, key, self._rows[self._replica.id])
        return Read(self.number, self._replica.epoch, number, key, digest)

    def on_response(self, sender: NodeId, message: Message) -> None:
        super().on_response(sender, message)
        if not isinstance(message, ReadDone) or self.has_answered(sender):
            return
        self._rows[sender] = self._rows[self._replica.id] if message.same else message.row
        if message.row is not None:
            self._row = merged(self._row, message.row)
        self.add_response(sender, message.whole)

    def finish(self) -> None:
        """Answer the client, and repair the owners that lack something."""
        self._repair()
        self._replica.when_readable(self._bucket.number, self._request.key, self._answer)

    def _answer(self) -> None:
        self._reply(self._found())

    def _repair(self) -> None:
        """Send the merged row to those that have another one. (DeCandia et al., §5, "read repair")"""
        replica, bucket, key, row = self._replica, self._bucket.number, self._request.key, self._row
        if row is None or all(other is row or other == row for other in self._rows.values()):
            return
        if not replica.data.absorb(bucket, key, row, self._purges):
            return  # The key's tombstone was removed meanwhile.
        self._row = row = replica.data.row(bucket, key) or row  # It lacks the deleted entries of an older disk.
        for node in sorted(self._rows):
            if node != replica.id and self._rows[node] != row:
                replica.send(node, Store(0, replica.epoch, bucket, ((key, row),)))

    def _found(self) -> Found:
        row, session = self._row, self._request.session
        if row is None:
            return Found(None, Seen({}), session or Session(), len(self._whole))
        session = after_seeing(session, self._bucket.number, self._partition, row, self._replica.data.deleted)
        current = self._replica.value(self._bucket, row)
        if self._bucket.type is ValueType.MULTI_VALUE_REGISTER and isinstance(current, tuple):
            self._note_siblings(len(current))
        return Found(current, Seen(row.cell.context), session, len(self._whole))

    def _note_siblings(self, count: int) -> None:
        replica = self._replica
        if count >= replica.siblings or replica.now >= replica.siblings_until:
            replica.siblings, replica.siblings_until = count, replica.now + SIBLINGS_REPORT_TIME


def on_read(replica: BucketReplica, sender: NodeId, message: Read) -> None:
    """Send the row of a key, unless the sender has the same one."""
    knowledge = replica.data.knowledge(message.bucket, partition_of(message.key))
    is_same = replica.data.digest(message.bucket, message.key) == message.digest
    row = None if is_same else replica.data.row(message.bucket, message.key)
    newest, actor = (knowledge.newest(), knowledge.actor or replica.disk) if message.is_survey else (None, 0)
    replica.send(sender, ReadDone(message.number, knowledge.whole, is_same, row, newest, actor))


def on_store(replica: BucketReplica, sender: NodeId, message: Store) -> None:
    """Merge rows that another member has sent. Anti-entropy gets those that can't be accepted now."""
    if message.bucket in replica.buckets:
        for key, row in message.rows:
            if replica.id in replica.owners(replica.buckets[message.bucket], partition_of(key)).everyone:
                replica.data.absorb(message.bucket, key, row)
    if message.number:
        replica.last_delivery = replica.now
        replica.send(sender, Stored(message.number))
