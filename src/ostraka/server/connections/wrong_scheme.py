"""Error responses for refused clients: their URL has the wrong scheme or port, or their certificate is refused."""

from __future__ import annotations

from enum import Enum
from typing import Final

from ostraka.errors import NotExecuted, TlsError
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router

TLS_REQUIRED: Final = "this port requires TLS: use https:// in the URL, and give the client the CA's certificate"
TLS_UNSUPPORTED: Final = "this port has no TLS: use http:// in the URL, or give the server --cert-file and --key-file"


class Only(Enum):
    """The protocol of a port that serves only one. Its value is the error for clients of the other one."""

    GRPC = "this port serves only gRPC: use a URL of --listen-client-http-urls"
    HTTP = "this port serves no gRPC: use a URL of --listen-client-urls"


class RefusingRouter(Router):
    """A router without methods: every gRPC call fails with an error that has the reason.

    The status is UNAVAILABLE, which etcd's clients also get if etcd closes the connection instead.
    """

    def __init__(self, reason: str, error: type[NotExecuted] = TlsError) -> None:
        """`error`: the error that Ostraka's client raises."""
        super().__init__()
        self.fields.append((b"ostraka-error", error.__name__.encode()))
        self._reason: Final = reason

    def explain(self, path: str) -> tuple[Status, str]:
        return Status.UNAVAILABLE, self._reason
