"""Calls of the Lease, Election and Lock services get the same replies from a real etcd and from our server.

The test compares transcripts: the reply or error of each call, without the ids of the cluster. Ids chosen by a server,
and keys made of them, are numbered in the order of their first appearance.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from ostraka.harness.cluster import SERVE, Cluster

from .comparison import ETCD, FLAGS
from .scripts import Session, elections, leases, locks, named, observing

pytestmark = pytest.mark.medium


@pytest.fixture
def channels(tmp_path: Path) -> Iterator[list[grpc.Channel]]:
    """Channels to an etcd and to our server."""
    with (
        Cluster(tmp_path / "ours", 1, command=SERVE, flags=FLAGS) as ours,
        Cluster(tmp_path / "etcd", 1, consensus="raft", command=(str(ETCD),), flags=FLAGS) as theirs,
    ):
        ours.start()
        theirs.start()
        pair = [grpc.insecure_channel(each.nodes[0].endpoint) for each in (ours, theirs)]
        try:
            yield pair
        finally:
            for channel in pair:
                channel.close()


@pytest.mark.real("etcd's server")
@pytest.mark.parametrize("script", [leases, elections, observing, locks])
def test_a_session_has_the_same_transcript_as_with_etcd(channels: list[grpc.Channel], script: Any) -> None:
    transcripts = []
    for channel in channels:
        session = Session(channel)
        script(session)
        transcripts.append(named(session.transcript))
    ours, theirs = transcripts
    for number, (one, other) in enumerate(zip(ours, theirs, strict=True)):
        assert one == other, f"call {number}"
    assert len(ours) > 2
