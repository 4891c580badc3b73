"""A node's own row in the catalog: after a start, it records its zone, its URLs and its version.

A data node can't change its own peer address, since a copy of its disk could then vote beside it. The operator does
that. At another address than the recorded one, a node calls nobody, and serves no client. The members call it there
once they know that address, and it gets the new catalog from them. A node that still runs at the old address stops.

Evidence: tests/server/joining/test_addresses.py.
"""

from __future__ import annotations

from collections.abc import Callable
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
)
from ostraka.database.features import Feature
from ostraka.errors import WrongIdentity
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal
from ostraka.text import shell_word
from ostraka.transport.urls import same_endpoints


class NodeRegistration:
    """Proposes `UpdateNode` until the catalog describes this node as it was started."""

    def __init__(self, host: Host, group: Group, node: Node) -> None:
        """Prepare the registration. Call this before `host.start`."""
        self._host: Final = host
        self._group: Final = group
        self._node: Final = node
        self._task: Final = Task(host, self._register, retry=group.engine.settings.heartbeat)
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
        self._group.on_installed.append(self._task.wake)
        self._task.start()

    def _register(self) -> Waits[None]:
        host, node, group, is_current = self._host, self._node, self._group, False
        while (recorded := group.query(FindNode(node.id))) is not None:
            if not node.is_member and not (yield from self._may_run(recorded)):
                return
            if self._on_known is not None:
                host.clock.call_soon(self._on_known)
                self._on_known = None
            # `MemberLifecycle` records the other attributes of a member.
            if recorded.zone == node.zone and (node.is_member or recorded == replace(node, state=recorded.state)):
                return
            if not (node.is_member or is_current):
                yield Wait(group.read_index)  # Otherwise this node could undo a change of its address.
                is_current = True
                continue
            if group.query(ReadStatus()).knows(Feature.DATA_NODES):
                done = decode_reply((yield proposal(group, UpdateNode(node))))
                if isinstance(done, Failure) and node.id not in host.links.directory.removed:
                    yield Pause(0)  # Not while an entry is applied.
                    raise WrongIdentity(done.message)
            yield Pause(group.engine.settings.heartbeat)
            is_current = False

    def _may_run(self, recorded: Node) -> Waits[bool]:
        """True if this data node has its recorded address. Stop it if it was removed, or moved while it ran."""
        links, is_there = self._host.links, same_endpoints(recorded.peer_urls, self._node.peer_urls)
        if recorded.id in links.directory.removed:
            self._host.clock.call_soon(links.expelled)
            return False
        if is_there and links.is_passive:
            links.is_passive = False
            links.connect()
        elif not is_there and not links.is_passive:
            yield Wait(self._host.flusher.flush)
            urls = ",".join(recorded.peer_urls)
            links.disowned(f"its peer URLs are {urls} now: start it there, with its data directory")
        return is_there


def publish_keyspace_urls(host: Host, group: Group, urls: KeyspaceUrls) -> None:
    """Record this node's ports for single keyspaces, as soon as the cluster's version allows it."""
    own, pause = host.identity.member, group.engine.settings.election_timeout // 2

    def publish() -> Waits[None]:
        while True:
            yield Wait(group.read_index)
            if group.query(ReadKeyspaceUrls(own)) == urls:
                return
            if group.query(ReadStatus()).knows(Feature.KEYSPACE_URLS):
                yield proposal(group, SetKeyspaceUrls(own, urls))
            yield Pause(pause)

    if urls or group.query(ReadKeyspaceUrls(own)):
        Task(host, publish, retry=pause).start()


def _waiting_message(node: Node, before: str) -> str:
    urls = ",".join(node.peer_urls)
    first = shell_word(urls) if node.machine == node.id else "URLS_OF_THE_FIRST_PROCESS"
    return (
        f"node {node.id:x} was at {before}, and waits until the cluster calls it at {urls}: if its server has moved, "
        f"and is stopped at the old address, run `ostraka node update {node.machine:x} --peer-urls {first}`"
    )
