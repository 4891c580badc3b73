"""The number of seeds for sweeps over simulated clusters."""

from __future__ import annotations

import os

SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150"))
