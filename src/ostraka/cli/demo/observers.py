"""Observers for `ostraka demo`: threads that poll the status of the nodes."""

from __future__ import annotations

import contextlib
import http.client
import threading
import time
from typing import Final, NamedTuple

from ostraka.client import Client
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.harness.cluster import Cluster, MemberProcess

POLL_INTERVAL: Final = 0.1  # Seconds between two status requests.
RATE_INTERVAL: Final = 1.0  # Seconds over which the request rate is measured.
REQUEST_TIMEOUT: Final = 1.0  # Seconds.
_COUNTER: Final = "grpc_server_handled_total{"


class Sample(NamedTuple):
    """The status of a node at one moment."""

    member: int
    leader: int  # 0: the node knows no leader.
    term: int  # With Multi-Paxos the ballot, with PBFT the view.
    commit: int  # The index of the last committed log entry.
    applied: int  # The index of the last applied log entry.
    rate: float = 0.0  # Served requests per second.

    @property
    def leads(self) -> bool:
        return self.member == self.leader


class Observer(threading.Thread):
    """A thread that polls one node. `sample` is its last status; None if it does not answer."""

    def __init__(self, node: MemberProcess, stopping: threading.Event) -> None:
        super().__init__(name=f"observer-{node.name}", daemon=True)
        self.node: Final = node
        self.stopping: Final = stopping
        self.sample: Sample | None = None
        self._rate = 0.0
        self._counted: tuple[float, float] | None = None
        """The time of the last measurement, and the number of requests that were served until then."""

    def run(self) -> None:
        with Client([self.node.endpoint], timeout=REQUEST_TIMEOUT) as client:
            while not self.stopping.wait(POLL_INTERVAL):
                self.sample = self._poll(client) if self.node.pid is not None else None

    def _poll(self, client: Client) -> Sample | None:
        try:
            status = client.status()
            self._measure_rate()
        except (NotExecuted, OutcomeUnknown, OSError, http.client.HTTPException):
            self._rate, self._counted = 0.0, None
            return None
        return Sample(
            status.member,
            status.leader,
            status.term,
            status.index,
            status.applied_index,
            self._rate,
        )

    def _measure_rate(self) -> None:
        """Update the request rate, from the difference of two values of the node's counter."""
        now = time.monotonic()
        if self._counted is not None and now - self._counted[0] < RATE_INTERVAL:
            return
        count = requests_served(self.node.fetch("/metrics", REQUEST_TIMEOUT)[1])
        if self._counted is not None:
            self._rate = (count - self._counted[1]) / (now - self._counted[0])
        self._counted = now, count


class Observers:
    """The observers of all nodes of a cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self.stopping: Final = threading.Event()
        self.observers: Final = [Observer(node, self.stopping) for node in cluster.nodes]

    def start(self) -> None:
        for observer in self.observers:
            observer.start()

    def stop(self) -> None:
        self.stopping.set()
        for observer in self.observers:
            if observer.is_alive():
                observer.join(2 * REQUEST_TIMEOUT)

    def sample(self, node: MemberProcess) -> Sample | None:
        """The last known status of a node; None if the node does not answer."""
        return next(observer.sample for observer in self.observers if observer.node is node)

    def leader(self) -> tuple[MemberProcess, Sample] | None:
        """The leader with the highest term, among the nodes that answer. None if there is no leader."""
        leaders = [
            (observer.node, sample)
            for observer in self.observers
            if (sample := observer.sample) is not None and sample.leads
        ]
        return max(leaders, key=lambda leader: leader[1].term, default=None)


def requests_served(metrics: str) -> float:
    """The number of successful KV requests of a node, from the text of its /metrics."""
    total = 0.0
    for line in metrics.splitlines():
        if line.startswith(_COUNTER) and '"etcdserverpb.KV"' in line and 'grpc_code="OK"' in line:
            with contextlib.suppress(ValueError):
                total += float(line.rpartition(" ")[2])
    return total
