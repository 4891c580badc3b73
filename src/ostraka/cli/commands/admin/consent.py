"""`ostraka consent`: lists and withdraws the consents of a PBFT cluster's organisations."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from msgspec.structs import asdict

from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_as, print_result
from ostraka.client.access import calls_of, wait_for
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.database.access.signed_commands import ListConsents, WithdrawConsent
from ostraka.database.commands import ChangeMembership, Command, ConsentList, Reply, decode_command
from ostraka.errors import ConfigurationError, OstrakaError
from ostraka.text import printable

_COLUMNS = ("id", "voter", "seconds left", "change")


def list_consents(arguments: Sequence[str]) -> int:
    """Run `ostraka consent list`. Returns the exit code."""
    description = "List the consents that wait for other organisations, as f + 1 members confirm them."
    options = command_parser("consent list", description).parse_args(arguments)
    try:
        reply = _execute(options, ListConsents())
    except OstrakaError as error:
        return print_error(error)
    assert isinstance(reply, ConsentList), "a correct member has signed it"
    rows = [
        (
            consent.id,
            f"{consent.voter:x}" if consent.voter else "agreed",
            consent.seconds_left,
            _describe(consent.subject),
        )
        for consent in reply.consents
    ]
    names = [column.replace(" ", "_") for column in _COLUMNS]
    print_as(options.output or "table", [], _COLUMNS, rows, [dict(zip(names, row, strict=True)) for row in rows])
    return DONE


def withdraw(arguments: Sequence[str]) -> int:
    """Run `ostraka consent withdraw ID`. Returns the exit code."""
    description = "Withdraw a consent of your organisation. Give its member's key as --user-key."
    parser = command_parser("consent withdraw", description)
    parser.add_argument("id", help="the id from `ostraka consent list`")
    options = parser.parse_args(arguments)
    if options.cluster_keys and not options.user_key:
        parser.error("give the key of your organisation's member as --user-key")
    try:
        _execute(options, WithdrawConsent(printable(options.id).lower()))
    except OstrakaError as error:
        return print_error(error)
    print_result(options.output, f"consent {options.id} is withdrawn", id=options.id)
    return DONE


def _execute(options: argparse.Namespace, command: Command) -> Reply:
    with open_client(options) as client:
        if not isinstance(calls := calls_of(client), QuorumCalls):
            raise ConfigurationError(
                "consents exist only with PBFT: give --cluster-keys, and the endpoints of all members"
            )
        return wait_for(client, calls.administer(command, options.timeout))


def _describe(subject: bytes) -> str:
    """A change in words. A faulty voter can choose all its texts."""
    change = decode_command(subject)
    if not isinstance(change, ChangeMembership):
        fields = [f"{name}={value!r}" for name, value in asdict(change).items() if value]
        return printable(" ".join([type(change).__name__, *fields]))
    if not change.key:
        return f"member {'promote' if change.promotes else 'remove'} {change.member:x}"
    verb = f"replace {change.member:x}" if change.member else "add"
    return printable(f"member {verb} --key {change.key.hex()} --peer-urls {','.join(change.peer_urls)}")
