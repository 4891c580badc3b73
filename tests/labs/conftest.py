"""The browser of the tests of the labs' pages."""

import shutil
from contextlib import closing

import pytest

from tests.dashboard.browser import Browser


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    program = shutil.which("chromium") or pytest.skip("chromium is not installed")
    with closing(Browser(program, tmp_path_factory.mktemp("browser"))) as browser:
        yield browser
