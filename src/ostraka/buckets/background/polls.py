"""Polls: one request to several members, whose responses are collected.

Owners normally conclude from each other's answers that a write is lost, or that nothing concurrent can arrive. With
sloppy quorums, they first ask all members of the ring whether the partition has hints.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final

from ostraka.buckets.messages import HintsRequest, HintsResponse, NewerRing
from ostraka.buckets.placement import PARTITIONS
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.tasks import BucketTask
from ostraka.model.buckets import Bucket
from ostraka.model.events import Message
from ostraka.model.ids import SECOND, Count, Duration, NodeId

POLL_TIMEOUT: Final = 2 * SECOND
_COPIES: Final = 3  # The number of times that an unanswered question is sent.

Question = Callable[[Count, NodeId], Message]
"""Makes the message with this number for this member."""
Responses = dict[NodeId, Any]


def poll(
    replica: BucketReplica,
    nodes: Collection[NodeId],
    question: Question,
    then: Callable[[Responses], None],
    timeout: Duration = POLL_TIMEOUT,
) -> None:
    """Call `then` once all nodes have answered, or the time is over. If the ring changes, no response counts.

    This replica may be one of the nodes.
    """
    replica.tasks.begin(_Poll(replica, nodes, question, then, timeout), replica.now)


class _Poll(BucketTask):
    def __init__(
        self,
        replica: BucketReplica,
        nodes: Collection[NodeId],
        question: Question,
        then: Callable[[Responses], None],
        timeout: Duration,
    ) -> None:
        self._replica: Final = replica
        self._missing: Final = set(nodes)
        self._question: Final = question
        self._then: Final = then
        self._pause: Final = timeout // _COPIES
        self._epoch: Final = replica.epoch
        self._responses: Final[Responses] = {}
        self._sent = 0

    def on_due(self) -> None:
        replica = self._replica
        if not self._missing or self._sent == _COPIES or replica.epoch != self._epoch:
            replica.tasks.end(self)
            self._then(self._responses if replica.epoch == self._epoch else {})
            return
        self._sent += 1
        replica.tasks.wake(self, replica.now + self._pause)
        for node in sorted(self._missing):
            replica.send(node, self._question(self.number, node))

    def on_response(self, sender: NodeId, message: Message) -> None:
        if sender in self._missing and not isinstance(message, NewerRing):
            self._missing.remove(sender)
            self._responses[sender] = message
            if not self._missing:
                self.on_due()


def find_unhinted(
    replica: BucketReplica, bucket: Bucket, then: Callable[[Collection[int]], None], timeout: Duration = POLL_TIMEOUT
) -> None:
    """Call `then` with the partitions in which certainly no member keeps a durable hint.

    Only there do the owners have all writes. So each conclusion from the responses of all owners must begin with this
    call. The order matters: a hint could otherwise reach an owner that has answered, and then be removed.
    """
    if not bucket.has_stand_ins:
        then(range(PARTITIONS))
        return
    nodes = [replica.id, *replica.ring_members()]

    def conclude(responses: Responses) -> None:
        hinted = {partition for response in responses.values() for partition in response.partitions}
        free = (
            [candidate for candidate in range(PARTITIONS) if candidate not in hinted]
            if len(responses) == len(nodes)
            else []
        )
        for partition in free:
            replica.first_unhinted.setdefault((bucket.number, partition), replica.now)
        then(free)

    if all(map(replica.is_reachable, nodes)):
        poll(replica, nodes, lambda number, _: HintsRequest(number, replica.epoch, bucket.number), conclude, timeout)
    else:
        then(())


def on_hints_request(replica: BucketReplica, sender: NodeId, message: HintsRequest) -> None:
    partitions = [partition for bucket, partition in replica.durable_hints.counts if bucket == message.bucket]
    replica.send(sender, HintsResponse(message.number, tuple(partitions)))
