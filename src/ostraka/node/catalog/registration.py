"""A node's own row in the catalog: after a start, it records its zone, its URLs and its version.

A data node can't change its own peer address, since a copy of its disk could then vote beside it. The operator does
that. At another address than the recorded one, a node calls nobody, and serves no client. The members call it there
once they know that address, and it gets the new catalog from them. A node that still runs at the old address stops.

Evidence: tests/server/process/test_addresses.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import (
    Failure,
    FindNode,
    KeyspaceUrls,
    Node,
    ReadKeyspaceUrls,
    ReadStatus,
    SetKeyspaceUrls,
    UpdateNode,
    decode_reply,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError, WrongIdentity
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.transport.urls import same_endpoints


class NodeRegistration:
    """Proposes `UpdateNode` until the catalog describes this node as it was started."""

    def __init__(self, host: Host, group: Group, node: Node) -> None:
        """Prepare the registration. Call this before `host.start`."""
        self._host: Final = host
        self._group: Final = group
        self._node: Final = node
        self._is_busy = False  # True during a proposal, and until the next attempt.
        self._on_known: Callable[[], None] | None = None
        if not node.is_member:
            recorded: Node | None = group.query(FindNode(node.id))
            urls = [host.initial_addresses.get(node.id, node.peer_urls[0])] if recorded is None else recorded.peer_urls
            if not same_endpoints(urls, node.peer_urls[:1] if recorded is None else node.peer_urls):
                host.links.is_passive = True
                host.say(_waiting_message(node, ",".join(urls)))

    def start(self, on_known: Callable[[], None] | None = None) -> None:
        """`on_known` is called once the local catalog has this node. That needs no leader after the first start."""
        self._on_known = on_known
        self._group.on_installed.append(self._check)
        self._host.attempt(self._check)

    def _check(self, is_current: bool = False) -> None:
        """Compare this node with its record. `is_current`: a read index has just confirmed the local catalog."""
        node, group = self._node, self._group
        recorded: Node | None = group.query(FindNode(node.id))
        if recorded is None or self._is_busy:
            return
        if not node.is_member and node.id in self._host.links.directory.removed:
            self._host.clock.call_soon(self._host.links.expelled)
            return
        if not node.is_member and not self._follow_address(recorded):
            return
        if self._on_known is not None:
            self._host.clock.call_soon(self._on_known)
            self._on_known = None
        # `MemberLifecycle` records the other attributes of a member.
        if recorded.zone == node.zone and (node.is_member or recorded == replace(node, state=recorded.state)):
            return
        self._is_busy = True
        if not group.query(ReadStatus()).knows(Feature.DATA_NODES):
            self._answered(None, None)
        elif node.is_member or is_current:
            group.propose(Request(encode(UpdateNode(node))), self._answered)
        else:
            group.read_index(self._caught_up)  # Otherwise this node could undo a change of its address.

    def _follow_address(self, recorded: Node) -> bool:
        """Returns True if this node has its recorded address. Stop it if that address was changed while it ran."""
        host, is_there = self._host, same_endpoints(recorded.peer_urls, self._node.peer_urls)
        if is_there and host.links.is_passive:
            host.links.is_passive = False
            host.links.connect()
        elif not is_there and not host.links.is_passive:
            self._is_busy = True
            reason = f"its peer URLs are {','.join(recorded.peer_urls)} now: start it there, with its data directory"
            host.flusher.flush(partial(host.links.disowned, reason))
        return is_there

    def _caught_up(self, error: OstrakaError | None) -> None:
        if error is None:
            self._check_again(is_current=True)
        else:
            self._answered(None, error)

    def _answered(self, reply: bytes | None, error: OstrakaError | None) -> None:
        host = self._host
        done = None if reply is None else decode_reply(reply)
        if isinstance(done, Failure) and self._node.id not in host.links.directory.removed:
            host.clock.call_soon(partial(host.fail, WrongIdentity(done.message)))
        elif not host.stopped:
            host.clock.call_at(host.clock.now() + self._group.engine.settings.heartbeat, self._check_again)

    def _check_again(self, is_current: bool = False) -> None:
        self._is_busy = False
        self._host.attempt(partial(self._check, is_current))


def publish_keyspace_urls(host: Host, group: Group, urls: KeyspaceUrls) -> None:
    """Record this node's ports for single keyspaces, as soon as the cluster's version allows it."""
    own = host.identity.member

    def again(*result: object) -> None:
        pause = group.engine.settings.election_timeout // 2
        host.clock.call_at(host.clock.now() + pause, partial(host.attempt, partial(group.read_index, check)))

    def check(error: OstrakaError | None) -> None:
        if error is None and group.query(ReadKeyspaceUrls(own)) == urls:
            return
        if error is None and group.query(ReadStatus()).knows(Feature.KEYSPACE_URLS):
            group.propose(Request(encode(SetKeyspaceUrls(own, urls))), again)
        else:
            again()

    if urls or group.query(ReadKeyspaceUrls(own)):
        group.read_index(check)


def _waiting_message(node: Node, before: str) -> str:
    urls = ",".join(node.peer_urls)
    first = urls if node.machine == node.id else "URLS_OF_THE_FIRST_PROCESS"
    return (
        f"node {node.id:x} was at {before}, and waits until the cluster calls it at {urls}: if its server has moved, "
        f"and is stopped at the old address, run `ostraka node update {node.machine:x} --peer-urls {first}`"
    )
