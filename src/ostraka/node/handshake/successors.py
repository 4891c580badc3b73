"""Successors: nodes at the addresses of fellow members, whose cluster `ostraka recover` has made from this one.

The operator has given this cluster up, but the members that were missing may still be a quorum. So a member that finds
a successor takes no further part. It remembers that in a file, since a successor that is down has not given way.

Only the answer to this member's own call counts. A drill on a copy has the same past and the same ids as a successor,
and may even call the members, but it does not answer at their addresses.

Evidence: tests/server/joining/test_returning_members.py. Design: docs/decisions/0040-a-cluster-knows-its-lineage.md.
"""

from __future__ import annotations

import re
from typing import Final

from ostraka.database.cluster.members import former_members
from ostraka.errors import StorageError
from ostraka.model.ids import NodeId
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.transport.peers.wire import Greeting

FILE_PREFIX: Final = "superseded-"  # Of an empty file in the data directory. The id of the fellow member follows.
_FILE_NAME: Final = re.compile(f"{FILE_PREFIX}([0-9a-f]+)")


class Successors:
    """The fellow members at whose addresses this member has found a successor."""

    def __init__(self, host: Host, catalog: Group) -> None:
        """Raises OSError."""
        self._host: Final = host
        self._catalog: Final = catalog
        matches = map(_FILE_NAME.fullmatch, host.disk.names())
        self._superseded: Final[set[NodeId]] = {int(match[1], 16) for match in matches if match}

    def places(self) -> set[NodeId]:
        """These members, without removed ones. A member may have missed a removal, which has freed an address."""
        return self._superseded - former_members(self._catalog.table) if self._superseded else set()

    def add(self, called: NodeId, greeting: Greeting) -> bool:
        """Check the node that has answered at a peer's address. True if it is a new successor. Raises StorageError."""
        own, members = self._host.identity, self._catalog.meta.members.everyone()
        is_fellow = called != own.member and called in members and own.member in members
        if not is_fellow or own.cluster not in greeting.recovered_from or self._catalog.byzantine:
            return False
        if called in self._superseded:
            return False
        try:
            self._host.disk.create(_file_name(called)).close()
            self._host.disk.flush_dir("superseded")
        except OSError as error:
            raise StorageError(f"{_file_name(called)} could not be written: {error}") from error
        self._superseded.add(called)
        return True

    def forget(self, member: NodeId) -> bool:
        """Note that a member is back with its own disk. True if it had a successor. Raises StorageError."""
        if member not in self._superseded:
            return False
        try:
            if _file_name(member) in self._host.disk.names():  # The operator may have deleted it.
                self._host.disk.remove(_file_name(member))
            self._host.disk.flush_dir("superseded")
        except OSError as error:
            raise StorageError(f"{_file_name(member)} could not be deleted: {error}") from error
        self._superseded.remove(member)
        return True


def _file_name(member: NodeId) -> str:
    return f"{FILE_PREFIX}{member:x}"
