"""The kinds of findings. CONTRIBUTING.md has the steps for a new one.

Evidence: tests/server/monitoring/test_finding_kinds.py.
"""

from __future__ import annotations

from enum import Enum, StrEnum, auto


class Severity(Enum):
    """The level of a kind. Each finding itself says whether it is an outage."""

    ADVICE = auto()  # It follows from defaults, and nothing has failed. `ostraka doctor` succeeds, and no alert fires.
    PROBLEM = auto()


class FindingKind(StrEnum):
    """The values appear in messages, JSON and the labels of metrics, so they never change."""

    summary: str  # For users other than root, so it has no names of keyspaces, keys and files.
    severity: Severity

    def __new__(cls, value: str, summary: str = "", severity: Severity = Severity.PROBLEM) -> FindingKind:
        kind = str.__new__(cls, value)
        kind._value_ = value
        kind.summary = summary
        kind.severity = severity
        return kind

    @classmethod
    def _missing_(cls, value: object) -> FindingKind:
        """A newer or faulty node may report any kind. Its report must still be decoded."""
        return cls.OTHER

    LEADER = "leader", "members have no leader"
    DOWN = "down", "a node does not answer"
    RESTARTS = "restarts", "a node restarts again and again"
    PARTITION = "partition", "running nodes don't reach each other"
    ALARM = "alarm", "an alarm is active"
    SLOW_DISK = "slow_disk", "a disk is slow"
    OVERLOAD = "overload", "a node is overloaded"
    CALLER = "caller", "one caller takes too much of a node"
    LAG = "lag", "a node lags behind"
    BACKLOG = "backlog", "background work is overdue"
    VERSION = "version", "an upgrade is not finished"
    SETTINGS = "settings", "the nodes have different settings, or doubtful ones"
    CLOCK = "clock", "the clocks differ"
    SPACE = "space", "a disk or quota is nearly full"
    FULL_DISK = "full_disk", "a node's disk is full"
    OLD_HISTORY = "old_history", "old history takes far more space than the present values", Severity.ADVICE
    SHORT_HISTORY = "short_history", "history was compacted early for lack of space"
    DATA_DIR = "data_dir", "a node's data is not in its configured directory"
    AUDIT_LOG = "audit_log", "a node's audit log drops lines"
    CERTIFICATE = "certificate", "a certificate ends soon, has ended, or is used after its revocation"
    BACKUP_FAILED = "backup_failed", "the last scheduled backup has failed"
    BACKUP_DAMAGED = "backup_damaged", "a file of the incremental backups is damaged or missing"
    BACKUP_RETENTION = "backup_retention", "deleting old backups fails, or fewer are kept than the settings ask for"
    BACKUP_DISK = "backup_disk", "scheduled backups are on the disk of a member's data", Severity.ADVICE
    BACKUP_WRITER = "backup_writer", "another cluster saves backups to the same location"
    BACKUP_BRANCHES = "backup_branches", "the location of backups has another branch, so a restore needs a choice"
    BACKUP_OVERDUE = "backup_overdue", "a scheduled backup is overdue"
    RESTORE = "restore", "a restore is incomplete"
    AUTO_RESTORE = "auto_restore", "the cluster has gone back to a backup by itself"
    WAITING = "waiting", "a node serves no clients yet"
    UNRESTORED = "unrestored", "the cluster has begun empty, beside the backups of its lost data"
    MIRROR = "mirror", "this mirror lags behind, or has stopped"
    QUORUM = "quorum", "a keyspace or a bucket has no quorum"
    LOST = "lost", "a keyspace has lost too many replicas"
    REPLICAS = "replicas", "replicas are missing"
    PLACEMENT = "placement", "replicas can't be placed as they should be"
    REPLACEMENT = "replacement", "an empty member is not replaced, since its former disk may be needed"
    HOT_RANGE = "hot_range", "a range gets much more load than the others"
    BUCKETS = "buckets", "the copies of buckets are not in step"
    HISTORY = "history", "the nodes disagree on the cluster's lineage"
    CORRUPTION = "corruption", "the data of replicas differ"
    OBJECTS = "objects", "replicated objects may have wrong values"
    FAULTY = "faulty", "a member has broken the protocol"
    ENDPOINT = "endpoint", "an endpoint is wrong, or does not answer"  # Only `ostraka doctor` finds it.
    OTHER = "other", "there is a problem"
