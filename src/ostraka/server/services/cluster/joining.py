"""The Joining service, which adds data nodes: see `server.data_nodes.joining`."""

from __future__ import annotations

from typing import Final

from ostraka.api import etcd
from ostraka.database.commands import AddNode, Failure, ListNodes, Node, ReadStatus, Reply
from ostraka.database.features import Feature
from ostraka.errors import ConfigurationError
from ostraka.server.basics.config import check_label, parse_urls
from ostraka.server.basics.identity import added_member_id
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.commands import read_index_for_root, wait_for_feature
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import Propose, Result, Steps
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status

JOIN: Final = "/ostraka.v1.Joining/Join"
MAX_JOIN_BYTES: Final = 4096  # Maximum size of a node's attributes. All nodes store them.


class Joining:
    """The Joining service of one member."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member

    def register(self, methods: Methods) -> None:
        methods.unary(JOIN, self.join)

    def _version(self) -> int:
        return int(self.member.read(ReadStatus()).cluster_version)

    def join(self, rpc: Rpc, request: etcd.JoinRequest) -> Steps[Result]:
        """Add a data node."""
        if refused := (yield from wait_for_feature(rpc, Feature.DATA_NODES)):
            return Status.FAILED_PRECONDITION, refused.message
        try:
            node = _node_of(rpc, request)
        except ConfigurationError as error:
            return _refusal(str(error), Status.INVALID_ARGUMENT)
        yield from read_index_for_root(rpc)
        if node.version < self._version():
            return _refusal(f"the cluster has command version {self._version()}: upgrade the new node")
        if not request.dry_run:
            done: Reply = yield Propose(AddNode(node))
            if isinstance(done, Failure):
                return done
        urls = [url for node in self.member.read(ListNodes()) if node.is_member for url in node.peer_urls]
        return self.member.packer.header(0) + bytes(etcd.JoinResponse(member_urls=urls).SerializeToString())


def _node_of(rpc: Rpc, request: etcd.JoinRequest) -> Node:
    """The node of a request. Raises ConfigurationError."""
    if rpc.size > MAX_JOIN_BYTES or not request.name or not request.disk:
        raise ConfigurationError(f"give a node a name, a disk, and at most {MAX_JOIN_BYTES} bytes of attributes")
    check_label("the name", request.name)
    check_label("the zone", request.zone)
    peer_urls = parse_urls("peer_urls", ",".join(request.peer_urls))
    client_urls = parse_urls("client_urls", ",".join(request.client_urls))
    node = added_member_id(peer_urls, request.disk)
    return Node(node, request.name, peer_urls, client_urls, request.zone, node, request.disk, request.version)


def _refusal(reason: str, status: Status = Status.FAILED_PRECONDITION) -> Refusal:
    return status, f"ostraka: {reason}; nothing was done"
