"""Refusals of watches: the check of a request to create a watch, and the response to an invalid one."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from ostraka.api import etcd
from ostraka.api.packing import CANCELED, CREATED, pack_watch_id, varint
from ostraka.database.watches.watch_index import EmptyRangeError, interval_of
from ostraka.model import refusal_texts
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

ALL_WATCHES: Final = -1
"""The watch id of responses that are not about a single watch of the stream."""
COMPACTED: Final = refusal_texts.COMPACTED
DUPLICATE: Final = "mvcc: duplicate watch ID provided on the WatchStream"
EMPTY: Final = "mvcc: watcher range is empty"


def watch_error(request: etcd.WatchCreateRequest, taken: Container[int]) -> str | None:
    """The message with which etcd refuses this request; None if the request is valid.

    `taken`: the ids of the watches on the same stream.
    """
    try:
        interval_of(request.key, request.range_end)
    except EmptyRangeError:
        return EMPTY
    if request.start_revision < 0:
        return COMPACTED
    return DUPLICATE if request.watch_id and request.watch_id in taken else None


def refused_watch(header: bytes, reason: str) -> bytes:
    """The encoded `etcdserverpb.WatchResponse` for a refused watch."""
    return header + pack_watch_id(ALL_WATCHES) + CREATED + CANCELED + _pack_reason(reason)


def canceled_watch(header: bytes, number: int, reason: str) -> bytes:
    """The encoded `etcdserverpb.WatchResponse` for a watch that the server cancels."""
    return header + pack_watch_id(number) + CANCELED + _pack_reason(reason)


def cancel_reason(refusal: Refusal) -> str:
    """The reason for which a watch is canceled, in the form of a Go client's error. etcd's clients compare it."""
    code, message = refusal
    name = "".join(word.capitalize() for word in Status(code).name.split("_"))
    return f"rpc error: code = {name} desc = {message}"


def _pack_reason(reason: str) -> bytes:
    text = reason.encode()
    return b"2" + varint(len(text)) + text
