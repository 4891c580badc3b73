"""Commands that say who calls: sessions, caps, and the envelopes for the commands of clients."""

from __future__ import annotations

from ostraka.database.commands.base import Command, Reply, Unsigned
from ostraka.database.commands.keys import CommitTransaction, DeleteRange, Put, Range, ReserveKeys, Txn
from ostraka.database.commands.leases import LeaseGrant, LeaseRevoke, LeaseTimeToLive, TtlLeaseGrant
from ostraka.database.commands.revisions import Compact, MirrorStep
from ostraka.database.commands.users import AuthCommand, InKeyspace


class RegisterSession(Command, frozen=True, tag=4):
    """Begin a session. A request in a session is executed once, even if it is submitted several times.

    `nonce`: a random number of the proposer, so that a cluster restored from a backup assigns other ids than before.
    """

    nonce: Unsigned


class SessionBegun(Reply, frozen=True, tag=4):
    """The new session's id: `Request.client` of its requests."""

    client: int


class DropReplies(Command, frozen=True, tag=190):
    """Drop stored replies of idle sessions: see `Sessions.drop_replies`. Since command version 19.

    `time`: the proposer's estimate of `Sessions.now`. The entry's own time counts if it is earlier.
    `large_before`: space is short, so sessions that were last used before this time lose their large replies.
    """

    time: Unsigned
    large_before: Unsigned


class RepliesDropped(Reply, frozen=True, tag=190):
    """The result of `DropReplies`. `more`: the same command would drop further replies."""

    more: bool


class SessionOutdated(Reply, frozen=True, tag=140):
    """The refusal of an `OpenSession` that may be a replay. The client repeats it with this index."""

    index: int


class BatchDone(Reply, frozen=True, tag=142):
    """The result of a `CommandBatch`: the encoded reply to each command."""

    replies: tuple[bytes, ...]


class CapCaller(Command, frozen=True, tag=39):
    """Limit a user or an address to a percentage of each node's time; 0 lifts the cap. Error: there are too many."""

    kind: str
    name: str
    percent: Unsigned


_KeyClientCommand = Put | Range | DeleteRange | Txn | Compact | LeaseGrant | LeaseRevoke | LeaseTimeToLive

ClientCommand = (
    _KeyClientCommand | TtlLeaseGrant | CommitTransaction | ReserveKeys | AuthCommand | InKeyspace | MirrorStep
)
"""A command that needs permissions while auth is enabled."""


class ForUser(Command, frozen=True, tag=36):
    """Execute a command if the user has all permissions that it needs at this point of the log.

    `auth_revision`: the one at which the user was identified; 0: the client is not a user.
    """

    user: str
    auth_revision: Unsigned
    command: ClientCommand


class ForServer(Command, frozen=True, tag=37):
    """Execute a command that a member needs for its own work. It needs no permission."""

    command: ClientCommand
