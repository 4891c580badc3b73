"""Computes the most advanced state from the data directories that survive the loss of a majority.

The directories are not changed. The log entries after the last flush are applied in memory to the most advanced table.
If no table is whole, the readable parts take their place: see `salvage`.

A lost entry may have written any key. So all keys of a group are in doubt if the directories themselves show such a
loss: see `shows_loss`. After a log has lost its end, the state is whole, but may be an earlier one: see `has_lost_log`.
Writes that only absent members had leave no trace, nor do those after a directory was copied. The report says so.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import blake2b
from itertools import chain, pairwise
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from ostraka.backup.recovery.divergence import changes, continues, require_no_fork, require_one_lineage
from ostraka.backup.recovery.lost_files import SurvivingFiles, find_birth, find_identity
from ostraka.backup.recovery.salvage.losses import Losses
from ostraka.backup.recovery.salvage.store import Salvaged, salvage
from ostraka.backup.recovery.salvage.structures import Structures
from ostraka.backup.recovery.salvage.users import needs_lock
from ostraka.backup.recovery.salvage.versions import (
    GROUPS,
    SurvivingLog,
    group_prefixes,
    log_positions,
)
from ostraka.backup.recovery.surviving_log import CONTINUE, Continuation, have_all_commits, may_commit_without
from ostraka.backup.restoring.new_directory import require_finished
from ostraka.backup.restoring.restore import PartialCommits, raise_revision
from ostraka.backup.scratch import naming_full_tmpdir
from ostraka.consensus.engines import ENGINES
from ostraka.database import layout, lease, mvcc
from ostraka.database.access.users import ReadAuth
from ostraka.database.call_journal import OBJECT_ROWS, CallRecorder
from ostraka.database.cluster import backup_series, buckets, catalog, keyspaces, lineage
from ostraka.database.cluster.alarms import Alarms
from ostraka.database.cluster.placement import known as known_placements
from ostraka.database.commands import (
    KnownMembers,
    ListMembers,
    ReadStatus,
    decode_command,
)
from ostraka.database.deletions.steps import Deletions
from ostraka.database.digest import TrackedTable
from ostraka.database.machine import Database
from ostraka.database.rows.table import MvccTable
from ostraka.database.state import STATE_KEY, DatabaseState, decode_state
from ostraka.errors import ConfigurationError, Corruption, StorageError, WrongIdentity
from ostraka.model.ids import BUCKETS, DEFAULT_GROUP, SECOND, ClusterTime, GroupId, Index, NodeId
from ostraka.model.machine import Table
from ostraka.model.placement import PlacedReplica, Placement
from ostraka.model.requests import Members, SnapshotMeta, genesis
from ostraka.node.basics.state_location import (
    APPLIED,
    DESCRIPTORS,
    decode_meta,
    record_decoder,
    stored_descriptor,
    stored_since,
)
from ostraka.storage.birth_record import Birth
from ostraka.storage.identity import FILE as IDENTITY_FILE
from ostraka.storage.identity import Identity
from ostraka.storage.log.hard_state import FILE as HARD_STATE_FILE
from ostraka.storage.log.hard_state import read_hard_states
from ostraka.storage.log.log_directory import log_directory
from ostraka.storage.log.log_end import noted_sequence
from ostraka.storage.log.segment import Record
from ostraka.storage.log.wal import read_set_aside, read_undamaged_records
from ostraka.storage.read_only import ReadOnlyStore, keep_stopped
from ostraka.storage.stores import has_flushed, may_have_lost_end, open_without_writing
from ostraka.storage.table.backing import Pair
from ostraka.storage.table.damage import ASIDE, is_damage_of_files, marked_damage, require_no_fault_of_the_process
from ostraka.storage.table.table import STORE_DIRECTORY

_encode: Final = msgspec.msgpack.Encoder().encode
_ROWS_OF_THE_OLD_CLUSTER: Final = (
    layout.MEMBER_ADDRESSES,
    layout.REGISTRATIONS,
    layout.BUCKETS,
    layout.FORKED_NODES,
    layout.LINEAGE,
    layout.KEYSPACES,
    layout.LEASE_CLOCK,
    layout.NODES,
    layout.CODE_ANNOUNCEMENTS,
    layout.PLACEMENTS,
    layout.KEYSPACE_SETTINGS,
    layout.RING,
    layout.BUCKET_SESSION_KEY,
    layout.USES_TRANSACTIONS,
    layout.MEMBER_VERSIONS,
)


class Survivor(msgspec.Struct):
    """The content of one data directory."""

    path: Path
    identity: Identity
    birth: Birth
    runs: list[list[Any]]  # The undamaged records of its log: see `surviving_log`.
    log_damage: list[str]
    last_write: datetime | None  # The date of the log's files, if any: the time of the last write, or of a copy.
    records: list[list[Record]]  # The runs with the encoded records of all groups.
    set_aside: list[list[Record]]  # The same for a damaged log that the node has replaced.
    own_log: SurvivingLog  # Without the log that was set aside.
    has_log_end: bool  # True if the file `log-end` would show that the log was shortened.
    birth_damage: str = ""  # If set, `birth` has only what the log shows.
    store_name: str = STORE_DIRECTORY  # The directory of its table, within `path`.
    store: ReadOnlyStore | None = None
    table: Table | None = None
    store_damage: str = ""
    applied: SnapshotMeta | None = None  # None: the table is empty or damaged.
    salvaged: Salvaged | None = None  # If set, `store` has the readable part of a damaged table.
    lost_writes: str = ""  # The result of `find_lost_writes`, after any salvage.

    @property
    def engine(self) -> str:
        """The name of the cluster's consensus engine."""
        return self.birth.consensus.partition(":")[0]

    @property
    def store_path(self) -> Path:
        return self.path / self.store_name

    @property
    def is_data_node(self) -> bool:
        """True if its default group is only a copy of the catalog."""
        return self.birth.machine != 0

    @property
    def damage(self) -> list[str]:
        """A description of each damaged part."""
        return [*filter(None, [*self.log_damage, self.birth_damage, self.store_damage])]

    @property
    def has_whole_log(self) -> bool:
        """False if the log is damaged, or may have been copied before the member's last writes."""
        may_lack_writes = self.salvaged is not None and self.salvaged.may_lack_writes
        return not (self.log_damage or self.birth_damage or may_lack_writes)

    def find_lost_writes(self) -> str:
        """The evidence that this directory lacks writes that it once had; "" if there is none."""
        if self.store is None or self.table is None:
            return ""
        if self.salvaged is not None and self.salvaged.needs_log and not self.has_log_end:
            return "the table has lost its newest files, and without the file log-end, the log may be shortened"
        try:
            positions = _positions(self.store)
        except StorageError:  # The damage is in a group that another survivor gives.
            return ""
        if _log_of(self).has_gap_after(positions):
            return "the table is older than the beginning of the log, as in a slow copy of a running member"
        if self.own_log.has_damage_after(positions):
            return "the log has lost writes that are newer than the table"
        return ""

    def losses_of(self, group: GroupId) -> Losses:
        """The losses of a group's salvaged table."""
        return Losses() if self.salvaged is None else self.salvaged.losses.get(group, self.salvaged.other_losses)

    def replica_of(self, group: GroupId, placement: Placement | None) -> PlacedReplica:
        """The newest replica of a keyspace's group that this node may have. Its table and the catalog may both lag."""
        own = self.identity.member
        stored = 0 if self.store is None or self.table is None else stored_since(self.store.table(DESCRIPTORS), group)
        placed = [replica.since for replica in placement.replicas if replica.node == own] if placement else []
        return PlacedReplica(own, max([stored, *placed]))

    def runs_of(self, log: GroupId) -> list[list[Any]]:
        """The undamaged records of a replica of a keyspace's group: see `placement.log_id`."""
        decode = record_decoder(ENGINES[self.engine].record)
        return [[decode(payload) for owner, payload, _ in run if owner == log] for run in self.records]

    def state_of(self, group: GroupId) -> tuple[Table | None, SnapshotMeta | None]:
        """The table of a keyspace's group, if it is readable, and its log position; None: it is empty."""
        if self.store is None or self.table is None:
            return None, None
        descriptor = stored_descriptor(self.store.table(DESCRIPTORS), group)
        table = MvccTable(self.store, descriptor.prefix(group), is_plain=True)
        applied = table.get(APPLIED)
        return table, None if applied is None else decode_meta(applied)

    @property
    def last(self) -> Index:
        """The last index in the log or the table."""
        marks = [record.mark() for run in self.runs for record in run[-1:]]
        return max([*marks, self.applied.index if self.applied else 0])


def shows_loss(holders: Sequence[Survivor]) -> bool:
    """True if each of these holders of some data has lost writes. One whole copy may have all that the others lack."""
    readable = [holder for holder in holders if holder.table is not None]
    has_other_log = any(holder.table is None and not holder.log_damage for holder in holders)
    return bool(readable) and not has_other_log and all(holder.lost_writes for holder in readable)


def read_survivor(path: Path) -> Survivor:
    """Read the data directory of a member that is not running, and keep it from starting.

    Raises ConfigurationError, DirectoryInUse, StorageError, OSError.
    """
    if not path.is_dir():
        raise ConfigurationError(f"{path} is not a directory: give the --data-dir of a member")
    keep_stopped(path)
    require_finished(path)
    if not log_directory(path).is_dir():
        raise ConfigurationError(
            f"the log of {path} is not in {log_directory(path)}: copy its files wal-* to {path}, and delete the file "
            f"log-directory there"
        )
    files = SurvivingFiles(path)
    identity = find_identity(files)
    if identity is None:
        raise ConfigurationError(f"{path} is not a data directory of Ostraka: give the --data-dir of a member")
    _refuse_nested(path)
    records, damage = read_undamaged_records(files, identity)
    birth, birth_damage = find_birth(files, identity.member, path.stem, records)
    own_log = SurvivingLog(records, bool(damage), birth.index)
    engine = ENGINES.get(birth.consensus.partition(":")[0])
    if engine is None:
        raise ConfigurationError(
            f"{path} has the log of the engine {birth.consensus}, whose rules this command does not know: "
            "start a member, and save its data with `ostraka snapshot save --stale`"
        )
    try:
        kept = read_hard_states(files).groups
    except Corruption:  # The log has the same terms and votes.
        kept = {}
    damage += sorted({log.log_damage for log in kept.values() if log.log_damage})
    set_aside = read_set_aside(files, identity)
    if recovering := {group for group, log in kept.items() if log.log_damage and group != BUCKETS}:
        # If most members have set their logs aside, only those logs have the entries since the last flush.
        earlier = [[record for record in run if record[0] in recovering] for run in set_aside]
        records = earlier + records
    decode = record_decoder(engine.record)
    own = [] if birth.machine else records  # A data node has no log of the default group.
    runs = [[decode(payload) for group, payload, _ in run if group == DEFAULT_GROUP] for run in own]
    dates = [datetime.fromtimestamp(file.stat().st_mtime, UTC) for file in log_directory(path).glob("wal-*")]
    has_log_end = noted_sequence(files, identity) > 0
    survivor = Survivor(
        path, identity, birth, runs, damage, max(dates, default=None), records, set_aside, own_log, has_log_end
    )
    survivor.birth_damage = birth_damage
    _open_store(survivor)
    if _awaits_refill(survivor):
        survivor.store_name += ASIDE
        survivor.store = survivor.table = None
        _open_store(survivor)
    return survivor


def _awaits_refill(survivor: Survivor) -> bool:
    """True if a start has set a damaged table aside, and neither the new table nor the log has its data."""
    if survivor.applied is not None or not (survivor.path / (STORE_DIRECTORY + ASIDE)).is_dir():
        return False
    path = survivor.store_path
    # A damaged table may only look empty. Its files are newer than those that were set aside.
    is_empty = not (has_flushed(path) if survivor.store_damage else may_have_lost_end(path))
    return is_empty and not _log_of(survivor).continues({})


def _open_store(survivor: Survivor) -> None:
    survivor.store_damage = marked_damage(survivor.store_path)
    if survivor.store_damage:
        return
    with naming_full_tmpdir():
        try:
            _use_store(survivor, open_without_writing(survivor.store_path))
        except StorageError as error:
            require_no_fault_of_the_process(error)
            survivor.store_damage = str(error)


def _refuse_nested(path: Path) -> None:
    """`mv data old` puts the data into `old` if an earlier recovery has left that. Raises ConfigurationError."""
    for inner in sorted(path.iterdir()):
        # The names are compared, since Windows and macOS would take RocksDB's file `IDENTITY` for ours.
        has_data = any(file.name in (IDENTITY_FILE, HARD_STATE_FILE) for file in inner.glob("*"))
        if has_data and not re.fullmatch(r"process-\d+", inner.name):  # Those of `--processes` belong there.
            raise ConfigurationError(
                f"the data directory {path} contains another one, {inner}, as after a second `mv` to the same name: "
                "give the latter if it has the newer data, or else take it out of the former; nothing was changed"
            )


def _use_store(survivor: Survivor, store: ReadOnlyStore) -> None:
    descriptor = stored_descriptor(store.table(DESCRIPTORS), DEFAULT_GROUP)
    table = MvccTable(store, descriptor.prefix(DEFAULT_GROUP))
    applied = table.get(APPLIED)
    survivor.store = store
    survivor.table, survivor.applied = table, None if applied is None else decode_meta(applied)


def _salvage_unless_whole(survivors: Sequence[Survivor]) -> None:
    """Salvage the tables of these survivors if all are damaged. Raises StorageError, OSError."""
    damage = []
    for survivor in survivors:
        damage.append(survivor.store_damage or _hidden_damage(survivor))
        if not damage[-1]:
            return
    for survivor, reason in zip(survivors, damage, strict=True):
        path = survivor.store_path
        marked = marked_damage(path)
        survivor.store_damage = reason
        survivor.salvaged = salvage(
            path, _log_of(survivor), is_distrusted=bool(marked) and not is_damage_of_files(marked)
        )
        _use_store(survivor, survivor.salvaged.store)


def _hidden_damage(survivor: Survivor) -> str:
    """The damage of a table that could be opened; "" if there is none. All its rows are read."""
    assert survivor.store is not None, "it is open"
    path, rows = survivor.store_path, survivor.store.table(GROUPS)
    try:
        for _ in rows.scan(b"", None):
            pass
        positions = _positions(survivor.store)
    except StorageError as error:
        require_no_fault_of_the_process(error)
        return str(error)
    if (_log_of(survivor).has_gap_after(positions) or survivor.own_log.has_lost_end) and may_have_lost_end(path):
        return f"the MANIFEST in {path} has lost its end"
    return ""


def _positions(store: ReadOnlyStore) -> dict[GroupId, Index]:
    return {DEFAULT_GROUP: 0} | log_positions(store.table, group_prefixes(store.table(GROUPS)))


def _log_of(survivor: Survivor) -> SurvivingLog:
    return SurvivingLog(survivor.records, bool(survivor.log_damage or survivor.birth_damage), survivor.birth.index)


def _most_advanced_table(survivors: Sequence[Survivor]) -> tuple[Survivor, Table]:
    """The least damaged table with the highest log position. To find damage, all its rows are read."""

    def rank(survivor: Survivor) -> tuple[tuple[bool, ...], Index]:
        return survivor.losses_of(DEFAULT_GROUP).rank, survivor.applied.index if survivor.applied else 0

    _salvage_unless_whole(survivors)
    for survivor in sorted(survivors, key=rank, reverse=True):
        if survivor.table is not None:
            try:
                for _ in survivor.table.scan(b"", None):
                    pass
                return survivor, survivor.table
            except StorageError as error:
                survivor.table, survivor.applied, survivor.store_damage = None, None, str(error)
    damage = "; ".join(survivor.store_damage for survivor in survivors)
    raise Corruption(f"{damage}. No survivor has a readable table: restore a backup with `ostraka snapshot restore`")


def _readable_catalogs(survivors: Sequence[Survivor]) -> dict[Path, Table]:
    tables = {}
    for survivor in survivors:
        with suppress(StorageError):
            if (
                survivor.table is not None
                and not survivor.losses_of(DEFAULT_GROUP).settings
                and catalog.rows(survivor.table)
            ):
                tables[survivor.path] = survivor.table
    return tables


class Counts(NamedTuple):
    """Numbers of objects in the recovered state."""

    keys: int
    leases: int
    sessions: int
    users: int


class Recovered:
    """The most advanced state that the survivors have together."""

    def __init__(self, survivors: Sequence[Survivor]) -> None:
        """Raises ConfigurationError, WrongIdentity, StorageError."""
        self.survivors: Final = sorted(survivors, key=lambda survivor: survivor.identity.member)
        require_one_cluster(self.survivors)
        members = [survivor for survivor in self.survivors if not survivor.is_data_node]
        self.has_member: Final = bool(members)  # Data nodes alone have only sharded keyspaces and buckets.
        members = members or self.survivors
        birth = members[0].birth
        voters = next((member.birth.voters for member in members if member.birth.voters), ())
        self.base, self.table = _most_advanced_table(members)
        for survivor in self.survivors:
            survivor.lost_writes = survivor.find_lost_writes()
        catalogs = _readable_catalogs(self.survivors)
        require_one_lineage(catalogs)
        self.state: Final = self.base.applied or genesis(Members(voters))
        self.losses: Final = self.base.losses_of(DEFAULT_GROUP)
        runs = [] if self.losses.position else [run for member in members for run in member.runs]
        self.log: Final[Continuation] = CONTINUE[birth.consensus.partition(":")[0]](self.state, runs)
        self.losses.doubt_writes(self.log.entries, decode_command)
        if self.log.lacks_writes or shows_loss(members):
            self.losses.doubt_all_keys()
        if self.base.applied is None and self.base.salvaged is None and self.log.lost[:1] and self.log.lost[0][0] == 1:
            raise Corruption(
                f"{self.base.path} has an empty table, and no log begins with the first entry: restore a backup with "
                "`ostraka snapshot restore`"
            )
        self.last: Final[Index] = max(self.state.index, self.log.last)
        self.stamp: Final[ClusterTime] = max([self.state.stamp, *(entry.stamp for entry in self.log.entries)])
        self.database: Final = Database(self.table, make_application=CallRecorder)
        for entry in self.log.entries:  # The changes stay in memory, since the table is never committed.
            self.database.apply(entry, self.table)
        self.known: Final[KnownMembers] = self.database.read(ListMembers(), self.table)
        undamaged = {survivor.identity.member for survivor in self.survivors if self.is_intact(survivor)}
        may_lack_entries = may_commit_without(birth.consensus, self.log.members, undamaged)
        # True if a damaged log may have had the only surviving copy of the last writes.
        self.has_lost_log: Final = may_lack_entries and any(member.log_damage for member in members)
        self.structures: Final = Structures(self.losses, self._pairs())
        # The reset of indexes in `fill` takes a revision.
        revision = self.database.read(ReadStatus(), self.table).revision
        self.revision: Final[int] = revision + 1 if self.structures.collections else revision
        self.needs_lock: Final = needs_lock(self.database.read(ReadAuth(), self.table), self.losses, self.log.entries)
        is_quorum = have_all_commits(birth.consensus, self.log.members, undamaged)
        if is_quorum:  # Then the entries of the logs count as committed, so they must fit, too.
            require_one_lineage(catalogs)
        newer = [table for table in catalogs.values() if not continues(self.table, table)]
        self.catalog: Final = max(newer, key=changes, default=self.table)  # A data node may know more than the members.
        self.has_all_commits: Final = is_quorum and not newer and not self.losses.is_partial
        self.keyspaces: Final = keyspaces.known(self.catalog)
        self.placements: Final = known_placements(self.catalog)
        self.buckets: Final = buckets.known(self.catalog)
        groups = [DEFAULT_GROUP, *[group for keyspace in self.keyspaces for group in keyspace.groups]]
        require_no_fork([survivor.path for survivor in self.survivors], [self._tables_of(group) for group in groups])

    def _pairs(self) -> Iterator[Pair]:
        for _, row in Deletions(TrackedTable(self.table)).table.scan(layout.CURRENT, layout.CURRENT_END):
            pair = mvcc.decode_pair(row)
            yield pair.key, pair.value

    def _tables_of(self, group: GroupId) -> dict[Path, Table]:
        tables = {}
        for source in self.sources_of(group):
            with suppress(StorageError):
                if (table := source.state_of(group)[0]) is not None and not source.losses_of(group).settings:
                    tables[source.path] = table
        return tables

    def sources_of(self, group: GroupId) -> list[Survivor]:
        """The survivors whose replicas of a group count. An older copy of a node may have continued a removed one."""
        placed = self.placements.groups.get(group)
        if placed is None or placed.is_changing or self.catalog is self.table:
            return self.survivors
        holders = [
            survivor
            for survivor in self.survivors
            if survivor.identity.member in placed.nodes and survivor.table is not None
        ]
        return holders or self.survivors

    def best_source_of(self, group: GroupId) -> Survivor:
        """The survivor with the least damaged and most advanced table of a keyspace's group."""

        def rank(source: Survivor) -> tuple[tuple[bool, ...], Index]:
            applied = source.state_of(group)[1]
            return source.losses_of(group).rank, applied.index if applied else 0

        return max([source for source in self.sources_of(group) if source.table is not None], key=rank)

    def unlisted_groups(self) -> list[GroupId]:
        """The salvaged groups whose keyspaces may be missing in the damaged list of keyspaces."""
        if self.base.salvaged is None or not self.losses.settings:
            return []
        listed = {DEFAULT_GROUP, BUCKETS, *[group for keyspace in self.keyspaces for group in keyspace.groups]}
        return sorted(self.base.salvaged.losses.keys() - listed)

    def is_intact(self, survivor: Survivor) -> bool:
        """True if this survivor still has all entries that it has acknowledged."""
        disks = {registration.member.id: registration.disk for registration in self.known.registrations}
        own = survivor.identity
        if not survivor.has_whole_log or (survivor.store_damage and self.log.lost):
            return False
        return disks.get(own.member, own.disk) == own.disk

    def missing_members(self) -> dict[NodeId, str]:
        """The names or peer URLs of the members that are not among the survivors."""
        present = {survivor.identity.member for survivor in self.survivors}
        names = {registration.member.id: registration.member.name for registration in self.known.registrations}
        urls = {member: ",".join(address.peer_urls) for member, address in self.known.addresses}
        latest = self.log.members[-1]
        return {
            member: names.get(member) or urls.get(member) or f"{member:x}"
            for member in latest.everyone()
            if member not in present
        }

    def peer_urls(self, survivor: Survivor) -> Sequence[str]:
        """The latest peer URLs of this member."""
        own_id = survivor.identity.member
        urls = next((address.peer_urls for member, address in self.known.addresses if member == own_id), ())
        return urls or survivor.birth.peer_urls.get(own_id, ())

    def counts(self) -> Counts:
        """The numbers of keys, leases, sessions and users."""
        table = Deletions(TrackedTable(self.table)).table
        prefixes = layout.CURRENT, layout.LEASES, layout.SESSIONS
        keys, leases, sessions = (sum(1 for _ in table.scan(*layout.span(prefix))) for prefix in prefixes)
        return Counts(keys, leases, sessions, len(self.database.read(ReadAuth(), self.table).users()))

    def _clusters(self) -> list[int]:
        """The id of the survivors' cluster, and those from which that was recovered."""
        return [self.survivors[0].identity.cluster, *lineage.recovered_from(self.table)]

    def origin(self) -> bytes:
        """A hash of the recovered state."""
        hasher = blake2b(_encode((self._clusters(), self.state.index)), digest_size=16)
        for entry in self.log.entries:
            hasher.update(_encode(entry))
        return hasher.digest()

    def fill(self, table: Table, commit: Callable[[], None], bump: int | None, mark_compacted: bool) -> None:
        """Write the state to an empty table, without the old members, sharded keyspaces and buckets.

        See `restore.fill`.
        """
        part = PartialCommits(commit)
        # The history comes before the current rows, so that large ones become stubs.
        # Other keys that begin with a zero byte belong to the node.
        others = chain(self.table.scan(layout.HISTORY, None), self.table.scan(b"\x01", layout.HISTORY))
        for key, value in chain(self.table.scan(*OBJECT_ROWS), others):
            if key.startswith(_ROWS_OF_THE_OLD_CLUSTER):
                continue
            if key.startswith(layout.LEASES):
                # The owners can renew their leases only when the new cluster has started.
                stored = lease.decode(value)
                stored.deadline = self.stamp + stored.ttl * SECOND
                value = lease.encode(stored)
            table.put(key, value)
            part.count(len(value))
        deletions = Deletions(TrackedTable(table))
        while deletions.pending:
            deletions.step()
            deletions.removed.clear()
            deletions.removed_from.clear()
            commit()
        backup_series.begin_recovered(table)
        lineage.begin_recovered(table, self._clusters())
        alarms = Alarms(TrackedTable(table))
        alarms.forget({member for _, member in alarms.raised})
        row = table.get(STATE_KEY)
        state = DatabaseState() if row is None else decode_state(row)
        state.full_members = ()
        state.revision = self.revision
        self.structures.reset_in_table(table, commit, self.revision)
        raise_revision(table, commit, state, bump, mark_compacted)


def require_one_cluster(survivors: Sequence[Survivor]) -> None:
    first = survivors[0]
    for before, survivor in pairwise(survivors):
        if survivor.identity.cluster != first.identity.cluster:
            raise WrongIdentity(
                f"{survivor.path} belongs to cluster {survivor.identity.cluster:x}, and {first.path} to cluster "
                f"{first.identity.cluster:x}: give the directories of one cluster; nothing was changed"
            )
        if survivor.identity.member == before.identity.member:
            raise ConfigurationError(
                f"{before.path} and {survivor.path} belong to the same member, {survivor.birth.name}: "
                "give only the newer one"
            )
