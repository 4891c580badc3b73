"""A node's own row in the catalog: after a start, it records its zone, its URLs and its version."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import (
    VERSION_12,
    Failure,
    FindNode,
    Node,
    ReadStatus,
    UpdateNode,
    decode_reply,
    encode,
)
from ostraka.errors import OstrakaError, WrongIdentity
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host


class NodeRegistration:
    """Proposes `UpdateNode` until the catalog describes this node as it was started."""

    def __init__(self, host: Host, group: Group, node: Node) -> None:
        self._host: Final = host
        self._group: Final = group
        self._node: Final = node
        self._is_busy = False  # True during a proposal, and until the next attempt.
        self._on_known: Callable[[], None] | None = None

    def start(self, on_known: Callable[[], None] | None = None) -> None:
        """`on_known` is called once the local catalog has this node. That needs no leader after the first start."""
        self._on_known = on_known
        self._group.on_installed.append(self._check)
        self._host.attempt(self._check)

    def _check(self) -> None:
        node, group = self._node, self._group
        recorded: Node | None = group.query(FindNode(node.id))
        if recorded is None or self._is_busy:
            return
        if not node.is_member and node.id in self._host.links.directory.removed:
            self._host.clock.call_soon(self._host.links.expelled)
            return
        if self._on_known is not None:
            self._host.clock.call_soon(self._on_known)
            self._on_known = None
        # `MemberLifecycle` records the other attributes of a member.
        if recorded.zone == node.zone and (node.is_member or recorded == replace(node, state=recorded.state)):
            return
        self._is_busy = True
        if group.query(ReadStatus()).cluster_version < VERSION_12:
            self._answered(None, None)
        else:
            group.propose(Request(encode(UpdateNode(node))), self._answered)

    def _answered(self, reply: bytes | None, error: OstrakaError | None) -> None:
        host = self._host
        done = None if reply is None else decode_reply(reply)
        if isinstance(done, Failure) and self._node.id not in host.links.directory.removed:
            host.clock.call_soon(partial(host.fail, WrongIdentity(done.message)))
        elif not host.stopped:
            host.clock.call_at(host.clock.now() + self._group.engine.settings.heartbeat, self._check_again)

    def _check_again(self) -> None:
        self._is_busy = False
        self._host.attempt(self._check)
