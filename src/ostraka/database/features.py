"""The table of features that not every cluster has: the command version of each, and its engines.

Code asks for a feature by its name, and never compares versions. The refusals are made from this table.

Such a check is a *gate*. Gates serve stored data, so they stay when no node of an old release runs any more:

- A gate in the state machine gives a stored log its meaning. A start applies the end of the log again, and each entry
  must have the reply and the effect that it had in the release that acknowledged it. For example, version 12 refuses a
  transaction with huge results. Without that gate, a start would lose the puts of one that version 11 has executed.
- A gate before a proposal waits for the log to reach the feature's version. An old directory starts at its old version,
  and so does a cluster whose nodes are upgraded one by one.

Design:   docs/decisions/0012-versions-side-by-side.md.
Evidence: tests/database/test_features.py, tests/releases/test_stored_logs.py.
"""

from __future__ import annotations

from enum import Enum, auto, unique
from typing import Final

from ostraka.database.commands import (
    VERSION_11,
    VERSION_12,
    VERSION_13,
    VERSION_14,
    VERSION_15,
    VERSION_16,
    VERSION_17,
    VERSION_18,
    VERSION_19,
    Code,
    Failure,
)

_FIRST_FORMAT: Final = "its members certify the stored objects, which therefore keep their first format"


class Pbft(Enum):
    """A rule for PBFT that differs from the one for the other engines."""

    ONLY = auto()  # The other engines lack the feature.
    AT_ANY_VERSION = auto()  # PBFT does not wait for the feature's version.


@unique
class Feature(Enum):
    """A feature: its first command version, its name for users in the plural, and PBFT's rule or reason to lack it."""

    USERS = VERSION_11, "users and roles"
    SHARDED_KEYSPACES = VERSION_11, "sharded keyspaces", "a group can't prove to the others yet what it has prepared"
    BUCKETS = VERSION_11, "buckets", "their replicas trust each other, so one faulty member could change all values"
    REPLICATED_OBJECTS = VERSION_11, "replicated objects", Pbft.AT_ANY_VERSION
    LONG_JOURNALS = VERSION_11, "longer journals of replicated objects", _FIRST_FORMAT
    CORRUPTION_CHECKS = VERSION_11, "corruption checks", "PBFT compares the states at each checkpoint"
    CLIENT_ALARMS = VERSION_11, "alarms that clients raise"
    INDEXED_TABLES = VERSION_11, "tables of format 7"

    DATA_NODES = VERSION_12, "data nodes", "they trust a single member"
    PLACEMENT = VERSION_12, "replicas on only some nodes", "every member has a replica of all data"
    MIRRORS = VERSION_12, "mirrors and restores", "they trust a single copier"
    RAISED_REVISIONS = VERSION_12, "raised revisions"
    TRANSACTIONS = VERSION_12, "transactions in the default keyspace"
    RESULT_LIMITS = VERSION_12, "limits on results and long keys"
    DELETION_IN_STEPS = VERSION_12, "deletions and lease expiries in steps"
    STABLE_HASHES = VERSION_12, "stable hashes at a compacted revision"
    SHARDED_SESSIONS = VERSION_12, "leases, locks and sessions in sharded keyspaces"
    RESERVATIONS_WITHOUT_LOCKS = VERSION_12, "sharded reservations without locks"
    REQUEST_ABORTS = VERSION_12, "aborts of all attempts of a request"
    DELAYED_COMPACTION = VERSION_12, "delayed removals of sharded history"
    KEYSPACE_CLOSING = VERSION_12, "keyspaces that close before their deletion"
    BUCKET_DELTAS = VERSION_12, "deltas in buckets"
    EXACT_OBJECTS = VERSION_12, "exact states of replicated objects", _FIRST_FORMAT  # Until `OBJECT_DEPLOYS`.

    LINEAGE = VERSION_13, "checks for other lineages"
    TEAR_CHECKS = VERSION_13, "checks for torn keyspaces"
    BACKUP_MOMENTS = VERSION_13, "backups from one moment"
    HISTORY_HOLDS = VERSION_13, "holds on sharded history"
    TIME_MARKS = VERSION_13, "maps from time to revision"
    REPAIRS = VERSION_13, "repairs after a corruption check"
    WIDE_CORRUPT_ALARM = VERSION_13, "CORRUPT alarms that also stop changes of users and deletions of buckets"
    PROMPT_ALARM_ENDS = VERSION_13, "alarms that end with their member"
    HISTORY_VALIDATION = VERSION_13, "commits that check long ranges by the history"
    MEASURED_DELETIONS = VERSION_13, "size checks before large deletions", "a faulty member could report any size"
    SHARDED_CORRUPTION_CHECKS = VERSION_13, "corruption checks of sharded keyspaces"
    GROUP_REMOVAL = VERSION_13, "sharded keyspaces that give up groups"
    REMOTE_COUNTS = VERSION_13, "key counts and sizes of other nodes' groups"
    LEASE_SPANS = VERSION_13, "key ranges of sharded leases"
    RANGE_LOCKS = VERSION_13, "locks for busy ranges and large sharded deletions"
    KEYSPACE_URLS = VERSION_13, "member lists at a keyspace's port"
    AUTH_ANNOUNCEMENTS = VERSION_13, "announcements of changed users to buckets"
    ACTIVE_RINGS = VERSION_13, "rings without draining nodes"
    TYPED_CALLS = VERSION_13, "types and time zones in calls of replicated objects", _FIRST_FORMAT
    SHARDED_MIRRORS = VERSION_13, "mirrors and restores of sharded keyspaces"
    MIRROR_FENCES = VERSION_13, "fences of single keyspaces"
    MIRROR_COVERAGE = VERSION_13, "mirrors' lists of missing data"
    MIRROR_DELETIONS = VERSION_13, "range deletions in mirrors"
    RESTORED_USERS = VERSION_13, "restores into clusters that require users"
    CONSENT = VERSION_13, "PBFT's consents, users and signed handshakes", Pbft.ONLY

    REPAIR_PERMITS = VERSION_14, "permits for one repair at a time"
    FINISHED_SOURCES = VERSION_14, "finished sources that end renewals, reads and watches"
    SWEEPS_IN_MOVES = VERSION_14, "removals of history during and right after a move"
    LEADER_ZONES = VERSION_14, "preferred zones for leaders", "they have no sharded keyspaces"
    SHARDED_COMMITS = VERSION_14, "sharded revisions without gaps, and batches of all small writes"

    REVOKED_KEYS = VERSION_14, "revoked keys of users"
    LATE_PASSWORDS = VERSION_14, "passwords for users that were added without one"
    MIRROR_LOGINS = VERSION_14, "mirrors that require users"
    PLAIN_CALLS = VERSION_14, "plain calls for replicated objects that are older than version 13"
    FOUNDING_FILES = VERSION_14, "PBFT's founding files", Pbft.ONLY
    LOGGED_CONSENT = VERSION_14, "PBFT's listed consents, and its gateway's status and alarms", Pbft.ONLY

    KEYSPACE_SETTINGS = VERSION_15, "calls that change any setting of a keyspace", "they have no sharded keyspaces"
    MIRROR_SETTINGS = VERSION_15, "mirrors' records of copied settings"
    MANY_TOKENS = VERSION_15, "more than 1,000 tokens of a user"
    KEY_ROTATION = VERSION_15, "rotations of keys, and tokens that end with a revoked key"
    CAPS = VERSION_15, "caps on callers", "one faulty member could slow any caller"
    MOVES_BY_KEY = VERSION_15, "moves that read only their range"
    INDEXED_COUNTS = VERSION_15, "counts within transactions that need not read their keys"
    OBJECT_DEPLOYS = VERSION_15, "clients and safe deploys of replicated objects"
    WAIT_QUEUES = VERSION_15, "wait queues for sharded locks"
    SPREADING_ON_DEMAND = VERSION_15, "keyspaces that stay in one group until they need more"
    BUCKET_SETTINGS = VERSION_15, "sloppy quorums, TTLs and updates of buckets", "they have no buckets"
    BUCKET_POLLS = VERSION_15, "batched messages, and the removal of old metadata in buckets"
    STUBS = VERSION_15, "tables of format 8"
    FOUNDING_CHOICES = VERSION_16, "the choices of an empty cluster beside backups"

    BUCKET_OWNERS = VERSION_16, "calls to buckets with min_owners", "they have no buckets"
    BUCKET_CLAIMS = VERSION_16, "retries in buckets that count once without age_ms"
    BUCKET_TEXT_TOKENS = VERSION_16, "contexts and sessions of buckets in base64 with ?utf8=1"
    BUCKET_UPDATE_COPIES = VERSION_16, "backups during a bucket's update while an owner is away"
    BUCKET_LIFETIMES = VERSION_16, "expiries in buckets that respect renewals across a partition"
    RANGES_IN_BATCHES = VERSION_16, "sharded batches with small ranges"
    SKIP_REASONS = VERSION_16, "the ledger's reasons for the writes that it skips"
    BACKUP_SERIES = VERSION_16, "series of regular backups"
    BULK_RESTORES = VERSION_16, "restores without a sweep of the history"
    CHECKS_WITHOUT_OBJECTS = VERSION_16, "corruption checks that leave out replicated objects"
    VALUES_AS_CODE = VERSION_16, "fingerprints of replicated classes with their values, and without docstrings"

    TTL_LEASES = VERSION_17, "leases that end with their last key"
    LEASE_CLOCK = VERSION_17, "TTLs that count a directory's downtime", "each member has its own timers for leases"

    BOOT_CLOCK = VERSION_18, "TTLs that measure downtime by the boot clock", "each member has its own timers for leases"
    FENCED_READS = VERSION_18, "fences that also stop reads"

    LAST_READS_IN_SESSIONS = VERSION_19, "stored replies without a transaction's last reads"
    REPLY_EXPIRY = VERSION_19, "sessions whose replies expire, and that recognize clones of a process"
    SIGNS_OF_LIFE = VERSION_19, "signs of life between nodes", "a faulty member could send them and do nothing else"

    def __init__(self, version: int, title: str, pbft: Pbft | str = "") -> None:
        self.version = version
        self.title = title
        self.pbft = pbft
        self.why_not_pbft = pbft if isinstance(pbft, str) else ""

    def is_in(self, version: int) -> bool:
        """True if a node or a cluster with this command version knows the feature."""
        return version >= self.version

    def works_with(self, byzantine: bool) -> bool:
        """True if an engine has the feature at some version. `byzantine`: its members may lie, as with PBFT."""
        return not self.why_not_pbft if byzantine else self.pbft is not Pbft.ONLY

    def is_on(self, version: int, byzantine: bool) -> bool:
        """True if a cluster with this command version and engine has the feature."""
        return self.works_with(byzantine) and (self.is_in(version) or (byzantine and self.pbft is Pbft.AT_ANY_VERSION))

    def too_early(self) -> Failure:
        """The refusal while a node may not know the feature. PBFT's members compare it, so its text must stay."""
        return Failure(
            Code.UNAVAILABLE,
            f"ostraka: {self.title} need a newer command version than a member of this cluster has announced; start "
            "all members with the newest version of Ostraka, and try again; nothing was done",
        )

    def engine_refusal(self, byzantine: bool) -> Failure | None:
        """The refusal if the cluster's engine lacks the feature in any version."""
        if self.works_with(byzantine):
            return None
        if not byzantine:
            return Failure(Code.UNIMPLEMENTED, f"ostraka: {self.title} need --consensus pbft; nothing was done")
        return Failure(
            Code.UNIMPLEMENTED,
            f"ostraka: PBFT clusters have no {self.title}, since {self.why_not_pbft}; use Raft or Multi-Paxos; nothing "
            "was done",
        )

    def refusal(self, version: int, byzantine: bool) -> Failure | None:
        """The refusal of a cluster with this command version and engine; None if it has the feature."""
        return self.engine_refusal(byzantine) or (None if self.is_on(version, byzantine) else self.too_early())
