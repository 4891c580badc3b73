"""General state of the database: its revisions, cluster version, compaction progress and full members."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.database.features import Feature
from ostraka.model.ids import NodeId

STATE_KEY: Final[bytes] = layout.STATE

RESTORED_KEY: Final[bytes] = layout.RESTORED
"""A row that exists from a restore until the new cluster has applied `RaiseRevision`."""

WITHOUT_HISTORY: Final = b"compacted"
"""The content of that row if the restore has removed the history. Otherwise it is empty."""

FIRST_REVISION_KEY: Final[bytes] = layout.FIRST_REVISION
"""A row with the revision to which a restore has raised the store, in decimal, if the restore has kept the history."""

USES_TRANSACTIONS_KEY: Final[bytes] = layout.USES_TRANSACTIONS
"""An empty row that a PBFT cluster has from its first transaction on. Then no faulty member can disable them."""


class DatabaseState(msgspec.Struct, array_like=True):
    """The state that is not about a single key, lease, session or member. It is stored in the row `z`."""

    revision: int = 1  # The last change's revision: 1 in an empty store, 2 after the first write.
    compact_revision: int = -1  # Older revisions can't be read any more; -1: no compaction yet.
    cluster_version: int = 0
    sweep_from: bytes | None = None  # The change id at which the sweep continues; None: no sweep in progress.
    full_members: tuple[NodeId, ...] = ()  # The members that have no disk space left, in ascending order.

    def knows(self, feature: Feature) -> bool:
        """True if the log has reached the feature's version. Older entries keep their rules: see `features`."""
        return feature.is_in(self.cluster_version)


decode_state: Final[Callable[[bytes], DatabaseState]] = msgspec.msgpack.Decoder(DatabaseState).decode
