"""The configuration of a simulated cluster. Its random values make rare cases frequent."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from ostraka.database.watches.watch import WatchLimits
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, Rng, roll
from ostraka.model.requests import Members
from ostraka.node.basics.flush_policy import FlushPolicy
from ostraka.server.basics.config import BackupSettings, CorruptionChecks, Retention, ServerConfig
from ostraka.simulation.cluster.keys import FakeSigner, with_keys

MAX_DRIFT: Final = 100_000  # Maximum drift of a clock, in parts per million.
# Parts per million by which the fastest clock may exceed the slowest: 1.1 / 0.9 - 1.
MAX_RELATIVE_DRIFT: Final = 222_223
REPAIR_AFTER: Final[Duration] = 1500 * MILLISECOND  # Some faults last longer, so nodes return from the dead.
REQUEST_TIMEOUT: Final[Duration] = 2 * SECOND


class SimulatedFlags(ServerConfig, frozen=True, kw_only=True):
    """The flags of a node. They allow any engine, and lower limits than a command line does."""

    own_engine: Consensus
    own_timeout: Duration = REQUEST_TIMEOUT  # 0: that of a real server.

    @property
    def engine(self) -> Consensus:
        return self.own_engine

    def engine_settings(self, scale: float = 1.0, log_scale: float = 1.0) -> Settings:
        return self.settings

    def request_timeout(self) -> Duration:
        return self.own_timeout or ServerConfig.request_timeout(self)


class ClusterConfig:
    """The configuration that all members of a simulated cluster share. A workload may change it before the start."""

    def __init__(self, consensus: Consensus, nodes: int, settings: Settings, flush_policy: FlushPolicy) -> None:
        self.consensus: Final = consensus
        first = Members(tuple(range(1, nodes + 1)))
        self.members: Final = with_keys(first) if consensus.signs else first
        # Priority 0: all members have the same priority. Priority 1: the priority of each member is its id.
        self.settings = settings
        self.flush_policy = flush_policy
        self.flags = SimulatedFlags(
            own_engine=consensus, advertise_client_urls=(), repair_after=REPAIR_AFTER, bcrypt_cost=4
        )
        self.watch_limits = WatchLimits()
        # The node whose key a member has, by member id. Needed with PBFT, where a member's id is computed from its key.
        self.keys_of: Final[dict[NodeId, NodeId]] = {}

    def use_defaults(self) -> None:
        """Use the timeouts and limits of a real server, but keep the drawn priorities."""
        self.settings, self.flush_policy = Settings(priority=self.settings.priority), FlushPolicy()
        self.flags = replace(self.flags, own_timeout=0, repair_after=ServerConfig().repair_after)

    def signer_of(self, member: NodeId) -> FakeSigner:
        return FakeSigner(self.keys_of.get(member, member))


def draw_settings(rng: Rng, rng_for: Callable[[str], Rng], acceptors: int) -> Settings:
    """Draw the consensus settings. Low limits make compaction, snapshots and full windows frequent.

    With Multi-Paxos, some clusters have a phase-2 quorum of only two acceptors.
    """
    return Settings(
        heartbeat=30 * MILLISECOND,
        election_timeout=(100 + roll(rng, 100)) * MILLISECOND,
        linger=(0, 1, 2)[roll(rng, 3)] * MILLISECOND,
        max_entry=(200, 1 << 20)[roll(rng, 2)],
        max_append=(400, 4 << 20)[roll(rng, 2)],
        max_in_flight=(1, 4, 64)[roll(rng, 3)],
        max_in_flight_bytes=(1000, 16 << 20)[roll(rng, 2)],
        max_uncommitted=(5000, 64 << 20)[roll(rng, 2)],
        tail=(1, 10, 50)[roll(rng, 3)],
        compact_every=(1, 5, 20)[roll(rng, 3)],
        lease=draw_lease(rng_for("lease")),
        clock_drift=MAX_RELATIVE_DRIFT,
        max_held=(1, 2000, 32 << 20)[roll(rng_for("memory"), 3)],
        priority=(0, 0, 1)[roll(rng_for("priorities"), 3)],
        phase2_quorum=(0, min(2, acceptors // 2 + 1))[roll(rng_for("quorums"), 2)] if acceptors else 0,
        checkpoint_every=(2, 8, 30)[roll(rng_for("checkpoints"), 3)],
        follower_delay=(0, 4, 4, 20)[roll(rng_for("delayed followers"), 4)] * MILLISECOND,
    )


def draw_tasks(rng: Rng, flags: SimulatedFlags) -> SimulatedFlags:
    """Draw flags with which the nodes' rare tasks run about once a second."""
    if roll(rng, 3) == 0:
        flags = replace(flags, backups=BackupSettings("backups", SECOND))
    if flags.engine.signs:  # Its checkpoints compare the states, and `Replay` lacks its votes on compactions.
        return replace(flags, retention=Retention())
    if roll(rng, 3) == 0:
        flags = replace(flags, retention=Retention(age=SECOND))
    if roll(rng, 3) == 0:
        flags = replace(flags, corruption_checks=CorruptionChecks(roll(rng, 3) == 0, SECOND, SECOND * roll(rng, 2)))
    return flags


def draw_lease(rng: Rng) -> Duration:
    """Draw the duration of a leader lease. 0: no lease. Other values are shorter or longer than an election timeout."""
    return (0, 0, 50, 150, 400)[roll(rng, 5)] * MILLISECOND


def draw_flush_policy(rng: Rng, snapshot_rng: Rng) -> FlushPolicy:
    """Draw the members' flush policy. It includes the size of snapshot chunks."""
    return FlushPolicy(
        flush_bytes=(300, 3000)[roll(rng, 2)],
        flush_interval=(50, 300)[roll(rng, 2)] * MILLISECOND,
        check_interval=(10, 50)[roll(rng, 2)] * MILLISECOND,
        segment_size=(1000, 4000, 30_000)[roll(rng, 3)],
        chunk_bytes=(1, 300, 256 << 10)[roll(snapshot_rng, 3)],
        log_per_snapshot=(0.0, 0.0, 1.0)[roll(snapshot_rng, 3)],
    )
