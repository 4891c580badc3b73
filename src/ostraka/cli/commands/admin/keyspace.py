"""`ostraka keyspace`: creates, deletes, lists, shows and restores sharded keyspaces, and changes their ranges."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Sequence
from typing import Any

from ostraka import admin
from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.cli.argument_types import integer
from ostraka.cli.backup.progress import TERMINAL
from ostraka.cli.command_table import KEYSPACE_KINDS
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, WRONG_USAGE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.paths import path_argument
from ostraka.cli.printing import print_result
from ostraka.cli.request import Goal, Table, send_request
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.database.cluster.names import is_valid_name
from ostraka.database.mirror.actions import CLOSED, Phase
from ostraka.errors import OstrakaError
from ostraka.mirror.clusters import Target
from ostraka.model import refusal_texts
from ostraka.model.placement import DEFAULT_REPLICAS, MAX_REPLICAS
from ostraka.text import shell_word

_DESCRIBE = "/ostraka.v1.Keyspaces/Describe"
_REPLICAS = integer(1, MAX_REPLICAS)
_REPLICAS_HELP = "number of machines that store each key, as far as the cluster has so many"


def create(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace create NAME --sharded`. Returns the exit code."""
    parser = command_parser("keyspace create", "Create a sharded keyspace.")
    parser.add_argument("name", help="lower-case letters, digits, '.', '_' and '-'")
    parser.add_argument("--sharded", action="store_true", help="spread the keys over several consensus groups")
    parser.add_argument(
        "--groups",
        type=integer(1, (1 << 32) - 1),
        default=0,
        metavar="N",
        help="number of consensus groups that hold the keys at first; default: 2, but without --split only one "
        "is used until the keys need the capacity of additional nodes",
    )
    parser.add_argument(
        "--replicas", type=_REPLICAS, metavar="N", help=f"{_REPLICAS_HELP}; default: {DEFAULT_REPLICAS}"
    )
    parser.add_argument(
        "--split",
        nargs="+",
        action="extend",
        default=[],
        metavar="KEY",
        help="keys at which new ranges begin, in ascending order; the groups get the ranges in turn",
    )
    parser.add_argument("--mirror", action="store_true", help="keep it closed, for `ostraka mirror follow --keyspace`")
    options = parser.parse_args(arguments)
    if not options.sharded:
        print(
            f"ostraka keyspace create: add --sharded: no other kind can be created\n{KEYSPACE_KINDS}", file=sys.stderr
        )
        return WRONG_USAGE
    request = etcd.KeyspaceCreateRequest(
        name=options.name,
        sharded=True,
        mirror=options.mirror,
        data_groups=options.groups,
        replicas=options.replicas,
        splits=map(os.fsencode, options.split),
    )
    lines = [f"keyspace {options.name} is created; use it with --keyspace {options.name}"]
    goal = Goal(f"keyspace {options.name} exists already", lambda client, _: _reply_if_created(client, request))
    return send_request(options, "/ostraka.v1.Keyspaces/Create", request, lambda reply: lines, _CREATED_TABLE, goal)


def _reply_if_created(client: Client, request: Any) -> Any:
    """The reply to a creation if the keyspace has all that it requests. Groups and ranges are added automatically."""
    described = client.call(_DESCRIBE, etcd.KeyspaceDescribeRequest(name=request.name))
    keyspace = described.keyspace
    phase = wait_for(client, Target(calls_of(client)).in_keyspace(request.name).read_status()).phase
    is_same = (
        keyspace.replicas == (request.replicas or DEFAULT_REPLICAS)
        and keyspace.data_groups >= request.data_groups
        and {*request.splits} <= {key_range.key for key_range in described.ranges}
        and (phase != Phase.NONE if request.mirror else phase not in CLOSED)
    )
    return etcd.KeyspaceCreateResponse(header=described.header, keyspace=keyspace) if is_same else None


def update(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace update NAME`. Returns the exit code."""
    parser = command_parser(
        "keyspace update", "Change the replicas, leaders or balancing. Clients can use the keyspace meanwhile."
    )
    parser.add_argument("name")
    change = parser.add_mutually_exclusive_group(required=True)
    change.add_argument("--replicas", type=_REPLICAS, metavar="N", help=_REPLICAS_HELP)
    change.add_argument(
        "--leader-zones", metavar="ZONE,...", help="zones that should have the leaders, the best one first; '': any"
    )
    change.add_argument(
        "--spread",
        choices=("for-room", "always"),
        help="when ranges move to other groups automatically: only if a group needs space, or also to balance the load",
    )
    options = parser.parse_args(arguments)
    request: object
    lines = ["the change has begun; ostraka nodes --groups shows its progress"]
    if options.replicas is not None:
        method, column, value = "SetReplicas", "replicas", options.replicas
        request = etcd.KeyspaceSetReplicasRequest(name=options.name, replicas=value)
    elif options.spread is not None:
        method, column, value = "Configure", "spread", options.spread
        on_demand = json.dumps(value == "for-room")
        request = etcd.KeyspaceConfigureRequest(name=options.name, setting="spreads_on_demand", value=on_demand)
        lines = [f"keyspace {options.name} now spreads {value.replace('-', ' ')}"]
    else:
        method, column, value = "SetLeaderZones", "leader zones", options.leader_zones
        zones = [zone.strip() for zone in value.split(",") if zone.strip()]
        request = etcd.KeyspaceSetLeaderZonesRequest(name=options.name, zones=zones)
    table: Table = (("name", column), lambda reply: [(options.name, value)])
    return send_request(options, f"/ostraka.v1.Keyspaces/{method}", request, lambda reply: lines, table)


def delete(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace delete NAME --yes`. Returns the exit code."""
    parser = command_parser(
        "keyspace delete", "Delete a sharded keyspace with all its keys, and the permissions for it."
    )
    parser.add_argument("name")
    parser.add_argument("--yes", action="store_true", help="delete it: the keys can't be restored without a backup")
    parser.add_argument("--force", action="store_true", help="delete it even if it has lost its quorum for good")
    options = parser.parse_args(arguments)
    if not options.yes:
        parser.error(
            f"this deletes all keys of {options.name}; add --yes to do it, maybe after "
            f"ostraka snapshot save FILE --keyspace {shell_word(options.name)}"
        )
    request = etcd.KeyspaceDeleteRequest(name=options.name, force=options.force)
    lines = [f"keyspace {options.name} is deleted"]
    table: Table = (("name",), lambda reply: [(options.name,)])
    goal = deletion_goal(refusal_texts.NO_KEYSPACE, options.name, etcd.KeyspaceDeleteResponse())
    return send_request(options, "/ostraka.v1.Keyspaces/Delete", request, lambda reply: lines, table, goal)


def deletion_goal(absence: str, name: str, reply: Any) -> Goal:
    """The absence of a keyspace or bucket. Only the refusal proves it, since a list hides names from some users."""
    text = f"{absence} {name!r}"
    return Goal(text, lambda client, refusal: reply if is_valid_name(name) and text in str(refusal) else None)


def list_keyspaces(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace list`. Returns the exit code."""
    options = command_parser("keyspace list", "List the sharded keyspaces.").parse_args(arguments)
    options.output = options.output or "table"
    return send_request(
        options, "/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest(), lambda reply: [], _KEYSPACES_TABLE
    )


def status(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace status NAME`. Returns the exit code."""
    parser = command_parser("keyspace status", "Show the groups of a sharded keyspace, and its key ranges.")
    parser.add_argument("name")
    options = parser.parse_args(arguments)
    request = etcd.KeyspaceDescribeRequest(name=options.name)
    return send_request(options, _DESCRIBE, request, _status_lines, _RANGES_TABLE)


def split(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace split NAME KEY`. Returns the exit code."""
    options = _range_parser("split", "Split the range that contains KEY in two.", "first key of the second range")
    return _change(options.parse_args(arguments), "Split", "a range begins with {key} now")


def merge(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace merge NAME KEY`. Returns the exit code."""
    parser = _range_parser("merge", "Merge two neighbouring ranges of one group.", "first key of the second range")
    return _change(parser.parse_args(arguments), "Merge", "no range begins with {key} any more")


def move(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace move NAME KEY GROUP`. Returns the exit code."""
    parser = _range_parser(
        "move", "Move a range to another group. Clients can use it meanwhile.", "first key of the range"
    )
    parser.add_argument("group", type=integer(1), help="number of the group: see ostraka keyspace status")
    options = parser.parse_args(arguments)
    text = "the move has begun; ostraka keyspace status shows when it is done"

    def reply_if_moved(client: Client, refusal: OstrakaError) -> Any:
        described = client.call(_DESCRIBE, etcd.KeyspaceDescribeRequest(name=options.name))
        targets = {key_range.key: key_range.moving_to or key_range.group for key_range in described.ranges}
        is_moved = targets.get(os.fsencode(options.key)) == options.group
        return METHODS["/ostraka.v1.Keyspaces/Move"].response(header=described.header) if is_moved else None

    goal = Goal(f"the range is in group {options.group} already, or moves there", reply_if_moved)
    return _change(options, "Move", text, goal, group=options.group)


def restore(arguments: Sequence[str]) -> int:
    """Run `ostraka keyspace restore NAME FILE`. Returns the exit code."""
    parser = command_parser(
        "keyspace restore",
        "Restore a snapshot of a keyspace, of a cluster or of etcd as a new sharded keyspace. The keys keep their "
        "revisions, and the leases get their full time to live.",
    )
    parser.add_argument(
        "keyspace",
        metavar="NAME",
        help="a new name, or a keyspace that was created with --mirror. Another empty one gives the keys new revisions",
    )
    parser.add_argument("file", type=path_argument, help="made by ostraka snapshot save, or etcdctl snapshot save")
    options = parser.parse_args(arguments)
    try:
        options.file.stat()  # A mistyped name must not create a database.
        with open_client(options) as client:
            count = admin.restore_keyspace(client, options.keyspace, options.file, reporter=TERMINAL)
    except OSError as error:
        print(f"ostraka keyspace restore: {error}; nothing was written", file=sys.stderr)
        return NOT_DONE
    except OstrakaError as error:
        return print_error(error)
    print_result(options.output, f"{count} keys are restored to the keyspace {options.keyspace}", keys=count)
    return DONE


def _range_parser(name: str, description: str, key: str) -> argparse.ArgumentParser:
    """The parser of a command that changes ranges. `key`: the help text of the argument KEY."""
    parser = command_parser(f"keyspace {name}", description)
    parser.add_argument("name")
    parser.add_argument("key", help=key)
    return parser


def _change(options: argparse.Namespace, method: str, text: str, goal: Goal | None = None, **fields: int) -> int:
    """Call a method that changes ranges. `text`: the line to print, with a placeholder for the key."""
    path = f"/ostraka.v1.Keyspaces/{method}"
    request = METHODS[path].request(name=options.name, key=os.fsencode(options.key), **fields)
    return send_request(options, path, request, lambda reply: [text.format(key=options.key)], _REVISION_TABLE, goal)


def _status_lines(reply: etcd.KeyspaceDescribeResponse) -> list[object]:
    """A line for each group, followed by the lines of its ranges."""
    lines: list[object] = [f"keyspace {reply.keyspace.name}, revision {reply.header.revision}"]
    if reply.keyspace.leader_zones:
        lines.append(f"leaders prefer the zones {', '.join(reply.keyspace.leader_zones)}")
    for setting, value in json.loads(reply.keyspace.settings or "{}").items():
        if setting != "leader_zones":
            lines.append(f"{setting}: {json.dumps(value, ensure_ascii=False)}")
    for group in reply.groups:
        role = "ledger and data" if group.ledger else "data"
        leader = f"leader {group.leader:x}" if group.leader else "no leader"
        lines.append(f"group {group.id}: {role}, {leader}")
        for key_range in reply.ranges:
            if key_range.group == group.id:
                moving = f", moving to group {key_range.moving_to}" if key_range.moving_to else ""
                lines.append(
                    ("  from ", key_range.key or "the first key", " to ", key_range.range_end or "the last key", moving)
                )
    return lines


def _range_rows(reply: Any) -> list[Sequence[object]]:
    leaders = {group.id: group.leader for group in reply.groups}
    return [
        (
            key_range.key,
            key_range.range_end,
            key_range.group,
            f"{leaders[key_range.group]:x}" if leaders[key_range.group] else "none",
        )
        for key_range in reply.ranges
    ]


_CREATED_TABLE: Table = (
    ("name", "data groups"),
    lambda reply: [(reply.keyspace.name, reply.keyspace.data_groups)],
)
_KEYSPACES_TABLE: Table = (
    ("name", "data groups", "replicas"),
    lambda reply: [
        (keyspace.name, keyspace.data_groups, keyspace.replicas or "all members") for keyspace in reply.keyspaces
    ],
)
_REVISION_TABLE: Table = (("revision",), lambda reply: [(reply.header.revision,)])
_RANGES_TABLE: Table = (("from", "to", "group", "leader"), _range_rows)
