"""A member with a sharded keyspace `orders`, whose groups are real and on this member alone."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from ostraka.api.services import KEYSPACE, METHODS
from ostraka.database.commands import (
    COMMAND_VERSION,
    ClusterVersion,
    CreateKeyspace,
    InitialMembers,
    Keyspace,
    ListBuckets,
    ListKeyspaces,
    ListNodes,
    ListPlacements,
    NodeState,
    encode,
)
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.node.keyspaces.open_keyspace import OpenKeyspace
from ostraka.node.keyspaces.sharded import Keyspaces
from ostraka.node.placement.overview import NO_RING, Contact, NodeView, Overview
from ostraka.node.placement.placer import Placer
from ostraka.transport.http2.client import Outcome as Ending
from tests.sharding.local_keyspace import KEYSPACE as ORDERS_KEYSPACE
from tests.sharding.local_keyspace import LocalKeyspace

from .scripted import ME, OTHER, World

ORDERS = {KEYSPACE: "orders"}


class ScriptedPlacer:
    """A `Placer` that plans nothing. All nodes are alive, except the `silent` ones."""

    lacks_space, can_move, has_full_node = Placer.lacks_space, Placer.can_move, Placer.has_full_node
    has_data_nodes, machines = False, 0

    def __init__(self, catalog: Any) -> None:
        self._catalog, self.silent, self.reports = catalog, set[int](), SimpleNamespace()

    @property
    def placements(self) -> Any:
        return self._catalog.query(ListPlacements())

    def overview(self) -> Overview:
        nodes = [each for each in self._catalog.query(ListNodes()) if each.state is not NodeState.REMOVED]
        views = {each.id: NodeView(each, Contact.SILENT if each.id in self.silent else Contact.ALIVE) for each in nodes}
        known, keyspaces = self._catalog.query(ListBuckets()), self._catalog.query(ListKeyspaces())
        return Overview(views, keyspaces, self.placements, buckets=known.buckets, ring=known.ring or NO_RING)


class OpenKeyspaces(dict):  # type: ignore[type-arg]
    """`node.keyspaces.sharded.Keyspaces` for keyspaces that the test has opened."""

    end_old_permissions, _end_old_permissions = Keyspaces.end_old_permissions, Keyspaces._end_old_permissions

    def __init__(self, world: World, keyspaces: Any) -> None:
        super().__init__(keyspaces)
        self._host, self._group, self._open, self._timeout = world.host, world.group, self, SECOND
        self.placer, self.is_member, self.change_refusal = ScriptedPlacer(world.group), True, lambda: ""

    live_size = Keyspaces.live_size

    def open(self) -> list[Any]:
        return list(self.values())

    def known(self) -> list[Keyspace]:
        return [each.keyspace for each in self.values()]


class ShardedWorld(World):
    """The group `LEFT` has the keys before "m", and `RIGHT` the others."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.local = LocalKeyspace()
        orders = OpenKeyspace(self.local.host, ORDERS_KEYSPACE, self.local.groups, 5 * SECOND)
        self.local.clock.run()  # Its groups are compared with the ledger.
        self.open = OpenKeyspaces(self, {"orders": orders})
        self.member.keyspaces = self.open  # type: ignore[assignment]
        peers = ((ME, ("http://127.0.0.1:1",)), (OTHER, ("http://127.0.0.1:2",)))
        for command in (InitialMembers(peers), ClusterVersion(COMMAND_VERSION)):
            self.group.propose(Request(encode(command)), lambda reply, error: None)
        self.group.decide()

    def end(self, path: str, request: Any, **metadata: str) -> Any:
        """The reply to a call, or its status and text."""
        outcome = self.finish(self.call(path, request, **metadata))
        return (outcome.status, outcome.message) if outcome.status else METHODS[path].response.FromString(outcome.body)

    def finish(self, outcomes: list[Ending]) -> Ending:
        """The outcome of a call, after all that it waits for."""
        for _ in range(100):
            if outcomes:
                break
            self.group.decide()
            self.host.turn()
            self.local.clock.run()
            self.local.turn()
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
            self.group.decide()
            self.host.turn()
            self.local.clock.run()
            if not (self.member.pending_calls or self.group.proposed or self.group.reads or self.local.disk.waiting):
                break
            self.local.turn()
        self.host.turn()
        self.deliver()

    def sharded(self, path: str, request: Any, **metadata: str) -> Any:
        """As `end`, in the keyspace `orders`."""
        return self.end(path, request, **ORDERS, **metadata)


class KeyspaceWorld(ShardedWorld):
    """All calls about keys use the keyspace `orders`, so that tests of the default keyspace can use it, too."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        create = CreateKeyspace("orders", 2, (b"m",), (ME,))
        self.group.propose(Request(encode(create)), lambda reply, error: None)
        self.group.decide()

    def call(self, path: str, request: Any, **metadata: str) -> list[Ending]:
        return super().call(path, request, **_with_keyspace(path, metadata))

    def stream(self, path: str, *requests: Any, **metadata: str) -> Any:
        return super().stream(path, *requests, **_with_keyspace(path, metadata))


def _with_keyspace(path: str, metadata: dict[str, str]) -> dict[str, str]:
    is_about_keys = "KV/" in path or "Watch/" in path or "Permission" in path or "RoleGet" in path
    return ORDERS | metadata if is_about_keys else metadata
