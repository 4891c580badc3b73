"""Routing: a call on a sharded keyspace goes to an endpoint that has its key, which saves the cluster work.

Each endpoint tells only its own keys, so the client never learns or needs another address. The responses are hints: any
node serves any key.

Evidence: tests/client/connections/test_routing.py. Reasons: docs/decisions/0056-requests-go-to-their-owner.md.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ostraka.api import etcd
from ostraka.api.services import LOCAL_KEYS
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.transport.http2.errors import Status

if TYPE_CHECKING:
    from ostraka.client.connections.channel import Metadata
    from ostraka.client.connections.endpoints import Endpoint
    from ostraka.transport.http2.client import Outcome

REFRESH_INTERVAL: Final[Duration] = 2 * SECOND  # Minimum time between two questions to an endpoint.
CALLS_PER_QUESTION = 16  # Minimum number of calls between any two questions, so that a quiet client asks little.
FAIR_SHARE: Final = 32  # Calls for each endpoint in one window of counting.
MAX_SHARE: Final = 3 * FAIR_SHARE // 2  # Routed calls for one endpoint in a window. Others help with a hot range.

_WITH_KEY: Final = frozenset(f"/etcdserverpb.KV/{name}" for name in ("Range", "Put", "DeleteRange"))


class Routing:
    """The keys of each endpoint of one client."""

    def __init__(self) -> None:
        # The bounds for reads and for writes. Each key in a list begins or ends a range.
        self._bounds: Final[dict[Endpoint, tuple[list[bytes], list[bytes]]]] = {}
        self._next_question: Final[dict[Endpoint, Instant]] = {}
        self._since_question = 0
        self._window: Final = Counter["Endpoint"]()

    def owners(self, key: bytes, writes: bool) -> list[Endpoint]:
        """The endpoints to prefer for a call."""
        return [
            endpoint
            for endpoint, bounds in self._bounds.copy().items()  # Inline, the loop may change them meanwhile.
            if bisect_right(bounds[writes], key) % 2 and self._window[endpoint] < MAX_SHARE
        ]

    def count(self, endpoint: Endpoint, endpoints: int) -> None:
        """Count a call to one of this many endpoints."""
        self._since_question += 1
        self._window[endpoint] += 1
        if sum(dict.copy(self._window).values()) >= FAIR_SHARE * endpoints:
            self._window.clear()

    def is_refresh_due(self, endpoints: list[Endpoint], now: Instant) -> bool:
        """True if `refresh` would ask an endpoint."""
        if self._since_question < CALLS_PER_QUESTION:
            return False
        return any(self._next_question.get(endpoint, 0) <= now and endpoint.connected for endpoint in endpoints)

    def refresh(self, endpoints: list[Endpoint], now: Instant, metadata: Metadata) -> None:
        """Ask the next endpoint for its keys, if that is due. No call waits for the response."""
        if self._since_question < CALLS_PER_QUESTION:
            return
        self._since_question = 0
        due = {endpoint: self._next_question.get(endpoint, 0) for endpoint in endpoints if endpoint.connected}
        endpoint = min(due, key=due.__getitem__, default=None)
        if endpoint is not None and endpoint.channel is not None and due[endpoint] <= now:
            self._next_question[endpoint] = deadline = now + REFRESH_INTERVAL
            endpoint.channel.begin_call(LOCAL_KEYS, b"", partial(self._answered, endpoint), deadline, metadata)

    def forget(self, endpoint: Endpoint) -> None:
        """Stop preferring an endpoint that has failed a call, until its next response."""
        self._bounds.pop(endpoint, None)

    def _answered(self, endpoint: Endpoint, outcome: Outcome) -> None:
        self.forget(endpoint)
        if outcome.status == Status.OK:  # etcd and proxies don't have the method.
            response = etcd.LocalKeysResponse.FromString(outcome.body)
            self._bounds[endpoint] = list(response.reads), list(response.writes)


def routing_key(path: str, request: Any) -> bytes:
    """The key by which a call is routed; empty: it has none. A transaction is routed by its first write."""
    key = b""
    if path in _WITH_KEY:
        key = request.key
    elif path == "/etcdserverpb.KV/Txn":
        written = (operation.request_put.key or operation.request_delete_range.key for operation in request.success)
        key = next(filter(None, written), b"")
    elif path == "/ostraka.v1.Transactions/Commit" and request.writes:
        key = request.writes[0].key
    return key
