"""A sharded keyspace in a dict, for scripted servers: reads at any revision, and commits as in keyspaces.proto."""

from __future__ import annotations

from collections.abc import Mapping
from operator import attrgetter
from typing import Any

from ostraka.api import etcd
from ostraka.transport.http2 import Status
from ostraka.transport.http2.server import ServerCall
from tests.client.scripted import Server, header

FIELDS = ("key", "version", "create_revision", "mod_revision", "value")  # By the number of `sort_target`.


class Keyspace:
    """All snapshots of a keyspace. Any number of servers may share it, as members of a cluster.

    `commits`: all received requests to commit. `compacted`: older snapshots are gone.
    """

    def __init__(self, **pairs: str) -> None:
        self.snapshots: list[dict[bytes, Any]] = [{}]  # The pairs at each revision.
        self.revision_of_request: dict[bytes, int] = {}
        self.commits: list[Any] = []
        self.compacted = 0
        self.write({key.encode(): value.encode() for key, value in pairs.items()})

    def server(self) -> Server:
        """A member of the cluster."""
        return Server(range=self.range, commit=self.commit)

    @property
    def revision(self) -> int:
        return len(self.snapshots) - 1

    @property
    def values(self) -> dict[str, str]:
        """The present keys and values."""
        return {key.decode(): pair.value.decode() for key, pair in sorted(self.snapshots[-1].items())}

    def write(self, values: Mapping[bytes, bytes | None]) -> None:
        """Write these values at the next revision. None deletes a key."""
        pairs, revision = dict(self.snapshots[-1]), len(self.snapshots)
        for key, value in values.items():
            old = pairs.pop(key, None)
            if value is not None:
                created, version = (revision, 0) if old is None else (old.create_revision, old.version)
                pairs[key] = etcd.KeyValue(
                    key=key, value=value, create_revision=created, mod_revision=revision, version=version + 1
                )
        self.snapshots.append(pairs)

    def range(self, call: ServerCall, message: bytes) -> None:
        """Answer a read."""
        query = etcd.RangeRequest.FromString(message)
        revision = query.revision or self.revision
        if revision < self.compacted:
            call.fail(Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
        else:
            call.reply(answer(self.snapshots[revision], query, revision).SerializeToString())

    def commit(self, call: ServerCall, message: bytes) -> None:
        """Commit a transaction, at most once for each request id."""
        ask = etcd.CommitRequest.FromString(message)
        self.commits.append(ask)
        if ask.request not in self.revision_of_request:
            past, present = self.snapshots[ask.revision or -1], self.snapshots[-1]
            if any(within(past, read) != within(present, read) for read in ask.reads):
                call.fail(Status.ABORTED, "another transaction has changed a key")
                return
            self.write({write.key: None if write.delete else write.value for write in ask.writes})
            self.revision_of_request[ask.request] = self.revision
        revision = self.revision_of_request[ask.request]
        call.reply(etcd.CommitResponse(header=header(revision)).SerializeToString())


def within(pairs: Mapping[bytes, Any], span: Any) -> list[Any]:
    """The pairs in the range of a request, in the order of keys."""
    first, end = span.key, span.range_end
    if not end:
        return [pairs[first]] if first in pairs else []
    return [pairs[key] for key in sorted(pairs) if first <= key and (end == b"\0" or key < end)]


def answer(pairs: Mapping[bytes, Any], query: Any, revision: int) -> Any:
    """The answer to a read of these pairs, as etcd defines it."""
    found = within(pairs, query)
    count = len(found)
    if query.count_only:
        return etcd.RangeResponse(header=header(revision), count=count)
    for field in ("mod_revision", "create_revision"):
        low, high = getattr(query, f"min_{field}"), getattr(query, f"max_{field}")
        found = [pair for pair in found if low <= getattr(pair, field) <= (high or 1 << 63)]
    found.sort(key=attrgetter(FIELDS[query.sort_target]), reverse=query.sort_order == 2)
    more = 0 < query.limit < len(found)
    reply = etcd.RangeResponse(header=header(revision), kvs=found[: query.limit or None], more=more, count=count)
    if query.keys_only:
        for pair in reply.kvs:
            pair.value = b""
    return reply
