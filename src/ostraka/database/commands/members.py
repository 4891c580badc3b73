"""Commands about members and their versions, and their replies."""

from __future__ import annotations

from enum import IntEnum

import msgspec

from ostraka.database.commands.base import Command, Reply, Unsigned
from ostraka.model.ids import NodeId


class MemberInfo(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The attributes that a member publishes about itself."""

    id: Unsigned
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    learner: bool = False  # This flag has another meaning in a `Registration`: see `members.with_version`.


class Registration(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A member and the id of its disk. Peers refuse a member that starts with another disk."""

    member: MemberInfo
    disk: Unsigned


class MembershipStatus(IntEnum):
    """The state of a member's address."""

    PENDING = 0  # The member is about to be added.
    MEMBER = 1
    REMOVED = 2  # The id is never used again: a member that returns gets a new one.


class MemberAddress(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The row `m`: a member's peer URLs. `promote`: the member becomes a voter as soon as it has caught up."""

    peer_urls: tuple[str, ...]
    status: MembershipStatus
    promote: bool = False


class Publish(Command, frozen=True, tag=3):
    """Publish a member's attributes and register its disk. Error: another disk is registered for the member."""

    member: MemberInfo
    disk: Unsigned


class InitialMembers(Command, frozen=True, tag=16):
    """The members that a cluster begins with, and their peer URLs. Each of them proposes this; the first one counts."""

    peers: tuple[tuple[Unsigned, tuple[str, ...]], ...]


class AddMember(Command, frozen=True, tag=17):
    """Record the peer URLs of a member that is about to be added. `promote`: it becomes a voter once it has caught up.

    Errors: the id belongs to a member or a former member; another member has one of these URLs.
    """

    id: Unsigned
    peer_urls: tuple[str, ...]
    promote: bool
    key: bytes = b""  # With PBFT, the member's public key: the id is then computed from the key and the URLs.


class UpdateMember(Command, frozen=True, tag=18):
    """Change a member's peer URLs. Errors: the member doesn't exist; another member has one of these URLs."""

    id: Unsigned
    peer_urls: tuple[str, ...]


class MemberVersion(Command, frozen=True, tag=21):
    """Record the command version that a member knows, after an upgrade. A member without a record knows version 1."""

    member: Unsigned
    version: Unsigned


class ClusterVersion(Command, frozen=True, tag=5):
    """Set the cluster version: from now on, commands of this version may be proposed.

    The cluster version never decreases: a lower one has no effect. Members that don't know this version stop here.
    """

    version: Unsigned


class ChangeMembership(Command, frozen=True, tag=200):
    """With PBFT: its submitter consents to a change of the members. Since version 14: see `cluster.member_changes`."""

    member: Unsigned = 0  # The member that is removed, replaced or promoted; 0: none.
    key: bytes = b""  # The public key of a new member, which replaces `member`, or else is a learner.
    peer_urls: tuple[str, ...] = ()  # The new member's peer URLs.
    promotes: bool = False
    is_anonymous: bool = False  # True if the submitter was asked while users were disabled.


class ListedConsent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The consent of one voter to one change."""

    id: str  # The same for all consents to this change.
    voter: NodeId  # 0: f + 1 voters have consented, and the change is under way.
    subject: bytes  # The encoded command.
    seconds_left: int


class ConsentList(Reply, frozen=True, tag=200):
    """The result of `ListConsents`."""

    consents: tuple[ListedConsent, ...]


class ClusterDescription(Reply, frozen=True, tag=201):
    """The result of `DescribeCluster`. Names and URLs are each member's own claim."""

    revision: int
    index: int
    view: int
    members: tuple[MemberInfo, ...]
    alarms: tuple[tuple[int, int], ...]  # Pairs of kind and member. They include no claim of fewer than f + 1 voters.
