"""The identity with which a data node joins its cluster.

A node draws the id of its disk, and derives its own id from that. So a blank disk always is a new node. The drawn id is
durable before the cluster hears of it, so a start that was interrupted continues as the same node.

Evidence: tests/server/data_nodes/test_data_nodes.py.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Final

from ostraka.database.commands import COMMAND_VERSION, Node
from ostraka.errors import ConfigurationError
from ostraka.model.ids import NodeId
from ostraka.server.basics.config import ServerConfig
from ostraka.server.basics.identity import added_member_id
from ostraka.server.connections.sockets import bind
from ostraka.storage.disk import make_directories
from ostraka.system.whole_files import WholeFile
from ostraka.transport.urls import endpoint

JOINING_FILE: Final = "joining"  # Has the id of the disk, until the data directory has an identity.


def describe(
    config: ServerConfig, node: NodeId, disk: int, machine: NodeId = 0, version: int = COMMAND_VERSION
) -> Node:
    """The attributes of a node with this configuration. `machine`: 0 if no other node has started it."""
    urls = config.initial_advertise_peer_urls, config.advertise_client_urls
    is_member = not config.is_data_node
    return Node(node, config.name, *urls, config.zone, machine or node, disk, version, is_member=is_member)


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


def require_free_ports(*flags: tuple[str, Sequence[str]]) -> None:
    """Raise ConfigurationError unless a node can listen on the URLs of all these flags at the same time.

    The cluster must not get a node that can't start.
    """
    with ExitStack() as held:
        for flag, urls in flags:
            for url in urls:
                try:
                    bind(*endpoint(url)).close()
                except OSError as error:
                    problem = f"{flag}: can't listen on {url}: {error.strerror}; choose another"
                    raise ConfigurationError(problem) from error
            for url in urls:
                with suppress(OSError):  # The URLs of one flag may share a socket.
                    held.enter_context(bind(*endpoint(url)))
