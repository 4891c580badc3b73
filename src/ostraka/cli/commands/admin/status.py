"""`ostraka status`: the status of each endpoint."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from ostraka.api import etcd
from ostraka.api.services import BUILD
from ostraka.cli.connection import open_client
from ostraka.cli.printing import as_dict, print_as
from ostraka.cli.request import DONE, NOT_DONE, command_parser
from ostraka.errors import OstrakaError

_COLUMNS = ("endpoint", "id", "version", "size", "leads", "term", "index", "applied", "errors", "build")


def status(arguments: Sequence[str]) -> int:
    """Run `ostraka status`. Returns the exit code. Endpoints that do not answer are reported as errors."""
    options = command_parser("status", "Show the status of each endpoint.").parse_args(arguments)
    replies, code = [], DONE
    for endpoint in options.endpoints:
        try:
            with open_client(options, [endpoint]) as client:
                reply, trailers = client.call_with_trailers("/etcdserverpb.Maintenance/Status", etcd.StatusRequest())
        except OstrakaError as error:
            print(f"ostraka status: {error}", file=sys.stderr)
            code = NOT_DONE
        else:
            replies.append((endpoint, reply, trailers.get(BUILD, "")))  # etcd and older members name no build.
    output_format = options.output or "table"
    if replies or output_format != "table":
        rows = [_row(*each) for each in replies]
        document = [{"endpoint": name, "status": as_dict(reply), "build": build} for name, reply, build in replies]
        print_as(output_format, [], _COLUMNS, rows, document)
    return code


def _row(endpoint: str, reply: Any, build: str) -> Sequence[object]:
    member = reply.header.member_id
    numbers = (reply.raftTerm, reply.raftIndex, reply.raftAppliedIndex)
    leads = reply.leader == member
    return endpoint, f"{member:x}", reply.version, reply.dbSize, leads, *numbers, ", ".join(reply.errors), build
