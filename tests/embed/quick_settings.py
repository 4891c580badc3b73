"""Settings with which embedded members elect a leader quickly."""

from __future__ import annotations

from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND

QUICK = Settings(heartbeat=20 * MILLISECOND, election_timeout=200 * MILLISECOND)
