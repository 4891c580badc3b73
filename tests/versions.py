"""Prints lists of versions for pip, from pyproject.toml.

python -m tests.versions ranges    all that is installed to run, build and test Ostraka: the input of `make lock`
python -m tests.versions lowest    the lock file, but with the lowest allowed runtime dependencies: `make test-lowest`
"""

import re
import sys
import tomllib
from itertools import chain
from pathlib import Path

ROOT = Path(__file__).parent.parent
LOCK = ROOT / "constraints.txt"
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
RUNTIME = PROJECT["tool"]["hatch"]["metadata"]["hooks"]["custom"]["dependencies"]
INSTALLERS = ["editables", "pip>=25.3"]  # hatchling asks for the first one in an editable installation.
RANGE = re.compile(r"(?P<name>[\w-]+)>=(?P<version>[\w.]+)(,<[\w.]+)?(?P<marker>;.*)?")


def ranges():
    return [
        *RUNTIME,
        *chain(*PROJECT["project"]["optional-dependencies"].values()),
        *chain(*PROJECT["dependency-groups"].values()),
        *PROJECT["build-system"]["requires"],
        *PROJECT["tool"]["hatch"]["build"]["targets"]["wheel"]["hooks"]["custom"]["dependencies"],
        *INSTALLERS,
    ]


def locked():
    return [line for line in LOCK.read_text().splitlines() if not line.startswith("#")]


def lowest():
    pins = {"grpcio-health-checking": "grpcio-health-checking==1.73.1"}  # Later ones need a newer protobuf.
    for dependency in RUNTIME:
        found = RANGE.fullmatch(dependency)
        assert found, f"{dependency!r} in pyproject.toml names no lowest version"
        pins[found["name"]] = f"{found['name']}=={found['version']}{found['marker'] or ''}"
    return [*pins.values(), *(line for line in locked() if line.partition("==")[0] not in pins)]


if __name__ == "__main__":
    print(*{"ranges": ranges, "lowest": lowest}[sys.argv[1]](), sep="\n")
