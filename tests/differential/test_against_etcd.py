"""Random requests to a real etcd and to a real server of ours get the same replies and the same errors.

Rounds of three kinds follow one another. In the first, one client changes shared keys or compacts: all revisions are
the same on both sides. In the second, all clients read these keys at once. In the third, all clients change their own
keys at once: the order of execution differs, so revisions are translated from one side's numbers to the other's, and
those of headers must lie within the round.

`OSTRAKA_DIFFERENTIAL` is the number of requests. `OSTRAKA_ETCD` is the path of another etcd.
"""

from __future__ import annotations

import selectors
from typing import Any

import pytest

from .comparison import (
    REQUESTS,
    Comparison,
    compare,
)
from .comparison import sides as sides
from .wire import Side

pytestmark = pytest.mark.slow


@pytest.mark.real("etcd's server")
@pytest.mark.timeout(60 + REQUESTS // 100)
def test_random_requests_get_the_same_replies_as_from_etcd(
    sides: tuple[list[Side], selectors.BaseSelector], record_property: Any
) -> None:
    compare(Comparison(*sides), REQUESTS, record_property)
