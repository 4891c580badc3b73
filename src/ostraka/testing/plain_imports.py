"""Imports of Ostraka's modules without pytest's rewriting of assertions.

pytest rewrites the whole package of a plugin, and calls `ast.parse` for each module that is not in its cache. Nodes and
clients import modules in their threads, and early versions of Python 3.11 raise SystemError if two threads are in
`ast.parse`. `PYTEST_DONT_REWRITE` would not help: pytest parses a module to find it.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

import pytest

REWRITTEN: Final = ("ostraka.testing.", "ostraka.simulation.")  # Only tests import them, and show their assertions.


class _PlainFinder:
    """Stands directly before pytest's finder, and asks those after it."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not name.startswith("ostraka.") or name.startswith(REWRITTEN):
            return None
        finders = list(sys.meta_path)
        for finder in finders[finders.index(self) + 1 :] if self in finders else ():
            if not _is_pytests(finder) and hasattr(finder, "find_spec"):
                spec = finder.find_spec(name, path, target)
                if spec is not None:
                    return spec
        return None


def _is_pytests(finder: object) -> bool:
    return type(finder).__module__.startswith("_pytest.")


def install(config: pytest.Config) -> None:
    """Bypass the rewriting until the end of this run of pytest."""
    positions = [position for position, finder in enumerate(sys.meta_path) if _is_pytests(finder)]
    if positions:  # There is none with --assert=plain.
        finder = _PlainFinder()
        sys.meta_path.insert(positions[0], finder)
        config.add_cleanup(lambda: sys.meta_path.remove(finder))
