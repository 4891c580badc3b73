"""The example of CONTRIBUTING.md works in this folder."""

import re
import textwrap
import time
from pathlib import Path

import pytest

from tests.virtual.cluster import virtual_cluster


@pytest.mark.slow
def test_the_example_of_a_virtual_cluster(tmp_path):
    page = (Path(__file__).parents[2] / "CONTRIBUTING.md").read_text()
    [example] = re.findall(r"^    with virtual_cluster.*\n(?:        .*\n)+", page, re.MULTILINE)
    assert "assert" in example
    exec(textwrap.dedent(example), {"virtual_cluster": virtual_cluster, "tmp_path": tmp_path, "time": time})
