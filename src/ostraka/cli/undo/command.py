"""The command line of `ostraka undo`: it makes a plan, shows it, and writes it."""

from __future__ import annotations

import argparse
import asyncio
import os
import sqlite3
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final

from ostraka.api import etcd
from ostraka.backup.contents import newest_pairs, open_backup
from ostraka.cli.backup.verifying import VerifiedBackup, names_manifest
from ostraka.cli.connection import client_arguments, open_client
from ostraka.cli.paths import path_argument
from ostraka.cli.printing import print_as, shell_word
from ostraka.cli.request import DONE, NOT_DONE, add_keyspace_option, command_parser, is_confirmed, print_error
from ostraka.cli.times import add_past_options, chosen_revision
from ostraka.cli.undo.plan import Kind, Plan, PlannedWrite, digest, kind_of
from ostraka.cli.undo.writing import write_plan
from ostraka.client import AsyncClient
from ostraka.errors import Compacted, OstrakaError, OutcomeUnknown, Refused
from ostraka.text import printable

PAGE: Final = 150  # Keys in one request. With the largest values, the reply is still below the limit of a range.
SHOWN_CHANGES: Final = 20  # Without --dry-run.
FAILURES: Final = (OstrakaError, OSError, sqlite3.Error)


def undo(arguments: Sequence[str]) -> int:
    """Run `ostraka undo`. Returns the exit code."""
    options = _parse(arguments)
    try:
        with open_client(options) as client:
            header = client.call("/etcdserverpb.Maintenance/Status", etcd.StatusRequest()).header
        target = f"{header.cluster_id:x}/{options.keyspace}"
        if options.plan is not None:
            if not options.plan.exists():
                raise Refused(f"there is no plan {options.plan}: its undo is complete, or the path is wrong")
            return _continue(options, options.plan.resolve(), target)
        descriptor, path = tempfile.mkstemp(prefix="ostraka-undo-")
        os.close(descriptor)
        with ExitStack() as unless_approved, closing(Plan(path)) as plan:
            unless_approved.callback(os.unlink, path)
            asyncio.run(_fill(plan, options, chosen_revision(options)))
            if not _show(plan, options) or options.dry_run:
                return DONE
            if not (options.yes or is_confirmed("Write these changes?", in_scripts=False)):
                raise Refused("the changes are not confirmed: answer yes, or give --yes")
            plan.approve(target)
            unless_approved.pop_all()
        return _continue(options, Path(path), target)
    except BrokenPipeError:
        raise
    except FAILURES as error:
        advice = ": choose a later state, or --backup" if isinstance(error, Compacted) else ""
        return print_error(Refused(f"{error}{advice}; nothing was written"))


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = command_parser(
        "undo",
        "Return keys to an earlier state: restore deleted and changed keys, and delete newer ones. The changes are "
        "shown first, and written as new revisions. Keys with a lease stay as they are.",
    )
    keys = parser.add_mutually_exclusive_group(required=True)
    keys.add_argument("prefix", nargs="?", metavar="PREFIX", help="the keys that begin with this text")
    keys.add_argument("--collection", metavar="NAME", help="the rows of this collection")
    keys.add_argument("--all", action="store_true", help="all keys of the keyspace")
    keys.add_argument("--continue", dest="plan", type=path_argument, help="continue an interrupted undo from its plan")
    add_past_options(parser, "--to").add_argument(
        "--backup", metavar="LOCATION", help="the state in this backup: a directory, s3://BUCKET/PREFIX or a snapshot"
    )
    parser.add_argument("--only-deleted", action="store_true", help="only bring back missing keys, and keep all others")
    parser.add_argument("--dry-run", action="store_true", help="list all changes, and write none")
    parser.add_argument("--yes", action="store_true", help="write without asking")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    if bool(options.plan) == bool(options.rev or options.time or options.backup):
        parser.error("give exactly one of --to, --rev, --backup and --continue")
    if options.plan and (options.dry_run or options.only_deleted):
        parser.error("--continue writes its plan as it is: omit --dry-run and --only-deleted")
    if "" in (options.prefix, options.collection):  # As from a variable that is not set.
        parser.error("the name is empty: for all keys, give --all")
    if options.output:
        parser.error("the changes are printed as plain lines: omit -o")
    options.prefix = os.fsencode(f"{options.collection}/@" if options.collection else options.prefix or "")
    return options


async def _fill(plan: Plan, options: argparse.Namespace, revision: int) -> None:
    """Plan to create all earlier keys, and then subtract the present ones."""

    def want(pair: Any) -> None:
        if pair.lease:
            plan.spare(pair.key)
        elif pair.key.startswith(options.prefix):
            plan.add(PlannedWrite(pair.key, pair.value, digest(None)))

    plan.begin()
    async with AsyncClient(options.endpoints, **client_arguments(options)) as client:
        if options.backup:
            for saved in _saved_pairs(options.backup, options.keyspace):
                want(saved)
        else:
            async for pair in client.scan(prefix=options.prefix, revision=revision, page=PAGE):
                want(pair)
        async for pair in client.scan(prefix=options.prefix, page=PAGE):
            wanted = plan.get(pair.key)
            value = None if wanted is None else wanted.value
            is_kept = options.only_deleted and not (wanted and kind_of(pair.key) is Kind.SCHEMA)
            if pair.lease or is_kept or value == pair.value or (wanted is None and plan.is_spared(pair.key)):
                plan.remove(pair.key)
            else:
                plan.add(PlannedWrite(pair.key, value, digest(pair.value)))


def _saved_pairs(location: str, keyspace: str) -> Iterator[Any]:
    if Path(location).is_file() and not names_manifest(location):
        yield from newest_pairs(open_backup(Path(location)))
        return
    backup = VerifiedBackup(location)
    for part in backup.manifest.parts:
        if (part.kind, part.name) == ("keyspace", keyspace) or (part.kind == "default" and not keyspace):
            with backup.reading(part) as path:
                yield from newest_pairs(open_backup(path))
            return
    raise Refused(f"the backup has no keyspace {keyspace}: check --keyspace, or give one of the backup's files")


def _show(plan: Plan, options: argparse.Namespace) -> bool:
    """Print the changes. Returns False if there are none."""
    counts: Counter[str] = Counter()
    derived = 0
    for write in plan:
        if kind_of(write.key) not in (Kind.PLAIN, Kind.ROW):
            derived += 1
            continue
        verb = "delete" if write.value is None else "change" if write.before else "restore"
        counts[verb] += 1
        if options.dry_run or counts.total() <= SHOWN_CHANGES:
            print_as(None, [(f"{verb:8}", write.key)], (), [], None, options.hex)
    if counts.total() > SHOWN_CHANGES and not options.dry_run:
        print(f"and {counts.total() - SHOWN_CHANGES} more, which --dry-run lists")
    summary = ", ".join(f"{counts[verb]} to {verb}" for verb in ("restore", "change", "delete"))
    print(f"keys: {summary}" + (f"; {derived} keys of schemas and indexes to check" if derived else ""))
    return bool(counts or derived)


def _continue(options: argparse.Namespace, path: Path, target: str) -> int:
    keyspace = f" --keyspace {shell_word(options.keyspace)}" if options.keyspace else ""
    command = f"ostraka undo --continue {shell_word(str(path))}{keyspace}"
    with closing(Plan(str(path))) as plan:
        if not plan.is_approved_for(target):
            raise Refused(f"{path} is no confirmed plan for this cluster and keyspace: check the options")
        print(f"after an interruption, run: {command}", flush=True)
        try:
            skipped = asyncio.run(write_and_report(plan, options))
        except FAILURES as error:
            return print_error(OutcomeUnknown(f"{error}; the undo is incomplete: to go on, run {command}"))
    path.unlink(missing_ok=True)
    print("the undo is complete" + (f", except for the {skipped} keys above" if skipped else ""))
    return NOT_DONE if skipped else DONE


async def write_and_report(plan: Plan, options: argparse.Namespace) -> int:
    """Write a plan, and print each key that is skipped. Returns their number. Raises `FAILURES`."""
    count = 0
    async with AsyncClient(options.endpoints, **client_arguments(options)) as client:
        async for key, reason in write_plan(client, plan):
            print(printable(f"skipped {key!r}: {reason}"), file=sys.stderr)
            count += 1
    return count
