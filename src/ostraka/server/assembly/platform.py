"""The platform of a node: everything that it needs from its computer, besides clock, disk, store and network."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping

from ostraka.database.commands import COMMAND_VERSION
from ostraka.database.machine import Database, MakeApplication
from ostraka.database.watches.watch import WatchLimits
from ostraka.errors import Corruption, StorageError
from ostraka.model.machine import Machine, Table
from ostraka.node.basics.clock import Clock
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.node.basics.metrics import NodeMetrics
from ostraka.node.basics.signing import Signer
from ostraka.server.audit.file import AuditFile
from ostraka.server.auth.passwords import RunInThread, run_at_once
from ostraka.server.backup.auto_restore import PendingRestore, Restorer
from ostraka.server.backup.pruning import BackupPruner
from ostraka.server.backup.series_writer import BackupSaver
from ostraka.server.monitoring.event_file import EventFile
from ostraka.server.monitoring.process_stats import ProcessStats
from ostraka.server.rpc.keyspaces.backups import StartBackup
from ostraka.server.tasks.disk_space import Reserves
from ostraka.text import escaping_logger

log = escaping_logger("ostraka.server")


class Platform:
    """A platform without files, threads and other processes. `ServerPlatform` adds them."""

    def __init__(self, clock: Clock, rng: random.Random) -> None:
        self.rng = rng  # Clients see some of its numbers.
        self.secrets = rng  # The source of tokens and keys.
        self.wall_clock: Callable[[], int] = clock.now  # Nanoseconds since 1970.
        self.boot = b""  # The id of the boot from which `clock` counts; empty: unknown.
        self.call_last: Callable[[Callable[[], None]], object] = clock.call_soon  # See `LoopClock`.
        self.jitter: Callable[[], float] = lambda: 1.0  # A factor for the interval of a timer that takes samples.
        self.run_in_thread: RunInThread = run_at_once
        self.version = COMMAND_VERSION  # The newest commands that the installed program knows.
        self.is_newcomer = True  # See `AwaitedCopies`. Without a record, each start counts as the first.
        self.signer: Signer | None = None  # Only for engines that sign.
        self.make_application: MakeApplication | None = None  # For the objects of a program that embeds the node.
        self.is_program = False  # True if a program embeds the node: see `tasks.downtime`.
        self.metrics = NodeMetrics()
        self.scale = 1.0  # The factor for sizes on a small volume: see `disk_space`.
        self.memory = 1 << 30  # Bytes that this process may use.
        self.flush_policy = FlushPolicy()
        self.watch_limits = WatchLimits()
        self.reserves = Reserves()
        self.process_stats = ProcessStats()
        self.event_file: EventFile | None = None
        self.audit_file: AuditFile | None = None
        self.start_backup: StartBackup | None = None
        self.log_scale = 1.0  # The factor for the size of the log on a small volume.
        self.page_cache_bytes = 0  # See `PageMemory`.
        self.revoked_keys: Mapping[str, int] = {}  # The revocations in the node's folder at the start.
        self.backup_saver: BackupSaver | None = None  # None: no scheduled backups.
        self.backup_pruner: BackupPruner | None = None  # None: no scheduled backups in a directory.
        self.restorer: Restorer | None = None
        self.lost_backup: PendingRestore | None = (
            None  # See `AutoRestore`. None: this node does not wait for a restore.
        )

    def make_machine(self, byzantine: bool, table: Table) -> Machine:
        """The state machine of the default group."""
        return Database(table, byzantine, self.make_application)

    def say(self, line: str) -> None:
        """Warn the operator."""
        log.warning("%s", line)

    def save_revoked_keys(self, known: Mapping[str, int]) -> None:
        """Record revocations outside the data directory, so that they outlast a restore."""

    def state_size(self) -> int:
        """Bytes of the table's files."""
        return 0

    def free_bytes(self) -> int:
        """Free bytes for the table and the log, without those that compactions need."""
        return 1 << 40

    def free_store_bytes(self) -> int:
        """The same for the table alone. The log may have a smaller volume."""
        return self.free_bytes()

    def mark_damaged(self, reason: str) -> StorageError:
        """Make the next start replace the table. Returns the error to stop with."""
        return Corruption(reason)

    def record_readiness(self) -> None:
        """Let later starts know that this node is no newcomer."""

    def record_removal(self, reason: str) -> None:
        """Prevent further starts of a removed node."""
