"""Random settings for a simulated cluster. Their values make rare cases frequent."""

from __future__ import annotations

from collections.abc import Callable

from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, Dice, Duration, roll
from ostraka.node.flush_policy import FlushPolicy
from ostraka.simulation.faults.faults import MAX_RELATIVE_DRIFT


def draw_settings(dice: Dice, dice_for: Callable[[str], Dice], acceptors: int) -> Settings:
    """Draw the consensus settings. Low limits make compaction, snapshots and full windows frequent.

    With Multi-Paxos, some clusters have a phase-2 quorum of only two acceptors.
    """
    return Settings(
        heartbeat=30 * MILLISECOND,
        election_timeout=(100 + roll(dice, 100)) * MILLISECOND,
        linger=(0, 1, 2)[roll(dice, 3)] * MILLISECOND,
        max_entry=(200, 1 << 20)[roll(dice, 2)],
        max_append=(400, 4 << 20)[roll(dice, 2)],
        max_in_flight=(1, 4, 64)[roll(dice, 3)],
        max_in_flight_bytes=(1000, 16 << 20)[roll(dice, 2)],
        max_uncommitted=(5000, 64 << 20)[roll(dice, 2)],
        tail=(1, 10, 50)[roll(dice, 3)],
        compact_every=(1, 5, 20)[roll(dice, 3)],
        lease=draw_lease(dice_for("lease")),
        clock_drift=MAX_RELATIVE_DRIFT,
        max_held=(1, 2000, 32 << 20)[roll(dice_for("memory"), 3)],
        priority=(0, 0, 1)[roll(dice_for("priorities"), 3)],
        phase2_quorum=(0, min(2, acceptors // 2 + 1))[roll(dice_for("quorums"), 2)] if acceptors else 0,
        checkpoint_every=(2, 8, 30)[roll(dice_for("checkpoints"), 3)],
        follower_delay=(0, 4, 4, 20)[roll(dice_for("delayed followers"), 4)] * MILLISECOND,
    )


def draw_lease(dice: Dice) -> Duration:
    """Draw the duration of a leader lease. 0: no lease. Other values are shorter or longer than an election timeout."""
    return (0, 0, 50, 150, 400)[roll(dice, 5)] * MILLISECOND


def draw_flush_policy(dice: Dice, pieces: Dice) -> FlushPolicy:
    """Draw the members' flush policy. It includes the size of snapshot chunks."""
    return FlushPolicy(
        flush_bytes=(300, 3000)[roll(dice, 2)],
        flush_interval=(50, 300)[roll(dice, 2)] * MILLISECOND,
        check_interval=(10, 50)[roll(dice, 2)] * MILLISECOND,
        segment_size=(1000, 4000, 30_000)[roll(dice, 3)],
        chunk_bytes=(1, 300, 256 << 10)[roll(pieces, 3)],
    )
