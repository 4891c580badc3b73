"""Each method and command, with each engine, at each kind of node and keyspace: see tests/features."""

import pytest

from ostraka.consensus.engines import ENGINES
from tests.features.table import cross, documented_cells

pytestmark = pytest.mark.slow


@pytest.mark.timeout(600)
@pytest.mark.parametrize("engine", ENGINES)
def test_everything_works_as_the_manual_says_or_is_refused_with_the_true_reason(engine, tmp_path):
    faults, cells = cross(tmp_path, engine)
    assert not faults, "\n".join(faults)
    columns = {column for _, column in cells}
    documented = {place: cell for place, cell in documented_cells().items() if place[1] in columns}
    assert cells == documented, "if the manual is outdated, run `python -m tests.features.table`"
