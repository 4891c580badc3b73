import pytest

from tests.process.conftest import start

__all__ = ["start"]


@pytest.fixture(autouse=True)
def in_virtual_time(request):
    """For all tests of this folder. A `virtual_cluster` has its own virtual time, which can't be nested in another."""
    if not hasattr(request.module, "virtual_cluster"):
        request.getfixturevalue("virtual_time")
