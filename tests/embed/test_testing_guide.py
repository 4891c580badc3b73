"""The guide's ways to test a program that calls `connect`: with another runner, and as a service for asyncio."""

import asyncio
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ostraka.under_pytest import TEST_VARIABLE

GUIDE = (Path(__file__).parents[2] / "docs/use/testing.md").read_text()
UNITTEST = """
import unittest, ostraka

class Test(unittest.TestCase):
    def test_it(self):
        with ostraka.connect() as db:
            db.put("key", "1")
"""


@pytest.mark.medium
@pytest.mark.real("the guide's programs")
def test_the_line_for_unittest_leaves_the_exported_database_alone(tmp_path):
    [line] = re.findall(r"^.* python -m unittest$", GUIDE, re.MULTILINE)
    (tmp_path / "test_app.py").write_text(UNITTEST)
    shell = {name: value for name, value in os.environ.items() if name not in (TEST_VARIABLE, "PYTEST_VERSION")}
    shell |= {"OSTRAKA_ENDPOINTS": "./real", "TMPDIR": str(tmp_path)}
    subprocess.run(line.replace("python", sys.executable), shell=True, cwd=tmp_path, env=shell, check=True)
    assert list(tmp_path.glob("tmp*/identity")) and not (tmp_path / "real").exists()


@pytest.mark.medium
def test_the_service_works_in_each_new_event_loop(tmp_path, monkeypatch):
    """Each `with TestClient(app)` runs the lifespan and its requests in a new loop."""
    monkeypatch.setattr("ostraka.under_pytest.directory_for_tests", lambda: tmp_path)
    [source] = [each for each in re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL) if "connect_async" in each]
    exec(source, service := {})

    async def visit_twice():
        async with service["app"].router.lifespan_context(service["app"]):
            return [await service["visit"]() for _ in range(2)]

    assert [asyncio.run(visit_twice()) for _ in range(2)] == [[1, 2], [3, 4]]
