"""`ostraka node trim`: removes the highest-numbered nodes, before the chart takes their pods away.

Evidence: tests/deploy/test_deploy.py, tests/soak/chart.
"""

from __future__ import annotations

import argparse
import re
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final

from ostraka.api import etcd
from ostraka.cli.commands.admin.node import POLL_INTERVAL, remove_data_node, wait_until_drained
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.init.cluster import members_of
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_as
from ostraka.cli.request import call_when_ready
from ostraka.client import Client
from ostraka.errors import OstrakaError, Refused
from ostraka.transport.urls import endpoint

REMOVAL_TIMEOUT: Final = 60.0  # Seconds for the removal of a drained member. It may need an election.

_DRAIN: Final = "/ostraka.v1.Nodes/Drain"


def trim(arguments: Sequence[str]) -> int:
    """Run `ostraka node trim NAME=COUNT…`. Returns the exit code."""
    parser = command_parser("node trim", "Drain and remove numbered members and data nodes. It can be repeated.")
    parser.add_argument("sizes", nargs="+", type=_size, metavar="NAME=COUNT", help="db=3 removes db-3, db-4 and so on")
    parser.add_argument(
        "--if-resolves",
        action="append",
        metavar="HOST",
        help="fail for a cluster that can't be asked only if one of these hosts has an address; can be repeated",
    )
    options = parser.parse_args(arguments)
    surplus: list[Any] = []
    try:
        with ExitStack() as stack:
            try:
                client = stack.enter_context(open_client(options))  # Before the installation, its files are missing.
                nodes = _nodes(client, options.timeout)
            except OstrakaError:  # The upgrade that fixes a broken cluster must pass.
                if not options.if_resolves or any(map(_resolves, options.if_resolves)):
                    raise
            else:
                surplus = _surplus(nodes, dict(options.sizes))
                _remove(client, surplus, options)
    except OstrakaError as error:
        return print_error(error)
    names = [node.name for node in surplus]
    lines = [f"node {name} is removed" for name in names] or ["no node is removed"]
    print_as(options.output, lines, ("removed",), [(name,) for name in names], {"removed": names})
    return DONE


def _size(text: str) -> tuple[str, int]:
    if (match := re.fullmatch(r"(.+)=([0-9]{1,9})", text)) is None:
        raise argparse.ArgumentTypeError("give a name and the number of nodes that stay, as db=3")
    return match[1], int(match[2])


def _resolves(host: str) -> bool:
    """False only if the name is known to be absent."""
    try:
        socket.getaddrinfo(host, None)
    except (OSError, UnicodeError) as error:
        return getattr(error, "errno", 0) != socket.EAI_NONAME
    return True


def _nodes(client: Client, timeout: float) -> list[Any]:
    """All nodes. A member that has never started is named after its host."""
    nodes = call_when_ready(client, "/ostraka.v1.Nodes/List", etcd.NodeListRequest(linearizable=True), timeout).nodes
    hosts = {member.id: endpoint(url)[0] for member in client.members() for url in member.peer_urls}
    for node in nodes:
        node.name = node.name or hosts.get(node.id, "").partition(".")[0]
    return [node for node in nodes if not node.member or node.id in hosts]


def _surplus(nodes: Sequence[Any], sizes: Mapping[str, int]) -> list[Any]:
    """The nodes to remove: first additional processes, then the nodes that are down. Raises Refused."""
    servers = set()
    for node in nodes:
        name, _, number = node.name.rpartition("-")
        if name in sizes and number.isdecimal() and int(number) >= sizes[name]:
            servers.add(node.id)
    staying = [node for node in nodes if node.member and node.id not in servers]
    if servers and (not staying or any(node.silent_seconds for node in staying)):
        raise Refused("at least one member must stay, and all that stay must run: see ostraka nodes; nothing was done")
    leaving = [node for node in nodes if node.id in servers or node.machine in servers]
    return sorted(leaving, key=lambda node: (node.id in servers, not node.silent_seconds))


def _remove(client: Client, surplus: Sequence[Any], options: argparse.Namespace) -> None:
    """Remove nodes only after all are drained, so that a refusal leaves the cluster its size. Raises OstrakaError."""
    active = [f"{node.id:x}" for node in surplus if not node.draining and node.client_urls]
    try:
        for node in active:
            client.call(_DRAIN, etcd.NodeDrainRequest(node=node))
    except OstrakaError:
        for node in reversed(active):
            with suppress(OstrakaError):
                client.call(_DRAIN, etcd.NodeDrainRequest(node=node, cancel=True))
        raise
    for leaving in surplus:
        if leaving.client_urls:
            options.node = leaving.name
            wait_until_drained(client, leaving.id, options)
    for leaving in surplus:
        if leaving.member:
            _remove_member(client, leaving.id)
        else:
            options.node = f"{leaving.id:x}"
            remove_data_node(client, options)


def _remove_member(client: Client, member: int) -> None:
    deadline = time.monotonic() + REMOVAL_TIMEOUT
    while True:
        try:
            if member in [other.ID for other in members_of(client)]:
                client.call("/etcdserverpb.Cluster/MemberRemove", etcd.MemberRemoveRequest(ID=member))
            return
        except OstrakaError:
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_INTERVAL)
