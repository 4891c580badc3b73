"""The built-in engines keep the contract that `ostraka.testing.engine_contract` checks."""

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.testing.engine_contract import *  # noqa: F403
from tests.seeds import IS_SOAK


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    metafunc.parametrize("engine", list(ENGINES.values()), ids=list(ENGINES))
    if "seed" in metafunc.fixturenames:
        metafunc.parametrize("seed", range(200) if IS_SOAK else (0, 3, 5, 10))  # Each size and setting occurs.
