"""A member of a simulated cluster: a simulated computer that runs the production node."""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ostraka.database.commands import COMMAND_VERSION, MemberInfo, Node
from ostraka.database.machine import Database, MakeApplication
from ostraka.errors import NewerFormat, Removed, StorageError, WrongIdentity
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, Duration, Index, NodeId, roll
from ostraka.model.machine import Machine, Outcome, Table
from ostraka.model.requests import Entry, Members
from ostraka.node.admission.gate import PeerGate
from ostraka.node.catalog.directory import CatalogDirectory
from ostraka.node.catalog.follower import CatalogFollower
from ostraka.node.catalog.publisher import CatalogPublisher
from ostraka.node.catalog.registration import NodeRegistration
from ostraka.node.flush_policy import FlushPolicy
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.keyspaces.buckets import Buckets
from ostraka.node.keyspaces.sharded import Keyspaces
from ostraka.node.refusals import SignedRefusals
from ostraka.server.tasks.deletion_sweeper import DeletionSweeper
from ostraka.server.tasks.member_lifecycle import MemberLifecycle, disk_conflict, was_removed
from ostraka.simulation.cluster.computer import Computer, Crashed
from ostraka.simulation.cluster.data_nodes import DATA_NODE_IDS
from ostraka.simulation.cluster.disk import SimulatedDisk
from ostraka.simulation.cluster.keys import FakeSigner, with_keys
from ostraka.simulation.cluster.network import Endpoint
from ostraka.simulation.faults.upgrades import DONE_REPLY, NEXT_VERSION, NEXT_VERSION_COMMAND, NEXT_VERSION_ROW
from ostraka.simulation.tools.trace import Started
from ostraka.storage.birth_record import Birth
from ostraka.storage.identity import Identity
from ostraka.storage.table.memory_store import UNLIMITED, MemoryStore

if TYPE_CHECKING:
    from ostraka.simulation.cluster.world import World
    from ostraka.simulation.workloads.own_machine import OwnMachine

CLUSTER: Final = 0xC1
FIRST_DISK: Final = 0xD15C00
REPAIR_AFTER: Final[Duration] = 1500 * MILLISECOND  # Some faults last longer, so nodes return from the dead.
ALARMS: Final = ("strangers", "fork", "tear")  # Keys of the problems that only an operator can cause.
OWN_MACHINE_ROW: Final = b"z own"  # The table row with the state of a user's own state machine.


Image = tuple[dict[str, tuple[int, bytes]], MemoryStore]
"""An image of a member's stored data: the files of its disk, and its table."""


def peer_url(node: NodeId) -> str:
    """The peer URL of a simulated node. No server listens at this URL."""
    return f"http://n{node}:2380"


class _ObservedDatabase(Database):
    """The production database. It also reports each query and its answer to the judge."""

    def __init__(
        self,
        table: Table,
        byzantine: bool,
        answered: Callable[[Any, Any], None],
        decided: Callable[[], Index],
        own: OwnMachine | None,
        version: int,
        make_application: MakeApplication | None,
    ) -> None:
        """`decided`: the last entry that any node has executed. `own`: a user's state machine, beside the database."""
        self.version = version
        super().__init__(table, byzantine, make_application)
        self._answered: Final = answered
        self._decided: Final = decided
        self._own: Final = own

    def apply(self, entry: Entry, table: Table, awaited: Container[int] | None = None) -> Outcome:
        """The first node that executes an entry builds all its results, since the judge checks them."""
        return super().apply(entry, table, awaited if entry.index <= self._decided() else None)

    def read(self, query: Any, table: Table) -> Any:
        answer = super().read(query, table)
        self._answered(query, answer)
        return answer

    def _execute(self, payload: bytes) -> bytes:
        if self._own is not None and self._own.knows(payload):
            after, reply = self._own.execute(self._tracked.get(OWN_MACHINE_ROW), payload)
            self._tracked.put(OWN_MACHINE_ROW, after)
            return reply
        if payload == NEXT_VERSION_COMMAND and self.version == NEXT_VERSION:
            self._tracked.put(NEXT_VERSION_ROW, b"%d" % (int(self._tracked.get(NEXT_VERSION_ROW) or 0) + 1))
            return DONE_REPLY
        return super()._execute(payload)


class ClusterConfig:
    """The configuration that all members of a simulated cluster share."""

    def __init__(self, consensus: Consensus, nodes: int, settings: Settings, flush_policy: FlushPolicy) -> None:
        self.consensus: Final = consensus
        first = Members(tuple(range(1, nodes + 1)))
        self.members: Final = with_keys(first) if consensus.signs else first
        # Priority 0: all members have the same priority. Priority 1: the priority of each member is its id.
        self.settings: Final = settings
        self.flush_policy: Final = flush_policy


class SimulatedMember:
    """A member or a data node: it crashes and restarts, and its disk and flushed table survive."""

    def __init__(self, world: World, node: NodeId, config: ClusterConfig, birth: Birth | None = None) -> None:
        """Create a member. Without a birth record, it joins a running cluster, and creates one at its first start."""
        self.node: Final = node
        self.id: Final = abs(node)  # The member's id in the protocol. A traitor and its twin have the same one.
        self.is_member: Final = self.id not in DATA_NODE_IDS
        self.url = peer_url(self.id)
        self.is_reachable = True  # False for a clone: calls to its URL reach the original.
        self.disk_id = FIRST_DISK + self.id
        self.zone = f"z{self.id % world.scenario.zones + 1}" if world.scenario.zones else ""
        self.computer: Final = Computer(world, node, world.dice(f"loop of n{node}"))
        self.disk = SimulatedDisk(self.computer, world.dice(f"disk of n{node}"))
        self.store = self._new_store()
        self.table_is_damaged = False  # True: the next process detects the damage, and starts with an empty table.
        self.group: Group | None = None  # The consensus group of the running process.
        self.host: Host | None = None
        self.keyspaces: Keyspaces | None = None
        self.buckets: Buckets | None = None
        self.empty_disk_group: Group | None = None  # Set instead of `group` while a process runs with an empty disk.
        self.removed = False  # True: the member has learned that it was removed. It never starts again.
        self.version = COMMAND_VERSION  # The command version that the member's program supports.
        self._world: Final = world
        self._config: Final = config
        self.birth = birth
        # The member's original disk and table, while an empty disk replaces them.
        self._original_disk: tuple[SimulatedDisk, MemoryStore] | None = None
        self._disk_refused = False
        self._flush_dice: Final = world.dice(f"table of n{node}")
        self.computer.on_death = self._died
        self.computer.on_turn = self._turned

    def describe(self) -> Node:
        """The attributes that this node records in the catalog."""
        own, urls = self.id, (self.url,)
        return Node(own, f"n{own}", urls, (), self.zone, own, self.disk_id, self.version, is_member=self.is_member)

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
        computer, config = self.computer, self._config
        process = computer.process
        assert process is not None, "called in a turn of its process"
        birth = self.birth = self.birth or birth_of_joining_member(self._world.nodes, self.node)
        disk = self.disk_id if self._original_disk is None else 0xBAD000 + self.id
        endpoint = self._world.network.endpoint(computer, process, disk)
        endpoint.url = self.url if self.is_reachable else None
        endpoint.has_moved = self.url != peer_url(self.id)
        if self.table_is_damaged:
            self._world.note(f"n{self.node}: the table is damaged")
            self.table_is_damaged, self.store = False, self._new_store()
        dice = Random(f"{self._world.seed}:node n{self.node}, life {computer.life}")
        try:
            host = Host(
                identity=Identity(CLUSTER, self.id, disk),
                clock=process,
                disk=self.disk,
                store=self.store,
                network=endpoint,
                dice=dice,
                addresses={node: urls[0] for node, urls in birth.peer_urls.items()},
                upkeep=config.flush_policy,
                signer=FakeSigner(self._world.member_churn.keys_of.get(self.id, self.id))
                if config.consensus.signs
                else None,
                say=lambda line: self._world.note(f"n{self.node}: {line}"),
                on_failure=self._failed,
            )
            voters = config.members if config.consensus.signs else Members(birth.voters)
            settings = msgspec.structs.replace(config.settings, priority=config.settings.priority * self.id)
            if self.is_member:
                group = host.open_group(DEFAULT_GROUP, config.consensus, self._machine, voters, settings)
            else:
                group = CatalogFollower(host, self._machine, settings).group
            self.keyspaces = Keyspaces(host, group, config.consensus, settings)
            self.keyspaces.placer.reports.repair_after = REPAIR_AFTER
            self.buckets = self._world.open_buckets(self.node, host, group)
        except NewerFormat as error:
            self._version_too_old(error)
            self.crash()
            return
        except OSError as error:  # The disk failed during a read. Any other error is a bug.
            self._world.note(f"n{self.node} can't start: {error}")
            self.crash()
            return
        if self.node < 0 and self.node in self._world.traitors:
            host.log.own.life = 0  # A twin hides its log. Otherwise the others would take it for a rollback.
        if host.log.wal.torn:
            computer.count("a torn tail cut")
        self._prepare_handshakes(endpoint, host, group, birth.name)
        if self.is_member:
            self._start_member(host, group, birth)
        else:
            self._start_data_node(host, group)
        if self.group is not None and self.node in self._world.serving_nodes:
            self._world.workload.serve(self.node, host, group)

    def _prepare_handshakes(self, endpoint: Endpoint, host: Host, group: Group, name: str) -> None:
        if group.byzantine:
            endpoint.refusals = SignedRefusals(group)
        if self.node > 0 or not group.byzantine:  # A traitor's twin hides that it is a clone.
            endpoint.gate = PeerGate(host, group, name, self.node)  # No link outlives its process here.
        endpoint.was_removed = partial(was_removed, host, group)
        endpoint.disk_conflict = partial(disk_conflict, host, group)

    def _start_data_node(self, host: Host, group: Group) -> None:
        self.host, self.group = host, group
        self._world.damage_limits.began(self.node)
        self._world.data_nodes.check_copy(self.node, group)
        group.on_installed.append(partial(self._world.data_nodes.check_copy, self.node, group))
        registration = NodeRegistration(host, group, self.describe())
        host.start(CatalogDirectory(host, group, host.initial_addresses))
        registration.start()

    def _start_member(self, host: Host, group: Group, birth: Birth) -> None:
        def registered(refused: object) -> None:
            if refused is None:
                NodeRegistration(host, group, self.describe()).start()

        CatalogPublisher(host, group)
        info = MemberInfo(self.id, birth.name, (self.url,), ())
        lifecycle = MemberLifecycle(host, group, birth, info, self._config.settings, self.version, registered)
        if self._original_disk is not None:
            self.empty_disk_group = group
        else:
            self.host, self.group = host, group
            group.observers.append(self._applied)
            self._world.judge.began(self.node, group)
        host.start(lifecycle.directory)
        lifecycle.start()
        DeletionSweeper(host, group).start()

    def _failed(self, failure: StorageError) -> None:
        """End the process after a failure. Pending requests are answered first, as in the real server."""
        self._world.note(f"n{self.node}: {failure}")
        self.removed = isinstance(failure, Removed)
        if isinstance(failure, NewerFormat):
            self._version_too_old(failure)
        if isinstance(failure, WrongIdentity):
            self._world.counts["a member with an empty disk that ended"] += 1
            self._disk_refused = True
        self.post(_exit)

    def _version_too_old(self, failure: NewerFormat) -> None:
        """Restart with the next version. The error message asks the operator to do this."""
        self._world.note(f"n{self.node}: {failure}")
        self._world.counts["an old version that ended"] += 1
        self.version = NEXT_VERSION

    def _machine(self, table: Table) -> Machine:
        judge = self._world.judge
        return _ObservedDatabase(
            table,
            self._config.consensus.signs,
            partial(judge.read, self.node) if self.is_member else lambda query, answer: None,
            lambda: judge.length,
            judge.replay.own_machine,
            self.version,
            self._world.make_application,
        )

    def _new_store(self) -> MemoryStore:
        """An empty store. Only members with even ids use a key index, so a run compares both kinds of table."""
        return MemoryStore(self._flush, misses_before_index=UNLIMITED if self.id % 2 else 0)

    def _flush(self, callback: Callable[[], None]) -> None:
        """Flush the table after a random delay."""
        delay: Duration = MILLISECOND + roll(self._flush_dice, 20 * MILLISECOND)
        self.computer.effect("flush of the table")
        self.computer.after(delay, callback)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        self._world.judge.applied(self.node, entry, outcome)
        if self.group is not None:
            self._world.data_nodes.applied(self.group)

    def _turned(self) -> None:
        """Check that a member with an empty disk takes no part in the consensus, and that no alarm is false."""
        if self.host is not None and self._world.judge.has_one_history:
            alarm = self.host.suspension or [each for key, each in self.host.problems.items() if key.startswith(ALARMS)]
            assert not alarm, f"n{self.node} raises a false alarm: {alarm}"
        if self.group is not None:
            self._world.judge.after_turn(self.node, self.group)
        elif self.empty_disk_group is not None:
            epoch = self.empty_disk_group.status().epoch
            assert not epoch, f"n{self.node} runs with an empty disk, but takes part in epoch {epoch}"

    def _died(self) -> None:
        self.group = self.host = self.keyspaces = self.buckets = self.empty_disk_group = None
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
        self.disk, self.store = SimulatedDisk(self.computer, self._flush_dice), self._new_store()

    def return_disk(self) -> None:
        """Put the original disk back. No process may be running, except one that is crashing."""
        if self._original_disk is not None:
            self.disk, self.store = self._original_disk
        self._original_disk, self._disk_refused = None, False

    @property
    def has_lost_its_disk(self) -> bool:
        return self._original_disk is not None

    def flush_table(self) -> None:
        """Flush the table without a request. RocksDB may do this at any time."""
        if self.group is not None:
            self.post(partial(self.store.flush, lambda failure: None))


def birth_of_joining_member(members: Sequence[NodeId], node: NodeId) -> Birth:
    """The birth record of a joining member. It contains the present members and their URLs."""
    return Birth("", (), {each: (peer_url(each),) for each in members}, f"n{node}")


def _exit() -> None:
    raise Crashed
