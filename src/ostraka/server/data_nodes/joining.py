"""The joining of a data node: the identity that it asks for, and the members' service that adds it.

A node draws the id of its disk, and derives its own id from that. So a blank disk always is a new node. The drawn id is
durable before the cluster hears of it, so a start that was interrupted continues as the same node.

Evidence: tests/server/test_data_nodes.py.
"""

from __future__ import annotations

import secrets
from typing import Any, Final

from ostraka.api import etcd
from ostraka.database.commands import COMMAND_VERSION, VERSION_12, AddNode, Failure, ListNodes, Node, ReadStatus
from ostraka.errors import ConfigurationError
from ostraka.files import WholeFile
from ostraka.model.ids import NodeId
from ostraka.server.connections.sockets import bind
from ostraka.server.process.config import ServerConfig, check_label, parse_urls
from ostraka.server.process.identity import added_member_id
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import read_index_for_root, wait_for_version
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.router import Methods
from ostraka.server.rpc.steps import Propose, Result, Steps
from ostraka.storage.disk import make_directories
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.urls import endpoint

JOIN: Final = "/ostraka.v1.Joining/Join"
JOINING_FILE: Final = "joining"  # Has the id of the disk, until the data directory has an identity.
MAX_JOIN_BYTES: Final = 4096  # Maximum size of a node's attributes. All nodes store them.


def describe(config: ServerConfig, node: NodeId, disk: int, machine: NodeId = 0) -> Node:
    """The attributes of a node with this configuration. `machine`: 0 if no other node has started it."""
    urls = config.initial_advertise_peer_urls, config.advertise_client_urls
    is_member = not config.is_data_node
    return Node(node, config.name, *urls, config.zone, machine or node, disk, COMMAND_VERSION, is_member=is_member)


def new_node(config: ServerConfig, machine: NodeId = 0) -> Node:
    """The node that a new data directory becomes. Raises OSError."""
    path = config.data_dir / JOINING_FILE
    if not path.exists():
        make_directories(config.data_dir.absolute())
        with WholeFile(path) as new:
            new.file.write(secrets.token_bytes(7))
            new.finish()
    disk = int.from_bytes(path.read_bytes()[:7], "big") + 1
    return describe(config, added_member_id(config.initial_advertise_peer_urls, disk), disk, machine)


def require_free_ports(flag: str, urls: tuple[str, ...]) -> None:
    """Raise ConfigurationError unless a node can listen there. The cluster must not get one that can't start."""
    for url in urls:
        try:
            bind(*endpoint(url)).close()
        except OSError as error:
            raise ConfigurationError(f"{flag}: can't listen on {url}: {error.strerror}; choose another") from error


class Joining:
    """The Joining service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary(JOIN, self.join)

    def _version(self) -> int:
        return int(self.member.read(ReadStatus()).cluster_version)

    def join(self, rpc: Rpc, ask: Any) -> Steps[Result]:
        """Add a data node."""
        if self.member.group.byzantine:
            return _refusal("a PBFT cluster has no data nodes, since they trust a single member: add members instead")
        try:
            node = _node_of(rpc, ask)
        except ConfigurationError as error:
            return _refusal(str(error), Status.INVALID_ARGUMENT)
        yield from wait_for_version(rpc, lambda: self._version() < VERSION_12)
        yield from read_index_for_root(rpc)
        if self._version() < VERSION_12:
            return _refusal(f"data nodes need command version {VERSION_12}: first upgrade and start all members")
        if node.version < self._version():
            return _refusal(f"the cluster has command version {self._version()}: upgrade the new node")
        if not ask.dry_run and isinstance(done := (yield Propose(AddNode(node))), Failure):
            return done
        urls = [url for each in self.member.read(ListNodes()) if each.is_member for url in each.peer_urls]
        return self.member.packer.header(0) + bytes(etcd.JoinResponse(member_urls=urls).SerializeToString())


def _node_of(rpc: Rpc, ask: Any) -> Node:
    """The node of a request. Raises ConfigurationError."""
    if rpc.size > MAX_JOIN_BYTES or not ask.name or not ask.disk:
        raise ConfigurationError(f"give a node a name, a disk, and at most {MAX_JOIN_BYTES} bytes of attributes")
    check_label("the name", ask.name)
    check_label("the zone", ask.zone)
    peer_urls = parse_urls("peer_urls", ",".join(ask.peer_urls))
    client_urls = parse_urls("client_urls", ",".join(ask.client_urls))
    node = added_member_id(peer_urls, ask.disk)
    return Node(node, ask.name, peer_urls, client_urls, ask.zone, node, ask.disk, ask.version)


def _refusal(reason: str, status: Status = Status.FAILED_PRECONDITION) -> Refusal:
    return status, f"ostraka: {reason}; nothing was done"
