"""Commands whose address is a directory. They call its running member, or else run it until they end."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Final

from ostraka.errors import NotExecuted

LOADING_COMMANDS: Final = ("import", "backup restore", "keyspace restore", "bucket restore")
"""These check their input first, and open the directory with their client. An empty database would hide a failure."""

CREATING_COMMANDS: Final = (
    *("put", "txn", "lease grant", "bench", "user add", "role add", "keyspace create", "bucket create"),
    *LOADING_COMMANDS,
)
"""The commands that create a missing database. For the others, it is most likely a mistyped path."""

REMOVING_COMMANDS: Final = ("compaction", "bucket delete")
"""The commands whose rows the member removes in the background. If they run it, they wait for that before they end."""

_open_nodes: Final[ContextVar[ExitStack]] = ContextVar("open_nodes")


@contextmanager
def closing_directories() -> Iterator[None]:
    """Run a command, and close the directories that it has opened."""
    with ExitStack() as stack:
        stack.callback(_open_nodes.reset, _open_nodes.set(stack))
        yield


def open_directory(directory: Path, command: str) -> list[str]:
    """The endpoints of a directory's member. Raises OstrakaError."""
    from ostraka.embed.directory.node import BlockingDirectoryNode  # Other addresses need no code of the server.

    try:
        node = BlockingDirectoryNode(directory=directory, is_command=True, creates=command in CREATING_COMMANDS).start()
    except OSError as error:
        raise NotExecuted(f"{directory} can't be opened: {error}") from error
    if (stack := _open_nodes.get(None)) is not None:  # Otherwise it is closed when the process ends.
        stack.callback(node.close)
        if command in REMOVING_COMMANDS:
            stack.callback(node.finish_removals)
    if command == "defrag":  # It frees only the space of removed rows.
        node.finish_removals()
    return node.endpoints
