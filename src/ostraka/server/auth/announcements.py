"""Nodes tell each other the newest version of users and roles that they have heard of.

Buckets have no ledger that refuses old permissions. A node that is cut off from the members, but not from other nodes,
would show new values to a deleted user. With these announcements, the link that brings such values first brings the
version. A partition in which no node has heard of a change keeps serving its own values.

Evidence: tests/server/auth/test_keyspace_permissions.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import ReadStatus
from ostraka.database.features import Feature
from ostraka.model.ids import DEFAULT_GROUP, NodeId
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.server.auth.access import AccessControl
from ostraka.transport.peers import wire


class Announcements:
    """The announcements of one node."""

    def __init__(self, host: Host, group: Group, access: AccessControl) -> None:
        self.heard = 0
        self._host: Final = host
        self._group: Final = group
        self._access: Final = access
        if Feature.BUCKETS.works_with(group.byzantine):
            host.links.handlers[wire.AuthVersion] = lambda _, frame: self._hear(frame.version)
            host.links.on_link_up.append(self._tell)
            access.on_change.append(lambda: self._hear(access.state.version))

    @property
    def is_outdated(self) -> bool:
        return self.heard > self._access.state.version

    def _hear(self, version: int) -> None:
        if version > self.heard and version % 2:  # With an even version, authentication is disabled.
            self.heard = version
            for peer in sorted(self._host.connected):
                self._tell(peer)

    def _tell(self, peer: NodeId) -> None:
        version = max(self.heard, self._access.state.version if self._access.enabled else 0)
        if version and not self._host.stopped and self._group.query(ReadStatus()).knows(Feature.AUTH_ANNOUNCEMENTS):
            self._host.network.send(peer, wire.encode(wire.AuthVersion(DEFAULT_GROUP, version)))
