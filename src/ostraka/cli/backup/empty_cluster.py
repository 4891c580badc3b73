"""The commands for a cluster that has lost its data: `ostraka backup start-empty`, `acknowledge`, and `--newest`."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from ostraka.admin.backup import empty_cluster
from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import Finding
from ostraka.api.waiting import NEWER_INCOMPLETE, Consent
from ostraka.cli.backup.progress import TERMINAL
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE
from ostraka.cli.options import command_parser
from ostraka.cli.printing import print_result
from ostraka.cli.request import confirm
from ostraka.client import Client
from ostraka.client.access import another_client
from ostraka.database.mirror.actions import Choice
from ostraka.text import printable
from ostraka.transport.urls import is_valid


def start_empty(arguments: Sequence[str]) -> int:
    """Run `ostraka backup start-empty`. Returns the exit code."""
    parser = command_parser(
        "backup start-empty", "Open an empty cluster that waits beside its backups, without restoring or deleting one."
    )
    add_without_option(parser)
    options = parser.parse_args(arguments)
    with _open(options) as client:
        empty_cluster.allow_bootstrap(client, Consent(options.without), TERMINAL, empty_cluster.step_timeout(client))
        empty_cluster.choose(client, Choice.EMPTY)
    print_result(options.output, "the cluster has begun without data; earlier backups are kept", choice="empty")
    return DONE


def restore_newest(options: argparse.Namespace) -> int:
    """Run `ostraka backup restore --newest`. Returns the exit code."""
    is_warned = False

    def review(findings: Sequence[Finding]) -> None:
        nonlocal is_warned
        for finding in findings:
            if finding.kind == FindingKind.WAITING and not finding.outage and not options.without:
                continue  # A member is still silent. It may have the data, so `--without` must not be advised here.
            # The members choose the newest complete backup. If newer ones are incomplete, their advice ends with a
            # warning. Show it before the restore: if one keyspace has been missing from the backups for a week, all
            # others go back a week, too. Each poll repeats the findings, so ask only once.
            _, start, rest = finding.advice.partition(NEWER_INCOMPLETE)
            if start and not is_warned:
                is_warned = True
                TERMINAL.warn(start + rest)
                confirm_older_backup(options)

    with _open(options) as client:
        consent = Consent(options.without, needs_backup=True)
        empty_cluster.allow_bootstrap(client, consent, TERMINAL, empty_cluster.step_timeout(client), review)
        # The members may have had a consent before their search ended, from this command or from an earlier one.
        review(empty_cluster.restore_findings(client))
        report = empty_cluster.restore_newest(client)
    print_result(options.output, printable(report), choice="newest", report=report)
    return DONE


def confirm_older_backup(options: argparse.Namespace) -> None:
    """Ask after the warning of newer backups. Raises Refused."""
    confirm(options, "Take the older backup?")


def acknowledge(arguments: Sequence[str]) -> int:
    """Run `ostraka backup acknowledge`. Returns the exit code."""
    parser = command_parser("backup acknowledge", "Clear the finding that --auto-restore has restored a backup.")
    options = parser.parse_args(arguments)
    with _open(options) as client:
        empty_cluster.choose(client, Choice.ACKNOWLEDGED)
    print_result(options.output, "the automatic restore is acknowledged", choice="acknowledged")
    return DONE


def _open(options: argparse.Namespace) -> Client:
    with open_client(options) as given:
        return another_client(given, keyspace="", timeout=empty_cluster.step_timeout(given))


def add_without_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--without",
        type=_peer_urls,
        default=(),
        metavar="URLS",
        help="bootstrap the cluster without the members at these peer URLs, whose data is gone for good",
    )


def _peer_urls(text: str) -> tuple[str, ...]:
    urls = tuple(text.split(","))
    if not all(map(is_valid, urls)):
        raise argparse.ArgumentTypeError("give peer URLs with commas between them, as `ostraka doctor` prints them")
    return urls
