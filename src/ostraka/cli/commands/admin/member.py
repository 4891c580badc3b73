"""`ostraka members`, `member` and `move-leader`: show and change the membership and the leader of a cluster."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Sequence
from typing import Any
from urllib.parse import quote

from ostraka.api import etcd
from ostraka.cli.connection import open_client, public_key
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.request import Table, call_when_ready, print_reply, send_request
from ostraka.client import Client
from ostraka.client.access import calls_of, wait_for
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.database.access.signed_commands import DescribeCluster
from ostraka.database.commands import ClusterDescription
from ostraka.errors import ConfigurationError, OstrakaError, OutcomeUnknown
from ostraka.model import refusal_texts
from ostraka.model.printed_ids import UNSIGNED_IDS, read_id
from ostraka.server.services.cluster.service import KEY, REPLACES, member_message
from ostraka.text import printable, shell_word
from ostraka.transport.urls import listen_url

MORE_REQUESTS_NEEDED = (refusal_texts.ASK_ANOTHER_MEMBER, refusal_texts.NOT_THE_MEMBER_ITSELF)
"""Errors of a PBFT member that mean: request the same change from another member, too."""

_AWAITS_CONSENT = (
    "your consent is recorded; the change is made once f + 1 organisations have run the same command, each at its own "
    "member: see `ostraka members` and `ostraka consent list`"
)
_LIST_NODES = "/ostraka.v1.Nodes/List"


def members(arguments: Sequence[str]) -> int:
    """Run `ostraka members`. Returns the exit code."""
    options = command_parser("members", "List the members of the cluster.").parse_args(arguments)
    options.output = options.output or "table"
    code = DONE
    if options.cluster_keys and len(options.endpoints) > 1:
        try:
            print_reply(options, _confirmed_members(options), lambda reply: [], _MEMBERS_TABLE)
        except OstrakaError as error:
            print(printable(f"ostraka members: any list below is the claim of one member: {error}"), file=sys.stderr)
            code = NOT_DONE
        else:
            print("f + 1 members confirm the ids; names and URLs are each member's own claim", file=sys.stderr)
            return DONE
    request = etcd.MemberListRequest(linearizable=True)
    return send_request(options, "/etcdserverpb.Cluster/MemberList", request, lambda reply: [], _MEMBERS_TABLE) or code


def _confirmed_members(options: argparse.Namespace) -> Any:
    """The `MemberListResponse` that f + 1 members of a PBFT cluster confirm. Raises OstrakaError."""
    with open_client(options) as client:
        calls = calls_of(client)
        assert isinstance(calls, QuorumCalls), "the client has cluster keys"
        description = wait_for(client, calls.administer(DescribeCluster(), options.timeout))
        assert isinstance(description, ClusterDescription), "a correct member has signed it"
        header = {"cluster_id": calls.trusted.voters.cluster}
    return etcd.MemberListResponse(header=header, members=map(member_message, description.members))


def add(arguments: Sequence[str]) -> int:
    """Run `ostraka member add NAME --peer-urls URL,…`. Returns the exit code."""
    parser = command_parser(
        "member add",
        "Add a member. It starts as a learner, without a vote, and becomes a voting member when it has caught up.",
        ["--cert-key"],
    )
    parser.add_argument("name", help="name of the member, as in its flag --name")
    _add_urls(parser)
    parser.add_argument("--learner", action="store_true", help="keep it a learner until `ostraka member promote`")
    _add_key(parser, "its public key, from `ostraka keys add`; it stays a learner", required=False)
    options = parser.parse_args(arguments)
    return _add(options, options.learner, [(KEY, options.key)] if options.key else [])


def replace(arguments: Sequence[str]) -> int:
    """Run `ostraka member replace MEMBER --peer-urls URL,… --key KEY`. Returns the exit code."""
    parser = command_parser(
        "member replace",
        "Swap a member of a PBFT cluster for a new one with a new key, in one change. It may keep the name and URLs.",
        ["--cert-key"],
    )
    parser.add_argument("member", help="the old member's name, or its id from `ostraka members`")
    parser.add_argument("--name", help="name of the new member; default: the same as `member`")
    _add_urls(parser)
    _add_key(parser, "the new public key", required=True)
    options = parser.parse_args(arguments)
    options.name = options.name or options.member
    return _add(options, False, [(KEY, options.key), (REPLACES, quote(options.member, errors="replace"))])


def _add_key(parser: argparse.ArgumentParser, text: str, required: bool) -> None:
    parser.conflict_handler = "resolve"  # Here, the key of a client certificate is only `--cert-key`.
    # Only groups that are made now get the handler.
    parser.add_argument_group("PBFT").add_argument("--key", type=public_key, required=required, help=text)


def _add(options: argparse.Namespace, is_learner: bool, metadata: Sequence[tuple[str, str]]) -> int:
    request = etcd.MemberAddRequest(peerURLs=options.peer_urls, isLearner=is_learner)

    def lines(reply: Any) -> list[str]:
        peers = [f"{member.name or options.name}={url}" for member in reply.members for url in member.peerURLs]
        name, urls = shell_word(options.name), shell_word(",".join(options.peer_urls))
        listened = shell_word(",".join(dict.fromkeys(map(listen_url, reply.member.peerURLs))))
        key_file = shell_word(options.cluster_keys or "cluster.pub")
        pbft_flags = f"  --consensus pbft --node-key {shell_word(options.name + '.key')} --cluster-keys {key_file} \\"
        return [
            f"member {reply.member.ID:x} is added; start it with an empty data directory and these flags:",
            f"  --name {name} --initial-advertise-peer-urls {urls} --listen-peer-urls {listened} \\",
            *([pbft_flags] if options.key else []),
            f"  --initial-cluster {shell_word(','.join(peers))} --initial-cluster-state existing",
        ]

    return _change(options, "/etcdserverpb.Cluster/MemberAdd", lambda endpoints: request, lines, metadata)


def remove(arguments: Sequence[str]) -> int:
    """Run `ostraka member remove MEMBER`. Returns the exit code."""
    return _change_one(
        arguments,
        "remove",
        "Remove a member permanently: it can't start again with its old data. A leader first transfers its leadership.",
        lambda node, options: etcd.MemberRemoveRequest(ID=node),
        "member {:x} is removed",
    )


def update(arguments: Sequence[str], kind: str = "member") -> int:
    """Run `ostraka member update MEMBER --peer-urls URL,…`. Returns the exit code."""
    return _change_one(
        arguments,
        "update",
        "Change the URLs by which other nodes reach a member or a data node. Its additional processes follow it.",
        lambda node, options: etcd.MemberUpdateRequest(ID=node, peerURLs=options.peer_urls),
        kind + " {:x} is updated",
        _add_urls,
        kind,
    )


def update_node(arguments: Sequence[str]) -> int:
    """Run `ostraka node update NODE --peer-urls URL,…`. Returns the exit code."""
    return update(arguments, "node")


def promote(arguments: Sequence[str]) -> int:
    """Run `ostraka member promote MEMBER`. Returns the exit code."""
    return _change_one(
        arguments,
        "promote",
        "Turn a learner into a voting member. It must have caught up.",
        lambda node, options: etcd.MemberPromoteRequest(ID=node),
        "member {:x} is a voting member",
    )


def move_leader(arguments: Sequence[str]) -> int:
    """Run `ostraka move-leader MEMBER`: find the leader among the endpoints, and send it the request."""
    parser = command_parser("move-leader", "Transfer the leadership to another member, without an election timeout.")
    parser.add_argument("member", help="its name, or its id from `ostraka members`")
    options = parser.parse_args(arguments)
    try:
        node = find_member(options)
        leader = find_leader(options)
    except (OstrakaError, ValueError) as error:
        print(printable(f"ostraka move-leader: {error}"), file=sys.stderr)
        return NOT_DONE
    options.endpoints = [leader]
    request = etcd.MoveLeaderRequest(targetID=node)
    lines = [f"member {node:x} leads"]
    return send_request(options, "/etcdserverpb.Maintenance/MoveLeader", request, lambda reply: lines, _TERM_TABLE)


def find_leader(options: argparse.Namespace) -> str:
    """The endpoint of the leader. Raises ValueError if it is not among the given endpoints."""
    for endpoint in options.endpoints:
        try:
            with open_client(options, [endpoint]) as client:
                if client.status().leads:
                    return str(endpoint)
        except OstrakaError:
            continue
    raise ValueError(f"the leader is not among {', '.join(options.endpoints)}: give the endpoints of all members")


def find_member(options: argparse.Namespace, endpoints: Sequence[str] = (), kind: str = "member") -> int:
    """The id of the member that the command line names. Raises ValueError, OstrakaError.

    `endpoints`: default: all. `kind`: "node" includes data nodes.
    """
    given: str = options.member
    with open_client(options, endpoints) as client:
        candidates = client.members() if kind == "member" else _nodes(client, options.timeout)
    named = [candidate.id for candidate in candidates if candidate.name == given]
    if len(named) > 1:
        ids = ", ".join(f"{node:x}" for node in named)
        raise ValueError(f"{len(named)} {kind}s have the name {given} ({ids}): give an id")
    if named:
        return named[0]
    # The list may be outdated, so the cluster also gets an id that is not in it.
    node = read_id(given, {candidate.id for candidate in candidates}) or read_id(given, UNSIGNED_IDS)
    if node is None:
        listed = ", ".join(f"{candidate.id:x} {candidate.name}".strip() for candidate in candidates)
        raise ValueError(f"there is no {kind} {given!r}; the {kind}s are {listed}")
    return node


def _nodes(client: Client, timeout: float) -> Sequence[Any]:
    return list(call_when_ready(client, _LIST_NODES, etcd.NodeListRequest(), timeout).nodes)


def _change_one(
    arguments: Sequence[str],
    name: str,
    description: str,
    request: Callable[[int, argparse.Namespace], Any],
    result: str,
    add_arguments: Callable[[argparse.ArgumentParser], None] = lambda parser: None,
    kind: str = "member",
) -> int:
    """Run a command that changes one existing member.

    `request`: makes the request from the member's id and the options. `result`: the line to print, with the id.
    """
    parser = command_parser(f"{kind} {name}", description)
    parser.add_argument("member", metavar=kind, help=f"its name, or its id from `ostraka {kind}s`")
    add_arguments(parser)
    options = parser.parse_args(arguments)
    node = 0

    def request_to(endpoints: Sequence[str]) -> Any:
        nonlocal node
        node = find_member(options, endpoints, kind)
        return request(node, options)

    try:
        path = f"/etcdserverpb.Cluster/Member{name.capitalize()}"
        return _change(options, path, request_to, lambda reply: [result.format(node)])
    except ValueError as error:
        print(printable(f"ostraka {kind} {name}: {error}"), file=sys.stderr)
        return NOT_DONE


def _change(
    options: argparse.Namespace,
    path: str,
    request_to: Callable[[Sequence[str]], Any],
    lines: Callable[[Any], list[str]],
    metadata: Sequence[tuple[str, str]] = (),
) -> int:
    """Request a membership change; in a PBFT cluster from one member after another, until it is done.

    `request_to` makes the request to an endpoint only from what that endpoint has reported. So a faulty member can't
    influence the requests to others.
    """
    if options.user_key and len(options.endpoints) > 1:  # Another member could have a false request signed.
        return print_error(ConfigurationError("with --user-key, give only your own member as --endpoints"))
    failure: OstrakaError | None = None
    for endpoints in (options.endpoints, *([endpoint] for endpoint in options.endpoints)):
        try:
            request = request_to(endpoints)
            with open_client(options, endpoints) as client:
                reply = client.call(path, request, metadata=metadata)
        except OstrakaError as error:
            if failure is None and not any(text in str(error) for text in MORE_REQUESTS_NEEDED):
                return print_error(error)
            failure = error
        else:
            print_reply(options, reply, lines, _MEMBERS_TABLE)
            return DONE
    assert failure is not None, "there is an endpoint"
    return print_error(OutcomeUnknown(_AWAITS_CONSENT) if refusal_texts.CONSENT_IS_LOGGED in str(failure) else failure)


def _add_urls(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--peer-urls",
        required=True,
        type=lambda text: [part.strip() for part in text.split(",") if part.strip()],
        metavar="URL,…",
        help="URLs by which other members reach it: http://host:port",
    )


_MEMBERS_TABLE: Table = (
    ("id", "name", "peer URLs", "client URLs", "learner"),
    lambda reply: [
        (f"{member.ID:x}", member.name, ",".join(member.peerURLs), ",".join(member.clientURLs), member.isLearner)
        for member in reply.members
    ],
)
_TERM_TABLE: Table = (("term",), lambda reply: [(reply.header.raft_term,)])
