"""`ostraka status`: the status of each endpoint."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from rich.filesize import decimal

from ostraka.api import etcd
from ostraka.api.services import BUILD, DATA_NODE, ENGINE, HELD_VERSION, SILENCE_THRESHOLD, VERSION
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE
from ostraka.cli.options import command_parser
from ostraka.cli.printing import as_dict, print_as
from ostraka.client.access import calls_of, wait_for
from ostraka.client.waiting import persistent_wait
from ostraka.errors import OstrakaError, Unavailable
from ostraka.text import printable

_STATUS = "/etcdserverpb.Maintenance/Status"
_MEMBER_COLUMNS = ("endpoint", "name", "id", "engine", "version")
_COLUMNS = (*_MEMBER_COLUMNS, "size", "leads", "term", "index", "applied", "errors", "suspects", "build")
# etcd sends none of these.
_TRAILERS = {
    "build": BUILD,
    "engine": ENGINE,
    "ostraka_version": VERSION,
    "held_command_version": HELD_VERSION,
    "silence_threshold_ms": SILENCE_THRESHOLD,
}


def status(arguments: Sequence[str]) -> int:
    """Run `ostraka status`. Returns the exit code. Endpoints that do not answer are reported as errors."""
    options = command_parser("status", "Show the status of each endpoint.").parse_args(arguments)
    replies, code = [], DONE
    names: dict[int, str] = {}
    deadline = time.monotonic() + options.timeout
    for endpoint in options.endpoints:
        try:
            with open_client(options, [endpoint]) as client:
                if waiting := persistent_wait(client, deadline):
                    raise Unavailable(printable(f"{endpoint}: {waiting.what}; {waiting.advice}"))
                call = calls_of(client).call_with_trailers(_STATUS, etcd.StatusRequest(), None, ((DATA_NODE, "own"),))
                reply, trailers = wait_for(client, call)
                if DATA_NODE in trailers:
                    names[reply.header.member_id] = unquote(trailers[DATA_NODE])
                elif reply.header.member_id not in names:
                    with suppress(OstrakaError):  # A learner refuses this call. Another endpoint may know its name.
                        listed = client.call("/etcdserverpb.Cluster/MemberList", etcd.MemberListRequest())
                        names |= {member.ID: member.name for member in listed.members}
        except OstrakaError as error:
            print(f"ostraka status: {error}", file=sys.stderr)
            code = NOT_DONE
        else:
            replies.append((endpoint, reply, {field: trailers.get(name, "") for field, name in _TRAILERS.items()}))
    for _, reply, details in replies:
        details["name"] = names.get(reply.header.member_id, "")
    output_format = options.output or "table"
    if replies or output_format != "table":
        document = [{"endpoint": name, "status": as_dict(reply), **details} for name, reply, details in replies]
        print_as(output_format, [], _COLUMNS, [_row(*reply) for reply in replies], document)
    return code


def _row(endpoint: str, reply: Any, details: dict[str, str]) -> Sequence[object]:
    version = details["ostraka_version"] or f"API {reply.version}"
    if held := details["held_command_version"]:
        version += f" (holds command version {held})"
    member = (endpoint, details["name"], f"{reply.header.member_id:x}", details["engine"], version)
    numbers = (reply.raftTerm, reply.raftIndex, reply.raftAppliedIndex)
    leads = reply.leader == reply.header.member_id
    suspects = f"after {threshold} ms" if (threshold := details["silence_threshold_ms"]) else ""
    return *member, decimal(reply.dbSize), leads, *numbers, ", ".join(reply.errors), suspects, details["build"]
