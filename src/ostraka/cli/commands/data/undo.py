"""The command line of `ostraka undo`: it makes a plan, shows it, and writes it."""

from __future__ import annotations

import argparse
import os
from collections import Counter
from collections.abc import Sequence
from typing import Final

from ostraka.admin import Undo, plan_undo
from ostraka.cli.backup.commands import add_branch_options
from ostraka.cli.backup.progress import TERMINAL
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.paths import path_argument
from ostraka.cli.printing import print_as
from ostraka.cli.request import confirm
from ostraka.cli.times import add_past_options
from ostraka.client import Client
from ostraka.errors import OstrakaError, OutcomeUnknown, Refused
from ostraka.text import shell_word

SHOWN_CHANGES: Final = 20  # Maximum number of printed changes without --dry-run.


def undo(arguments: Sequence[str]) -> int:
    """Run `ostraka undo`. Returns the exit code."""
    options = _parse(arguments)
    try:
        with open_client(options) as client, _planned(client, options) as planned:
            if not options.plan:
                counts = _show(planned, options)
                if not counts or options.dry_run:
                    return DONE
                if counts.keys() != {"skip"}:
                    confirm(options, "Write these changes?")
            return _write(planned, options)
    except BrokenPipeError:
        raise
    except (OstrakaError, OSError) as error:
        return print_error(Refused(f"{str(error).removesuffix('; nothing was done')}; nothing was written"))


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = command_parser(
        "undo",
        "Return keys to an earlier state: restore deleted and changed keys, and delete newer ones. The changes are "
        "shown first, and written as new revisions. Keys with a lease or a TTL are skipped and named.",
    )
    keys = parser.add_mutually_exclusive_group(required=True)
    keys.add_argument("prefix", nargs="?", metavar="PREFIX", help="the keys that begin with this text")
    keys.add_argument("--collection", metavar="NAME", help="the rows of this collection")
    keys.add_argument("--all", action="store_true", help="all keys of the keyspace")
    keys.add_argument("--continue", dest="plan", type=path_argument, help="continue an interrupted undo from its plan")
    add_past_options(parser, "--to")
    parser.add_argument(
        "--backup",
        metavar="LOCATION",
        help="the state in a backup: a directory, s3://BUCKET/PREFIX or a snapshot. Of several backups, --to or "
        "--rev chooses the last one up to that time or revision",
    )
    add_branch_options(parser)
    parser.add_argument("--only-deleted", action="store_true", help="only bring back missing keys, and keep all others")
    parser.add_argument("--dry-run", action="store_true", help="list all changes, and write none")
    parser.add_argument("--yes", action="store_true", help="write without asking")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    if bool(options.plan) == bool(options.rev or options.time or options.backup):
        parser.error("give the earlier state with --to, --rev or --backup; or only --continue")
    if (options.from_cluster or options.series) and not options.backup:
        parser.error("--series or --from-cluster chooses among backups: add --backup")
    if options.plan and (options.dry_run or options.only_deleted):
        parser.error("--continue writes its plan as it is: omit --dry-run and --only-deleted")
    if "" in (options.prefix, options.collection):  # As from a variable that is not set.
        parser.error("the name is empty: for all keys, give --all")
    if options.output:
        parser.error("the changes are printed as plain lines: omit -o")
    options.prefix = os.fsencode(f"{options.collection}/@" if options.collection else options.prefix or "")
    return options


def _planned(client: Client, options: argparse.Namespace) -> Undo:
    if options.plan:
        return Undo(client, options.plan)
    return plan_undo(
        client,
        options.prefix,
        to=options.time or options.rev or None,
        backup=options.backup or None,
        from_cluster=options.from_cluster,
        series=options.series,
        only_deleted=options.only_deleted,
        reporter=TERMINAL,
    )


def _show(planned: Undo, options: argparse.Namespace) -> Counter[str]:
    """Print the changes. Returns their number for each action."""
    counts: Counter[str] = Counter()
    for verb, key in planned.changes():
        counts[verb] += 1
        if verb != "check" and (options.dry_run or counts.total() - counts["check"] <= SHOWN_CHANGES):
            print_as(None, [(f"{verb:8}", key)], (), [], None, options.hex)
    derived = counts["check"]
    if (unlisted := counts.total() - derived - SHOWN_CHANGES) > 0 and not options.dry_run:
        print(f"and {unlisted} more, which --dry-run lists")
    summary = ", ".join(f"{counts[verb]} to {verb}" for verb in ("restore", "change", "delete"))
    summary += f", {counts['skip']} with a lease or a TTL to skip" if counts["skip"] else ""
    print(f"keys: {summary}" + (f"; {derived} keys of schemas and indexes to check" if derived else ""))
    return counts


def _write(planned: Undo, options: argparse.Namespace) -> int:
    keyspace = f" --keyspace {shell_word(options.keyspace)}" if options.keyspace else ""
    command = f"ostraka undo --continue {shell_word(str(planned.path))}{keyspace}"
    print(f"after an interruption, run: {command}", flush=True)
    try:
        skipped = planned.write(reporter=TERMINAL)
    except OutcomeUnknown as error:
        return print_error(OutcomeUnknown(f"{error}: to go on, run {command}"))
    print(f"the undo has ended without the {skipped} skipped keys above" if skipped else "the undo is complete")
    return NOT_DONE if skipped else DONE
