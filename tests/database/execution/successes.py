"""A successful execution of each command, with the commands that prepare it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from ostraka.database import commands as c
from ostraka.database import layout
from ostraka.database.call_journal import ENVELOPE, CallRecorder
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.cluster.members import with_version
from ostraka.database.error_messages import NEEDS_CONSENT
from ostraka.database.features import Feature
from ostraka.database.machine import Database
from ostraka.database.mirror import actions
from ostraka.database.objects.transfer import hash_of
from ostraka.database.state import WITHOUT_HISTORY
from ostraka.model.buckets import Ring, RingMember, ValueType
from ostraka.model.ids import DEFAULT_GROUP, SECOND, NodeId
from ostraka.model.requests import Batch, Entry, Kind, Members, Request, pack
from tests.database.dict_table import DictTable

ENTRY_INTERVAL = 10 * SECOND  # A lease or a token with a TTL of 1 has expired at the next entry.


class From(NamedTuple):
    """A command that another member than the first one submits."""

    member: NodeId
    command: c.Command


@dataclass(frozen=True)
class Success:
    """A command that succeeds after some others. A command whose paths write different rows has several."""

    command: c.Command
    after: tuple[c.Command | From, ...] = ()
    version: int = c.COMMAND_VERSION
    byzantine: bool = False  # True: PBFT with four voters. False: one member.
    restored: bytes | None = None  # The row `layout.RESTORED`, if the table comes from a restore.
    is_new: bool = False  # True: the log is empty, so the database has neither members nor a version.
    user: str = ""  # The command is sent in this user's envelope.

    @property
    def name(self) -> str:
        return type(self.command).__name__ + ("-pbft" if self.byzantine else "")

    @property
    def submitted(self) -> c.Command:
        return c.ForUser(self.user, AUTH_REVISION, self.command) if self.user else self.command


class PreparedDatabase:
    """A database that has executed all commands before that of a `Success`."""

    def __init__(self, success: Success) -> None:
        self.table = DictTable({} if success.restored is None else {layout.RESTORED: success.restored})
        self.database = Database(self.table, success.byzantine, CallRecorder)
        self._members = Members((1, 2, 3, 4) if success.byzantine else (1,))
        self._index = 0
        if success.is_new:
            return
        for member in self._members.voters:
            self.do(c.InitialMembers(((member, (f"http://n{member}",)),)), member)
            self.do(c.Publish(with_version(member_info(member), success.version), DISK), member)
        for step in (c.ClusterVersion(success.version), *success.after):
            reply = self.do(step.command, step.member) if isinstance(step, From) else self.do(step)
            assert reply == NEEDS_CONSENT or not isinstance(reply, c.Failure), f"{step} is refused: {reply}"

    def do(self, command: c.Command, member: NodeId = 1) -> c.Reply:
        """Execute a command that this member has submitted, in an entry of its own."""
        self._index += 1
        batch = Batch(member, 1, self._index, pack((Request(c.encode(command)),)))
        entry = Entry(self._index, 1, self._index * ENTRY_INTERVAL, Kind.REQUESTS, (batch,), self._members)
        return c.decode_reply(self.database.apply(entry, self.table).replies[0][0])


def member_info(member: NodeId, client_url: str = "http://clients") -> c.MemberInfo:
    return c.MemberInfo(member, f"n{member}", (f"http://n{member}",), (client_url,))


def with_consent(command: c.Command, after: tuple[c.Command, ...] = ()) -> Success:
    """A command that two of PBFT's four voters submit."""
    return Success(command, (*after, From(2, command)), byzantine=True)


DISK = 7
PUT = c.Put(b"key", b"value")
LEASE = c.LeaseGrant(1, 60)
TTL_LEASE = c.TtlLeaseGrant(LEASE.id, 600, 300)
LEASED_PUT = c.Put(b"key", b"value", LEASE.id)
LEASED_KEY = (LEASE, LEASED_PUT)
# More changes than the sweep after the compaction's own entry removes.
LONG_HISTORY = (c.Txn((), tuple(c.Put(b"%d" % key) for key in range(30))),) * 3

USER = c.UserAdd("ann", b"hash")
ROLE = c.RoleAdd("readers")
GRANT = c.UserGrantRole(USER.name, ROLE.name)
PERMIT = c.RoleGrantPermission(ROLE.name, c.Permission(b"key"))
ROOT = (c.UserAdd("root", b"hash"), c.UserGrantRole("root", "root"))
LOGINS = (*ROOT, c.AuthEnable())
AUTH_REVISION = 3  # After `LOGINS`.
TOKEN = c.TokenCreate("root", b"digest", 60, AUTH_REVISION)
SHORT_TOKEN = c.TokenCreate("root", b"digest", 1, AUTH_REVISION)

NODE = c.AddNode(c.Node(9, "n9", ("http://n9",), (), "east", 9))
REPAIR = c.BeginRepair(1, 1)
KEYSPACE = c.CreatePlacedKeyspace("orders", (), 1, ((1,), (1,)))
LEDGER, DATA_GROUP = DEFAULT_GROUP + 1, DEFAULT_GROUP + 2  # The groups of `KEYSPACE`.
MOVE = c.BeginPlacement(LEDGER, 1, (NODE.node.id,), "a drain")
BUCKET = c.CreateGrowingBucket("carts", ValueType.COUNTER, c.BucketSettings(), (1,))

CODE = c.AnnounceCode(1, c.Fingerprint("first"), 1)
CALL = c.CallObjects(ENVELOPE + b"calls")
DEPLOY = (CODE, CALL, c.AnnounceCode(1, c.Fingerprint("second"), 2))
OFFER = c.OfferObjects(1, 1, 1, (hash_of(b"part"),))
PART = c.SendObjects(1, 1, b"part")

SUCCESSES = (
    # Keys and revisions
    Success(PUT),
    Success(c.Range(PUT.key), (PUT,)),
    Success(c.DeleteRange(PUT.key), (PUT,)),
    Success(c.Txn((), (PUT,))),
    Success(c.CommitTransaction(1, (), (PUT,))),
    Success(c.ReserveKeys(b"id", 1, (), (PUT.key,))),
    Success(c.Compact(3), (PUT, PUT)),
    Success(c.Compact(4), (PUT, c.DeleteRange(PUT.key), PUT)),
    Success(c.Sweep(), (*LONG_HISTORY, c.Compact(4))),
    Success(c.RaiseRevision(100), restored=b""),
    Success(c.RaiseRevision(100), restored=WITHOUT_HISTORY),
    Success(c.MarkTime(1, SECOND)),
    Success(c.SetSeries(0, c.Series("series", number=1))),
    Success(c.MirrorStep(1, 0, c.encode(actions.Claim(1, 1)))),
    Success(c.MirrorStep(1, 0, c.encode(actions.Fence(1, True)))),
    Success(c.MirrorStep(1, 0, c.encode(actions.Choose(actions.Choice.EMPTY)))),
    # Leases
    Success(LEASE),
    Success(LEASE, byzantine=True),
    Success(TTL_LEASE),
    Success(LEASED_PUT, (TTL_LEASE,)),
    Success(c.DeleteRange(LEASED_PUT.key), (TTL_LEASE, LEASED_PUT)),
    Success(c.LeaseRevoke(LEASE.id), LEASED_KEY),
    Success(c.LeaseRevoke(LEASE.id), LEASED_KEY, byzantine=True),
    Success(c.LeaseRenew((LEASE.id,)), (LEASE,)),
    Success(c.LeaseRenew((LEASE.id,)), (LEASE,), byzantine=True),
    Success(c.LeaseTimeToLive(LEASE.id, keys=True), LEASED_KEY),
    Success(c.LeaseExpire((1,)), (c.LeaseGrant(1, 1),)),
    with_consent(c.LeasesOver((LEASE.id,), 100), LEASED_KEY),
    Success(c.MarkClock(SECOND, SECOND), (LEASE,)),
    Success(c.MarkBootClock(SECOND, SECOND, boot=b"boot", uptime=SECOND), (LEASE,)),
    # Users and sessions
    Success(c.AuthEnable(), ROOT),
    Success(c.AuthDisable(), (*LOGINS, TOKEN), user="root"),
    Success(USER),
    Success(c.UserDelete(USER.name), (USER,)),
    Success(c.UserChangePassword(USER.name, b"another hash"), (USER,)),
    Success(GRANT, (USER, ROLE)),
    Success(c.UserRevokeRole(USER.name, ROLE.name), (USER, ROLE, GRANT)),
    Success(ROLE),
    Success(c.RoleDelete(ROLE.name), (USER, ROLE, GRANT)),
    Success(PERMIT, (ROLE,)),
    Success(c.RoleRevokePermission(ROLE.name, b"key"), (ROLE, PERMIT)),
    Success(c.InKeyspace(KEYSPACE.name, PERMIT), (KEYSPACE, ROLE)),
    Success(TOKEN, LOGINS),
    Success(c.TokenCreateUpTo(TOKEN, 1), LOGINS),
    Success(c.TokenRenew((TOKEN.digest,)), (*LOGINS, TOKEN)),
    Success(c.TokenExpire((SHORT_TOKEN.digest,)), (*LOGINS, SHORT_TOKEN)),
    Success(c.CapCaller("user", USER.name, 10)),
    Success(c.RegisterSession(1)),
    Success(c.DropReplies(0, 0), (c.RegisterSession(1), c.ClusterVersion(c.VERSION_19)), version=c.VERSION_18),
    with_consent(c.DropReplies(0, 0)),
    Success(c.ForUser("root", AUTH_REVISION, PUT), LOGINS),
    Success(c.ForServer(PUT), LOGINS),
    with_consent(c.ForServer(c.Compact(3)), (PUT, PUT)),
    # Members and nodes
    Success(c.Publish(member_info(1, "http://another"), DISK)),
    Success(c.InitialMembers(((1, ("http://n1",)),)), is_new=True),
    Success(c.AddMember(2, ("http://n2",), True)),
    Success(c.UpdateMember(1, ("http://another",))),
    with_consent(c.ChangeMembership(key=b"k" * 32, peer_urls=("http://n5",))),
    Success(c.MemberVersion(1, c.COMMAND_VERSION), version=c.RELEASED_VERSIONS[-2]),
    Success(c.ClusterVersion(c.COMMAND_VERSION), version=c.RELEASED_VERSIONS[-2]),
    Success(NODE),
    Success(c.UpdateNode(c.Node(9, "n9", ("http://n9",), (), "west", 9)), (NODE,)),
    Success(c.SetNodeState(NODE.node.id, c.NodeState.DRAINING), (NODE,)),
    Success(c.SetForked(NODE.node.id, NODE.node.name, True), (NODE,)),
    Success(c.SetKeyspaceUrls(1, {KEYSPACE.name: ("http://orders",)})),
    # Alarms, checks and repairs
    Success(c.Alarm(1, True)),
    Success(c.SetAlarm(1, AlarmKind.CORRUPT, True)),
    with_consent(c.SetAlarm(1, AlarmKind.CORRUPT, True)),
    Success(c.CompareStates()),
    Success(c.ReportHash(1, 1, 1)),
    Success(c.ReportHashOfCopy(1, 1, 1)),
    Success(REPAIR),
    Success(c.EndRepair(REPAIR.node, REPAIR.attempt), (REPAIR,)),
    # Keyspaces
    Success(c.CreateKeyspace("orders", 1, (), (1,))),
    Success(KEYSPACE),
    Success(c.CreateMirrorKeyspace("orders", (), 1, ((1,),))),
    Success(c.CreateUnspreadKeyspace("orders", (), 1, ((1,),))),
    Success(c.CreateUnspreadMirror("orders", (), 1, ((1,),))),
    Success(c.SetReplicas(KEYSPACE.name, 3, (1,)), (KEYSPACE,)),
    Success(c.ConfigureKeyspace(KEYSPACE.name, "spreads_on_demand", "true"), (KEYSPACE,)),
    Success(c.SetLeaderZones(KEYSPACE.name, (NODE.node.zone,)), (NODE, KEYSPACE)),
    Success(c.DeleteKeyspace(KEYSPACE.name), (KEYSPACE, ROLE, c.InKeyspace(KEYSPACE.name, PERMIT))),
    Success(c.DeleteClosedKeyspace(KEYSPACE.name, 1, 5), (KEYSPACE,)),
    Success(MOVE, (NODE, KEYSPACE)),
    Success(c.EndPlacement(LEDGER, 3), (NODE, KEYSPACE, MOVE)),
    Success(c.AddDataGroup(1, 2, (1,)), (KEYSPACE,)),
    Success(c.RemoveDataGroup(DATA_GROUP), (KEYSPACE,)),
    Success(c.SetFullNodes((1,))),
    # Buckets
    Success(c.CreateBucket("carts", ValueType.COUNTER, 1, 1, 1, 1, True, (1,))),
    Success(BUCKET),
    Success(c.UpdateBucket(BUCKET.name, c.BucketSettings(ttl=60), 1), (BUCKET,)),
    Success(c.DeleteBucket(BUCKET.name), (BUCKET,)),
    Success(c.ChangeRing(Ring(2, (RingMember(1), RingMember(9)), (RingMember(1),))), (BUCKET, NODE)),
    Success(c.SetSessionKey(b"key")),
    # Replicated objects
    Success(c.Calls(b"calls"), version=Feature.OBJECT_DEPLOYS.version - 1),
    Success(CALL, (CODE,)),
    Success(CALL, tuple(From(voter, replace(CODE, member=voter)) for voter in (1, 2, 3)), byzantine=True),
    Success(CODE),
    Success(c.AnnounceMethods(1, {"add": 1})),
    Success(c.CompareObjects(1)),
    Success(c.ReportObjects(1, 1, {"total": 1})),
    Success(OFFER, DEPLOY),
    Success(PART, (*DEPLOY, OFFER)),
    Success(c.AdoptObjects(1, 1), (*DEPLOY, OFFER, PART)),
    Success(c.SaveObjects(1, 0), (CODE, CALL)),
    Success(c.AskObjects(1, 1, 1, b"")),
    Success(c.AnswerObjects(1, b"question", b"results")),
)
