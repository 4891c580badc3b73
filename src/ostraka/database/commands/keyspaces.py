"""Commands that create, change, place and delete sharded keyspaces, and their replies."""

from __future__ import annotations

import msgspec

from ostraka.database.commands.base import Command, Reply, Unsigned
from ostraka.model.ids import GroupId, NodeId


class Keyspace(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A sharded keyspace and its consensus groups.

    Its first ranges: `splits` cut all keys into ranges, and range i belongs to the group `data[i % n]`, where n is
    the number of groups with which it began. The ledger is also the first data group.
    """

    name: str
    number: Unsigned  # Counts the keyspaces of the cluster, from 1.
    ledger: GroupId
    data: tuple[GroupId, ...]
    splits: tuple[bytes, ...]
    voters: tuple[NodeId, ...]  # The voters with which all its groups began, unless it was created with placements.

    @property
    def groups(self) -> tuple[GroupId, ...]:
        """All its groups, the ledger first."""
        return self.data


class CreateKeyspace(Command, frozen=True, tag=50):
    """Create a sharded keyspace with this number of data groups. `splits`: see `Keyspace`.

    Errors: the name is taken or invalid; there would be too many groups; the keys in `splits` are not in ascending
    order; one of `voters` is no longer a member.
    """

    name: str
    data_groups: Unsigned
    splits: tuple[bytes, ...]
    voters: tuple[Unsigned, ...]  # The cluster's voters, as the proposer knows them.


class CreatePlacedKeyspace(Command, frozen=True, tag=100):
    """As `CreateKeyspace`, for a keyspace with this number of replicas. Since version 12."""

    name: str
    splits: tuple[bytes, ...]
    replicas: Unsigned
    nodes: tuple[tuple[Unsigned, ...], ...]  # The nodes of each group, its preferred leader first.


class CreateMirrorKeyspace(CreatePlacedKeyspace, frozen=True, tag=180):
    """Create a keyspace that only a copier can fill, since its revisions are those of a source. Since version 13."""


class CreateUnspreadKeyspace(CreatePlacedKeyspace, frozen=True, tag=220):
    """Create a keyspace with the setting `spreads_on_demand`. Since version 15."""


class CreateUnspreadMirror(CreateMirrorKeyspace, frozen=True, tag=221):
    """As `CreateUnspreadKeyspace`, for a mirror."""


class KeyspaceCreated(Reply, frozen=True, tag=50):
    """The result of a `CreateKeyspace`."""

    keyspace: Keyspace


class SetReplicas(Command, frozen=True, tag=101):
    """Change a keyspace's number of replicas. Errors: it doesn't exist; the members have changed.

    `voters`, `learners`: the members. They have the replicas of a keyspace that was not placed before.
    """

    name: str
    replicas: Unsigned
    voters: tuple[Unsigned, ...]
    learners: tuple[Unsigned, ...] = ()


class ConfigureKeyspace(Command, frozen=True, tag=107):
    """Change an optional field of `KeyspaceSettings`. Errors: no such placed keyspace or setting; a wrong value."""

    name: str
    setting: str
    value: str  # As JSON.


class SetLeaderZones(Command, frozen=True, tag=106):
    """As `ConfigureKeyspace` for the setting `leader_zones`. Since version 14."""

    name: str
    zones: tuple[str, ...]


class DeleteKeyspace(Command, frozen=True, tag=55):
    """Delete a sharded keyspace with all its keys, and the permissions for it. Error: it doesn't exist."""

    name: str


class DeleteClosedKeyspace(Command, frozen=True, tag=59):
    """As `DeleteKeyspace`, for the keyspace with this number, whose ledger was closed at this revision."""

    name: str
    number: Unsigned
    revision: Unsigned


class BeginPlacement(Command, frozen=True, tag=102):
    """Move a group to these nodes. Errors: its placement has another version; a new node is not active."""

    group: Unsigned
    version: Unsigned
    nodes: tuple[Unsigned, ...]  # The preferred leader is the first one.
    reason: str


class EndPlacement(Command, frozen=True, tag=103):
    """Record that a group has carried out this version of its placement. Error: there is a newer version."""

    group: Unsigned
    version: Unsigned


class AddDataGroup(Command, frozen=True, tag=104):
    """Add a group without ranges to the placed keyspace with this number, if that still has this many `groups`."""

    keyspace: Unsigned
    groups: Unsigned
    nodes: tuple[Unsigned, ...]


class RemoveDataGroup(Command, frozen=True, tag=162):
    """Remove a group that its keyspace's ledger has retired. Since version 13."""

    group: GroupId


class SetFullNodes(Command, frozen=True, tag=105):
    """Record the nodes that have no space left, and can't give their data away. They must get no more puts."""

    nodes: tuple[Unsigned, ...]
