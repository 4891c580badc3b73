"""The number of seeds for sweeps over worlds, and faults that lose the coordinators' memory."""

from __future__ import annotations

import os

from .worlds import Faults

SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "300")) // 20
"""The number of seeds for each workload."""
FORGETFUL = Faults(
    slowness=13, refused=0.02, unknown=0.1, repeated=0.2, stalls=0.05, crashes=2, cleanups=20, jumps=0.8, moves=0.3
)
"""Time often jumps by more than a minute, so the groups forget transactions whose messages are still under way."""
