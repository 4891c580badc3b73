"""The rules of commands under alarms, behind a fence and in a mirror. `declarations` gives each command its `Rules`.

A stored log must keep its refusals and their replies. So a released rule changes only with a new `Feature`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from ostraka.database import txn
from ostraka.database.commands import AuthDisable, Command
from ostraka.database.execution.context import Context
from ostraka.database.features import Feature
from ostraka.database.mirror.steps import is_write

Rule = Callable[[Context, Any], bool]
"""Returns True if a command is refused."""


@dataclass(frozen=True, kw_only=True)
class Rules:
    """The rule of a command in each state that refuses some. If several refuse it, the first one gives the error."""

    mirror: Rule  # The cluster is a closed mirror: a standby, or the target of a restore.
    fence: Rule  # The default keyspace is a source that has stopped its writes, for the switch to its mirror.
    corrupt: Rule  # The alarm CORRUPT is raised.
    no_space: Rule  # The alarm NOSPACE is raised, or members are full.


def runs(context: Context, command: Command) -> bool:
    return False


def refused(context: Context, command: Command) -> bool:
    return True


def refused_if_write(context: Context, command: Command) -> bool:
    return is_write(command)


def _refused_by_standby(context: Context, command: Command) -> bool:
    return context.mirror.follows_source


def _refused_by_wide_alarm(context: Context, command: Command) -> bool:
    return context.state.knows(Feature.WIDE_CORRUPT_ALARM)


def _refused_without_own_users(context: Context, command: Command) -> bool:
    """Clients manage the users of a mirror that has its own. It keeps requiring a login."""
    return not context.mirror.has_own_users or isinstance(command, AuthDisable)


READ: Final = Rules(mirror=runs, fence=runs, corrupt=runs, no_space=runs)
"""For a command that changes nothing."""

MAINTENANCE: Final = Rules(mirror=runs, fence=runs, corrupt=runs, no_space=runs)
"""For work that the cluster needs in every state, also to get out of it. Never use it for data or settings of users."""

IN_HANDLER: Final = Rules(mirror=runs, fence=runs, corrupt=runs, no_space=runs)
"""For a command whose handler checks these states itself, since they forbid only a part of its work."""

ADDS_DATA: Final = Rules(mirror=refused, fence=refused, corrupt=refused, no_space=refused)

REMOVES_DATA: Final = Rules(mirror=refused, fence=refused, corrupt=refused, no_space=runs)
"""Removals free space, so they run even if there is none."""

TXN: Final = Rules(
    mirror=refused_if_write,
    fence=refused_if_write,
    corrupt=lambda context, command: not txn.is_read_only(command),
    no_space=lambda context, command: txn.has_puts(command),
)

NOT_IN_MIRRORS: Final = Rules(mirror=refused, fence=runs, corrupt=runs, no_space=runs)

CHANGES_OBJECTS: Final = Rules(
    mirror=refused,
    fence=runs,
    corrupt=lambda context, command: not context.is_full(),  # Under both alarms, the error is that of NOSPACE.
    no_space=refused,
)

CHANGES_USERS: Final = Rules(
    mirror=_refused_without_own_users, fence=runs, corrupt=_refused_by_wide_alarm, no_space=runs
)

CREATES: Final = Rules(mirror=_refused_by_standby, fence=runs, corrupt=refused, no_space=refused)
"""For a new keyspace or bucket. A restore creates them, but a standby has only those of its source."""

CREATES_MIRROR: Final = Rules(mirror=runs, fence=runs, corrupt=refused, no_space=refused)

CHANGES_SETTINGS: Final = Rules(mirror=runs, fence=runs, corrupt=_refused_by_wide_alarm, no_space=runs)
"""For an operator's change of a keyspace or bucket. It runs in a mirror, since restores and copiers make it there."""

DELETES_KEYSPACE: Final = Rules(mirror=runs, fence=runs, corrupt=refused, no_space=runs)
