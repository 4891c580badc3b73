"""The handshakes of a node: the network asks the default group's state about its peers."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from ostraka.database.commands import encode
from ostraka.errors import OstrakaError
from ostraka.model.ids import NodeId
from ostraka.node.directory import Directory
from ostraka.node.group import Group
from ostraka.node.handshake.gate import PeerGate
from ostraka.node.host import Host
from ostraka.node.peer_keys import MemberKeys
from ostraka.node.refusals import SignedRefusals
from ostraka.server.basics.config import ServerConfig
from ostraka.server.rpc.member import Member
from ostraka.server.services.cluster.service import known_members
from ostraka.server.tasks.member_lifecycle import disk_conflict, has_registered_disk, was_removed
from ostraka.storage.birth_record import Birth
from ostraka.transport.peers import wire
from ostraka.transport.peers.peer_network import PeerNetwork


def prepare_handshakes(
    network: PeerNetwork, config: ServerConfig, host: Host, group: Group, directory: Directory, incarnation: int
) -> None:
    """Let the network ask the default group's state whom it admits."""

    def data_node_url(node: NodeId) -> str:
        is_known = node in directory.data_nodes or (node == host.identity.member and config.is_data_node)
        return (is_known and directory.address_of(node)) or ""

    network.gate = PeerGate(host, group, config.name, incarnation)
    network.data_node_url = data_node_url
    network.disk_conflict = partial(disk_conflict, host, group)
    network.has_data = lambda: directory.probation is None
    network.has_registered_disk = partial(has_registered_disk, host, group)
    network.was_removed = partial(was_removed, host, group)
    if group.byzantine:
        network.refusals, network.keys = SignedRefusals(group), MemberKeys(group)


def initial_keys(config: ServerConfig, birth: Birth) -> tuple[tuple[NodeId, bytes], ...]:
    """The public keys of the initial members, if the engine signs its messages."""
    return tuple([(node, birth.keys[node]) for node in birth.voters if config.engine.signs])


def tell_roster(member: Member, config: ServerConfig, birth: Birth, tell: Callable[[wire.Roster | None], None]) -> None:
    """Send the current list of members to a new member, after a read index."""
    group = member.group

    def ready(error: OstrakaError | None) -> None:
        infos = known_members(member) if error is None else None
        listed = infos and tuple(wire.RosterMember(info.id, info.name, info.peer_urls) for info in infos)
        if not listed:
            tell(None)
            return
        roster = wire.Roster(listed, initial_keys(config, birth))
        if birth.administrators is not None:  # The cluster has a bootstrap file.
            roster = wire.CertifiedRoster(listed, roster.first, changes=encode(group.certificates.first_states()[1:]))
        tell(msgspec.structs.replace(roster, signature=group.signer.sign(wire.roster_statement(roster))))

    if group.byzantine and not group.leader and group.status().configured:
        ready(None)  # The quorum may need the very member that asks, if that has replaced a voter.
    elif not group.leader and not group.byzantine:
        tell(None)  # Silence would hide from an empty member that this one has data.
    else:
        group.read_index(ready)
