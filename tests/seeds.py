"""The length of sweeps over seeds. `make soak` sets `OSTRAKA_SEEDS`, and runs each sweep to its end."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Collection, Iterator

import pytest

IS_SOAK = "OSTRAKA_SEEDS" in os.environ

long_search = pytest.mark.skipif(not IS_SOAK, reason="part of `make soak`: it searches many seeds")


def until_seen(seeds: range, counts: Counter[str], wanted: Collection[str] = ()) -> Iterator[int]:
    """The seeds to run. CI runs the first third, and further ones until `counts` has all wanted events."""
    for done, seed in enumerate(seeds):
        if not IS_SOAK and 3 * done >= len(seeds) and all(counts[what] for what in wanted):
            return
        yield seed
