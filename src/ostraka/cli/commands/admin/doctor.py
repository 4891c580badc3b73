"""`ostraka doctor`: finds problems of a cluster, and prints the cause and the next step for each."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from ostraka.cli.connection import http_context, open_client
from ostraka.cli.request import DONE, NOT_DONE, command_parser
from ostraka.client.diagnosis import Access, ask, diagnose, network_findings, placement_findings, speed_findings
from ostraka.client.topology import list_nodes
from ostraka.errors import OstrakaError
from ostraka.text import printable


def doctor(arguments: Sequence[str]) -> int:
    """Run `ostraka doctor`. Returns the exit code."""
    parser = command_parser(
        "doctor", "Find problems of the endpoints and of their cluster. Prints the cause and the next step for each."
    )
    options = parser.parse_args(arguments)
    access = Access(
        lambda endpoint: ask(open_client(options, [endpoint])), lambda: http_context(options), options.timeout
    )
    examined, findings = diagnose(options.endpoints, access)
    if examined:
        with open_client(options, [examined[0].endpoint]) as client:
            findings = network_findings(lambda: list_nodes(client), access) + findings + placement_findings(client)
            with suppress(OstrakaError):  # etcd and earlier releases send no reports.
                findings += speed_findings(list_nodes(client))
    for each in examined:
        state = "leads" if each.status.leader == each.status.header.member_id else "follows"
        state = state if each.status.leader else "has no leader"
        print(printable(f"{each.endpoint}: member {each.status.header.member_id:x}, {each.status.version}, {state}"))
    for finding in findings:
        print(*map(printable, (f"{finding.where}: {finding.what}", f"    {finding.do}")), sep="\n")
    if not findings:
        print("nothing is wrong")
    return NOT_DONE if findings else DONE
