"""The check of a driver's response to `FetchSnapshot`, for Raft and Multi-Paxos."""

from __future__ import annotations

from ostraka.model.events import SnapshotFetched
from ostraka.model.requests import SnapshotMeta


def answers_fetch(event: SnapshotFetched, requested: SnapshotMeta) -> bool:
    """Return whether the event answers this request, and not an earlier one. Raises ValueError for a newer snapshot.

    A newer snapshot can't be installed: the offer came with a term or configurations that only fit the offered one. If
    it were ignored, the replica would wait for ever.
    """
    if event.meta != requested and event.meta.index >= requested.index:
        raise ValueError(
            f"the driver has fetched {event.meta}, but `FetchSnapshot` asked for {requested}. If that snapshot is "
            "gone, answer `SnapshotFetched` with the requested meta and ok=False"
        )
    return event.meta == requested
