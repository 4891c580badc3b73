"""A member with a sharded keyspace `orders`, whose groups are real and on this member alone."""

from __future__ import annotations

from typing import Any

from ostraka.api.services import KEYSPACE, METHODS
from ostraka.database.commands import (
    COMMAND_VERSION,
    ClusterVersion,
    CreateKeyspace,
    InitialMembers,
)
from ostraka.model.ids import MILLISECOND
from ostraka.model.requests import Members
from ostraka.node.sharding.changes.feed import ROUND_PAUSE
from ostraka.transport.http2.client import Outcome as Ending
from tests.sharding.local_keyspace import LocalKeyspace

from .scripted import ME, URLS, World

ORDERS = {KEYSPACE: "orders"}


class ShardedWorld(World):
    """The group `LEFT` has the keys before "m", and `RIGHT` the others."""

    def __init__(self, version: int = COMMAND_VERSION, **options: Any) -> None:
        super().__init__(Members((ME,)), **options)
        self.clock.timers.clear()  # The regular clean-up would add commands and revisions to those of the test.
        create = CreateKeyspace("orders", 2, (b"m",), (ME,))
        self.execute(InitialMembers(((ME, (URLS[ME],)),)), ClusterVersion(version), create)
        self.clock.run()
        self.open = self.node.keyspaces._open
        self.local = LocalKeyspace(self.host)

    def end(self, path: str, request: Any, **metadata: str) -> Any:
        """The reply to a call, or its status and text."""
        outcome = self.finish(self.call(path, request, **metadata))
        return (outcome.status, outcome.message) if outcome.status else METHODS[path].response.FromString(outcome.body)

    def finish(self, outcomes: list[Ending]) -> Ending:
        """The outcome of a call, after all that it waits for."""
        for _ in range(100):
            if outcomes:
                break
            self.engine.decide()
            self.clock.turn()
            self.clock.run()
            self.local.turn(10 * MILLISECOND)
            self.deliver()
        assert outcomes, "no answer"
        return outcomes[0]

    def decided(self, path: str, request: Any, **metadata: str) -> Any:
        found = self.end(path, request, **metadata)
        assert not isinstance(found, tuple), found
        return found

    def settle(self) -> None:
        """Let time pass until all calls have ended, and watches have their events."""
        for _ in range(100):
            self.engine.decide()
            self.clock.turn()
            self.clock.run()
            if not (self.member.pending_calls or self.engine.proposed or self.engine.reads or self.disk.waiting):
                break
            self.local.turn(MILLISECOND)
        self.clock.turn()
        if any(watch.keyspace.name and watch.watchers.count for watch in self.member.watches):
            self.local.turn(ROUND_PAUSE)
            self.clock.run()
        self.deliver()

    def sharded(self, path: str, request: Any, **metadata: str) -> Any:
        """As `end`, in the keyspace `orders`."""
        return self.end(path, request, **ORDERS, **metadata)


class KeyspaceWorld(ShardedWorld):
    """All calls about keys use the keyspace `orders`, so that tests of the default keyspace can use it, too."""

    def call(self, path: str, request: Any, **metadata: str) -> list[Ending]:
        return super().call(path, request, **_with_keyspace(path, metadata))

    def stream(self, path: str, *requests: Any, **metadata: str) -> Any:
        return super().stream(path, *requests, **_with_keyspace(path, metadata))


def _with_keyspace(path: str, metadata: dict[str, str]) -> dict[str, str]:
    is_about_keys = "KV/" in path or "Watch/" in path or "Permission" in path or "RoleGet" in path
    return ORDERS | metadata if is_about_keys else metadata
