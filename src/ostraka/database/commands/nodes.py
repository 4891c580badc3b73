"""Commands about the list of all nodes, which has members and data nodes."""

from __future__ import annotations

from enum import IntEnum

import msgspec

from ostraka.database.commands.base import Command, Unsigned
from ostraka.database.commands.versions import VERSION_12


class NodeState(IntEnum):
    """The state of a node."""

    ACTIVE = 0
    DRAINING = 1  # The node gives its replicas away, and gets no new ones.
    REMOVED = 2  # The id is never used again.


class Node(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """A member or a data node."""

    id: Unsigned
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    zone: str  # "": none was given.
    machine: Unsigned  # The node that has started this one with `--processes`; otherwise its own id.
    disk: Unsigned = 0
    version: Unsigned = VERSION_12  # The command version that the node knows.
    state: NodeState = NodeState.ACTIVE
    is_member: bool = False

    @property
    def process(self) -> int:
        """Its number among the processes of its machine. The names of the further ones end with it."""
        number = self.name.rpartition(".")[2]
        return int(number) if self.machine != self.id and number.isdecimal() else 1


class AddNode(Command, frozen=True, tag=90):
    """Add a data node. Since version 12. Errors: its id, name or a peer URL is taken; there are too many nodes."""

    node: Node


class UpdateNode(Command, frozen=True, tag=91):
    """Record the attributes with which a node was started. Since version 12.

    Errors: the node doesn't exist, was removed, or has another disk; its name or a peer URL is taken.
    """

    node: Node


class SetNodeState(Command, frozen=True, tag=92):
    """Change a node's state. Since version 12. Errors: it doesn't exist, or was removed; a member would be removed."""

    id: Unsigned
    state: NodeState
    active: Unsigned = 0  # The change is refused if fewer nodes are active, as after a concurrent drain.


class SetForked(Command, frozen=True, tag=93):
    """Record whether a node has changes of the catalog that the members lack. Since version 13."""

    id: Unsigned
    name: str
    is_forked: bool


KeyspaceUrls = dict[str, tuple[str, ...]]
"""The URLs of a node's ports for single keyspaces, by the names of these."""


class SetKeyspaceUrls(Command, frozen=True, tag=150):
    """Record the ports of a node. Since version 13. Error: the node doesn't exist."""

    id: Unsigned
    urls: KeyspaceUrls
