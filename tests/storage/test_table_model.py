"""RocksDB's table does the same as a sorted map, in each format, and after the store is closed and opened again."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.storage.table_model import PREFIXES, SEEDS, Compared

pytestmark = pytest.mark.medium


STEPS = 250


OFTEN = [
    Compared.put,
    Compared.delete,
    Compared.change,
    Compared.change,
    Compared.forget,
    Compared.look,
    Compared.scan,
    Compared.count,
]
RARELY = [
    Compared.pin,
    Compared.scan_pins,
    Compared.release,
    Compared.drop,
    Compared.flush,
    Compared.compact,
    Compared.use_newest_format,
    Compared.reopen,
]


@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_store_does_the_same_as_sorted_maps(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    compared = Compared(tmp_path / "table", chance)
    for _ in range(STEPS):
        steps = chance.choices([OFTEN, [Compared.commit], RARELY], [20, 4, 2])[0]
        chance.choice(steps)(compared, chance.choice(PREFIXES))
    compared.reopen(b"d")
    compared.store.close()
