"""The comparisons with a real etcd, on a sharded keyspace whose ranges divide the keys of each client.

No difference is allowed: revisions, headers, the texts of errors and the limits of messages are the same.
"""

from __future__ import annotations

import grpc
import pytest

from tests.client.conftest import create_keyspace

from . import scripts
from .comparison import CLIENTS, OURS, REQUESTS, SHARDED, THEIRS, Comparison, compare
from .comparison import sides as sides
from .streams import DELETE, MAX_REQUEST_BYTES, PUT, RANGE, TXN, Ask

pytestmark = [pytest.mark.medium, pytest.mark.real("etcd's server")]


@pytest.mark.slow
@pytest.mark.timeout(60 + REQUESTS // 100)
def test_random_requests_get_the_same_replies_as_from_etcd(sides, record_property):
    splits = [b"c%02d/ab" % number for number in range(CLIENTS)]
    create_keyspace(sides[0][OURS].endpoint, [*splits, b"s/a", b"s/b"])
    for connection in sides[0][OURS].connections:
        connection.metadata = SHARDED
    compare(Comparison(*sides), REQUESTS // 5, record_property)


def test_each_kind_of_request_has_the_same_limits_as_in_etcd(sides):
    create_keyspace(sides[0][OURS].endpoint, [b"m"])
    sides[0][OURS].connections[0].metadata = SHARDED
    comparison = Comparison(*sides)
    for size in (MAX_REQUEST_BYTES - 1000, MAX_REQUEST_BYTES + 1000, MAX_REQUEST_BYTES + (1 << 20)):
        large, put = b"x" * size, {"request_put": {"key": b"a"}}
        asks = [
            Ask(PUT, {"key": b"x", "value": large}),
            Ask(RANGE, {"key": large}),
            Ask(DELETE, {"key": large}),
            Ask(TXN, {"success": [put, {"request_put": {"key": b"x", "value": large}}]}),
            Ask(TXN, {"compare": [{"key": b"x", "target": "VALUE", "value": large}], "failure": [put]}),
            Ask(TXN, {"success": [{"request_range": {"key": large}}]}),
            Ask(TXN, {"success": [{"request_range": {"key": large, "serializable": True}}]}),
        ]
        for ask in asks:
            comparison.exchange([(0, ask)])
    assert comparison.seen["etcdserver: request is too large"] and comparison.seen["Txn answered"]


def test_leases_elections_and_locks_have_the_same_transcript_as_with_etcd(sides):
    transcripts = []
    create_keyspace(sides[0][OURS].endpoint, [b"b", b"e/5", b"l/7b", b"o"])
    for side, metadata in zip(sides[0], (SHARDED, ()), strict=True):
        with grpc.insecure_channel(side.endpoint) as channel:
            session = scripts.Session(channel, metadata)
            for script in (scripts.leases, scripts.elections, scripts.observing, scripts.locks):
                script(session)
        transcripts.append(scripts.named(session.transcript))
    assert transcripts[OURS] == transcripts[THEIRS]
