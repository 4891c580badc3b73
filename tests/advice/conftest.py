import pytest

from tests.advice.operating import operating
from tests.advice.recipes import RECIPES
from tests.conftest import CONSENSUS
from tests.seeds import with_long_searches


@pytest.fixture(params=with_long_searches(RECIPES, "systemd", "docker", "chart"))
def operator(request, tmp_path):
    if CONSENSUS != "raft":
        pytest.skip("`init` sets up the default engine")
    with operating(tmp_path, RECIPES[request.param]()) as found:
        yield found
