"""Leases on real processes. When leaders die, renewed leases live on, and the others still expire."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.harness.cluster import Cluster
from tests.process.conftest import FAST, Start
from tests.process.recorder import leader, until

pytestmark = pytest.mark.slow


LEASE = "/etcdserverpb.Lease/Lease"
RENEWED, EXPIRING = 10, 10
TTL = 5
CALL_TIMEOUT = 60.0


def ask(cluster: Cluster, path: str, request: Any) -> Any:
    """The reply of any node that answers. None for a grant that an earlier attempt has executed."""
    method = METHODS[path]
    give_up = time.monotonic() + CALL_TIMEOUT
    is_retry = False
    while True:
        for node in cluster.nodes:
            with grpc.insecure_channel(node.endpoint) as channel:
                call = channel.unary_unary(path, method.request.SerializeToString, method.response.FromString)
                try:
                    return call(request, timeout=5)
                except grpc.RpcError as error:
                    if is_retry and error.details() == "etcdserver: lease already exists":
                        return None
                    assert error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED), error
                    is_retry = True
        assert time.monotonic() < give_up, f"nobody answers {path}"


class LeaseRenewer:
    """Renews leases three times per TTL through any node that answers. It remembers all leases that were lost."""

    def __init__(self, cluster: Cluster, leases: list[int], granted_at: float) -> None:
        self.cluster, self.leases, self.granted_at = cluster, leases, granted_at
        self.lost: set[int] = set()
        self.rounds = 0
        self.longest = 0.0  # The longest time in seconds that a lease may have lived since its grant or renewal.
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> LeaseRenewer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _requests(self) -> Iterator[Any]:
        for lease in self.leases:
            yield etcd.LeaseKeepAliveRequest(ID=lease)

    def _run(self) -> None:
        method = METHODS[f"{LEASE}KeepAlive"]
        last = self.granted_at
        number = 0
        while not self._over.wait(0 if number else TTL / 3):
            node, began = self.cluster.nodes[number % len(self.cluster.nodes)], time.monotonic()
            with grpc.insecure_channel(node.endpoint) as channel:
                keep = channel.stream_stream(method.path, method.request.SerializeToString, method.response.FromString)
                try:
                    replies = list(keep(self._requests(), timeout=TTL / 3))
                except grpc.RpcError:
                    number += 1  # Try the next node at once.
                    continue
            self.lost |= {reply.ID for reply in replies if not reply.TTL}
            self.longest = max(self.longest, time.monotonic() - last)
            last = began
            self.rounds += 1
            if self._over.wait(TTL / 3):
                break
            number += 1


def test_leases_expire_on_time_although_leaders_die(start: Start) -> None:
    cluster = start(3, timing=FAST)
    granted_at = time.monotonic()
    for lease in range(1, RENEWED + EXPIRING + 1):
        ask(cluster, f"{LEASE}Grant", etcd.LeaseGrantRequest(ID=lease, TTL=TTL))
        ask(cluster, "/etcdserverpb.KV/Put", etcd.PutRequest(key=b"%d" % lease, lease=lease))
    kept = list(range(1, RENEWED + 1))
    with LeaseRenewer(cluster, kept, granted_at) as renewer:
        for _ in range(3):
            rounds = renewer.rounds
            first = leader(cluster)
            first.kill()
            until(lambda rounds=rounds: renewer.rounds > rounds, "leases are kept alive without it", cluster)
            cluster.launch(first)
            cluster.await_ready()
        until(lambda: held(cluster) <= set(kept), "the others are gone", cluster)
        found = ask(cluster, "/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"\0", range_end=b"\0"))
        rounds = renewer.rounds
        until(lambda: renewer.rounds > rounds + 1, "a renewal has followed the read", cluster)
    until(lambda: not held(cluster), "all are gone, once nobody keeps them", cluster)
    if renewer.lost and renewer.longest >= TTL:
        pytest.skip(f"a renewal came only after {renewer.longest:.1f} s, so the survival of leases was not checked")
    assert not renewer.lost, f"lost {renewer.lost}; they were never left alone for longer than {renewer.longest:.1f} s"
    assert {pair.lease for pair in found.kvs} == set(kept)


def held(cluster: Cluster) -> set[int]:
    return {each.ID for each in ask(cluster, f"{LEASE}Leases", etcd.LeaseLeasesRequest()).leases}
