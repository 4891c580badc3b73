"""Exceptions for the callers of rejected requests, made from the engine's reasons."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ostraka.errors import (
    Corruption,
    MembersChanged,
    NotCaughtUp,
    NotExecuted,
    NotLeader,
    Overloaded,
    RecoveringLog,
    Refused,
    StorageError,
)
from ostraka.model.effects import Why
from ostraka.model.ids import NodeId
from ostraka.storage.identity import RECOVER_ADVICE

REPLACE_KEYSPACE_ADVICE: Final = (
    "save the remaining data with `ostraka recover --save-keyspaces`, then delete the keyspace with --force, and "
    "restore it (see docs/reference/placement.md)"
)


def rejection_error(why: Why) -> NotExecuted:
    """The error for a request that the engine has rejected."""
    match why:
        case Why.NO_LEADER:
            return NotLeader("no leader: the members are electing one, or it can't be reached from here")
        case Why.OVERLOADED:
            return Overloaded(f"{why.value}: the cluster takes in more than it can replicate; try again later")
        case Why.RECOVERING_LOG:
            return RecoveringLog(why.value)
        case Why.NOT_LEADER | Why.NOT_A_MEMBER:
            return NotLeader(f"{why.value}; ask the one that does")
        case Why.CHANGED | Why.CHANGING:
            return MembersChanged(f"{why.value}; look at them, and try again")
        case Why.BEHIND:
            return NotCaughtUp(why.value)
        case Why.NOT_A_VOTER | Why.NO_CONFIGURATION:
            return Refused(why.value)
        case _:
            return NotExecuted(why.value)


def stopped_error(failure: StorageError) -> NotExecuted:
    """The error for requests to a node that has stopped."""
    return NotExecuted(f"this node has stopped: {failure}")


def stranded_error(damage: str, others: Iterable[NodeId]) -> Corruption:
    """The error of a damaged member that can't recover, because too many others are damaged, too."""
    return Corruption(
        f"{damage}; and the other members are no quorum that this one could recover its log from, since "
        f"{', '.join(f'{other:x}' for other in others)} must recover their logs, too: what was acknowledged may be "
        f"lost; {RECOVER_ADVICE}"
    )
