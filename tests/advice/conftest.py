import pytest

from tests.advice.operating import operating
from tests.conftest import CONSENSUS


@pytest.fixture
def operator(tmp_path):
    if CONSENSUS != "raft":
        pytest.skip("`init` sets up the default engine")
    with operating(tmp_path) as found:
        yield found
