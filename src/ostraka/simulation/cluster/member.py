"""A member of a simulated cluster: a simulated computer that runs the production node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Final, NoReturn, Protocol

import msgspec

from ostraka.backup.complete.schedule import BackupRecord
from ostraka.backup.complete.series import Writer
from ostraka.backup.complete.survey import Survey
from ostraka.database.commands import COMMAND_VERSION, Node, Series
from ostraka.database.machine import MakeApplication
from ostraka.errors import Corruption, NewerFormat, Removed, StorageError, WrongIdentity
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, roll
from ostraka.model.machine import Machine, Table
from ostraka.node.basics.clock import Clock
from ostraka.node.buckets import Buckets
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.sharding.keyspaces import Keyspaces
from ostraka.server.assembly.node import ServerNode
from ostraka.server.assembly.platform import Platform
from ostraka.server.basics.config import ServerConfig
from ostraka.server.data_nodes.joining import describe
from ostraka.simulation.cluster.computer import Computer, Crashed, EventQueue
from ostraka.simulation.cluster.database import NEXT_VERSION
from ostraka.simulation.cluster.disk import SimulatedDisk
from ostraka.simulation.cluster.network import DATA_NODE_IDS, Endpoint, SimulatedNetwork
from ostraka.simulation.cluster.settings import ClusterConfig
from ostraka.simulation.trace import Started
from ostraka.storage.birth_record import Birth
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import UNLIMITED, MemoryStore

CLUSTER: Final = 0xC1
FIRST_DISK: Final = 0xD15C00
START_TIME_OF_DAY: Final = 1_800_000_000 * SECOND  # The time of day at the start of the run.
STOP_CHECK_INTERVAL: Final[Duration] = 10 * MILLISECOND

Image = tuple[dict[str, tuple[int, bytes]], MemoryStore]
"""An image of a member's stored data: the files of its disk, and its table."""


def peer_url(node: NodeId) -> str:
    """The peer URL of a simulated node. No server listens at this URL."""
    return f"http://n{node}:2380"


class MemberEnvironment(EventQueue, Protocol):
    """The parts of `Simulation` that a member uses."""

    config: ClusterConfig
    network: SimulatedNetwork
    nodes: list[NodeId]
    make_application: MakeApplication | None

    def rng(self, concern: str) -> Random: ...
    def make_database(self, member: SimulatedMember, table: Table) -> Machine: ...
    def start_node(self, member: SimulatedMember, server: ServerNode) -> None: ...
    def turned(self, member: SimulatedMember) -> None: ...
    def died(self, node: NodeId) -> None: ...


class SimulatedMember:
    """A member or a data node: it crashes and restarts, and its disk and flushed table survive."""

    def __init__(self, world: MemberEnvironment, node: NodeId, zones: int, birth: Birth | None = None) -> None:
        """Create a member. Without a birth record, it joins a running cluster, and creates one at its first start."""
        self.node: Final = node
        self.id: Final = abs(node)  # The member's id in the protocol. A Byzantine node and its twin have the same one.
        self.is_member: Final = self.id not in DATA_NODE_IDS
        self.url = peer_url(self.id)
        self.is_reachable = True  # False for a clone: calls to its URL reach the original.
        self.disk_id = FIRST_DISK + self.id
        self.zone = f"z{self.id % zones + 1}" if zones else ""
        self.computer: Final = Computer(world, node, world.rng(f"loop of n{node}"))
        self.disk = SimulatedDisk(self.computer, world.rng(f"disk of n{node}"))
        self.store = self._new_store()
        self.store_is_damaged = False  # True: the next process detects the damage, and starts with an empty table.
        self.low_space_until = 0  # Until then, the disk has less free space than the node wants to keep.
        self.skew = _draw_skew(world.rng(f"time of day of n{node}"))
        self.backups: Final = SimulatedBackups(self.computer, world.rng(f"backups of n{node}"))
        self.endpoint: Endpoint  # The network of the last process.
        self.server: ServerNode | None = None  # The node of the running process. The next attributes are its parts.
        self.group: Group | None = None
        self.host: Host | None = None
        self.keyspaces: Keyspaces | None = None
        self.buckets: Buckets | None = None
        self.empty_disk_group: Group | None = None  # Set instead of `group` while a process runs with an empty disk.
        self.removed = False  # True: the member has learned that it was removed. It never starts again.
        self.version = COMMAND_VERSION  # The command version that the member's program supports.
        self._world: Final = world
        self.birth = birth
        # The member's original disk and table, while an empty disk replaces them.
        self._original_disk: tuple[SimulatedDisk, MemoryStore] | None = None
        self._disk_refused = False
        self._flush_rng: Final = world.rng(f"table of n{node}")
        self.computer.on_death = self._died
        self.computer.on_turn = partial(world.turned, self)

    def flags(self) -> ServerConfig:
        """The configuration with which this node starts."""
        config, name, urls = self._world.config, f"n{self.id}", (self.url,)
        return msgspec.structs.replace(
            config.flags,
            name=name,
            zone=self.zone,
            initial_advertise_peer_urls=urls,
            initial_cluster={name: urls},
            join=() if self.is_member else ("http://members:2379",),
            settings=msgspec.structs.replace(config.settings, priority=config.settings.priority * self.id),
        )

    def describe(self) -> Node:
        """The attributes that this node records in the catalog."""
        return describe(self.flags(), self.id, self.disk_id, version=self.version)

    def boot(self) -> None:
        """Start a process, unless one is running."""
        if self.computer.process is None:
            self._world.trace.add(Started, self.node)
            self.computer.boot().post(self._start)

    def crash(self) -> None:
        """Crash the process between two turns."""
        self.computer.died()

    def post(self, callback: Callable[[], None]) -> None:
        """Run the callback in a later turn. If the process crashes first, the callback never runs."""
        process = self.computer.process
        if process is not None:
            process.post(callback)

    def _start(self) -> None:
        computer, process = self.computer, self.computer.process
        assert process is not None, "called in a turn of its process"
        birth = self.birth = self.birth or birth_of(self.id, self._world.nodes, self._world.config)
        disk = self.disk_id if self._original_disk is None else 0xBAD000 + self.id
        endpoint = self.endpoint = self._world.network.endpoint(computer, process, disk)
        endpoint.url = self.url if self.is_reachable else None
        endpoint.has_moved = self.url != peer_url(self.id)
        if self.store_is_damaged:
            self._world.note(f"n{self.node}: the table is damaged")
            self.store_is_damaged, self.store = False, self._new_store()
        identity, platform = Identity(CLUSTER, self.id, disk), SimulatedPlatform(self._world, self, process)
        try:
            server = ServerNode(self.flags(), identity, birth, process, self.disk, self.store, endpoint, platform)
        except (NewerFormat, Removed, OSError) as error:  # The disk may fail during a read. Any other error is a bug.
            self._note_end(f"can't start: {error}", error)
            self.crash()
            return
        server.on_failure.append(partial(self._failed, server))
        server.router.on_error = _fail_run
        if server.host.log.wal.torn:
            computer.count("a torn tail cut")
        if self.has_lost_its_disk and self.is_member:
            self.empty_disk_group = server.group
        else:
            self.server, self.host, self.group = server, server.host, server.group
            self.keyspaces, self.buckets = server.keyspaces, server.buckets
        self._world.start_node(self, server)

    def stop_in_order(self) -> None:
        """End the process as SIGTERM ends a server. Call this in a turn of the process."""
        if self.server is None:
            return
        member, handover = self.server.member, self.server.hand_over()
        deadline = self._world.now + member.request_timeout

        def seal_and_exit() -> None:
            member.host.seal_log()
            _exit()

        def close_port() -> None:
            if not member.is_stopping:
                member.stop()
            if member.pending_calls and member.group.leader and self._world.now < deadline:
                self.computer.after(STOP_CHECK_INTERVAL, close_port)
            else:
                self._world.counts["a handover"] += handover.has_transferred
                handover.finish(seal_and_exit)

        self.server.monitor.report_stop("")
        handover.transfer(close_port)

    def _failed(self, server: ServerNode, reason: str) -> None:
        """End the process after a failure. Pending requests are answered first, as in the real server."""
        self._note_end(reason, server.host.failed or WrongIdentity(reason))  # Or its registration was refused.
        self.post(_exit)

    def _note_end(self, reason: str, failure: Exception) -> None:
        """Do what the error asks of the operator before the next start."""
        self._world.note(f"n{self.node}: {reason}")
        if isinstance(failure, NewerFormat):
            self._world.counts["an old version that ended"] += 1
            self.version = NEXT_VERSION
        if isinstance(failure, WrongIdentity):
            self._world.counts["a member with an empty disk that ended"] += 1
            self._disk_refused = True

    def _new_store(self) -> MemoryStore:
        """An empty store. Only members with even ids use a key index, so a run compares both kinds of table."""
        return MemoryStore(self._flush, misses_before_index=UNLIMITED if self.id % 2 else 0)

    def _flush(self, callback: Callable[[], None]) -> None:
        """Flush the table after a random delay."""
        delay: Duration = MILLISECOND + roll(self._flush_rng, 20 * MILLISECOND)
        self.computer.effect("flush of the table")
        self.computer.after(delay, callback)

    def _died(self) -> None:
        self.server = self.group = self.host = self.keyspaces = self.buckets = self.empty_disk_group = None
        if self._disk_refused:
            self.return_disk()
        self.disk.crash()
        self.store.crash()
        self._world.died(self.node)

    # Lost disks and restored images.

    def image(self) -> Image:
        """An image of the durable data."""
        return self.disk.image(), self.store.durable_copy()

    def restore(self, image: Image) -> None:
        """Replace the stored data by an earlier image. No process may be running."""
        files, store = image
        self.disk.restore(files)
        self.store = store.durable_copy(self._flush)

    def lose_disk(self) -> None:
        """Crash the process, and replace the disk by an empty one."""
        self.crash()
        self._original_disk = (self.disk, self.store)
        self.disk, self.store = SimulatedDisk(self.computer, self._flush_rng), self._new_store()

    def return_disk(self) -> None:
        """Put the original disk back. No process may be running, except one that is crashing."""
        if self._original_disk is not None:
            self.disk, self.store = self._original_disk
        self._original_disk, self._disk_refused = None, False

    @property
    def has_lost_its_disk(self) -> bool:
        return self._original_disk is not None

    def flush_store(self) -> None:
        """Flush the table without a request. RocksDB may do this at any time."""
        if self.group is not None:
            self.post(partial(self.store.flush, lambda failure: None))


class SimulatedPlatform(Platform):
    """The platform of one process of a member."""

    def __init__(self, world: MemberEnvironment, member: SimulatedMember, clock: Clock) -> None:
        config, process = world.config, f"n{member.node}, life {member.computer.incarnation}"
        super().__init__(clock, world.rng(f"node {process}"))
        self._world: Final = world
        self._member: Final = member
        self.secrets = world.rng(f"secrets of {process}")
        self.wall_clock = lambda: START_TIME_OF_DAY + world.now + member.skew
        self.version, self.make_application = member.version, world.make_application
        self.flush_policy, self.watch_limits = config.flush_policy, config.watch_limits
        self.start_backup = self._start_backup
        if config.flags.backups.directory and member.is_member:
            self.backup_saver = member.backups
        if config.consensus.signs:
            self.signer = config.signer_of(member.id)

    def make_machine(self, byzantine: bool, table: Table) -> Machine:
        return self._world.make_database(self._member, table)

    def say(self, line: str) -> None:
        self._world.note(f"n{self._member.node}: {line}")

    def free_bytes(self) -> int:
        return 0 if self._world.now < self._member.low_space_until else super().free_bytes()

    def mark_damaged(self, reason: str) -> StorageError:
        self._member.store_is_damaged = True
        return Corruption(reason)

    def record_removal(self, reason: str) -> None:
        self._member.removed = True

    def _start_backup(
        self,
        on_data: Callable[[bytes], None],
        on_end: Callable[[str], None],
        keyspace: Sequence[int] = (),
        with_moment: bool = False,
        without_history: bool = False,
        since: int | None = None,
    ) -> NoReturn:
        raise AssertionError(f"n{self._member.node} sends a backup, but only deleted users ask for one in a simulation")


class SimulatedBackups:
    """Scheduled backups without contents: each takes some time, and may fail. Implements `BackupSaver`."""

    def __init__(self, computer: Computer, rng: Random) -> None:
        self._computer: Final = computer
        self._rng: Final = rng
        self._record = BackupRecord("")

    def record(self) -> BackupRecord:
        return self._record

    def writer(self) -> Writer:
        return Writer(f"{self._rng.getrandbits(64):x}", member=0, inode=0, keep=1, interval=0)

    def survey(self, done: Callable[[Survey], None]) -> None:
        done(Survey(set(), {}, {}))

    def save(
        self,
        time: float,
        heard: list[str],
        series: Series | None,
        is_settled: bool,
        midnights: int,
        done: Callable[[str, str], None],
    ) -> None:
        def saved() -> None:
            self._record = BackupRecord("", saved_at=time, series=Series(newest=str(time)))
            done("", "without contents")

        self._computer.count("a scheduled backup")
        self._computer.after(roll(self._rng, SECOND), saved if roll(self._rng, 4) else partial(done, "by chance", ""))

    def steps(self) -> int:
        return 0

    def abort(self, reason: str) -> None:
        """Each save ends by itself within a second."""


def birth_of(node: NodeId, members: Sequence[NodeId], config: ClusterConfig) -> Birth:
    """The birth record of a node that knows these members. With PBFT, later members know the first ones, too."""
    first = config.members
    voters = first.voters if node in first.voters or config.consensus.signs else ()
    return Birth("", voters, {member: (peer_url(member),) for member in members}, f"n{node}", keys=dict(first.keys))


def _draw_skew(rng: Random) -> Duration:
    """The error of a computer's time of day. One in four is wrong by up to an hour."""
    largest = 3_600 * SECOND if not roll(rng, 4) else 100 * MILLISECOND
    return roll(rng, 2 * largest) - largest


def _fail_run(path: str, error: Exception) -> None:
    raise error


def _exit() -> None:
    raise Crashed
