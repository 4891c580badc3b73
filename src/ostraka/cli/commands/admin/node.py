"""`ostraka nodes` and `ostraka node`: show the placement of replicas, and drain and remove nodes."""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from rich.filesize import decimal

from ostraka.api import etcd
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.request import Table, call_when_ready, print_reply
from ostraka.client import Client
from ostraka.errors import OstrakaError, OutcomeUnknown, Refused
from ostraka.text import printable, shell_word

POLL_INTERVAL: Final = 0.5  # Seconds between two questions for the progress.
BLOCKED_TIMEOUT = 15.0  # Seconds for which a drain may be blocked, as by a restart, before the command gives up.

_SERVICE: Final = "/ostraka.v1.Nodes"


def nodes(arguments: Sequence[str]) -> int:
    """Run `ostraka nodes`. Returns the exit code."""
    parser = command_parser("nodes", "List the members and data nodes, the replicas that move, and missing ones.")
    parser.add_argument("--groups", action="store_true", help="list the groups of keyspaces with their nodes instead")
    options = parser.parse_args(arguments)
    options.output = options.output or "table"
    try:
        with open_client(options) as client:
            reply = call_when_ready(client, f"{_SERVICE}/List", etcd.NodeListRequest(), options.timeout)
    except OstrakaError as error:
        return print_error(error)
    print_reply(options, reply, lambda reply: [], _GROUPS_TABLE if options.groups else _NODES_TABLE)
    if options.output == "table":
        for line in (*_moves(reply), *_findings(reply)):
            print(printable(line))
    return DONE


def drain(arguments: Sequence[str]) -> int:
    """Run `ostraka node drain NODE`. Returns the exit code."""
    parser = _parser("drain", "Move all replicas away from a node and its additional processes. They get no new ones.")
    parser.add_argument("--cancel", action="store_true", help="let the node take replicas again")
    parser.add_argument("--no-wait", action="store_true", help="return as soon as the draining has begun")
    options = parser.parse_args(arguments)
    request = etcd.NodeDrainRequest(node=options.node, cancel=options.cancel)
    try:
        with open_client(options) as client:
            reply = call_when_ready(client, f"{_SERVICE}/Drain", request, options.timeout)
            if not options.cancel and not options.no_wait:
                wait_until_drained(client, reply.id, options)
    except OstrakaError as error:
        return print_error(error)
    return _done(options, reply, "active" if options.cancel else "draining" if options.no_wait else "drained")


def remove(arguments: Sequence[str]) -> int:
    """Run `ostraka node remove NODE`. Returns the exit code."""
    options = _parser("remove", "Drain a data node, and remove it for good. Its process ends.").parse_args(arguments)
    try:
        with open_client(options) as client:
            reply = remove_data_node(client, options)
    except OstrakaError as error:
        return print_error(error)
    return _done(options, reply, "removed")


def remove_data_node(client: Client, options: argparse.Namespace) -> Any:
    """Drain and remove `options.node`. Returns the last reply. Raises OstrakaError."""
    request = etcd.NodeRemoveRequest(node=options.node)
    while not (reply := call_when_ready(client, f"{_SERVICE}/Remove", request, options.timeout)).removed:
        wait_until_drained(client, reply.id, options)
        request.node = f"{reply.id:x}"  # Another node may have got its name meanwhile.
    return reply


def _parser(name: str, description: str) -> argparse.ArgumentParser:
    parser = command_parser(f"node {name}", f"{description} After Ctrl-C, the node continues to drain.")
    parser.add_argument("node", type=printable, help="its name or id: see ostraka nodes")
    return parser


def _done(options: argparse.Namespace, reply: Any, state: str) -> int:
    table: Table = (("id", "state"), lambda reply: [(f"{reply.id:x}", state)])
    print_reply(options, reply, lambda reply: [f"node {options.node} is {state}"], table)
    return DONE


def wait_until_drained(client: Client, node: int, options: argparse.Namespace) -> None:
    """Print each change of the progress. Raises OstrakaError."""
    shown: list[str] = []
    unblocked_at = time.monotonic()
    while True:
        try:
            reply = call_when_ready(
                client, f"{_SERVICE}/List", etcd.NodeListRequest(linearizable=True), options.timeout
            )
        except OstrakaError as error:
            raise OutcomeUnknown(
                f"the node drains, but its progress is unknown: repeat this command ({error})"
            ) from error
        if any(other.id == node and not other.draining for other in reply.nodes):
            raise Refused("another command has canceled the draining")
        server = {other.id: other for other in reply.nodes if node in (other.id, other.machine)}
        sizes = [group.bytes for group in reply.groups if not {node, *server}.isdisjoint(group.nodes)]
        buckets = " and buckets" if any(process.stores_buckets for process in server.values()) else ""
        if not sizes and not buckets:
            return
        lines = [f"replicas left: {len(sizes)} ({decimal(sum(sizes))}){buckets}", *_findings(reply)]
        for line in lines:
            if line not in shown and not options.output:
                print(printable(line), flush=True)
        shown = lines
        blocker = next((process.obstacle for process in server.values() if process.obstacle), "")
        if not blocker:
            unblocked_at = time.monotonic()
        elif time.monotonic() - unblocked_at >= BLOCKED_TIMEOUT:
            raise Refused(
                f"the node is not drained, since {blocker}: start or add a node, or delete data or a keyspace; the "
                f"draining then continues, unless you run `ostraka node drain {shell_word(options.node)} --cancel`"
            )
        time.sleep(POLL_INTERVAL)


def _names(reply: Any, ids: Iterable[int]) -> str:
    names = {node.id: node.name for node in reply.nodes}
    return ", ".join(sorted(names.get(node) or f"{node:x}" for node in ids if node)) or "none"


def _moves(reply: Any) -> Iterator[str]:
    for group in reply.groups:
        changes = [
            f"{verb} {_names(reply, ids)}" for verb, ids in (("adds", group.joining), ("removes", group.leaving)) if ids
        ]
        if changes:
            yield f"group {group.id} of {group.keyspace} {' and '.join(changes)}: {group.reason}"


def _findings(reply: Any) -> list[str]:
    return [
        ": ".join(filter(None, (", ".join(finding.where), finding.what, finding.advice))) for finding in reply.findings
    ]


def _node_row(node: Any) -> Sequence[object]:
    state = f"{node.state} for {node.silent_seconds} s" if node.silent_seconds else node.state
    sizes = [decimal(size) if node.bytes or node.free_bytes else "" for size in (node.bytes, node.free_bytes)]
    kind = "member" if node.member else "data"
    return node.name, f"{node.id:x}", kind, node.zone, state, node.replicas, node.leaders, *sizes


def _group_row(reply: Any, group: Any) -> Sequence[object]:
    node_columns = _names(reply, group.nodes), _names(reply, [group.leader])
    return group.keyspace, group.id, *node_columns, group.missing, decimal(group.bytes)


_NODES_TABLE: Table = (
    ("name", "id", "kind", "zone", "state", "replicas", "leaders", "size", "free"),
    lambda reply: [_node_row(node) for node in reply.nodes],
)
_GROUPS_TABLE: Table = (
    ("keyspace", "group", "nodes", "leader", "missing", "size"),
    lambda reply: [_group_row(reply, group) for group in reply.groups],
)
