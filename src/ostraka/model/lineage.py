"""The lineage of a catalog. Unlike a log index or a version, it is never used again after a restore."""

from __future__ import annotations

from typing import Final

import msgspec

MAX_RECOVERIES: Final = 64  # The number of earlier clusters that a recovered one remembers. Their ids fit into a hello.


class Lineage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A catalog's lineage up to one change. Before command version 13, all fields are 0."""

    identity: int = 0  # Random for each bootstrap, restore and recovery.
    changes: int = 0  # The number of changes so far.
    hash: int = 0  # A hash of all these changes.
