"""An empty member's questions to the others. Each has its own task, so a silent member delays no other answer."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

import msgspec

from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining import bootstrap
from ostraka.server.joining.waiting.rule import Notice, Peer
from ostraka.transport import clocks
from ostraka.transport.peers import wire

MAX_ASKED_URLS: Final = 64  # Further members count as silent.


class Peers:
    """The last responses of the other members."""

    def __init__(self, config: ServerConfig, inquiry: bootstrap.Inquiry) -> None:
        """This member joins only at `inquiry.urls`. Other URLs may be those of a cluster whose files it has copied."""
        self.answers: Final[dict[str, Notice | Peer]] = {}
        self.rosters: Final[dict[str, bootstrap.JoinInfo]] = {}  # From members of a running cluster.
        # The cluster's id at members that have only just got an identity.
        self.bootstrapped: Final[dict[str, int]] = {}
        self.without_notice: Final[set[str]] = set()  # Empty members that tell nothing, as with PBFT.
        self._config: Final = config
        self._inquiry: Final = inquiry
        self._notices: Final[dict[str, Notice]] = {}
        self._tasks: Final[dict[str, asyncio.Task[None]]] = {}

    def ask(self, urls: Iterable[str]) -> None:
        """Ask these members from now on."""
        for url in urls:
            is_new = url not in self._tasks and url not in self._config.initial_advertise_peer_urls
            if is_new and len(self._tasks) < MAX_ASKED_URLS:
                self._tasks[url] = asyncio.create_task(self._keep_asking(url))
        for task in self._tasks.values():
            if task.done():
                task.result()  # Raises its error.

    def close(self) -> None:
        for task in self._tasks.values():
            task.cancel()

    async def _keep_asking(self, url: str) -> None:
        while True:
            self._note(url, await self._inquiry.ask_one(url))
            await clocks.sleep(bootstrap.JOIN_RETRY_INTERVAL)

    def _note(self, url: str, response: bootstrap.JoinInfo | wire.Hello | None) -> None:
        self.rosters.pop(url, None)
        self.bootstrapped.pop(url, None)
        self.without_notice.discard(url)
        if response is None:
            self.answers[url] = Peer.SILENT
        elif isinstance(response, wire.EmptyHello):
            self.answers[url] = self._read_notice(url, response)
        elif url not in self._inquiry.urls:
            self.answers[url] = Peer.ELSEWHERE
        else:
            self.answers[url] = Peer.HAS_DATA
            if isinstance(response, bootstrap.JoinInfo):
                self.rosters[url] = response

    def _read_notice(self, url: str, hello: wire.EmptyHello) -> Notice | Peer:
        may_lie = self._config.engine.signs
        if may_lie or not (hello.cluster or hello.notice):
            self.without_notice.add(url)
        elif hello.cluster:  # It tells nothing any more, so its last notice still counts.
            self.bootstrapped[url] = hello.cluster
        else:
            try:
                self._notices[url] = msgspec.msgpack.decode(hello.notice, type=Notice)
            except (msgspec.DecodeError, UnicodeError, RecursionError):
                return Peer.SILENT
        listed = (Notice(name, urls) for name, urls in self._config.initial_cluster.items() if url in urls)
        return self._notices.get(url) or next(listed, Notice(url, (url,)))
