"""Print the runtime dependencies at their lowest allowed versions, as requirements for pip.

`make test-lowest` installs them, and runs a part of the tests with them.
"""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

PYPROJECT = Path(__file__).parent.parent / "pyproject.toml"
LOWEST = re.compile(r"(?P<name>[\w-]+)>=(?P<version>[\w.]+)(,<[\w.]+)?(?P<marker>;.*)?")


def lowest(dependency: str) -> str:
    """`name>=1.2,<3; marker` becomes `name==1.2; marker`."""
    found = LOWEST.fullmatch(dependency)
    assert found, f"{dependency!r} in pyproject.toml names no lowest version"
    return f"{found['name']}=={found['version']}{found['marker'] or ''}"


if __name__ == "__main__":
    hook = tomllib.loads(PYPROJECT.read_text())["tool"]["hatch"]["metadata"]["hooks"]["custom"]
    for dependency in hook["dependencies"]:
        print(lowest(dependency))
