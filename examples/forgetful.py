"""An engine of your own in the simulator: Raft with one broken rule. A replica forgets its vote when it crashes.

ostraka simulate --engine forgetful:ENGINE --seeds 20

An engine is a `Consensus`: the types of its messages and records, and a function that restores a replica from its disk.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from ostraka.consensus.raft import RAFT
from ostraka.consensus.raft.messages import HardState
from ostraka.model.effects import Record
from ostraka.model.engine import Engine, Rng, Settings, Sign


def restore(own_id: int, settings: Settings, dice: Rng, sign: Sign, records: Sequence[Record], *rest: Any) -> Engine:
    without_votes = [
        msgspec.structs.replace(record, voted_for=None) if isinstance(record, HardState) else record
        for record in records
    ]
    return RAFT.restore(own_id, settings, dice, sign, without_votes, *rest)


ENGINE = msgspec.structs.replace(RAFT, restore=restore)
