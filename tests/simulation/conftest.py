import gc

import pytest


@pytest.fixture(autouse=True, scope="module")
def rare_collections():
    """Most objects of a run live until its end. Searching them less often halves the garbage collector's time."""
    before = gc.get_threshold()
    gc.set_threshold(200_000)
    yield
    gc.set_threshold(*before)
