"""The commands with which the ledger commits or aborts transactions."""

from __future__ import annotations

import msgspec

from ostraka.database.commands import (
    Command,
    Failure,
    LeaseGrant,
    LeaseId,
    Response,
    Unsigned,
)
from ostraka.model.ids import Count, GroupId, Index
from ostraka.sharding.commands.base import BatchPart, Part, Spans, Sub, Timestamp, TxnId
from ostraka.sharding.commands.locks import Prepare


class Decide(Command, frozen=True, tag=1):
    """Commit a transaction that is prepared in all its groups, and assign its timestamp.

    Reply: `Outcome`; `Forgotten` if it is too old, or after `AbortRequest`; `ExecutedBefore` if another attempt has
    committed this request.
    """

    txn: TxnId
    prepared: tuple[tuple[GroupId, Index], ...]  # Each group, and the index of the entry with its `Prepare`.
    request: bytes = b""  # The client's id for this request, the same in all attempts; empty: it has none.
    first_start: Timestamp = 0  # The start of the request's first attempt.


class SessionRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request of a session: see `database.sessions`. `user`: its caller, while authentication is enabled."""

    client: Count
    number: Count
    acked: Count
    user: str = ""


class CopiedChanges(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The step of a copier that a transaction carries out: see `mirroring`. Since command version 13."""

    copier: Unsigned
    number: Unsigned
    first: Timestamp  # The revision of its first change, which becomes its commit timestamp.
    last: Timestamp
    last_key: bytes  # The key of its last put, if it has one.
    snapshot_compacted: Timestamp | None  # The compact revision of their snapshot. None: they come from a watch.


class Terms(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The conditions and effects of a transaction in the ledger's leases and sessions: see `leases`."""

    attached: tuple[LeaseId, ...] = ()  # These leases get keys. They must exist, and must not be ending.
    grant: LeaseGrant | None = None
    revoked: tuple[LeaseId, ...] = ()  # These begin to end. They have the conditions of `attached`.
    emptied: tuple[LeaseId, ...] = ()  # These lose all keys, and are removed. They must be ending since the start.
    session: SessionRequest | None = None  # This request must be new.
    result: Response | Failure | None = None  # The session stores this as its reply, with the commit timestamp.
    sizes: tuple[tuple[LeaseId, int], ...] = ()  # The size of the keys that each lease gets. It must have space.
    spans: dict[LeaseId, Spans] | None = None  # The spans of these keys. None below command version 13.
    copied: CopiedChanges | None = None  # This step must be the next one. Then the leases in `sizes` need no space.
    is_change: bool = True  # False: no other group than the ledger gets a version. Since command version 14.


class DecideOnTerms(Decide, frozen=True, tag=15):
    """A `Decide` that aborts the transaction unless its terms hold. Since command version 12.

    Then the reply is a `Failure` or `Answered`.
    """

    terms: Terms = Terms()


class RequirePermissions(Command, frozen=True, tag=9):
    """Refuse all transactions whose permissions were checked at an older version of users and roles.

    Reply: `Done`. `version`: see `database.access.auth.AuthState.version`.
    """

    version: Unsigned


class DecideIfPermitted(Command, frozen=True, tag=10):
    """Execute a `Decide`, unless its permissions were checked at an older version than required.

    Reply: as for `Decide`. Error: the version is too old. A plain `Decide` has version 0.
    """

    version: Unsigned
    command: Decide | DecideOnTerms


class PrepareAndDecide(Command, frozen=True, tag=11):
    """Check a transaction's part in a ledger that is also a data group, commit the transaction, and write its versions.

    Its other groups have prepared it before. The effect is that of `Prepare`, `Decide` and `Resolve` together. Reply:
    that of `Decide`, or a refusal of `Prepare`. After a refusal, nothing has changed.
    """

    prepare: Prepare
    decide: Decide | DecideOnTerms
    permissions: Unsigned = 0  # The same as `DecideIfPermitted.version`.


class DecideBatch(Command, frozen=True, tag=13):
    """Commit a batch, and assign a timestamp to each of its `count` transactions. Since command version 12.

    The ledger also skips each transaction that it would refuse alone. Reply: `BatchOutcome`, or as for `Decide`.
    """

    decide: Decide
    permissions: Unsigned  # The same as `DecideIfPermitted.version`.
    count: Sub
    skipped: tuple[int, ...]  # The positions of the transactions that are not prepared in all their groups.
    own: tuple[Part, ...]  # The parts in the ledger's own ranges, as in `PrepareAndDecide`.
    requests: dict[int, tuple[bytes, Timestamp, Timestamp]]  # By position: request id, start and first start.
    leases: tuple[tuple[LeaseId, tuple[int, ...], int], ...] = ()  # Each with the positions and the size of its puts.


class DecideBatchWithSpans(DecideBatch, frozen=True, tag=35):
    """A `DecideBatch` with the `Terms.spans` of its leases. Since command version 13."""

    spans: dict[LeaseId, Spans] | None = None


class CommitBatch(Command, frozen=True, tag=101):
    """Commit the `count` transactions of a batch in their order. Since command version 14.

    The ledger skips each one that it would refuse alone. Reply: `BatchCommitted`, or as for `Decide`.
    """

    decide: Decide
    permissions: Unsigned  # The same as `DecideIfPermitted.version`.
    count: Sub
    skipped: tuple[int, ...]  # The positions of the transactions that the coordinator has not executed.
    unchanged: tuple[int, ...]  # The positions of those that change no key.
    dependent: tuple[int, ...]  # The positions of those that have read a write of an earlier one.
    unused: tuple[Sub, ...]  # The writes of the branches that were not taken.
    own: tuple[BatchPart, ...]  # The ledger's parts without locks. Wanted keys must be unchanged since the batch began.
    requests: dict[int, tuple[bytes, Timestamp, Timestamp]]  # By position: request id, start and first start.
    sessions: dict[int, Terms]  # By position: the request of a session, and its result.
    leases: tuple[tuple[LeaseId, tuple[int, ...], int], ...]  # Each with the positions and the size of its puts.
    spans: dict[LeaseId, Spans]  # As in `Terms`.


class CommitBatchWithReasons(CommitBatch, frozen=True, tag=222):
    """A `CommitBatch` whose first reply is `BatchExplained` if the ledger skips something. Since command version 16."""


class Abort(Command, frozen=True, tag=2):
    """Abort a transaction, unless it has an outcome. Any node may propose this. Reply: `Outcome` or `Forgotten`."""

    txn: TxnId


class AbortRequest(Command, frozen=True, tag=12):
    """Commit no more attempts of a client's request that have this start. Reply: `Done`. Since command version 12."""

    request: bytes
    start: Timestamp
