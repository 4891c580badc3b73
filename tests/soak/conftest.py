import pytest

from tests.virtual_by_default import mark_folder


def pytest_collection_modifyitems(items):
    mark_folder(items, __file__, pytest.mark.real("long runs of real processes"))
