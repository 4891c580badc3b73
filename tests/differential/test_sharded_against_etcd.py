"""The comparisons with a real etcd, on a sharded keyspace whose ranges divide the keys of each client.

Only one difference is allowed: gaps between revisions. So the tests number the revisions that have changes.
"""

from __future__ import annotations

import re
from bisect import bisect_right, insort

import grpc
import pytest

from ostraka.api.services import KEYSPACE, METHODS
from ostraka.client import Client
from tests.client.conftest import create_keyspace
from tests.timeouts import WHILE_STARTING

from . import test_recipes_against_etcd as scripts
from .streams import FUTURE_REVISIONS, REVOKE, Ask, rendered
from .test_against_etcd import CLIENTS, OURS, REQUESTS, THEIRS, Comparison, changed, compare
from .test_against_etcd import sides as sides

pytestmark = pytest.mark.process

SHARDED = ((KEYSPACE, "sharded"),)


class Gaps:
    """Translates between our revisions and those of etcd."""

    def __init__(self):
        self.changes = [1]  # Our revisions with changes, after that of the empty keyspace.

    def note(self, revision):
        if revision not in self.changes:
            insort(self.changes, revision)

    def with_gaps(self, spec, name=""):
        if isinstance(spec, dict):
            return {field: self.with_gaps(value, field) for field, value in spec.items()}
        if isinstance(spec, list):
            return [self.with_gaps(each) for each in spec]
        if name == "start_revision" and spec == len(self.changes) + 1:
            return self.changes[-1] + 1
        if name.endswith("revision") and spec > 0:
            return self.changes[spec - 1] if spec <= len(self.changes) else FUTURE_REVISIONS
        return spec

    def close_gaps(self, reply):
        for descriptor, value in reply.ListFields():
            if descriptor.name.endswith("revision"):
                number = bisect_right(self.changes, value)
                assert descriptor.name == "revision" or self.changes[number - 1] == value, f"nobody wrote {reply}"
                setattr(reply, descriptor.name, number)
            elif descriptor.message_type is not None:
                for each in value if descriptor.is_repeated else (value,):
                    self.close_gaps(each)


class WithoutGaps(Comparison):
    """Translates the revisions in our requests and replies."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.gaps = Gaps()
        for connection in self.sides[OURS].connections:
            connection.metadata = SHARDED

    def message(self, ask, side):
        return (Ask(ask.path, self.gaps.with_gaps(rendered(ask.spec, side))) if side == OURS else ask).message(side)

    def exchange(self, asks):
        outcomes = super().exchange(asks)
        for (_, ask), both in zip(asks, outcomes, strict=True):
            if not both[OURS].status:
                ours, theirs = [METHODS[ask.path].response.FromString(each.body) for each in both]
                if changed(ours) or (ask.path == REVOKE and theirs.header.revision > self.revision):
                    insort(self.gaps.changes, ours.header.revision)
        return outcomes

    def replies(self, ask, both):
        found = super().replies(ask, both)
        self.gaps.close_gaps(found[OURS])
        return found


@pytest.mark.timeout(60 + REQUESTS // 100)
def test_random_requests_get_the_same_replies_as_from_etcd(sides, record_property):
    splits = [b"c%02d/ab" % number for number in range(CLIENTS)]
    create_keyspace(sides[0][OURS].endpoint, [*splits, b"s/a", b"s/b"])
    compare(WithoutGaps(*sides), REQUESTS // 5, record_property)


def test_leases_elections_and_locks_have_the_same_transcript_as_with_etcd(sides):
    endpoint, transcripts = sides[0][OURS].endpoint, []
    create_keyspace(endpoint, [b"b", b"e/5", b"l/7b", b"o"])
    for side, metadata in zip(sides[0], (SHARDED, ()), strict=True):
        with grpc.insecure_channel(side.endpoint) as channel:
            session = scripts.Session(channel, metadata)
            for script in (scripts.leases, scripts.elections, scripts.observing, scripts.locks):
                script(session)
        transcripts.append(scripts.named(session.transcript))
    changes = revisions_with_changes(endpoint)
    for ours, theirs in zip(transcripts[OURS], transcripts[THEIRS], strict=True):
        assert (
            re.sub(r"(rev|revision): (\d+)", lambda found: f"{found[1]}: {bisect_right(changes, int(found[2]))}", ours)
            == theirs
        )


def revisions_with_changes(endpoint):
    found = {1}
    with Client(endpoint, timeout=WHILE_STARTING, keyspace="sharded") as client:
        last = client.put("last", "").revision
        for event in client.watch(prefix="", start_revision=1):
            found.add(event.revision)
            if last in found:
                break
    return sorted(found)
