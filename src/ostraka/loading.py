"""Loading a user's own engine or workload, named as `module:name`."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any


def load(name: str, kind: str) -> Any:
    """Import `module:name`, from the installed packages or the working directory. Raises ValueError."""
    module, _, attribute = name.partition(":")
    if "" not in sys.path:
        sys.path.insert(0, "")
    try:
        return getattr(import_module(module), attribute)
    except (ImportError, AttributeError, SyntaxError, TypeError, ValueError) as error:
        raise ValueError(f"can't load the {kind} {name}: {error}") from error
