"""The database's commands, queries and replies.

Commands and replies are sent between members and stored. A command is the payload of a `Request`. A reply contains
nothing that differs between replicas, so that replies can be compared. Both are msgpack arrays that begin with an
integer tag: tags and the order of fields never change, and a new kind of command is proposed only once the cluster
version allows it. Tests compare the encoded bytes with stored ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from enum import IntEnum
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

if TYPE_CHECKING:
    from ostraka.database.cluster.members import MemberAddress
    from ostraka.database.features import Feature

from ostraka.database.etcd_enums import CompareResult, CompareTarget, PermissionKind, SortOrder, SortTarget
from ostraka.model.buckets import Bucket, Ring, ValueType
from ostraka.model.ids import ClusterTime, GroupId, NodeId
from ostraka.model.machine import Change

VERSION_11: Final = 11  # Release 76601742. `features.Feature` lists what each version adds.
VERSION_12: Final = 12  # Release 77ad1288.
VERSION_13: Final = 13  # Release 0.4.0.
VERSION_14: Final = 14  # Release 0.5.0.
VERSION_15: Final = 15
COMMAND_VERSION: Final = VERSION_15
"""The version of the replicated formats: commands, replies and rows. Older members can't execute a new kind of these,
so it is proposed once all members know it. (docs/decisions/0012-versions-side-by-side.md)
"""
RELEASED_VERSIONS: Final = (1, VERSION_11, VERSION_12, VERSION_13, VERSION_14, VERSION_15)

MAX_RAISED_REVISION: Final = 1 << 62
"""The highest revision to which a restore may raise a keyspace."""
assert 2 * MAX_RAISED_REVISION <= 1 << 63, "as many later revisions must fit into etcd's int64"

Unsigned = Annotated[int, msgspec.Meta(ge=0)]
"""An id or a counter, up to 64 bits."""

LeaseId = Annotated[int, msgspec.Meta(ge=-(1 << 63), le=(1 << 63) - 1)]
"""A lease's id. 0 means no lease."""


class Code(IntEnum):
    """The gRPC status codes that the database uses."""

    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14
    DATA_LOSS = 15


class KeyValue(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A key with its value, as etcd's `mvccpb.KeyValue`. A tombstone has version 0, and only key and mod revision."""

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes
    lease: int = 0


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


class NodeState(IntEnum):
    """The state of a node."""

    ACTIVE = 0
    DRAINING = 1  # The node gives its replicas away, and gets no new ones.
    REMOVED = 2  # The id is never used again.


class Node(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A member or a data node."""

    id: Unsigned
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    zone: str  # "": none was given.
    machine: Unsigned  # The node that has started this one with `--processes`; otherwise its own id.
    disk: Unsigned = 0
    version: Unsigned = VERSION_12  # The command version that the node knows.
    state: NodeState = NodeState.ACTIVE
    is_member: bool = False

    @property
    def process(self) -> int:
        """Its number among the processes of its machine. The names of the further ones end with it."""
        number = self.name.rpartition(".")[2]
        return int(number) if self.machine != self.id and number.isdecimal() else 1


class Permission(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The permission to read or write the keys in a range, given as in `Range`. `kind`: a `PermissionKind`."""

    key: bytes
    range_end: bytes = b""
    kind: int = PermissionKind.READ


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


# ---- Commands -------------------------------------------------------------------------------------------------------


class Command(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A command, executed in the order of the log."""


class Put(Command, frozen=True, tag=1):
    """Set a key. `ignore_value`, `ignore_lease`: keep the value or lease of the key, which must exist.

    Errors: the key is empty; a value or lease is given together with its `ignore_*`; `ignore_*` is set for a key that
    doesn't exist; the lease doesn't exist.
    """

    key: bytes
    value: bytes = b""
    lease: LeaseId = 0
    prev_kv: bool = False
    ignore_value: bool = False
    ignore_lease: bool = False


class Range(Command, frozen=True, tag=2):
    """Read the keys in [key, range_end): one key if `range_end` is empty, all keys from `key` on if it is b"\\0".

    `Database.read` answers it as a query. Proposed as a command, it is a read in the order of the log.
    """

    key: bytes
    range_end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: int = SortOrder.NONE
    sort_target: int = SortTarget.KEY
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0


class Publish(Command, frozen=True, tag=3):
    """Publish a member's attributes and register its disk. Error: another disk is registered for the member."""

    member: MemberInfo
    disk: Unsigned


class RegisterSession(Command, frozen=True, tag=4):
    """Begin a session. A request in a session is executed once, even if it is submitted several times.

    `nonce`: a random number of the proposer, so that a cluster restored from a backup assigns other ids than before.
    """

    nonce: Unsigned


class ClusterVersion(Command, frozen=True, tag=5):
    """Set the cluster version: from now on, commands of this version may be proposed.

    The cluster version never decreases: a lower one has no effect. Members that don't know this version stop here.
    """

    version: Unsigned


class DeleteRange(Command, frozen=True, tag=6):
    """Delete the keys in a range, given as in `Range`, in one revision. An empty range uses no revision."""

    key: bytes
    range_end: bytes = b""
    prev_kv: bool = False


class Compare(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A transaction's condition for every key in a range, given as in `Range`.

    The target VALUE is compared with `value`, all others with `number`. If no key exists, version, revisions and lease
    count as 0, and a comparison with a value is false.
    """

    key: bytes
    range_end: bytes = b""
    target: int = CompareTarget.VERSION
    relation: int = CompareResult.EQUAL
    number: int = 0
    value: bytes = b""


class Txn(Command, frozen=True, tag=7):
    """Execute the operations in `success` if all comparisons are true, else those in `failure`, in one revision.

    None is an operation without content: it is refused, as in etcd.
    """

    compares: tuple[Compare, ...] = ()
    success: tuple[Operation | None, ...] = ()
    failure: tuple[Operation | None, ...] = ()


Operation = Put | Range | DeleteRange | Txn
"""An operation of a transaction."""


class Compact(Command, frozen=True, tag=8):
    """Compact the history below this revision: reads there are refused at once, and the rows are removed gradually."""

    revision: int


class Sweep(Command, frozen=True, tag=9):
    """Remove another part of the compacted rows, and of the hidden keys of large deletions."""


class LeaseGrant(Command, frozen=True, tag=10):
    """Create a lease of `ttl` seconds. Errors: the id is 0; the lease exists already; the TTL is too large."""

    id: LeaseId
    ttl: int


class LeaseRevoke(Command, frozen=True, tag=11):
    """Revoke a lease and delete all its keys in one revision. Error: the lease doesn't exist."""

    id: LeaseId


class LeaseRenew(Command, frozen=True, tag=12):
    """Renew these leases: each lasts a whole TTL from now. One command carries many clients' keep-alives."""

    ids: tuple[LeaseId, ...]


class LeaseExpire(Command, frozen=True, tag=13):
    """Revoke those of these leases whose deadline is not after the entry's cluster time, each in a revision of its own.

    Without ids, the command only records the present cluster time, which is in its entry.
    """

    ids: tuple[LeaseId, ...] = ()


class LeasesOver(Command, frozen=True, tag=130):
    """With PBFT: by its submitter's clock, these leases have had no renewal for a whole TTL. Since version 13."""

    ids: tuple[LeaseId, ...]
    applied: Unsigned  # The last entry that the submitter has seen.


class LeaseTimeToLive(Command, frozen=True, tag=14):
    """Read a lease's remaining time. This read goes through the log, since the cluster time is in the entries."""

    id: LeaseId
    keys: bool = False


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


class ChangeMembership(Command, frozen=True, tag=200):
    """With PBFT: its submitter consents to a change of the members. Since version 14: see `cluster.member_changes`."""

    member: Unsigned = 0  # The member that is removed, replaced or promoted; 0: none.
    key: bytes = b""  # The public key of a new member, which replaces `member`, or else is a learner.
    peer_urls: tuple[str, ...] = ()  # The new member's peer URLs.
    promotes: bool = False
    is_anonymous: bool = False  # True if the submitter was asked while users were disabled.


class UpdateMember(Command, frozen=True, tag=18):
    """Change a member's peer URLs. Errors: the member doesn't exist; another member has one of these URLs."""

    id: Unsigned
    peer_urls: tuple[str, ...]


class MemberVersion(Command, frozen=True, tag=21):
    """Record the command version that a member knows, after an upgrade. A member without a record knows version 1."""

    member: Unsigned
    version: Unsigned


class Alarm(Command, frozen=True, tag=20):
    """Raise or clear a member's alarm that it has no disk space left. While one is raised, puts are refused."""

    member: Unsigned
    raised: bool


# The following commands exist since version 11, unless they name another one.


class AuthEnable(Command, frozen=True, tag=22):
    """Require permissions from now on. Errors: the user `root` doesn't exist, or doesn't have the role `root`."""


class AuthDisable(Command, frozen=True, tag=23):
    """Stop requiring permissions, and revoke all tokens."""


class UserAdd(Command, frozen=True, tag=24):
    """Create a user. `password`: its bcrypt hash. Errors: the name is empty; the user exists."""

    name: str
    password: bytes = b""
    no_password: bool = False  # The user can log in only with a certificate.


class UserDelete(Command, frozen=True, tag=25):
    """Delete a user, and revoke its tokens. Errors: the user doesn't exist; it is `root`, and auth is enabled."""

    name: str


class UserChangePassword(Command, frozen=True, tag=26):
    """Replace the bcrypt hash of a user's password, and revoke the user's tokens. Error: the user doesn't exist."""

    name: str
    password: bytes


class UserGrantRole(Command, frozen=True, tag=27):
    """Grant a role to a user. The role `root` need not exist. Errors: the user or the role doesn't exist."""

    user: str
    role: str


class UserRevokeRole(Command, frozen=True, tag=28):
    """Take a role from a user. Errors: the user doesn't exist, or doesn't have it; `root` would lose `root`."""

    user: str
    role: str


class RoleAdd(Command, frozen=True, tag=29):
    """Create a role. Errors: the name is empty; the role exists."""

    name: str


class RoleDelete(Command, frozen=True, tag=30):
    """Delete a role, also from all users. Errors: it doesn't exist; it is `root`, and auth is enabled."""

    name: str


class RoleGrantPermission(Command, frozen=True, tag=31):
    """Add a permission to a role. It replaces the one for the same range.

    Errors: there is no permission; its range is empty or has no key; the role doesn't exist.
    """

    role: str
    permission: Permission | None


class RoleRevokePermission(Command, frozen=True, tag=32):
    """Remove a role's permission for exactly this range. Errors: the role doesn't exist, or has no such permission."""

    role: str
    key: bytes
    range_end: bytes = b""


class TokenCreate(Command, frozen=True, tag=33):
    """Create a token for a user whose password was checked at this auth revision. Error: the revision is outdated.

    The log never contains the token itself, but its digest (`tokens.token_digest`).
    """

    user: str
    digest: bytes
    ttl: Unsigned  # The token ends this many seconds after its last renewal.
    auth_revision: Unsigned


class TokenRenew(Command, frozen=True, tag=34):
    """Renew the tokens with these digests: each expires one TTL after the entry's cluster time."""

    digests: tuple[bytes, ...]


class TokenExpire(Command, frozen=True, tag=35):
    """Remove the tokens with these digests that have expired at the entry's cluster time."""

    digests: tuple[bytes, ...]


AuthCommand = (
    AuthEnable
    | AuthDisable
    | UserAdd
    | UserDelete
    | UserChangePassword
    | UserGrantRole
    | UserRevokeRole
    | RoleAdd
    | RoleDelete
    | RoleGrantPermission
    | RoleRevokePermission
)
"""A command of etcd's Auth service."""


class DeleteKeyspace(Command, frozen=True, tag=55):
    """Delete a sharded keyspace with all its keys, and the permissions for it. Error: it doesn't exist."""

    name: str


class DeleteClosedKeyspace(Command, frozen=True, tag=59):
    """As `DeleteKeyspace`, for the keyspace with this number, whose ledger was closed at this revision."""

    name: str
    number: Unsigned
    revision: Unsigned


class InKeyspace(Command, frozen=True, tag=54):
    """Change a role's permissions for the keys of a sharded keyspace, in place of those for the default one.

    Errors: those of the command; the keyspace doesn't exist.
    """

    keyspace: str
    command: RoleGrantPermission | RoleRevokePermission


class Add(Command, frozen=True, tag=80):
    """A write of `CommitTransaction`: add to a key's decimal number. A missing key counts as 0, and a lease stays."""

    key: bytes
    amount: int


class CommitTransaction(Command, frozen=True, tag=81):
    """Execute the writes in one revision, if no key in `reads` was changed after `revision`. Since version 12.

    Errors: ABORTED after such a change, or if `revision` is compacted; those of a `Txn` with these writes.
    """

    revision: int
    reads: tuple[tuple[bytes, bytes], ...]  # Each is `key` and `range_end`, as in `Range`.
    writes: tuple[Put | DeleteRange | Add, ...]
    reservation: bytes = b""  # The id of its `ReserveKeys`. The reservation ends, unless the error is ABORTED.


class ReserveKeys(Command, frozen=True, tag=82):
    """Tell all members the keys of a transaction that had a conflict: see `node.sharding.reservations`.

    It changes no state. In a ledger, one without keys ends the reservation. Since version 12.
    """

    id: Annotated[bytes, msgspec.Meta(max_length=16)]
    first_revision: int  # The revision of the transaction's first attempt. Older transactions have priority.
    reads: tuple[tuple[bytes, bytes], ...]
    writes: tuple[bytes, ...]


class MirrorStep(Command, frozen=True, tag=110):
    """Execute a step of the process that copies another cluster into this one: see mirror.proto. Since version 12."""

    copier: Unsigned
    number: Unsigned
    action: bytes
    more: bool = False


_KeyClientCommand = Put | Range | DeleteRange | Txn | Compact | LeaseGrant | LeaseRevoke | LeaseTimeToLive
ClientCommand = _KeyClientCommand | CommitTransaction | ReserveKeys | AuthCommand | InKeyspace | MirrorStep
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


class SetAlarm(Command, frozen=True, tag=40):
    """Raise or clear an alarm. `kind`: see `alarms.AlarmKind`. `member` 0: the affected member is unknown.

    A member reports its full disk with `Alarm`. This command clears such an alarm, too. Error: too many alarms.
    """

    member: Unsigned
    kind: int
    raised: bool
    check: Unsigned = 0  # The log index of the comparison that found a difference; it raises only one alarm.


class CompareStates(Command, frozen=True, tag=41):
    """Let all members hash their state as it is after this command's entry: see `server.tasks.corruption_check`."""


class ReportHash(Command, frozen=True, tag=42):
    """Tell all members the hash of this member's state after the entry with this index."""

    member: Unsigned
    index: Unsigned
    hash: Unsigned


class ReportHashOfCopy(ReportHash, frozen=True, tag=163):
    """A `ReportHash` for a state from a snapshot, which may repeat the damage of its source. Since version 13."""


class CreateKeyspace(Command, frozen=True, tag=50):
    """Create a sharded keyspace with this number of data groups. `splits`: see `Keyspace`.

    Errors: the name is taken or invalid; there would be too many groups; the keys in `splits` are not in ascending
    order; one of `voters` is no longer a member.
    """

    name: str
    data_groups: Unsigned
    splits: tuple[bytes, ...]
    voters: tuple[Unsigned, ...]  # The cluster's voters, as the proposer knows them.


class CreateBucket(Command, frozen=True, tag=51):
    """Create a bucket. The fields are those of `model.buckets.Bucket`. The first bucket also creates the ring.

    Errors: the name is taken or invalid; a quorum is larger than the number of replicas, or that is larger than the
    ring; there would be too many buckets; one of `voters` is no longer a member.
    """

    name: str
    value_type: ValueType
    replicas: Unsigned
    read: Unsigned
    write: Unsigned
    durable_write: Unsigned
    sloppy: bool
    voters: tuple[Unsigned, ...]  # The cluster's voters, as the proposer knows them.


class DeleteBucket(Command, frozen=True, tag=52):
    """Delete a bucket with all its data. Error: the bucket doesn't exist."""

    name: str


class ChangeRing(Command, frozen=True, tag=53):
    """Replace the ring by the next one: its epoch must be that of the present ring plus 1.

    Errors: the ring was changed meanwhile; it would be empty, or too small for a bucket.
    """

    ring: Ring


class SetSessionKey(Command, frozen=True, tag=61):
    """Store the key with which members sign the sessions of buckets, unless there is one."""

    key: bytes


class RaiseRevision(Command, frozen=True, tag=70):
    """Continue a restored cluster at this revision, if that is higher. It exists since version 12.

    Only the first of these commands after a restore has an effect: see `state.RESTORED_KEY`.
    """

    revision: Annotated[int, msgspec.Meta(ge=0, le=MAX_RAISED_REVISION)]


class AddNode(Command, frozen=True, tag=90):
    """Add a data node. Since version 12. Errors: its id, name or a peer URL is taken; there are too many nodes."""

    node: Node


class UpdateNode(Command, frozen=True, tag=91):
    """Record the attributes with which a node was started. Since version 12.

    Errors: the node doesn't exist, was removed, or has another disk; its name or a peer URL is taken.
    """

    node: Node


KeyspaceUrls = dict[str, tuple[str, ...]]
"""The URLs of a node's ports for single keyspaces, by the names of these."""


class SetKeyspaceUrls(Command, frozen=True, tag=150):
    """Record the ports of a node. Since version 13. Error: the node doesn't exist."""

    id: Unsigned
    urls: KeyspaceUrls


class SetNodeState(Command, frozen=True, tag=92):
    """Change a node's state. Since version 12. Errors: it doesn't exist, or was removed; a member would be removed."""

    id: Unsigned
    state: NodeState
    active: Unsigned = 0  # The change is refused if fewer nodes are active, as after a concurrent drain.


class MarkTime(Command, frozen=True, tag=160):
    """Add a time mark to a keyspace's `time_map`. `time`: nanoseconds since 1970. Since version 13."""

    revision: int
    time: int


class SetForked(Command, frozen=True, tag=93):
    """Record whether a node has changes of the catalog that the members lack. Since version 13."""

    id: Unsigned
    name: str
    is_forked: bool


class BeginRepair(Command, frozen=True, tag=94):
    """Take the permit to repair a node's table. Since version 14. Error: another node has it."""

    node: Unsigned
    attempt: Unsigned  # A random number.


class EndRepair(Command, frozen=True, tag=95):
    """Give back the permit that this `BeginRepair` has taken. Since version 14."""

    node: Unsigned
    attempt: Unsigned


class CreatePlacedKeyspace(Command, frozen=True, tag=100):
    """As `CreateKeyspace`, for a keyspace with this number of replicas. Since version 12, like the next five."""

    name: str
    splits: tuple[bytes, ...]
    replicas: Unsigned
    nodes: tuple[tuple[Unsigned, ...], ...]  # The nodes of each group, its preferred leader first.


class CreateMirrorKeyspace(CreatePlacedKeyspace, frozen=True, tag=180):
    """Create a keyspace that only a copier can fill, since its revisions are those of a source. Since version 13."""


class SetReplicas(Command, frozen=True, tag=101):
    """Change a keyspace's number of replicas. Errors: it doesn't exist; the members have changed.

    `voters`, `learners`: the members. They have the replicas of a keyspace that was not placed before.
    """

    name: str
    replicas: Unsigned
    voters: tuple[Unsigned, ...]
    learners: tuple[Unsigned, ...] = ()


class SetLeaderZones(Command, frozen=True, tag=106):
    """Set `Replication.leader_zones`. Errors: no such placed keyspace; a zone without nodes. Since version 14."""

    name: str
    zones: tuple[str, ...]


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


class RemoveDataGroup(Command, frozen=True, tag=162):
    """Remove a group that its keyspace's ledger has retired. Since version 13."""

    group: GroupId


class AddDataGroup(Command, frozen=True, tag=104):
    """Add a group without ranges to the placed keyspace with this number, if that still has this many `groups`."""

    keyspace: Unsigned
    groups: Unsigned
    nodes: tuple[Unsigned, ...]


class SetFullNodes(Command, frozen=True, tag=105):
    """Record the nodes that have no room left, and can't give their data away. They must get no more puts."""

    nodes: tuple[Unsigned, ...]


PlacementCommand = (
    CreatePlacedKeyspace
    | CreateMirrorKeyspace
    | SetReplicas
    | SetLeaderZones
    | BeginPlacement
    | EndPlacement
    | AddDataGroup
    | RemoveDataGroup
    | SetFullNodes
)


class Calls(Command, frozen=True, tag=60):
    """Call methods of replicated objects: see `model.machine.Application`. Only members propose this command."""

    payload: bytes


# ---- Queries that are never replicated ------------------------------------------------------------------------------


class ListMembers(msgspec.Struct, frozen=True, gc=False):
    """Read all members' attributes and addresses, in the order of ids. Answer: `KnownMembers`."""


class ListNodes(msgspec.Struct, frozen=True, gc=False):
    """List all members and data nodes, also removed ones, in the order of ids. Answer: a tuple of `Node`."""


class ReadKeyspaceUrls(msgspec.Struct, frozen=True, gc=False):
    """Read the ports of a node. Answer: `KeyspaceUrls`."""

    id: NodeId


class FindNode(msgspec.Struct, frozen=True, gc=False):
    """Read the member or data node with this id. Answer: a `Node`, or None."""

    id: NodeId


class ReadHistory(msgspec.Struct, frozen=True, gc=False):
    """Read the changes from a revision on, up to about `max_changes` or `max_bytes`. Answer: `HistoryPage`."""

    first_revision: int
    max_changes: int
    max_bytes: int
    wants: Callable[[bytes], object] = bool  # Keys for which it is false may be left out, but count for the limits.


class GetIndexes(msgspec.Struct, frozen=True, gc=False):
    """Get the `RangeIndexes` for a read at this revision. Answer None: they are useless or invalid for its range."""

    query: Range
    revision: int


class ReadSweep(msgspec.Struct, frozen=True, gc=False):
    """Read the state of the removal of compacted rows. Answer: that of `compaction.unswept`."""


class ListDeletions(msgspec.Struct, frozen=True, gc=False):
    """Read the deletions that have hidden keys. Answer: a tuple of `Deletion`."""


class ReadCurrent(msgspec.Struct, frozen=True, gc=False):
    """Read these keys' current rows. Answer: the store's revision, and the result of `mvcc.rows_of`."""

    keys: Sequence[bytes]


class CheckSize(msgspec.Struct, frozen=True, gc=False):
    """Check a transaction against the limits of `results`, if `apply` does not. Answer: a `Failure`, or None.

    `client`, `number`: its session and its number there. A request that was executed before is not checked.
    """

    txn: Txn
    client: int
    number: int


class ReadStatus(msgspec.Struct, frozen=True, gc=False):
    """Read the database's revisions, version and alarms. Answer: `DatabaseStatus`."""


class ReadLastCompaction(msgspec.Struct, frozen=True, gc=False):
    """Read the facts about the last compaction that `HashKV` needs. Answer: `LastCompaction`."""


class LastCompaction(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The history that the last compaction has covered."""

    previous_revision: int  # The compact revision before it; -1: none.
    checksum: int = 0  # The checksum of all changes after `previous_revision`, up to the present compact revision.


class HasTransactions(msgspec.Struct, frozen=True, gc=False):
    """Ask if all members know `CommitTransaction` and `ReserveKeys`. Answer: a bool."""


class AwaitsRevision(msgspec.Struct, frozen=True, gc=False):
    """Ask if the cluster was restored, and still needs its `RaiseRevision`. Answer: a bool."""


class ListKeyspaces(msgspec.Struct, frozen=True, gc=False):
    """List the sharded keyspaces, in the order of their creation. Answer: a tuple of `Keyspace`."""


class ListPlacements(msgspec.Struct, frozen=True, gc=False):
    """Read the nodes of all placed groups. Answer: `model.placement.Placements`."""


class ReadFirstRevision(msgspec.Struct, frozen=True, gc=False):
    """Read the first revision of the sharded keyspace with this name. Answer: see `keyspaces.first_revision`."""

    name: str


class ListDeletedGroups(msgspec.Struct, frozen=True, gc=False):
    """Read the ids of all groups of deleted keyspaces. Answer: a tuple of ids. No other group ever gets them."""


class ListBuckets(msgspec.Struct, frozen=True, gc=False):
    """List the buckets, in the order of their creation, and the ring. Answer: `KnownBuckets`."""


class ReadApplication(msgspec.Struct, frozen=True, gc=False):
    """Get the `Application` of this member, to read its objects. Answer: None if this member has none."""


class ListLeases(msgspec.Struct, frozen=True, gc=False):
    """List all leases, the one with the earliest deadline first. Answer: `LeaseList`."""


class ListDueLeases(msgspec.Struct, frozen=True, gc=False):
    """List at most `limit` leases whose deadline is not after `now`. Answer: `DueLeaseList`."""

    now: ClusterTime
    limit: int


# ---- Replies --------------------------------------------------------------------------------------------------------


class Reply(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """The result of a command."""


class Failure(Reply, frozen=True, tag=0):
    """An error: gRPC's code and etcd's exact message, which clients compare.

    `outcome_unknown`: the request may have been executed before (`errors.OutcomeUnknown`). Without it, the request was
    not executed and never will be.
    """

    code: int
    message: str
    outcome_unknown: bool = False


class PutDone(Reply, frozen=True, tag=1):
    """The result of a `Put`. `previous`: the key before the put, if it existed and `prev_kv` was set."""

    revision: int
    previous: KeyValue | None = None


class RangeDone(Reply, frozen=True, tag=2):
    """The result of a `Range`. `revision`: the store's current one, even for a read at an older revision.

    `count`: the number of keys in the range, without regard to limit and filters.
    """

    revision: int
    kvs: tuple[KeyValue, ...] = ()
    more: bool = False
    count: int = 0


class Done(Reply, frozen=True, tag=3):
    """The result of a command that returns no data."""


class SessionBegun(Reply, frozen=True, tag=4):
    """The new session's id: `Request.client` of its requests."""

    client: int


class SessionOutdated(Reply, frozen=True, tag=140):
    """The refusal of an `OpenSession` that may be a replay. The client repeats it with this index."""

    index: int


class BatchDone(Reply, frozen=True, tag=142):
    """The result of a `CommandBatch`: the encoded reply to each command."""

    replies: tuple[bytes, ...]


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


class DeleteDone(Reply, frozen=True, tag=5):
    """The result of a `DeleteRange`. `previous`: the deleted keys in their order, if `prev_kv` was set."""

    revision: int
    deleted: int
    previous: tuple[KeyValue, ...] = ()


class TxnDone(Reply, frozen=True, tag=6):
    """The result of a `Txn`. `responses`: one for each executed operation. `revision`: the store's after the `Txn`."""

    revision: int
    succeeded: bool
    responses: tuple[Response, ...] = ()


Response = PutDone | RangeDone | DeleteDone | TxnDone
"""The result of a transaction's operation."""


class Deleting(Reply, frozen=True, tag=120):
    """The result of a command with large deletions, whose hidden keys are not counted yet.

    It is also a query. Answer: the complete result, a `Failure`, or itself while keys are hidden.
    """

    revision: int
    partial: Response
    numbers: tuple[int, ...]  # See `Deletion.number`.


class CommitDone(Reply, frozen=True, tag=81):
    """The result of a `CommitTransaction`. `revision`: the store's after the commit."""

    revision: int


class TimeFound(Reply, frozen=True, tag=160):
    """A time mark of a `time_map`. Revision 0: all marks are later, and `time` is that of the first one."""

    revision: int
    time: int


class CompactDone(Reply, frozen=True, tag=7):
    """The result of a `Compact`. `revision`: the store's current one."""

    revision: int


class SweepDone(Reply, frozen=True, tag=8):
    """The result of a `Sweep`. `more`: compacted rows or hidden keys remain."""

    revision: int
    more: bool


class LeaseGranted(Reply, frozen=True, tag=10):
    """The result of a `LeaseGrant`. `ttl`: the granted seconds. `revision`: the store's current one."""

    revision: int
    ttl: int


class LeaseRevoked(Reply, frozen=True, tag=11):
    """The result of a `LeaseRevoke`. If the lease had keys, `revision` is that of their deletion."""

    revision: int


class LeaseRenewed(Reply, frozen=True, tag=12):
    """The result of a `LeaseRenew`. `ttls`: each lease's TTL in seconds, 0 if the lease doesn't exist."""

    revision: int
    ttls: tuple[int, ...]


class LeaseExpired(Reply, frozen=True, tag=13):
    """The result of a `LeaseExpire`. `expired`: the leases that were due, and are now revoked."""

    revision: int
    expired: tuple[LeaseId, ...]


class LeaseTimeLeft(Reply, frozen=True, tag=14):
    """The result of a `LeaseTimeToLive`. `remaining`: seconds until the deadline, rounded down; -1: no such lease."""

    revision: int
    remaining: int
    granted: int = 0
    keys: tuple[bytes, ...] = ()  # The lease's keys, if they were requested.


class AuthDone(Reply, frozen=True, tag=15):
    """The result of an `AuthCommand`. `revision`: the current revision of the store, not the auth revision."""

    revision: int


class TokenCreated(Reply, frozen=True, tag=16):
    """The result of a `TokenCreate`. `index`: the index of its log entry, which is part of the token."""

    revision: int
    index: int


class AlarmSet(Reply, frozen=True, tag=40):
    """The result of a `SetAlarm`. `found`: the alarm was raised before."""

    revision: int
    found: bool


class KeyspaceCreated(Reply, frozen=True, tag=50):
    """The result of a `CreateKeyspace`."""

    keyspace: Keyspace


class BucketCreated(Reply, frozen=True, tag=51):
    """The result of a `CreateBucket`."""

    bucket: Bucket


class KnownBuckets(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ListBuckets`. `ring`: None before the first bucket."""

    buckets: tuple[Bucket, ...] = ()
    ring: Ring | None = None
    session_key: bytes = b""  # See `SetSessionKey`. Clients never get it.


class CallsDone(Reply, frozen=True, tag=60):
    """The result of `Calls`."""

    payload: bytes


class KnownMembers(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ListMembers`."""

    registrations: tuple[Registration, ...]
    addresses: tuple[tuple[int, MemberAddress], ...] = ()  # (id, address) of present, future and former members.
    versions: tuple[tuple[int, int], ...] = ()  # (id, command version) of each member that has announced its version.


class HistoryPage(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ReadHistory`. Previous values are not looked up: `old` is None in all changes."""

    changes: list[Change]  # The changes, in the order of revisions; empty if the first revision is compacted.
    upto: int  # The last revision whose changes are included.
    compact_revision: int  # Older changes are compacted; -1: no compaction yet.


class RevisionInParts(HistoryPage, frozen=True, gc=True):
    """A page with only the revision `upto`. Its changes are in `parts`, as of the page's creation."""

    parts: Iterator[list[Change]]
    deletions: Sequence[Deletion]  # The changes of their hidden keys are missing.


class Deletion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A large deletion: see `database.deletions`. It hides the keys from `start` to `stop` that are older than it."""

    revision: int
    number: int  # Its position among the `DeleteRange`s that its command has executed.
    start: bytes
    stop: bytes  # Empty, in a sharded keyspace: no end.
    lease: int = 0  # It hides only the keys of this lease; 0: all.
    removed: int = 0  # The number of keys that were hidden, and are removed now.

    def overlaps(self, start: bytes, stop: bytes | None) -> bool:
        """True if it may hide keys between these two. None as `stop` means no end."""
        return (start < self.stop or not self.stop) and (stop is None or self.start < stop)


class DatabaseStatus(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ReadStatus`. `compact_revision`: reads below it are refused; -1 before the first compaction."""

    revision: int
    compact_revision: int
    cluster_version: int
    is_sweeping: bool = False  # Compacted rows or hidden keys are still being removed.
    full_members: tuple[int, ...] = ()  # The members that have reported that they have no disk space left.
    puts_refused: bool = False  # Enough members are full that puts are refused.
    alarms: tuple[tuple[int, int], ...] = ()  # (kind, member) of all alarms, including those of full members.

    def knows(self, feature: Feature) -> bool:
        """True if all nodes know the feature."""
        return feature.is_in(self.cluster_version)


class LeaseList(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ListLeases`."""

    revision: int
    ids: tuple[LeaseId, ...]


class DueLeaseList(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ListDueLeases`. `more`: other leases may be due. `total`: the number of all leases."""

    ids: tuple[LeaseId, ...]
    more: bool
    total: int


_KeyCommand = Put | Range | DeleteRange | Txn | Compact | Sweep | RaiseRevision | CommitTransaction | ReserveKeys
_LeaseCommand = LeaseGrant | LeaseRevoke | LeaseRenew | LeaseExpire | LeasesOver | LeaseTimeToLive
_CheckCommand = SetAlarm | CompareStates | ReportHash | ReportHashOfCopy | MarkTime | BeginRepair | EndRepair
_MemberCommand = Publish | InitialMembers | AddMember | ChangeMembership | UpdateMember | MemberVersion | Alarm
_NodeCommand = AddNode | UpdateNode | SetNodeState | SetForked | SetKeyspaceUrls
_BucketCommand = CreateBucket | DeleteBucket | ChangeRing | SetSessionKey
_TokenCommand = TokenCreate | TokenRenew | TokenExpire
_LeaseReply = LeaseGranted | LeaseRevoked | LeaseRenewed | LeaseExpired | LeaseTimeLeft
AnyCommand = (
    _KeyCommand
    | _LeaseCommand
    | _MemberCommand
    | _NodeCommand
    | RegisterSession
    | ClusterVersion
    | AuthCommand
    | InKeyspace
    | MirrorStep
    | _TokenCommand
    | _CheckCommand
    | ForUser
    | ForServer
    | CreateKeyspace
    | DeleteKeyspace
    | DeleteClosedKeyspace
    | PlacementCommand
    | _BucketCommand
    | Calls
)

encode: Final = msgspec.msgpack.Encoder().encode
"""Encodes a command or reply."""

decode_command: Final[Callable[[bytes], Command]] = msgspec.msgpack.Decoder(AnyCommand).decode
"""Decodes a command. Raises `msgspec.DecodeError` or `UnicodeDecodeError` for invalid bytes, and `RecursionError` for
transactions that are nested far deeper than `txn` allows. The exact depth depends on the caller's own stack.
"""

decode_reply: Final[Callable[[bytes], Reply]] = msgspec.msgpack.Decoder(
    Response
    | _LeaseReply
    | Failure
    | Done
    | SessionBegun
    | SessionOutdated
    | BatchDone
    | ConsentList
    | ClusterDescription
    | CommitDone
    | Deleting
    | CompactDone
    | TimeFound
    | SweepDone
    | AuthDone
    | TokenCreated
    | AlarmSet
    | KeyspaceCreated
    | BucketCreated
    | CallsDone
).decode
"""Decodes a reply."""
