"""Each store does the same as a sorted map, in each format, and after it is closed and opened again."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.sqlite.store import SqliteStore
from tests.storage.table_model import PREFIXES, SEEDS, Compared
from tests.storage.table_steps import on_rocksdb

pytestmark = pytest.mark.slow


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
@pytest.mark.parametrize("kind", [*on_rocksdb(RocksStore), SqliteStore])
def test_the_store_does_the_same_as_sorted_maps(tmp_path: Path, seed: int, kind) -> None:
    chance = random.Random(seed)
    compared = Compared(tmp_path / "table", chance, kind)
    for _ in range(STEPS):
        steps = chance.choices([OFTEN, [Compared.commit], RARELY], [20, 4, 2])[0]
        chance.choice(steps)(compared, chance.choice(PREFIXES))
    compared.reopen(b"d")
    compared.store.close()
