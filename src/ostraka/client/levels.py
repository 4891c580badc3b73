"""The consistency level of a read, as the client sends it, and the maximum age of the data in the reply."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ostraka.client.durations import Seconds, in_seconds
from ostraka.model.consistency import CONSISTENCY, MAX_STALENESS, SESSION, STALENESS, Consistency, SessionToken
from ostraka.model.durations import parse_duration
from ostraka.model.ids import SECOND

if TYPE_CHECKING:
    from ostraka.client.connections.channel import Metadata


class Level:
    """The consistency level of a read, or of all pages of a scan."""

    __slots__ = ("consistency", "is_page", "max_staleness", "staleness", "token")

    def __init__(self, consistency: str = "", max_staleness: Seconds = 0.0) -> None:
        """`consistency`: a value of `Consistency`; "": the default of the session, or linearizable.

        `max_staleness`: seconds, for bounded reads. Raises ValueError.
        """
        max_staleness = in_seconds(max_staleness)
        if max_staleness and not consistency:
            consistency = Consistency.BOUNDED
        if consistency and consistency not in list(Consistency):
            raise ValueError(f"there is no consistency {consistency!r}: give one of {', '.join(Consistency)}")
        if max_staleness < 0 or (max_staleness > 0) != (consistency == Consistency.BOUNDED):
            raise ValueError("max_staleness is a positive number of seconds, for the consistency bounded only")
        self.consistency = consistency
        self.max_staleness = max_staleness
        self.is_page = False  # True in a scan. Its reply needs no `count`, so the server can stop at the limit.
        self.token = ""  # The session's token: the read shows its revision, or a newer one.
        self.staleness: float | None = None  # Maximum age of the data in the reply, in seconds. None: unknown.

    def complete(self, default: Level, token: str) -> None:
        """Use the default level of a session if the read has none, and the session's token."""
        if not self.consistency:
            self.consistency, self.max_staleness = default.consistency, default.max_staleness
        self.token = token

    def metadata(self) -> Metadata:
        """The metadata of the call."""
        if self.consistency in ("", Consistency.LINEARIZABLE):
            return ()
        fields = [(CONSISTENCY, str(self.consistency))]
        if self.max_staleness:
            fields.append((MAX_STALENESS, f"{self.max_staleness * 1e6:.0f}us"))
        if self.token and self.consistency != Consistency.EVENTUAL:
            fields.append((SESSION, self.token))
        return fields

    def read_trailers(self, trailers: Mapping[str, str]) -> None:
        """Set `staleness` from the trailers of the reply."""
        text = trailers.get(STALENESS, "unknown")
        self.staleness = None if text == "unknown" else parse_duration(text) / SECOND

    def continue_at(self, header: Any) -> None:
        """Let the next pages of a scan wait until their member has the revision of the first one."""
        if self.metadata():
            self.consistency, self.max_staleness = Consistency.SESSION, 0.0
            self.token = str(SessionToken(header.cluster_id, header.revision))
