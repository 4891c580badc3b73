"""The database as a state machine: it applies log entries to a table, and returns replies and changes.

All state is in the table. An instance caches sessions, leases, users, the row `z` and the digest's sums of its table,
and loads them again when it is given another table. The rows `c d h` belong to `mvcc`, `k l` to `lease`, `m n zv` to
`members`, `r s` to `sessions`, `u` to `auth` and `tokens`, `w` to the `Application`, `za` to `alarms`, `zb zr` to
`buckets`, `zh` to `compaction`, `zk` to `keyspaces`, `zp zq` to `placement`, `zn` to `nodes`, and `z zf zg zt` to
`state`. Rows that begin with a zero byte belong to the node, the rows `p` to `mirror`, `e x y` to `deletions`, and
`zd zi` to `lineage`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from typing import Any, Final, get_args

import msgspec

from ostraka.database import commits, compaction, error_messages, lease, mvcc, results, txn
from ostraka.database.access.auth import AuthState
from ostraka.database.access.users import NOBODY, Caller, ReadAuth
from ostraka.database.cluster import buckets, keyspaces, lineage, members, nodes, placement
from ostraka.database.cluster.alarms import AlarmKind, Alarms
from ostraka.database.cluster.catalog import TakeWrittenKeys
from ostraka.database.commands import (
    COMMAND_VERSION,
    RELEASED_VERSIONS,
    VERSION_11,
    VERSION_12,
    VERSION_13,
    AddDataGroup,
    AddMember,
    AddNode,
    Alarm,
    AlarmSet,
    AuthCommand,
    AuthDisable,
    AuthDone,
    AuthEnable,
    AwaitsRevision,
    BeginPlacement,
    Calls,
    CallsDone,
    ChangeRing,
    CheckSize,
    ClientCommand,
    ClusterVersion,
    Code,
    Command,
    CommitDone,
    CommitTransaction,
    Compact,
    CompactDone,
    CompareStates,
    CreateBucket,
    CreateKeyspace,
    CreatePlacedKeyspace,
    DatabaseStatus,
    DeleteBucket,
    DeleteClosedKeyspace,
    DeleteKeyspace,
    DeleteRange,
    Deleting,
    Done,
    DueLeaseList,
    EndPlacement,
    Failure,
    FindNode,
    ForServer,
    ForUser,
    HasTransactions,
    InitialMembers,
    InKeyspace,
    LastCompaction,
    LeaseExpire,
    LeaseExpired,
    LeaseGrant,
    LeaseGranted,
    LeaseId,
    LeaseList,
    LeaseRenew,
    LeaseRenewed,
    LeaseRevoke,
    LeaseRevoked,
    LeaseTimeLeft,
    LeaseTimeToLive,
    ListBuckets,
    ListDeletedGroups,
    ListDeletions,
    ListDueLeases,
    ListKeyspaces,
    ListLeases,
    ListMembers,
    ListNodes,
    ListPlacements,
    MemberVersion,
    MirrorStep,
    PlacementCommand,
    Publish,
    Put,
    PutDone,
    RaiseRevision,
    Range,
    ReadApplication,
    ReadCurrent,
    ReadFirstRevision,
    ReadHistory,
    ReadLastCompaction,
    ReadStatus,
    RegisterSession,
    Reply,
    ReportHash,
    ReserveKeys,
    SessionBegun,
    SetAlarm,
    SetForked,
    SetFullNodes,
    SetNodeState,
    SetReplicas,
    SetSessionKey,
    Sweep,
    SweepDone,
    TokenCreate,
    TokenCreated,
    TokenExpire,
    TokenRenew,
    Txn,
    TxnDone,
    UpdateMember,
    UpdateNode,
    decode_command,
    encode,
)
from ostraka.database.deletions.steps import Deletions
from ostraka.database.digest import StateDigest, TrackedTable
from ostraka.database.mirror.actions import ReadCoverage, ReadMirror
from ostraka.database.mirror.steps import READ_ONLY, MirrorSteps, is_write
from ostraka.database.results import Cost, ResultBudget
from ostraka.database.sessions import Sessions, reply_and_user
from ostraka.database.state import (
    FIRST_REVISION_KEY,
    RESTORED_KEY,
    STATE_KEY,
    USES_TRANSACTIONS_KEY,
    WITHOUT_HISTORY,
    DatabaseState,
    decode_state,
)
from ostraka.database.watches.history import read_page
from ostraka.errors import NewerFormat, unreleased_format
from ostraka.model.ids import SECOND, ClusterTime, NodeId
from ostraka.model.machine import Application, Change, Outcome, Table
from ostraka.model.pieces import digest_of_pieces
from ostraka.model.requests import KEY_BYTES, Entry, Kind, Request, unpack

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeDecodeError)
SWEEP_CHANGES_PER_ENTRY = 40
"""Changes that a sweep reads for each log entry, at up to 35 µs each."""
SWEEP_CHANGES_PER_COMMAND = 200
"""Changes that a sweep reads for each `Sweep` command."""
_UNKNOWN_COMMAND: Final = encode(error_messages.UNKNOWN_COMMAND)
REPEATED_AFTER_LOGIN: Final = {encode(error_messages.USER_EMPTY), encode(error_messages.AUTH_OLD_REVISION)}
"""Refusals after which the member or the client repeats the request under its old number. So a session keeps none."""
_REPLY_DISCARDED: Final = encode(error_messages.REPLY_DISCARDED)
_RESULTS_OMITTED: Final = encode(error_messages.RESULTS_OMITTED)
_REPLY_OF_ANOTHER_USER: Final = encode(error_messages.REPLY_OF_ANOTHER_USER)
# Compiled code reads a constant of its own module much faster than an imported name.
_decode_command: Final = decode_command
_encode: Final = encode
_Caller: Final = Caller
_Change: Final = Change
_PutDone: Final = PutDone

_Execute = Callable[[Any], Reply]
_SINCE_VERSION_11: Final[tuple[type[Command], ...]] = (
    *get_args(AuthCommand),
    TokenCreate,
    TokenRenew,
    TokenExpire,
    ForUser,
    ForServer,
    SetAlarm,
    CompareStates,
    ReportHash,
    CreateKeyspace,
    DeleteKeyspace,
    CreateBucket,
    DeleteBucket,
    ChangeRing,
    SetSessionKey,
)
_SINCE_VERSION_12: Final[tuple[type[Command], ...]] = (
    *get_args(PlacementCommand),
    DeleteClosedKeyspace,
    MirrorStep,
    RaiseRevision,
    AddNode,
    UpdateNode,
    SetNodeState,
)
_REFUSED_BY_MIRRORS: Final[tuple[type[Command], ...]] = (ForUser, ForServer, LeaseRenew, Calls)
"""The commands besides those of clients that a closed mirror refuses if they write."""

MakeApplication = Callable[[TrackedTable, bool], Application]
"""Loads an `Application` from this table. The second argument is `byzantine`."""


class Database:
    """A `model.machine.Machine` with etcd's semantics. Raises NewerFormat if the cluster's version is newer."""

    version = COMMAND_VERSION

    def __init__(self, table: Table, byzantine: bool = False, make_application: MakeApplication | None = None) -> None:
        """Load the state from this table, which may be empty. Raises `msgspec.DecodeError` if its rows are damaged.

        `byzantine`: members may lie (PBFT), so a member may submit only commands about itself.
        `make_application`: None if no program embeds this member.
        """
        self._byzantine = byzantine
        self._make_application = make_application
        self._origin = self._submitter = 0  # The members that sent the present batch and command; 0: a client.
        self._index = self._position = 0  # The present entry, and the position of the present request in it, from 1.
        self._now: ClusterTime = 0  # The cluster time of the present entry.
        self._changes: list[Change] = []
        self._budget = ResultBudget()  # The budget of the present entry.
        self._members_changed = False  # True if the present entry has changed members or their addresses.
        self._notices: list[Command] = []
        self._user = ""  # The user of the current command; "" if it has none.
        self._commands: dict[type[Command], _Execute]  # Set by `_choose_handlers`.
        self._client_commands: Final[dict[type[Command], _Execute]] = {  # These need permissions if auth is enabled.
            Put: self._put,
            DeleteRange: self._delete_range,
            Range: self._range,
            Txn: self._txn,
            Compact: self._compact,
            LeaseGrant: self._grant,
            LeaseRevoke: self._revoke,
            LeaseTimeToLive: self._time_to_live,
            MirrorStep: self._mirror_step,
        }
        self._member_commands: Final = self._member_handlers()
        self.load(table)

    def _member_handlers(self) -> dict[type[Command], _Execute]:
        """The methods for the commands that only nodes propose."""
        handlers: dict[type[Command], _Execute] = {
            Publish: self._publish,
            InitialMembers: partial(self._change_members, members.set_initial),
            AddMember: partial(self._change_members, members.add),
            UpdateMember: partial(self._change_members, members.update),
            AddNode: partial(self._change_nodes, nodes.add),
            UpdateNode: partial(self._change_nodes, nodes.update),
            SetNodeState: partial(self._change_nodes, nodes.set_state),
            SetForked: partial(self._change_nodes, lineage.set_forked),
            RegisterSession: self._register_session,
            ClusterVersion: self._cluster_version,
            MemberVersion: self._member_version,
            Sweep: self._sweep_on_demand,
            RaiseRevision: self._raise_revision,
            LeaseRenew: self._renew,
            LeaseExpire: self._expire,
            Alarm: self._alarm,
            SetAlarm: self._set_alarm,
            **dict.fromkeys((CompareStates, ReportHash), self._notify),
            TokenCreate: self._create_token,
            TokenRenew: self._renew_tokens,
            TokenExpire: self._expire_tokens,
            ForUser: self._execute_for_user,
            ForServer: self._execute_for_server,
            CreateKeyspace: partial(self._create, keyspaces.create),
            CreatePlacedKeyspace: partial(self._create, keyspaces.create_placed),
            SetReplicas: partial(self._notify_if_done, keyspaces.set_replicas),
            AddDataGroup: partial(self._notify_if_done, keyspaces.add_group),
            BeginPlacement: partial(self._notify_if_done, placement.begin),
            EndPlacement: partial(self._notify_if_done, placement.end),
            SetFullNodes: partial(self._notify_if_done, placement.set_full_nodes),
            CreateBucket: partial(self._create, buckets.create),
            DeleteBucket: partial(self._notify_if_done, buckets.delete),
            ChangeRing: partial(self._notify_if_done, buckets.change_ring),
            SetSessionKey: partial(self._notify_if_done, buckets.set_session_key),
            **dict.fromkeys((DeleteKeyspace, DeleteClosedKeyspace), self._delete_keyspace),
            Calls: self._call_application,
        }
        for kind, is_permitted in members.MEMBER_PERMISSIONS.items() if self._byzantine else ():
            handlers[kind] = partial(self._execute_if_permitted, is_permitted, handlers[kind])
        return handlers

    def load(self, table: Table) -> None:
        """Replace everything in memory by the state in this table."""
        self._table, self._tracked = table, TrackedTable(table)
        row = table.get(STATE_KEY)
        self._state = DatabaseState() if row is None else decode_state(row)
        self._require_supported(self._state.cluster_version)
        self._first_revision = int(table.get(FIRST_REVISION_KEY) or b"-1")
        keyspaces.require_released(table)
        self._sessions, self._digest = Sessions(self._tracked), StateDigest(self._tracked)
        self._leases, self._auth = lease.Leases(self._tracked), AuthState(self._tracked)
        self._alarms, self._deletions = Alarms(self._tracked), Deletions(self._tracked)
        self._auth.visible_rows = partial(getattr, self._deletions, "table")
        self._mirror = MirrorSteps(self._tracked, self._state, self._leases, self._auth)
        make = self._make_application
        self._application = None if make is None else make(self._tracked, self._byzantine)
        self._choose_handlers()

    def apply(self, entry: Entry, table: Table, awaited: Container[int] | None = None) -> Outcome:
        """Execute the entry. Errors in a client's request are replies, never exceptions.

        A batch that can't be decoded has no replies. This is the same on all replicas.
        """
        if table is not self._table:
            self.load(table)
        if entry.kind is Kind.MEMBERS and entry.members is not None:
            members.apply_configuration(self._tracked, entry.members)
            self._members_changed = True
            self._remove_alarms_of_former_members(entry.members.everyone())
        before = encode(self._state)
        self._index, self._position, self._changes, self._now = entry.index, 0, [], entry.stamp
        self._notices = []
        self._budget = budget = ResultBudget(self._state.cluster_version >= VERSION_12)
        replies: list[list[bytes]] = []
        for batch in entry.batches:
            try:
                requests = unpack(batch.requests)
            except UNDECODABLE:
                requests = ()
            self._origin, budget.awaited = batch.origin, awaited is None or len(replies) in awaited
            replies.append([self._execute_once(request) for request in requests])
        self._sessions.save()
        if self._notices or self._members_changed:
            lineage.extend(self._tracked, entry, self._notices)
        if self._application is not None:
            self._application.end_entry(entry.index, self._state.cluster_version)
        if self._state.sweep_from is not None:
            self._sweep(SWEEP_CHANGES_PER_ENTRY)
        if (after := encode(self._state)) != before:
            self._tracked.put(STATE_KEY, after)
        moved, self._members_changed = self._members_changed, False
        changes, self._changes = self._changes, []  # Freeing them is faster while they are in the CPU's cache.
        deletions = self._deletions
        if not (deletions.begun or deletions.removed):
            return Outcome(replies, changes, moved, self._notices)
        outcome = Outcome(replies, changes, moved, self._notices, deletions.begun, deletions.removed)
        deletions.begun, deletions.removed = [], []
        return outcome

    def read(self, query: Any, table: Table) -> Any:
        """Answer a query from the applied state: a `Range`, a read-only `Txn`, or one of the queries in `commands`.

        `Range` and `Txn` may return a `Failure`.
        """
        if table is not self._table:
            self.load(table)
        match query:
            case ReadCurrent():
                return self._state.revision, mvcc.rows_of(self._deletions.table, query.keys)
            case CheckSize():
                return self._size_error(query)
            case Range():
                return mvcc.read(self._deletions.table, query, self._state.revision, self._state.compact_revision)
            case Txn() if txn.is_read_only(query):
                return self._execute_txn(query, ResultBudget())
            case ReadHistory():
                return read_page(table, query, self._state, self._deletions.pending)
            case ListDeletions():
                return self._deletions.pending
            case Deleting():
                return self._deletions.completed(query)
            case TakeWrittenKeys():
                written, self._tracked.written = self._tracked.written, set()
                return written
            case ReadStatus():
                return self._status()
            case ReadMirror():
                return self._mirror.state
            case ReadCoverage():
                return self._mirror.coverage()
            case ReadAuth():
                return self._auth
            case ReadLastCompaction():
                return compaction.last_compaction(table) or LastCompaction(self._state.compact_revision)
            case HasTransactions():
                return self._has_transactions()
            case AwaitsRevision():
                return table.get(RESTORED_KEY) is not None
            case ReadApplication():
                return self._application
            case ListLeases():
                return LeaseList(self._state.revision, self._leases.by_deadline())
            case lease.CountLeases():
                leases = self._leases
                return lease.LeaseCounts(len(leases), leases.granted, leases.renewed, leases.revoked)
            case ListDueLeases():
                return self._due_leases(query)
            case _:
                return _read_catalog(query, table)

    def digest(self, table: Table) -> bytes:
        """The digest of all replicated state: 32 bytes."""
        return digest_of_pieces(self.pieces(table))

    def pieces(self, table: Table) -> bytes:
        """The pieces of the replicated state, with their digests: see `database.digest`."""
        if table is not self._table:
            self.load(table)
        return self._digest.pieces()

    def update_pieces(self, table: Table) -> Iterator[None]:
        """Prepare the next call of `pieces` in steps."""
        if table is not self._table:
            self.load(table)
        return self._digest.update()

    def rebuild_indexes(self, table: Table) -> Iterator[None]:
        """Rebuild the rows that the digest leaves out."""
        yield from mvcc.rebuild_indexes(table)
        self.load(table)

    def _execute_once(self, request: Request) -> bytes:
        """Execute a request, or return the stored reply if its session has executed it before."""
        self._position += 1
        if request.client == 0:
            self._submitter = self._origin
            return self._begin_signed_session(request) if request.signature else self._execute(request.payload)
        earlier = self._sessions.earlier_reply(request, self._index, self._position)
        if earlier is None:
            return self._execute_in_session(request)
        if isinstance(earlier, Failure):
            return encode(earlier)
        reply, user = reply_and_user(earlier)
        if self._auth.enabled and (not user or user != _user_of(request.payload)):
            return _REPLY_OF_ANOTHER_USER
        return reply

    def _execute_in_session(self, request: Request) -> bytes:
        """Execute a session's new request, and store its reply."""
        budget = self._budget
        self._submitter, self._user, budget.result_bytes, budget.in_session = 0, "", 0, True
        reply = self._execute(request.payload)
        budget.in_session = False
        if not budget.is_storable:
            self._sessions.keep_reply(request, _REPLY_DISCARDED, self._user)
        elif reply == _RESULTS_OMITTED:  # An older member stores the results, and discards other replies for them.
            self._sessions.keep_reply(request, reply, self._user, budget.result_bytes)
        elif reply not in REPEATED_AFTER_LOGIN:
            self._sessions.keep_reply(request, reply, self._user)
        return reply

    def _execute(self, payload: bytes) -> bytes:
        try:
            command = _decode_command(payload)
        except (*UNDECODABLE, RecursionError):
            return _UNKNOWN_COMMAND
        return _encode(self._commands[type(command)](command))

    def _put(self, command: Put) -> Reply:
        state = self._state
        if self._deletions.pending:
            self._deletions.prepare_put(command.key)
        with_results: Failure | bool = True
        if command.prev_kv or command.ignore_value:
            cost = Cost(self._budget.strict)
            cost.add(self._table, (command,), state.revision)
            if not isinstance(with_results := self._budget.admit(cost), bool):
                return with_results
        revision = state.revision + 1
        done = mvcc.put(self._deletions.table, command, revision, 0)
        if not isinstance(done, tuple):  # Much faster than `isinstance(done, Failure)`.
            return done
        old, new = done
        state.revision = revision
        self._changes.append(_Change(revision, command.key, mvcc.kept(old), new))
        return _PutDone(revision, old if command.prev_kv else None) if with_results else error_messages.RESULTS_OMITTED

    def _delete_range(self, command: DeleteRange) -> Reply:
        return self._execute_alone(command)

    def _range(self, command: Range) -> Reply:
        # Unlike a transaction, a single read ignores a negative revision.
        return self._execute_alone(command if command.revision >= 0 else msgspec.structs.replace(command, revision=0))

    def _execute_alone(self, operation: DeleteRange | Range) -> Reply:
        """Execute an operation that may have large results, as the only one of a transaction."""
        done = self._txn(Txn((), (operation,)))
        if isinstance(done, Deleting) and isinstance(done.partial, TxnDone):
            return Deleting(done.revision, done.partial.responses[0], done.numbers)
        return done.responses[0] if isinstance(done, TxnDone) else done

    def _status(self) -> DatabaseStatus:
        state = self._state
        return DatabaseStatus(
            state.revision,
            state.compact_revision,
            state.cluster_version,
            self._is_sweeping(),
            state.full_members,
            self._is_full(),
            tuple(sorted({*self._alarms.raised, *((AlarmKind.NOSPACE, each) for each in state.full_members)})),
        )

    def _due_leases(self, query: ListDueLeases) -> DueLeaseList:
        if self._alarms.has(AlarmKind.CORRUPT):  # Then no lease ends.
            return DueLeaseList((), False, len(self._leases))
        return DueLeaseList(*self._leases.due(query.now, query.limit), len(self._leases))

    def _size_error(self, query: CheckSize) -> Failure | None:
        state = self._state
        if state.cluster_version >= VERSION_12:
            return None
        if query.client and not self._sessions.is_new(query.client, query.number):
            return None
        return txn.size_error(self._table, query.txn, state.revision, state.compact_revision)

    def _txn(self, command: Txn) -> Reply:
        return self._execute_txn(command, self._budget)

    def _execute_txn(self, command: Txn, budget: ResultBudget) -> Reply:
        state = self._state
        if refused := txn.txn_error(command):
            return refused.failure
        deletions = self._deletions
        earlier, hiding = len(deletions.begun), deletions if self._may_hide_keys() else None
        done, changes = txn.execute(
            deletions.table, command, state.revision, state.compact_revision, budget, hiding, len(self._changes)
        )
        if changes:
            state.revision += 1
            self._changes += changes
        if len(deletions.begun) > earlier and isinstance(done, TxnDone):
            return Deleting(done.revision, done, tuple([each.number for each in deletions.begun[earlier:]]))
        return done

    def _may_hide_keys(self) -> bool:
        """Older members remove all keys at once. So do those of PBFT, whose clients compare complete replies."""
        return self._state.cluster_version >= VERSION_12 and not self._byzantine

    def _has_transactions(self) -> bool:
        if self._byzantine:  # PBFT clusters stay at version 1.
            return self._table.get(USES_TRANSACTIONS_KEY) is not None or members.all_know_version_12(self._table)
        return self._state.cluster_version >= VERSION_12

    def _first_transaction(self, command: Command) -> Reply:
        """Refuse a commit or a reservation as older members do, while there are any."""
        if not self._has_transactions():
            return error_messages.UNKNOWN_COMMAND
        self._tracked.put(USES_TRANSACTIONS_KEY, b"")
        self._choose_handlers()
        return self._client_commands[type(command)](command)

    def _commit(self, command: CommitTransaction) -> Reply:
        oldest = max(self._state.compact_revision, self._first_revision)
        writes = commits.validate(self._deletions.table, command, self._state.revision, oldest)
        # The handler of `Txn` knows the alarms.
        done = writes if isinstance(writes, Failure) else self._client_commands[Txn](writes)
        if command.reservation and not (isinstance(done, Failure) and done.code == Code.ABORTED):
            self._notices.append(command)
        return CommitDone(done.revision) if isinstance(done, (TxnDone, Deleting)) else done

    def _reserve(self, command: ReserveKeys) -> Reply:
        """Announce a reservation. A user can delay other writers only where it may write itself."""
        if self._auth.enabled:
            caller = _Caller(self._user, self._auth.revision)
            reads = [(key, end) for key, end in command.reads if self._auth.write_error(caller, key, end) is None]
            command = msgspec.structs.replace(command, reads=tuple(reads))
        return self._notify(command) if command.reads or command.writes else Done()

    def _compact(self, command: Compact) -> Reply:
        state = self._state
        if command.revision <= state.compact_revision:
            return error_messages.COMPACTED
        if command.revision > state.revision:
            return error_messages.FUTURE_REVISION
        self._read_previous_values()
        start = compaction.sweep_start(state.compact_revision)
        state.sweep_from = start if state.sweep_from is None else min(state.sweep_from, start)
        if state.cluster_version >= VERSION_12:
            compaction.record(self._tracked, LastCompaction(state.compact_revision))
        state.compact_revision = command.revision
        return CompactDone(state.revision)

    def _read_previous_values(self) -> None:
        """Complete this entry's changes, as far as memory allows: after a compaction, the history lacks the values."""
        room = results.MAX_RESULT_BYTES
        for at, change in enumerate(self._changes):
            if change.old is mvcc.UNREAD and room > 0:
                for row in mvcc.rows_at_revision(self._deletions.table, change.key, b"", change.revision - 1):
                    self._changes[at] = change = Change(change.revision, change.key, mvcc.decode_pair(row), change.new)
            room -= 0 if change.old is None else len(change.old.value)

    def _raise_revision(self, command: RaiseRevision) -> Reply:
        """Skip revisions after a restore. If the restore has removed the history, they count as compacted, too."""
        state, row = self._state, self._table.get(RESTORED_KEY)
        if row is not None:
            self._tracked.delete(RESTORED_KEY)
            state.revision = max(state.revision, command.revision)
            if row == WITHOUT_HISTORY:
                self._compact(Compact(state.revision))
            else:
                self._first_revision = state.revision
                self._tracked.put(FIRST_REVISION_KEY, b"%d" % state.revision)
            self._notices.append(command)
        return Done()

    def _mirror_step(self, command: MirrorStep) -> Reply:
        done = self._mirror.execute(command, self._now, self._alarm_error())
        if isinstance(done, Failure):
            return done
        self._changes += done.changes
        if done.compact_revision:
            self._compact(Compact(min(done.compact_revision, self._state.revision)))
        if done.has_new_objects and self._make_application is not None:
            self._application = self._make_application(self._tracked, self._byzantine)
        if done.skips_revisions:
            self._notices.append(command)
        self._choose_handlers()
        return Done()

    def _execute_unless_write(self, execute: Callable[[Any], Reply], command: Command) -> Reply:
        return self._mirror.write_refusal if is_write(command) else execute(command)

    def _sweep_on_demand(self, command: Sweep) -> Reply:
        if self._deletions.pending:
            self._deletions.step()
        if self._state.sweep_from is not None:
            self._sweep(SWEEP_CHANGES_PER_COMMAND)
        return SweepDone(self._state.revision, self._is_sweeping())

    def _is_sweeping(self) -> bool:
        return self._state.sweep_from is not None or bool(self._deletions.pending)

    def _sweep(self, max_changes: int) -> None:
        state = self._state
        assert state.sweep_from is not None, "no sweep is in progress"
        if self._deletions.pending and self._deletions.pending[0].revision <= state.compact_revision:
            return  # The sweep would miss the changes that this revision still lacks.
        if self._deletions.begun and self._deletions.begun[0].revision <= state.compact_revision:
            return  # Watches can pin the previous values of this entry's deletions only after the entry.
        state.sweep_from = compaction.sweep(self._tracked, state.sweep_from, state.compact_revision, max_changes)

    def _grant(self, command: LeaseGrant) -> Reply:
        granted = self._leases.grant(command.id, command.ttl, self._now)
        return granted if isinstance(granted, Failure) else LeaseGranted(self._state.revision, granted.ttl)

    def _revoke(self, command: LeaseRevoke) -> Reply:
        if self._leases.get(command.id) is None:
            return error_messages.LEASE_NOT_FOUND
        keys, rest, cost = self._first_keys_of(command.id)
        if isinstance(refused := self._budget.admit(cost), Failure):
            return refused
        self._delete_keys(command.id, keys, rest)
        self._leases.remove(command.id)
        return LeaseRevoked(self._state.revision)

    def _expire(self, command: LeaseExpire) -> Reply:
        """End leases that are due. That can't be refused, so too many long keys are deleted in several entries."""
        expired = []
        for each in () if self._alarms.has(AlarmKind.CORRUPT) else command.ids:
            if not self._leases.is_due(each, self._now):
                continue
            keys, rest, cost = self._first_keys_of(each)
            is_complete = cost.refusal is None
            cost.deleted_bytes = min(cost.deleted_bytes, results.MAX_DELETED_BYTES)
            if isinstance(self._budget.admit(cost), Failure):
                break
            self._delete_keys(each, keys, rest)
            if not is_complete:
                self._leases.begin_expiry(each)
                break
            self._leases.remove(each)
            expired.append(each)
        return LeaseExpired(self._state.revision, tuple(expired))

    def _first_keys_of(self, ended: LeaseId) -> tuple[list[bytes], bytes, Cost]:
        """The keys of a lease to remove at once, the first key to hide or b"", and the cost.

        The keys end with the first that exceeds the limit of a deletion.
        """
        keys: list[bytes] = []
        table, cost = self._deletions.table, Cost(self._budget.strict)
        left = self._deletions.limit(len(self._changes)) if self._may_hide_keys() else mvcc.UNLIMITED_ROWS
        for key in lease.attached_keys(table, ended):
            if left <= 0:
                return keys, key, cost
            keys.append(key)
            left -= mvcc.row_cost(table.get(b"c" + key) or b"")
            if not cost.count_deletion(key):
                break
        return keys, b"", cost

    def _delete_keys(self, ended: LeaseId, keys: list[bytes], rest: bytes) -> None:
        """Delete keys of a lease in one revision: see `_first_keys_of`."""
        state = self._state
        state.revision += bool(keys)
        changes: list[Change] = []
        for key in keys:
            mvcc.delete_into(changes, self._deletions.table, DeleteRange(key), state.revision)
        assert len(changes) == len(keys), "a key is attached to a lease, and does not exist"
        if rest:
            self._deletions.hide_lease(rest, ended, state.revision)
        self._changes += changes

    def _renew(self, command: LeaseRenew) -> Reply:
        renew, now = self._leases.renew, self._now
        return LeaseRenewed(self._state.revision, tuple([renew(each, now) for each in command.ids]))

    def _time_to_live(self, command: LeaseTimeToLive) -> Reply:
        known = self._leases.get(command.id)
        if known is None:
            return LeaseTimeLeft(self._state.revision, -1)
        keys, cost = [], Cost(self._budget.strict)
        for key in lease.attached_keys(self._deletions.table, command.id) if command.keys else iter(()):
            keys.append(key)
            cost.result_bytes += results.PAIR_BYTES + len(key)
            if cost.refusal is not None:
                break
        if (admitted := self._budget.admit(cost)) is not True:
            return admitted or error_messages.RESULTS_OMITTED
        remaining = known.ttl if known.deadline == lease.HELD else max(known.deadline - self._now, 0) // SECOND
        return LeaseTimeLeft(self._state.revision, remaining, known.ttl, tuple(keys))

    def _publish(self, command: Publish) -> Reply:
        is_first = self._table.get(members.registration_key(command.member.id)) is None
        reply = members.publish(self._tracked, command)
        if self._begin_lineage() or is_first:
            self._notices.append(command)
        return reply

    def _begin_lineage(self) -> bool:
        return self._state.cluster_version >= VERSION_13 and lineage.begin(self._tracked)

    def _change_members(self, change: Callable[[TrackedTable, Any], Reply], command: Command) -> Reply:
        """Execute a command that changes members' addresses."""
        self._members_changed = True
        return change(self._tracked, command)

    def _change_nodes(self, change: Callable[[TrackedTable, Any], Reply], command: Command) -> Reply:
        self._members_changed = True
        return self._notify_if_done(change, command)

    def _execute_if_permitted(
        self, is_permitted: Callable[[Any, NodeId], bool], execute: Callable[[Any], Reply], command: Any
    ) -> Reply:
        """Execute a command about a member if its submitter is permitted to. Used with PBFT, where members may lie."""
        return (
            execute(command)
            if self._submitter and is_permitted(command, self._submitter)
            else error_messages.NOT_THE_MEMBER_ITSELF
        )

    def _execute_for_user(self, command: ForUser) -> Reply:
        self._user = user = command.user
        return self._execute_for(_Caller(user, command.auth_revision), command.command)

    def _execute_for_server(self, command: ForServer) -> Reply:
        return self._client_commands[type(command.command)](command.command)

    def _execute_for(self, caller: Caller, command: ClientCommand) -> Reply:
        """Execute a command if the caller has all permissions that it needs now."""
        return self._auth.command_error(caller, command) or self._client_commands[type(command)](command)

    def _change_auth(self, command: AuthCommand) -> Reply:
        refused = self._auth.execute(command)
        if type(command) in (AuthEnable, AuthDisable):
            self._choose_handlers()
        return refused or self._auth_changed(command)

    def _auth_changed(self, command: AuthCommand) -> Reply:
        self._notices.append(command)
        return AuthDone(self._state.revision)

    def _change_permissions_in_keyspace(self, command: InKeyspace) -> Reply:
        if not keyspaces.exists(self._table, command.keyspace):
            return keyspaces.unknown(command.keyspace)
        return self._auth.execute_in(command.keyspace, command.command) or self._auth_changed(command.command)

    def _create_token(self, command: TokenCreate) -> Reply:
        refused = self._auth.create_token(command, self._index, self._now)
        return refused or TokenCreated(self._state.revision, self._index)

    def _renew_tokens(self, command: TokenRenew) -> Reply:
        self._auth.tokens.renew(command.digests, self._now)
        return Done()

    def _expire_tokens(self, command: TokenExpire) -> Reply:
        self._auth.tokens.expire(command.digests, self._now)
        return Done()

    def _alarm(self, command: Alarm) -> Reply:
        full = set(self._state.full_members) - {command.member}
        self._state.full_members = tuple(sorted(full | {command.member} if command.raised else full))
        self._choose_handlers()
        return Done()

    def _set_alarm(self, command: SetAlarm) -> Reply:
        full = command.kind == AlarmKind.NOSPACE and command.member in self._state.full_members
        found = full or (command.kind, command.member) in self._alarms.raised
        refused = self._alarms.change(command)
        if full and not command.raised:
            self._alarm(Alarm(command.member, False))
        self._choose_handlers()
        self._notices.append(command)
        return refused or AlarmSet(self._state.revision, found)

    def _create(self, create: Callable[[TrackedTable, Any], Reply], command: Command) -> Reply:
        """Create a keyspace or bucket."""
        if self._mirror.is_closed and not self._mirror.state.restores:
            return READ_ONLY
        return self._alarm_error() or self._notify_if_done(create, command)

    def _alarm_error(self) -> Failure | None:
        """The error for a command that adds data, if an alarm forbids that."""
        if self._alarms.has(AlarmKind.CORRUPT):
            return error_messages.CORRUPT
        return error_messages.NO_SPACE if self._is_full() else None

    def _notify_if_done(self, execute: Callable[[TrackedTable, Any], Reply], command: Command) -> Reply:
        """Execute a command about keyspaces or buckets, and pass it to the observers of the log if it has succeeded."""
        reply = execute(self._tracked, command)
        if not isinstance(reply, Failure):
            self._notices.append(command)
        return reply

    def _delete_keyspace(self, command: DeleteKeyspace | DeleteClosedKeyspace) -> Reply:
        if self._alarms.has(AlarmKind.CORRUPT):
            return error_messages.CORRUPT
        if refused := keyspaces.delete(self._tracked, command):
            return refused
        self._auth.forget_keyspace(command.name)
        self._notices.append(command)
        return Done()

    def _call_application(self, command: Calls) -> Reply:
        """Execute calls of replicated objects. Raises NewerFormat if this member's program lacks them."""
        try:
            if self._application is None:
                raise NewerFormat(
                    "another member calls replicated objects, and this one has none: start it in the same program as "
                    "the others, with ostraka.Node; nothing was changed"
                )
            return CallsDone(self._application.execute(command.payload))
        except NewerFormat:
            if self._byzantine:  # A faulty member or client may have sent it, so it must not stop the others.
                return error_messages.UNKNOWN_COMMAND
            raise

    def _notify(self, command: Command) -> Reply:
        """Pass a command to the observers of the log."""
        self._notices.append(command)
        return Done()

    def _remove_alarms_of_former_members(self, everyone: Sequence[NodeId]) -> None:
        """Clear the alarms of removed members, which can't clear them themselves."""
        self._alarms.forget(members.former_members(self._table))
        self._state.full_members = tuple([each for each in self._state.full_members if each in everyone])
        self._choose_handlers()

    def _is_full(self) -> bool:
        """True if commands that need disk space are refused: members lack space, or a client has raised NOSPACE."""
        reported = len(self._state.full_members) > (members.max_faulty(self._table) if self._byzantine else 0)
        return reported or self._alarms.has(AlarmKind.NOSPACE)

    def _choose_handlers(self) -> None:
        """Choose the method for each command by alarms, auth and version, so that a put need not check these."""
        clients = self._client_commands
        full = self._is_full()  # Deletions and compactions are executed even if this is true.
        clients[Put] = self._refuse_for_space if full else self._put
        clients[LeaseGrant] = self._refuse_for_space if full else self._grant
        clients[Txn] = self._refuse_txn_with_puts if full else self._txn
        clients |= {DeleteRange: self._delete_range, Compact: self._compact, LeaseRevoke: self._revoke}
        is_first_version = self._state.cluster_version < VERSION_11
        clients[InKeyspace] = self._refuse_unknown if is_first_version else self._change_permissions_in_keyspace
        clients |= {CommitTransaction: self._commit, ReserveKeys: self._reserve}
        if self._state.cluster_version < VERSION_12 and self._table.get(USES_TRANSACTIONS_KEY) is None:
            clients |= dict.fromkeys((CommitTransaction, ReserveKeys), self._first_transaction)
        if self._alarms.has(AlarmKind.CORRUPT):
            clients |= dict.fromkeys((Put, DeleteRange, Compact, LeaseGrant, LeaseRevoke), self._refuse_as_corrupt)
            clients[Txn] = self._refuse_txn_as_corrupt
        clients |= dict.fromkeys(get_args(AuthCommand), self._change_auth)
        is_fenced = self._alarms.has(AlarmKind.CORRUPT) and self._state.cluster_version >= VERSION_13
        if is_fenced:
            clients |= dict.fromkeys((*get_args(AuthCommand), InKeyspace), self._refuse_as_corrupt)
        self._commands = self._member_commands | clients
        if self._state.cluster_version >= VERSION_13:
            self._commands[ChangeRing] = partial(self._notify_if_done, buckets.change_ring_of_active_nodes)
        if is_fenced:
            self._commands |= dict.fromkeys((DeleteBucket, SetReplicas), self._refuse_as_corrupt)
        if full or self._alarms.has(AlarmKind.CORRUPT):
            self._commands[Calls] = self._refuse_for_space if full else self._refuse_as_corrupt
        if self._auth.enabled:
            self._commands |= dict.fromkeys(clients, partial(self._execute_for, NOBODY))
        if self._mirror.is_closed:
            for kind in [*clients, *_REFUSED_BY_MIRRORS]:
                self._commands[kind] = partial(self._execute_unless_write, self._commands[kind])
        self._auth.unavailable = None
        if is_first_version:  # Older members may not know the newer commands.
            self._commands |= dict.fromkeys(_SINCE_VERSION_11, self._refuse_unknown)
            self._auth.unavailable = (
                error_messages.NO_USERS_WITH_PBFT if self._byzantine else error_messages.NO_USERS_YET
            )
            if not self._byzantine:  # PBFT clusters stay at version 1.
                self._commands[Calls] = self._refuse_unknown
        if self._state.cluster_version < VERSION_12:
            self._commands |= dict.fromkeys(_SINCE_VERSION_12, self._refuse_unknown)
        if self._state.cluster_version < VERSION_13:
            self._commands[SetForked] = self._refuse_unknown

    def _refuse_unknown(self, command: Command) -> Reply:
        return error_messages.UNKNOWN_COMMAND

    def _refuse_for_space(self, command: Command) -> Reply:
        return error_messages.NO_SPACE

    def _refuse_txn_with_puts(self, command: Txn) -> Reply:
        return error_messages.NO_SPACE if txn.has_puts(command) else self._txn(command)

    def _refuse_as_corrupt(self, command: Command) -> Reply:
        return error_messages.CORRUPT

    def _refuse_txn_as_corrupt(self, command: Txn) -> Reply:
        return self._txn(command) if txn.is_read_only(command) else error_messages.CORRUPT

    def _register_session(self, command: RegisterSession) -> Reply:
        client = self._sessions.begin(command.nonce, self._index, self._position)
        return client if isinstance(client, Failure) else SessionBegun(client)

    def _begin_signed_session(self, request: Request) -> bytes:
        """Begin a session for the key that signed this request. No other signed request is valid outside a session."""
        try:
            command = decode_command(request.payload)
        except (*UNDECODABLE, RecursionError):
            return _UNKNOWN_COMMAND
        if not isinstance(command, RegisterSession):
            return encode(error_messages.SIGNED_WITHOUT_SESSION)
        key = request.signature[:KEY_BYTES]
        client = self._sessions.begin(command.nonce, self._index, self._position, key)
        return encode(client if isinstance(client, Failure) else SessionBegun(client))

    def _cluster_version(self, command: ClusterVersion) -> Reply:
        self._require_supported(command.version)
        self._state.cluster_version = max(self._state.cluster_version, command.version)
        if self._begin_lineage():
            self._notices.append(command)
        self._choose_handlers()
        return Done()

    def _member_version(self, command: MemberVersion) -> Reply:
        return members.set_version(self._tracked, command)

    def _require_supported(self, version: int) -> None:
        if version > self.version:
            raise NewerFormat(
                f"the cluster has gone on to version {version} of its commands, and this version of Ostraka knows "
                f"{self.version}: start the newer version; nothing was changed"
            )
        if 1 < version < COMMAND_VERSION and version not in RELEASED_VERSIONS:
            raise unreleased_format(f"the cluster has version {version} of its commands")


def _read_catalog(query: Any, table: Table) -> Any:
    """Answer a query about members, nodes, keyspaces or buckets."""
    match query:
        case ListMembers():
            return members.known_members(table)
        case ListNodes():
            return nodes.known(table)
        case FindNode():
            return nodes.find(table, query.id)
        case ListKeyspaces():
            return keyspaces.known(table)
        case ListPlacements():
            return placement.known(table)
        case ReadFirstRevision():
            return keyspaces.first_revision(table, query.name)
        case ListDeletedGroups():
            return keyspaces.deleted_groups(table)
        case ListBuckets():
            return buckets.known(table)
        case _:
            raise TypeError(f"not a query of the database: {query!r}")


def _user_of(payload: bytes) -> str:
    """The user that a client's command belongs to; "": none."""
    try:
        command = decode_command(payload)
    except (*UNDECODABLE, RecursionError):
        return ""
    return command.user if isinstance(command, ForUser) else ""
