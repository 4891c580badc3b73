import pytest

from tests.process.conftest import start

__all__ = ["start"]


@pytest.fixture(autouse=True)
def in_virtual_time(virtual_time):
    """For all tests of this folder."""
