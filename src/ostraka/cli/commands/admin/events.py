"""`ostraka events`: the recent events of the whole cluster, on one time line."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from datetime import datetime

import msgspec

from ostraka.api import etcd
from ostraka.api.monitoring import EVENTS, ClusterEvent
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_as
from ostraka.client.diagnosis import list_nodes
from ostraka.errors import OstrakaError
from ostraka.text import printable

COLUMNS = ("time", "level", "kind", "event")


def events(arguments: Sequence[str]) -> int:
    """Run `ostraka events`. Returns the exit code."""
    parser = command_parser("events", "List the recent events of all nodes, the oldest first. It needs no leader.")
    parser.add_argument("--limit", type=int, default=100, metavar="N", help="only the last N; 0: all; default: 100")
    options = parser.parse_args(arguments)
    if options.limit < 0:
        parser.error("--limit must not be negative")
    errors = []
    for endpoint in options.endpoints:  # One member must answer both calls: in a partition, each has another view.
        try:
            with open_client(options, [endpoint]) as client:
                reply = client.call(EVENTS, etcd.MonitoringRequest())
                silent = ", ".join(node.name for node in list_nodes(client) if node.name and node.health is None)
            break
        except OstrakaError as error:
            errors.append(error)
    else:
        return max(map(print_error, errors))
    recent = msgspec.json.decode(reply.json, type=list[ClusterEvent])[-options.limit :]
    rows = [(_local(event.time), "warning" if event.warning else "info", event.kind, event.text) for event in recent]
    print_as(options.output or "table", (), COLUMNS, rows, msgspec.to_builtins(recent))
    if silent:
        print(printable(f"the member gets no reports from {silent}: their newest events are missing"), file=sys.stderr)
    return NOT_DONE if silent else DONE


def _local(time: float) -> str:
    return datetime.fromtimestamp(time).astimezone().isoformat(" ", "seconds")
