"""`ostraka defrag` and `ostraka alarm`: the remedies for a full disk and for corruption, without etcd's tools."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Any, Final

from ostraka.api import etcd
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import DEFAULT_TIMEOUT, command_parser
from ostraka.cli.printing import print_as
from ostraka.cli.request import Table, call_when_ready, print_reply, send_request
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.errors import OstrakaError

DEFRAGMENT_TIMEOUT: Final = 3600.0  # Seconds. A node rewrites all its data.

_ALARM: Final = "/etcdserverpb.Maintenance/Alarm"


def defrag(arguments: Sequence[str]) -> int:
    """Run `ostraka defrag`. Returns the exit code."""
    parser = command_parser(
        "defrag",
        "Return the space of compacted data to the disk, at one endpoint after another. The nodes serve meanwhile. "
        "Without --timeout, each may take an hour.",
    )
    parser.set_defaults(timeout=DEFRAGMENT_TIMEOUT)
    options = parser.parse_args(arguments)
    done, code = [], DONE
    for endpoint in options.endpoints:
        try:
            _defragment(options, endpoint)
        except OstrakaError as error:
            code = print_error(error)
        else:
            done.append(endpoint)
    lines = [f"{endpoint} is defragmented" for endpoint in done]
    print_as(options.output, lines, ("defragmented",), [(endpoint,) for endpoint in done], {"defragmented": done})
    return code


def _defragment(options: argparse.Namespace, endpoint: str) -> None:
    with open_client(options, [endpoint]) as client:
        # A node that is down must not take the long timeout.
        client.call("/etcdserverpb.Maintenance/Status", etcd.StatusRequest(), min(options.timeout, DEFAULT_TIMEOUT))
        client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest())


def list_alarms(arguments: Sequence[str]) -> int:
    """Run `ostraka alarm list`. Returns the exit code."""
    options = command_parser("alarm list", "List the active alarms.").parse_args(arguments)
    return send_request(options, _ALARM, etcd.AlarmRequest(), _lines, _TABLE)


def disarm(arguments: Sequence[str]) -> int:
    """Run `ostraka alarm disarm`. Returns the exit code."""
    options = command_parser("alarm disarm", "Clear all alarms, and list them. Fix their causes first.").parse_args(
        arguments
    )
    try:
        with open_client(options) as client:
            active = call_when_ready(client, _ALARM, etcd.AlarmRequest(), options.timeout)
            for alarm in active.alarms:
                client.call(_ALARM, etcd.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm))
    except OstrakaError as error:
        return print_error(error)
    print_reply(options, active, _lines, _TABLE)
    return DONE


def _rows(reply: Any) -> list[Sequence[object]]:
    return [(f"{alarm.memberID:x}", AlarmKind(alarm.alarm).name) for alarm in reply.alarms]


def _lines(reply: Any) -> list[str]:
    return [f"member {member}: {kind}" for member, kind in _rows(reply)]


_TABLE: Final[Table] = (("member", "alarm"), _rows)
