"""Ostraka: a distributed, transactional key-value database with a choice of consensus protocols.

`Node`, `replicate` and `read` run a member in your own process, and `blocking` has the same for threads. They are
loaded at their first use (docs/use/embedding.md).
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from ostraka import aliases

if TYPE_CHECKING:
    from ostraka.embed import Node, Replicable, Replicated, blocking, read, replicate, unchanged, write

__version__ = "0.7.0"
__all__ = ["Node", "Replicable", "Replicated", "blocking", "is_compiled", "read", "replicate", "unchanged", "write"]

aliases.register()


def is_compiled() -> bool:
    """True if the hot modules are machine code here (docs/decisions/0013)."""
    from ostraka.consensus import quorum

    return not quorum.__file__.endswith(".py")


def __getattr__(name: str) -> Any:
    if name not in __all__:
        raise AttributeError(f"module 'ostraka' has no attribute {name!r}")
    if name == "blocking":
        return import_module("ostraka.embed.blocking")
    return getattr(import_module("ostraka.embed"), name)
