"""`ostraka doctor`: finds problems of a cluster, and prints the cause and the next step for each."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from ostraka.api.finding_kinds import Severity
from ostraka.cli.connection import http_context, open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_as
from ostraka.client import Client
from ostraka.client.diagnosis import Access, diagnose, fallback_store
from ostraka.text import printable


def doctor(arguments: Sequence[str]) -> int:
    """Run `ostraka doctor`. Returns the exit code."""
    parser = command_parser(
        "doctor", "Find problems of the endpoints and of their cluster. Prints the cause and the next step for each."
    )
    options = parser.parse_args(arguments)
    access = Access(lambda: http_context(options), options.timeout)

    def client_of(endpoint: str) -> Client:
        return open_client(options, [endpoint])

    statuses, findings = diagnose(options.endpoints, client_of, access)
    endpoints = [_describe(name, status, fallback_store(name, client_of)) for name, status in statuses.items()]
    rows = [
        (
            "outage" if finding.outage else "warning",
            finding.kind,
            ", ".join(finding.where) or "cluster",
            finding.what,
            finding.advice,
        )
        for finding in findings
    ]
    lines = [*map(_line, endpoints)]
    for _, _, where, what, advice in rows:
        lines += [f"{where}: {what}", f"    {advice}"]
    is_healthy = all(finding.kind.severity is Severity.ADVICE for finding in findings)
    if is_healthy:
        lines.append("apart from that, nothing is wrong" if findings else "nothing is wrong")
    document = {"healthy": is_healthy, "endpoints": endpoints, "findings": msgspec.to_builtins(findings)}
    print_as(options.output, [*map(printable, lines)], ("level", "kind", "where", "what", "advice"), rows, document)
    return DONE if is_healthy else NOT_DONE


def _describe(endpoint: str, status: Any, store: str) -> dict[str, str]:
    member = status.header.member_id
    state = "has no leader" if not status.leader else "leads" if status.leader == member else "follows"
    described = {"endpoint": endpoint, "id": f"{member:x}", "version": status.version, "state": state}
    return described | {"store": store} if store else described


def _line(endpoint: dict[str, str]) -> str:
    line = "{endpoint}: node {id}, etcd API {version}, {state}".format(**endpoint)
    return f"{line}, stores its data in {endpoint['store']}" if "store" in endpoint else line
