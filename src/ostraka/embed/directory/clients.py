"""The clients of a directory. Those of one process share a node, which stops when the last one is closed or dropped."""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from ostraka.client import AsyncClient, Client
from ostraka.client.connections import forks
from ostraka.client.handles import to_the_end
from ostraka.embed.directory.node import BlockingDirectoryNode


@dataclass
class _OpenDirectory:
    node: BlockingDirectoryNode
    clients: int = 0


class _OpenDirectories:
    """The directories that this process has connected to."""

    def __init__(self) -> None:
        self._after_fork()
        forks.register(self)

    def _after_fork(self) -> None:
        self._lock = threading.RLock()
        self._open: dict[Path, _OpenDirectory] = {}

    def use(self, directory: Path, stack: ExitStack, max_request_bytes: int | None = None) -> list[str]:
        """Keep the directory's node running until the stack is closed. Returns its endpoints."""
        forks.reset_if_forked()
        path = Path(os.path.realpath(directory))
        with self._lock:
            if path in self._open and self._open[path].node.is_lost:
                self.close(path)  # As in a new process, `connect` creates a missing database.
            if path not in self._open:
                node = BlockingDirectoryNode(directory=directory, max_request_bytes=max_request_bytes)
                self._open[path] = _OpenDirectory(node.start())
            elif max_request_bytes is not None:
                self._open[path].node.raise_limit(max_request_bytes)
            opened = self._open[path]
            opened.clients += 1
            stack.callback(self._release, path, opened)
            return opened.node.endpoints

    def _release(self, path: Path, opened: _OpenDirectory) -> None:
        with self._lock:
            opened.clients -= 1
            if not opened.clients and self._open.get(path) is opened:
                del self._open[path]
                opened.node.close()

    def close(self, directory: Path) -> None:
        """Stop the directory's node, even if it has clients."""
        with self._lock:
            if opened := self._open.pop(Path(os.path.realpath(directory)), None):
                opened.node.close()


directories: Final = _OpenDirectories()


class _NodeUse:
    """A client's use of a node. It ends with `close`, or after the garbage collection of the client."""

    def __init__(self, client: AsyncClient, stack: ExitStack) -> None:
        self._stack: Final = stack
        self._finalizer: Final = weakref.finalize(client, self._close_in_background)
        self._finalizer.atexit = False  # The node closes itself then.

    def close(self) -> None:
        self._finalizer.detach()
        self._stack.close()

    def _close_in_background(self) -> None:
        # A collection may interrupt any thread, also the node's own, which can't wait for the node.
        threading.Thread(target=self._stack.close, name="ostraka-close", daemon=True).start()


def use_until_dropped(client: AsyncClient, directory: Path) -> list[str]:
    """Keep a directory's node running as long as this client exists. Returns its endpoints."""
    with ExitStack() as stack:
        endpoints = directories.use(directory, stack)
        _NodeUse(client, stack.pop_all())
    return endpoints


class DirectoryClient(Client):
    """The result of `ostraka.connect` for a directory."""

    def __init__(self, directory: Path, options: Mapping[str, Any], max_request_bytes: int | None = None) -> None:
        with ExitStack() as stack:
            super().__init__(directories.use(directory, stack, max_request_bytes), **options)
            self._wrapped._expect_restarts()
            self._node_use: Final = _NodeUse(self._wrapped, stack.pop_all())

    def _close(self) -> None:
        super()._close()
        if not self._thread.leave.alive:  # Otherwise a saga's step has called it, and another thread will finish.
            self._node_use.close()


class AsyncDirectoryClient(AsyncClient):
    """The result of `ostraka.connect_async` for a directory."""

    def __init__(self, directory: Path, options: Mapping[str, Any], max_request_bytes: int | None = None) -> None:
        with ExitStack() as stack:
            super().__init__(directories.use(directory, stack, max_request_bytes), **options)
            self._expect_restarts()
            self._node_use: Final = _NodeUse(self, stack.pop_all())

    async def close(self) -> None:
        """See `AsyncClient.close`."""
        try:
            await super().close()
        finally:
            if self._calls.endpoints.closed:
                await to_the_end(asyncio.to_thread(self._node_use.close))
