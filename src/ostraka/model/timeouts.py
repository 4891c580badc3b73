"""Waits that must outlast an election, whatever the election timeout.

Their constants suit the default timeout. All grow by the same time, as the timeout of a request does, so a wait that
is longer than another one stays longer.

Evidence: tests/clusters/test_long_election_timeout.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.engine import Settings
from ostraka.model.ids import Duration

DEFAULT_ELECTION_TIMEOUT: Final[Duration] = Settings().election_timeout


def extra_election_time(settings: Settings) -> Duration:
    """The time by which an election may take longer than by default. It begins within two election timeouts."""
    return 2 * max(0, settings.election_timeout - DEFAULT_ELECTION_TIMEOUT)
