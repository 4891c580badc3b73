"""The state of a stopped PBFT cluster, from data directories of which some may be forged.

A log entry proves itself by its certificate, so it may come from any directory. A table has no certificate, since it
was flushed between two checkpoints. So each table is continued with the certified entries, in memory, and the result
counts if f + 1 directories arrive at it.

Evidence: tests/server/services/test_pbft_backups.py.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from hashlib import sha256
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ostraka.backup.etcd_file.own_buckets import OBJECTS
from ostraka.backup.recovery.survivors import Survivor, require_one_cluster
from ostraka.backup.saving.export import MemberState, buckets_of, state_at
from ostraka.consensus.pbft.certificates import Unfounded, claims_of_entry, digest_of
from ostraka.consensus.pbft.membership import VIEWS_PER_CONFIGURATION, Configuration
from ostraka.consensus.pbft.messages import Committed, Kept, Prepared
from ostraka.consensus.pbft.state import ExecutedBatches
from ostraka.consensus.quorum import faulty
from ostraka.database.call_journal import CallRecorder
from ostraka.database.cluster.bootstrap import bootstrap_if_empty
from ostraka.database.machine import Database
from ostraka.errors import StorageError
from ostraka.model.ids import DEFAULT_GROUP, Index
from ostraka.model.requests import Entry, Members, SnapshotMeta, genesis
from ostraka.model.signing import domain
from ostraka.transport.keys import is_valid_signature


class Continued(NamedTuple):
    """The state at which one directory arrives."""

    survivor: Survivor
    state: MemberState
    digest: bytes  # The digest of all that a backup has, except replicated objects.
    objects: bytes  # The objects' rows. Only their program executes their calls, so they depend on the flush.


class CertifiedLog:
    """The entries and certificates in the logs of all directories."""

    def __init__(self, survivors: Sequence[Survivor]) -> None:
        self._domain: Final = domain(survivors[0].identity.cluster, DEFAULT_GROUP)
        self._entries: Final[dict[bytes, Entry]] = {}
        self._proofs: Final[defaultdict[Index, list[Prepared | Committed]]] = defaultdict(list)
        for record in [record for survivor in survivors for run in survivor.runs for record in run]:
            if isinstance(record, Kept):
                self._entries[digest_of(record.entry)] = record.entry
            elif isinstance(record, Prepared | Committed):
                self._proofs[record.index].append(record)

    def after(self, meta: SnapshotMeta, configuration: int) -> tuple[Entry, int] | None:
        """The next entry, and the number of the configuration that has certified it: at least `configuration`.

        As in a new view, it is the one that was prepared in the highest view. Its commits may not have been saved.
        """
        for proof in sorted(self._proofs[meta.index + 1], key=lambda certificate: -certificate.view):
            number = proof.view // VIEWS_PER_CONFIGURATION
            if number >= configuration and self._is_valid(proof, Configuration(number, 0, meta.members)):
                return (self._entries[proof.digest], number) if proof.digest in self._entries else None
        return None

    def _is_valid(self, proof: Prepared | Committed, by: Configuration) -> bool:
        try:
            claims = claims_of_entry(proof, by)
        except Unfounded:
            return False
        return all(is_valid_signature(key, self._domain + data, signature) for key, data, signature in claims)


def continue_all(survivors: Sequence[Survivor]) -> list[Continued]:
    """The states of the directories with readable tables. Raises ConfigurationError, WrongIdentity."""
    require_one_cluster(sorted(survivors, key=lambda survivor: survivor.identity.member))
    log, continued = CertifiedLog(survivors), []
    for survivor in survivors:
        try:
            if survivor.table is not None:
                state = _continue(survivor, log)
                continued.append(Continued(survivor, state, *_digests(state)))
        except (StorageError, msgspec.DecodeError) as error:
            survivor.store_damage = str(error)
    return continued


def needed_confirmations(states: Sequence[Continued]) -> int:
    """The number of directories that must agree.

    It is f + 1 of the largest configuration: a forged directory could claim to be a whole cluster.
    """
    return 1 + max([faulty(len(state.state.applied.members.voters)) for state in states], default=0)


def latest_confirmed(states: Sequence[Continued], needed: int) -> list[Continued]:
    """The directories with the most advanced state that at least `needed` of them have; [] if there is none."""
    groups = [[other for other in states if other.digest == state.digest] for state in states]
    return max(
        [group for group in groups if len(group) >= needed], key=lambda group: group[0].state.applied.index, default=[]
    )


def _continue(survivor: Survivor, log: CertifiedLog) -> MemberState:
    """Execute the entries by the rules of `consensus.pbft.execution`."""
    table, birth = survivor.table, survivor.birth
    assert table is not None
    if survivor.applied is None and birth.index:
        raise StorageError("the table lacks the state with which this member was restored")
    meta = survivor.applied or genesis(Members(birth.voters, keys=birth.first_keys()))
    bootstrap_if_empty(table, birth.administrators)
    database, executed = Database(table, True, CallRecorder), ExecutedBatches(meta.ledger)
    configuration = meta.epoch // VIEWS_PER_CONFIGURATION
    while (following := log.after(meta, configuration)) is not None:
        entry, configuration = following
        configuration += entry.members is not None  # Later decisions of the old members are void.
        stamp = max(meta.stamp, entry.stamp) if entry.epoch >= meta.epoch else meta.stamp
        meta = SnapshotMeta(max(meta.epoch, entry.epoch), entry.index, stamp, entry.members or meta.members)
        batches = []
        for batch in entry.batches:
            if executed.is_due(batch):
                executed.settle(batch)
                batches.append(batch)
        database.apply(
            replace(entry, epoch=meta.epoch, stamp=stamp, batches=tuple(batches), members=meta.members), table, ()
        )
    return state_at(meta, table)


def _digests(state: MemberState) -> tuple[bytes, bytes]:
    data, objects = sha256(), sha256()
    for name, rows in buckets_of(state):
        for row in rows:
            (objects if name == OBJECTS else data).update(msgspec.msgpack.encode((name, row)))
    return data.digest(), objects.digest()
