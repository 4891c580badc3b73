"""Error codes of HTTP/2, and status codes of gRPC.

Follows:  RFC 9113 §7 (error codes of HTTP/2); "gRPC over HTTP2" and "Status codes and their use in gRPC".
Evidence: tests/transport/http2/test_server_protocol.py, with each connection and stream error.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final


class ErrorCode(IntEnum):
    """The reason of a RST_STREAM or GOAWAY frame. (RFC 9113 §7)"""

    NO_ERROR = 0x0
    PROTOCOL_ERROR = 0x1
    INTERNAL_ERROR = 0x2
    FLOW_CONTROL_ERROR = 0x3
    SETTINGS_TIMEOUT = 0x4
    STREAM_CLOSED = 0x5
    FRAME_SIZE_ERROR = 0x6
    REFUSED_STREAM = 0x7
    CANCEL = 0x8
    COMPRESSION_ERROR = 0x9
    CONNECT_ERROR = 0xA
    ENHANCE_YOUR_CALM = 0xB
    INADEQUATE_SECURITY = 0xC
    HTTP_1_1_REQUIRED = 0xD


class Status(IntEnum):
    """The status of a finished gRPC call."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


NOT_GRPC: Final = "not gRPC: the server answered with HTTP status"
"""The beginning of the message that a client gives to an HTTP response without gRPC, as from a proxy."""


class ConnectionFault(Exception):
    """A connection error: after an error of the peer, we send GOAWAY and close the connection. (RFC 9113 §5.4.1)

    This exception is raised and caught inside this package; `feed` never raises it.
    """

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(f"{code.name}: {reason}")
        self.code = code
        self.reason = reason


_STATUS_OF_RESET: Final = {
    ErrorCode.REFUSED_STREAM: Status.UNAVAILABLE,
    ErrorCode.CANCEL: Status.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Status.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Status.PERMISSION_DENIED,
}

_STATUS_OF_HTTP: Final = {
    400: Status.INTERNAL,
    401: Status.UNAUTHENTICATED,
    403: Status.PERMISSION_DENIED,
    404: Status.UNIMPLEMENTED,
    413: Status.RESOURCE_EXHAUSTED,
    429: Status.UNAVAILABLE,
    502: Status.UNAVAILABLE,
    503: Status.UNAVAILABLE,
    504: Status.UNAVAILABLE,
}


def status_of_reset(code: int) -> Status:
    """The gRPC status of a call whose stream was reset with this code. ("gRPC over HTTP2", Errors)"""
    try:
        return _STATUS_OF_RESET.get(ErrorCode(code), Status.INTERNAL)
    except ValueError:
        return Status.INTERNAL


def status_of_http(code: int) -> Status:
    """The gRPC status of a call that got an HTTP response without gRPC, perhaps from a proxy."""
    return _STATUS_OF_HTTP.get(code, Status.UNKNOWN)


def error_name(code: int) -> str:
    """The name of an error code, or its number if it has no name."""
    try:
        return ErrorCode(code).name
    except ValueError:
        return f"error code {code:#x}"
