"""The Python for a child process. The parent may be a program that embeds Python, or may have changed its settings.

Evidence: tests/embed/test_host_programs.py.
"""

from __future__ import annotations

import os
import sys
import sysconfig
from pathlib import Path
from typing import Final

KEPT_VARIABLES: Final = (
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONHOME",
    "PYTHONNOUSERSITE",
    "PYTHONPLATLIBDIR",
    "PYTHONPYCACHEPREFIX",
    "PYTHONUSERBASE",
)
"""Python's variables that describe its installation. The others change how a program runs."""


def find_python() -> str:
    """The program of this version of Python. Raises FileNotFoundError."""
    candidates = []
    # Under uWSGI, `sys.executable` is the server. In a frozen application, it would start that application again.
    if sys.orig_argv and not getattr(sys, "frozen", False) and "python" in Path(sys.executable or "").name.lower():
        candidates.append(sys.executable)
    for prefix in (sys.exec_prefix, sys.base_exec_prefix):
        names = f"bin/python{sysconfig.get_python_version()}", "Scripts/python.exe", "python.exe"
        candidates += [os.path.join(prefix, name) for name in names]
    for candidate in candidates:
        if os.path.isfile(candidate):
            return candidate
    raise FileNotFoundError(
        f"this program has no Python in {sys.exec_prefix}: run it with an installed Python, or let `ostraka serve` "
        "run the database"
    )


def child_variables() -> dict[str, str]:
    """The environment in which a child finds the same packages as this process, and runs with Python's defaults."""
    kept = () if sys.flags.ignore_environment else KEPT_VARIABLES
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON") or name in kept}
    return variables | {"PYTHONPATH": os.pathsep.join(_search_path()), "PYTHONUTF8": str(sys.flags.utf8_mode)}


def _search_path() -> list[str]:
    # A finder has the directory that a relative entry meant before a change of the working directory.
    entries = [str(getattr(sys.path_importer_cache.get(entry), "path", entry)) for entry in sys.path]
    if (own := str(Path(__file__).parents[2])) not in entries:
        entries.insert(0, own)
    # The program may have a module with the name of a standard one, which only the child needs.
    standard = sysconfig.get_path("stdlib")
    return [standard, os.path.join(standard, "lib-dynload"), *filter(os.path.isabs, entries)]
