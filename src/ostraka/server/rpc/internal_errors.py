"""The rule for unexpected errors: outside of replicated state, an error fails only its own call.

The call ends with `INTERNAL`, and the member logs and counts the error. This holds for gRPC and the JSON gateway, for
unary calls and streams. `ServerCall` guards the handlers, and `runner` their steps. Every other callback or timer
that continues a call must be wrapped in `ServerCall.guarded`.

All other errors stop the member (`Server.unexpected`): those of the engines, of `apply` and of background tasks. After
such an error, the state in memory may be wrong. So everything that enters the log is checked and bounded before.

Evidence: tests/server/rpc/test_internal_errors.py, tests/process/clients/test_any_request.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ostraka.errors import StorageError
from ostraka.node.host import Host
from ostraka.server.rpc.calls import MethodStats
from ostraka.text import escaping_logger
from ostraka.transport.http2.errors import Status

log = escaping_logger("ostraka.server")


class InternalErrors:
    """Reports the unexpected errors of one member's calls."""

    def __init__(self, host: Host, method_stats: Mapping[str, MethodStats]) -> None:
        self.count = 0
        self._host: Final = host
        self._method_stats: Final = method_stats
        self._traced: Final[set[tuple[str, type]]] = set()  # A client can repeat an error, so one traceback is enough.

    def report(self, path: str, error: Exception) -> None:
        """Log and count an error: see `Router.on_error`. A failed disk stops the member, whoever notices it."""
        kind = path, type(error)
        self.count += 1
        if path in self._method_stats:
            self._method_stats[path].handled[Status.INTERNAL] += 1
        trace = None if kind in self._traced else error
        self._traced.add(kind)
        log.error("internal error in %s: %.300r; please report it with the log", path, error, exc_info=trace)
        if isinstance(error, StorageError):
            self._host.fail(error)
