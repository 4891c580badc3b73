"""Refusals of calls, with the gRPC status and the message of etcd."""

from __future__ import annotations

from typing import Final

from ostraka.database import error_messages
from ostraka.model import refusal_texts
from ostraka.model.effects import Why
from ostraka.transport.http2.errors import Status

Refusal = tuple[int, str]
"""A gRPC status code, and the exact message of etcd."""
NO_LEADER: Final[Refusal] = (Status.UNAVAILABLE, refusal_texts.NO_LEADER)
LEADER_CHANGED: Final[Refusal] = (Status.UNAVAILABLE, refusal_texts.LEADER_CHANGED)
SERVER_STOPPED: Final[Refusal] = (Status.UNAVAILABLE, "etcdserver: server stopped")
TIMED_OUT: Final[Refusal] = (Status.UNAVAILABLE, "etcdserver: request timed out")
LEADER_FAILED: Final[Refusal] = (
    Status.UNAVAILABLE,
    "etcdserver: request timed out, possibly due to previous leader failure",
)
CONNECTION_LOST: Final[Refusal] = (
    Status.UNAVAILABLE,
    "etcdserver: request timed out, possibly due to connection lost",
)
LOG_RECOVERY: Final[Refusal] = (Status.UNAVAILABLE, f"ostraka: {Why.RECOVERING_LOG.value}")
STALLED: Final[Refusal] = (Status.UNAVAILABLE, "there is no connection available")
"""The refusal of a new call by a stalled node. etcd's client repeats a write elsewhere after only two texts."""
SHORTAGE: Final = STALLED
"""The refusal of a call that has waited for admission in vain."""
DEPARTING: Final[Refusal] = (Status.UNAVAILABLE, "there is no address available")
"""The refusal of a new call by a member that is being removed. This is the other text."""
DEPARTURE_REASON: Final = "this member is being removed; use another one"
STALL_REASON: Final = "the disk of this node has stalled; use another node, and see `ostraka doctor`"
ENDED_BY_STALL: Final[Refusal] = (Status.UNAVAILABLE, f"ostraka: {STALL_REASON}")
TOO_MANY_REQUESTS: Final[Refusal] = (Status.RESOURCE_EXHAUSTED, refusal_texts.TOO_MANY_REQUESTS)
NOT_FOR_LEARNERS: Final[Refusal] = (Status.FAILED_PRECONDITION, refusal_texts.NOT_FOR_LEARNERS)
NO_SPACE: Final[Refusal] = (error_messages.NO_SPACE.code, error_messages.NO_SPACE.message)
TOO_LARGE: Final[Refusal] = (Status.INVALID_ARGUMENT, refusal_texts.TOO_LARGE)


def suspended(reason: str) -> Refusal:
    """The refusal by a node that has met another lineage. Another node may serve the call."""
    return Status.UNAVAILABLE, f"ostraka: {refusal_texts.SUSPENDED}: {reason}"
