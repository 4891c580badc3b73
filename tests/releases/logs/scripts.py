"""The scripts of the stored logs. Each does something whose outcome depends on the command version.

A script asserts nothing: the right outcome is the one that the release had. It may use commands that a release lacks.
"""

from collections.abc import Callable
from typing import NamedTuple

from ostraka.database import commands as c
from ostraka.database.access import signed_commands as signed
from ostraka.database.access.users import Role, User, stored_key
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.cluster.member_changes import MAX_UNUSED_ADDRESSES
from ostraka.database.cluster.members import signer_id
from ostraka.database.features import Feature
from ostraka.database.mirror import actions
from ostraka.database.state import RESTORED_KEY, STATE_KEY, DatabaseState
from ostraka.model.buckets import Ring, RingMember, ValueType
from ostraka.model.ids import SECOND
from ostraka.sharding import commands as sharded
from tests.database.pbft_database import ANN, key_of
from tests.releases.logs.replica import LEDGER, Setup
from tests.releases.logs.writer import VOTERS, LogWriter

MIB = 1 << 20
ENABLE_USERS = (c.UserAdd("root"), c.UserGrantRole("root", "root"), c.AuthEnable())
REVOKED_KEY = "revoked-keys:root@00000000=1000000001"
NODE = c.Node(9, "d9", ("http://d9:2380",), (), "a", 9)
PAIR = c.KeyValue(b"a", 2, 2, 1, b"1")


class Script(NamedTuple):
    write: Callable[[LogWriter], None]
    since: int = 1  # Releases with a lower command version have no such log.
    byzantine: bool = False
    has_objects: bool = False
    is_restored: bool = False
    is_sharded: bool = False

    def setup(self, version):
        """A restore gives a cluster the version of its release. So even PBFT may have version 11 or 12."""
        restored = {STATE_KEY: c.encode(DatabaseState(cluster_version=version)), RESTORED_KEY: b""}
        return Setup(self.byzantine, self.has_objects, restored if self.is_restored else {}, self.is_sharded)


SCRIPTS: dict[str, Script] = {}


def script(**options):
    def declare(write):
        SCRIPTS[write.__name__] = Script(write, **options)
        return write

    return declare


# ---- Keys and leases -------------------------------------------------------------------------------------------------


def many_puts(prefix, lease=0):
    """More keys than one step of a deletion removes."""
    return c.Txn((), tuple(c.Put(prefix + b"%d" % number, b"", lease) for number in range(2100)))


@script()
def large_results(log):
    """A session stores a large reply, and a deletion and a revocation remove more than fits into one step."""
    log.upgrade()
    log.do(c.LeaseGrant(1, 100), c.Put(b"large", bytes(100_000)))
    log.send(c.Txn((), (c.Range(b"large"),) * 50 + (c.Put(b"a"),)), session=log.session())
    log.do(many_puts(b"deleted/"), many_puts(b"leased/", lease=1))
    log.do(c.DeleteRange(b"deleted/", b"deleted0"), c.LeaseRevoke(1), c.Sweep(), c.Compact(3), c.Compact(4))


@script(since=c.VERSION_18)
def idle_session(log):
    """A session keeps its reply until the cluster knows the command that drops it."""
    log.upgrade()
    log.do(c.Put(b"a", bytes(1000)))
    log.send(c.DeleteRange(b"a", b"", True), session=log.session())
    log.do(c.DropReplies(1000 * SECOND, 1000 * SECOND))


@script(since=Feature.RESULT_LIMITS.version)
def long_reads(log):
    """Reads that reach the limit of rows only if their last range is read row by row."""
    log.upgrade()
    log.do(*[c.Put(b"k%02d" % number) for number in range(40)], c.Put(b"large", bytes(4 * MIB)))
    repeats = 3902  # The large value counts as 1,025 rows, so 450 are left.
    counts = (c.Range(b"large", count_only=True),) * repeats + (c.Range(b"k", b"m", count_only=True),)
    log.do(c.CommitTransaction(42, ((b"large", b""),) * repeats + ((b"k", b"m"),), (c.Put(b"committed"),)))
    log.do(c.Txn((), (*counts, c.Put(b"counted"))))


@script(since=Feature.LEASE_CLOCK.version)
def lease_clock(log):
    """A lease counts an hour of downtime by the wall clock, and another one by the boot clock."""
    log.upgrade()
    log.do(c.LeaseGrant(1, 10_000))
    log.do(c.MarkClock(log.index * SECOND, 1000 * SECOND))
    log.do(c.MarkClock(log.index * SECOND, 4600 * SECOND, True), c.LeaseTimeToLive(1))
    log.do(c.MarkBootClock(log.index * SECOND, 8200 * SECOND, True, b"boot", 7200 * SECOND), c.LeaseTimeToLive(1))


# ---- The cluster -----------------------------------------------------------------------------------------------------


@script()
def later_commands(log):
    """A command of each feature that has any. A release refuses those that it lacks."""
    log.upgrade()
    token = c.TokenCreate("root", b"digest", 60, 1)
    log.do(
        c.UserAdd("ann"),
        c.TokenCreateUpTo(token, 5),
        c.CapCaller("user", "ann", 50),
        c.CommitTransaction(1, (), (c.Put(b"a"),)),
        c.RaiseRevision(100),
        c.MarkTime(2, 1000),
        c.SetSeries(0, c.Series("first")),
        c.TtlLeaseGrant(1, 100, 50),
        c.MarkClock(SECOND, 1000 * SECOND),
        c.AddNode(NODE),
        c.SetForked(9, "d9", False),
        c.SetKeyspaceUrls(9, {"orders": ("http://d9:2479",)}),
        c.SetAlarm(1, AlarmKind.NOSPACE, False),
        c.CompareStates(),
        c.ReportHashOfCopy(1, 1, 1),
        c.BeginRepair(1, 1),
        c.CreateKeyspace("orders", 1, (), VOTERS),
        c.CreatePlacedKeyspace("placed", (), 3, ((1, 2, 3),)),
        c.CreateMirrorKeyspace("mirror", (), 3, ((1, 2, 3),)),
        c.CreateUnspreadKeyspace("unspread", (), 3, ((1, 2, 3),)),
        c.ConfigureKeyspace("placed", "spreads_on_demand", "true"),
        c.SetLeaderZones("placed", ("a",)),
        c.DeleteClosedKeyspace("orders", 1, 5),
        c.SetSessionKey(bytes(32)),
        c.CreateGrowingBucket("cart", ValueType.ADD_WINS_SET, c.BucketSettings(), VOTERS),
        c.CompareObjects(1),
        c.AskObjects(1, 0, 0, b""),
        c.MirrorStep(7, 0, c.encode(actions.Claim(5, 1))),
    )
    if not Feature.REPLICATED_OBJECTS.is_in(log.version):  # A later member without objects would stop.
        log.do(c.Calls(b"\x90"))


@script()
def alarms(log):
    """Users change under the alarm CORRUPT, and a member is removed while its disk is full."""
    log.upgrade()
    log.do(c.SetAlarm(2, AlarmKind.CORRUPT, True), c.UserAdd("ann"), c.Alarm(4, True))
    log.set_members((1, 2, 3))
    log.do(c.SetAlarm(2, AlarmKind.CORRUPT, False), c.Put(b"a"))


@script(since=Feature.USERS.version)
def users(log):
    """A user gets its first password late, and loses a key while it has a token."""
    log.upgrade()
    log.do(c.UserAdd("ann", no_password=True), c.UserChangePassword("ann", b"hash"), *ENABLE_USERS)
    for revision in range(4, 8):  # One of them is the current one.
        log.do(c.TokenCreate("root", b"digest", 60, revision))
    log.do(c.ForServer(c.RoleAdd(REVOKED_KEY)))


@script(since=Feature.BUCKETS.version)
def buckets(log):
    """A draining node joins the ring, and a bucket's quorums change."""
    log.upgrade()
    log.do(c.CreateBucket("cart", ValueType.ADD_WINS_SET, 3, 2, 2, 2, False, VOTERS))
    log.do(c.AddNode(NODE), c.SetNodeState(9, c.NodeState.DRAINING))
    log.do(c.ChangeRing(Ring(2, tuple(RingMember(node) for node in (*VOTERS, 9)))))
    log.do(c.UpdateBucket("cart", c.BucketSettings(write=3, durable_write=3), 1000))


# ---- Mirrors and restores --------------------------------------------------------------------------------------------

mirror_script = script(since=Feature.MIRRORS.version)


@mirror_script
def mirror(log):
    """A mirror gets each later action, and users with a revoked key."""
    log.upgrade()
    log.copy(actions.Choose(actions.Choice.EMPTY), actions.Claim(5, 1), actions.Load([PAIR], 0), actions.Loaded(2, 0))
    deleting = actions.WithDeletions(actions.Append([c.KeyValue(b"b", 3, 3, 1, b"1")]), [(b"a", b"b", 0)])
    log.copy(deleting, actions.ReportNotCopied(["buckets"]), actions.SetLeases([(1, 60)], []))
    log.copy(actions.MarkTtlLeases([1]))
    root = User("root", b"hash", ("root",))
    log.copy(actions.SetUsers([root], [], True, 5), actions.SetUsers([root], [Role("reader")], True, 5))
    log.do(c.TokenCreate("root", b"digest", 60, 5))
    log.copy(actions.SetUsers([root], [Role(REVOKED_KEY)], True, 6))


@mirror_script
def mirror_with_users(log):
    """The source disables its users, after the mirror has copied the user root."""
    log.upgrade()
    log.copy(actions.Claim(5, 1), actions.SetUsers([User("root", b"", ("root",))], [], True, 5))
    log.copy(actions.SetUsers([], [], False, 6))


@mirror_script
def targets_with_users(log):
    """A cluster that requires users is claimed as a mirror, and for a restore."""
    log.upgrade()
    log.do(*ENABLE_USERS)
    log.copy(actions.Claim(5, 1), actions.Claim(5, 1, restores=True))


@mirror_script
def target_with_revoked_key(log):
    log.upgrade()
    log.do(c.RoleAdd(REVOKED_KEY))
    log.copy(actions.Claim(5, 1, restores=True))


@mirror_script
def restore(log):
    log.upgrade()
    log.copy(actions.Claim(5, 1, restores=True), actions.Load([PAIR], 2), actions.BeginSeries(c.Series("first")))
    log.copy(actions.Restored(100))


@mirror_script
def finished_source(log):
    """A lease is renewed behind the last fence."""
    log.upgrade()
    log.do(c.LeaseGrant(1, 60))
    log.copy(actions.Fence(actions.FINISHED_FENCE, True))
    log.do(c.LeaseRenew((1,)), c.Put(b"a"))


# ---- Replicated objects ----------------------------------------------------------------------------------------------


def call_shelf(log, times=25):
    log.do(*[c.Calls(c.encode([("shelf.add", (f"item {number}",))])) for number in range(times)])


@script(has_objects=True, since=Feature.REPLICATED_OBJECTS.version)
def objects(log):
    """Objects of the first version get checkpoints, and continue after an upgrade."""
    call_shelf(log, 1)  # Before that version, a call is refused.
    log.upgrade(Feature.REPLICATED_OBJECTS.version)
    call_shelf(log)
    log.upgrade()
    call_shelf(log)


@script(byzantine=True, has_objects=True, since=Feature.REPLICATED_OBJECTS.version)
def pbft_objects(log):
    log.upgrade()
    call_shelf(log)


@script(byzantine=True, since=Feature.OBJECT_DEPLOYS.version)
def pbft_code(log):
    """Members announce fingerprints with values. The last one is too large only with them."""
    log.upgrade()
    for values in ({"LIMIT": "hash"}, {"LIMIT": "0" * 4 * MIB}):
        log.do(c.AnnounceCode(1, c.Fingerprint("old", {"add": "a"}, "m", values, "new", {"add": "b"}), 1))


# ---- PBFT ------------------------------------------------------------------------------------------------------------


def add_member(log, url, key):
    log.do(c.AddMember(signer_id((url,), key), (url,), False, key))


@script(byzantine=True)
def pbft_members(log):
    """One member submits what needs more than its word in later versions."""
    for number in range(MAX_UNUSED_ADDRESSES + 1):
        add_member(log, f"http://new{number}:2380", b"key")
    log.do(c.InitialMembers(((1, ("http://n1:2380",)),)))
    log.upgrade()
    log.do(c.ClusterVersion(1))
    add_member(log, "http://n1:2380", b"key")
    log.do(c.UpdateMember(1, ("http://" + "n" * 9000,)), c.ChangeMembership(4))
    log.do(c.CommitTransaction(1, (), (c.Put(b"a"),)), c.Put(b"b"))
    log.do(c.SetAlarm(2, AlarmKind.CORRUPT, True), c.ForServer(c.Compact(2)), c.CompareStates())
    for member in (4, 5, 3):  # 5 is no voter.
        log.do(c.Alarm(member, True), c.Put(b"c"), by=member)
    log.set_members((1, 2, 3))


@script(byzantine=True, is_restored=True, since=Feature.USERS.version)
def restored_pbft(log):
    """Before version 13, one member's word is enough for revisions, alarms and users, and deletions have no steps."""
    log.do(c.RaiseRevision(100), c.Put(b"a"), c.ForServer(c.Compact(2)), c.SetAlarm(1, AlarmKind.NOSPACE, False))
    log.do(many_puts(b"deleted/"), c.DeleteRange(b"deleted/", b"deleted0"))
    log.do(c.CompareStates(), *ENABLE_USERS, c.RegisterSession(1), c.Put(b"b"))


@script(byzantine=True)
def pbft_leases(log):
    """Leases are renewed, revoked, expired by the primary's time, and reported by voters."""
    log.upgrade()
    log.do(*[c.LeaseGrant(lease, 2) for lease in (1, 2, 3)], c.Put(b"a", b"", 1), c.LeaseRenew((1, 2)))
    log.do(c.LeaseRevoke(2), c.Put(b"b"), c.Put(b"c"), c.LeaseExpire((1,)))
    for voter in (1, 2):
        log.do(c.LeasesOver((1, 3), log.index), by=voter)


@script(byzantine=True)
def pbft_signatures(log):
    """Clients sign their commands, and two voters enable users."""
    log.upgrade()
    log.send(c.Put(b"a"), session=log.session(signer=ANN), signer=ANN)
    sessions = {
        signer: log.session(signed.OpenSession(1), signer=signer) or log.session(signer=signer)
        for signer in (ANN, 1, 2)
    }

    def sign(signer, *commands):
        log.do(*commands, session=sessions[signer], signer=signer)

    sign(ANN, c.TtlLeaseGrant(1, 100, 50), signed.DescribeCluster(), c.SetAlarm(1, AlarmKind.NOSPACE, True))
    for change in (c.UserAdd("ann", stored_key(key_of(ANN))), c.AuthEnable()):
        sign(1, change)
        sign(2, change)
    sign(1, signed.CommandBatch((c.encode(c.Put(b"a")),) * 20))
    log.do(c.Put(b"unsigned"), c.RegisterSession(1))


# ---- Sharded keyspaces -----------------------------------------------------------------------------------------------


def new_txn(log):
    """The id of a transaction that begins with the next entry, at the first revision."""
    return sharded.TxnId(1, 1, 1, log.index)


def lock(log, kind, command):
    """Let the group execute a command and lock its keys, unless it refuses. Returns the transaction."""
    txn = new_txn(log)
    log.do(kind(txn, txn.start, command))
    return txn


def commit(log, kind, command):
    """Execute a command twice, commit it, and write its versions."""
    txn, index = lock(log, kind, command), log.index
    log.do(kind(txn, txn.start, command))
    outcome = sharded.decode_reply(log.send(sharded.Decide(txn, ((LEDGER, index),))))
    log.do(sharded.Resolve(((txn, outcome.timestamp),)))


def part(place, written, compares=(), reads=()):
    write = sharded.Write(written, b"%d" % place, place * sharded.MAX_PART_KEYS)
    return sharded.Part(place, [write], list(compares), list(reads), 1)


def commit_batch(log, kind, prefix, **fields):
    """Each part but 0, 4 and 5 has its own reason to be refused or skipped."""
    txn, new = new_txn(log), [prefix + b"%d" % place for place in range(11)]
    is_missing = [c.Compare(new[4])]
    parts = part(0, new[0]), part(1, new[0]), part(2, new[2], reads=[b"a"]), part(3, b"k"), part(4, new[4], is_missing)
    prepared = sharded.decode_reply(log.send(sharded.PrepareBatch(txn, (*parts, part(9, new[9])))))
    own = part(5, new[5]), part(6, new[6], [c.Compare(b"a")]), part(7, new[7]), part(8, new[8]), part(10, b"z")
    requests = {5: (prefix, 1, 1), 7: (prefix, 1, 1)}
    missing_lease = 7, (8,), 60
    decide = sharded.Decide(txn, ((LEDGER, prepared.index),))
    command = kind(decide, 0, 11, (*prepared.refused, 9), own, requests, (missing_lease,), **fields)
    outcome = sharded.decode_reply(log.send(command))
    log.do(command, sharded.Resolve(((txn, outcome),)))


@script(is_sharded=True, since=Feature.SHARDED_KEYSPACES.version)
def earlier_sharded_commands(log):
    """The commands of `sharding.groups.earlier_commands`, each from the version that has introduced it."""
    holder = lock(log, sharded.Execute, c.Put(b"k"))
    kinds = {11: sharded.Execute, 12: sharded.ExecuteWithinLimits, 13: sharded.ExecuteIfSmall}
    put_both = c.Txn((c.Compare(b"b"),), (c.Put(b"b", b"3"), c.Put(b"c", b"4"), c.Range(b"a", b"d")), (c.Put(b"d"),))
    for kind in [kind for version, kind in kinds.items() if version <= log.version]:
        for command in c.Put(b"a", b"1"), c.Put(b"a", b"2", prev_kv=True), put_both, c.DeleteRange(b"b", b"d"):
            commit(log, kind, command)
        for missing_key in b"b", b"k", b"z":  # The holder has locked the second, and another group owns the third.
            lock(log, kind, c.Put(missing_key, ignore_value=True))
    if log.version >= 12:
        commit_batch(log, sharded.DecideBatch, b"e")
    if log.version >= 13:
        commit_batch(log, sharded.DecideBatchWithSpans, b"f", spans={})
        commit(log, sharded.Execute, c.Txn((), (*many_puts(b"g").success[:500], c.Put(b"large", bytes(100_000)))))
        lock(log, sharded.ExecuteIfSmall, c.DeleteRange(b"g", b"h"))  # It has too many keys.
        commit(log, sharded.Execute, c.Put(b"large", prev_kv=True))  # Its result is omitted.
    log.do(sharded.Resolve(((holder, sharded.ABORTED),)))
