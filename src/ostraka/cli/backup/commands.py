"""The commands `ostraka backup save`, `list`, `retire`, `verify` and `restore`: their options and output."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from rich.filesize import decimal

from ostraka.admin import Backup, Catalog, retire_series, save_backup
from ostraka.admin.backup.empty_cluster import allow_bootstrap
from ostraka.admin.backup.restoring import choose_and_restore
from ostraka.api.waiting import Consent
from ostraka.backup.complete.locations import Archived
from ostraka.cli.backup import empty_cluster, progress
from ostraka.cli.backup.progress import TERMINAL
from ostraka.cli.connection import open_client
from ostraka.cli.exit_codes import DONE, NOT_DONE, Subcommand, print_error
from ostraka.cli.options import command_parser
from ostraka.cli.printing import FORMATS, print_as
from ostraka.cli.times import past_time
from ostraka.errors import NotExecuted, OstrakaError, Refused
from ostraka.model import refusal_texts
from ostraka.storage import identity

_LOCATION: Final = "a directory, or s3://BUCKET/PREFIX"
_SAVED: Final = f"{_LOCATION}; for scheduled backups the --backup-dir, which means its newest one, or a manifest in it"


def run(path: str, command: Subcommand, arguments: Sequence[str]) -> int:
    """Run the command `path`, and report its errors. Returns the exit code."""
    try:
        return command(arguments)
    except (OstrakaError, OSError) as error:
        progress.clear()
        return print_error(error if isinstance(error, OstrakaError) else NotExecuted(str(error)))


def save(arguments: Sequence[str]) -> int:
    """Run `ostraka backup save LOCATION`. Returns the exit code."""
    parser = command_parser("backup save", "Save all keyspaces, buckets, replicated objects and users of a cluster.")
    parser.add_argument("location", help=f"{_LOCATION}, without a backup")
    options = parser.parse_args(arguments)
    with open_client(options) as client:
        backup = save_backup(client, options.location, reporter=TERMINAL)
    return _print_result(options, backup, "is saved")


def list_backups(arguments: Sequence[str]) -> int:
    """Run `ostraka backup list LOCATION`. Returns the exit code."""
    options = _offline_parser("list", "List the backups in a location, the oldest first.", _LOCATION).parse_args(
        arguments
    )
    catalog = Catalog(options.location)
    if not (catalog.backups or catalog.unreadable):
        raise Refused(f"{options.location} has no backup: check the location; its subfolders are not searched")
    columns = ("ended", "cluster", "size", "state", "manifest", "series", "parent", "added", "buckets")
    rows = [
        (
            backup._shown_end(),
            backup.cluster,
            backup.size,
            _state(backup, catalog),
            backup.path,
            backup.series,
            backup._shown_parent(),
            backup.added,
            f"{backup.buckets_began:%Y-%m-%d %H:%M:%S} UTC" if backup.buckets_began else "",
        )
        for backup in catalog.backups
    ]
    print_as(options.output or "table", [], columns, rows, [dict(zip(columns, row, strict=True)) for row in rows])
    for name, error in catalog.unreadable.items():
        TERMINAL.warn(f"{name} can't be read: {error.__cause__ or error}")
    for name in sorted({*catalog.broken.values()}):
        TERMINAL.warn(f"{name} is missing, so the backups that need it are broken")
    is_readable = all(isinstance(error.__cause__, Archived) for error in catalog.unreadable.values())
    return DONE if is_readable and not catalog.broken else NOT_DONE


def retire(arguments: Sequence[str]) -> int:
    """Run `ostraka backup retire LOCATION`. Returns the exit code."""
    description = "Let restores ignore a series of scheduled backups, unless it is named, or saves another backup."
    parser = _offline_parser("retire", description, _LOCATION)
    parser.add_argument("--series", required=True, metavar="ID", help="the series: see `ostraka backup list`")
    parser.add_argument("--delete", action="store_true", help="also delete its backups; needs --yes")
    parser.add_argument("--yes", action="store_true", help="confirm --delete, which can't be undone")
    parser.add_argument("--force", action="store_true", help="delete them even if their cluster may still be saving")
    options = parser.parse_args(arguments)
    if options.delete and not options.yes:
        parser.error(
            f"this deletes all backups of the series {options.series}; add --yes to do it, once `ostraka backup list` "
            "has shown whose they are"
        )
    count = retire_series(options.location, options.series, delete=options.delete, force=options.force)
    result = {"series": options.series, "backups": count, "state": "deleted" if options.delete else "retired"}
    line = f"{options.location}: the series {options.series} is {result['state']}; backups: {count}"
    if not count:
        line = f"{options.location} has no backup of the series {options.series}; nothing was changed"
    print_as(options.output, [line], tuple(result), [tuple(result.values())], result)
    return DONE


def verify(arguments: Sequence[str]) -> int:
    """Run `ostraka backup verify LOCATION`. Returns the exit code."""
    parser = _offline_parser("verify", "Read all of a backup as a restore does, without a cluster.", _SAVED)
    _add_choice_options(parser)
    parser.add_argument(
        "--extract",
        metavar="DIR",
        help="also write each keyspace as a snapshot in etcd's format, and each bucket's file",
    )
    options = parser.parse_args(arguments)
    backup = _chosen(options)
    with backup._open(keeps=bool(options.extract)):
        if options.extract:  # First, since single files help where a whole restore is refused.
            backup.extract(options.extract, reporter=TERMINAL)
        backup.verify(reporter=TERMINAL)
    return _print_result(options, backup, "can be restored")


def restore(arguments: Sequence[str]) -> int:
    """Run `ostraka backup restore LOCATION`. Returns the exit code."""
    parser = command_parser(
        "backup restore",
        "Restore a backup into a running new cluster of any size. Start its clients afterwards. If the command is "
        "interrupted, run it again.",
    )
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("location", nargs="?", help=_SAVED)
    source.add_argument(
        "--newest", action="store_true", help="let waiting members restore the newest backup in their --backup-dir"
    )
    empty_cluster.add_without_option(parser)
    parser.add_argument("--incomplete", action="store_true", help="accept a backup that lacks keyspaces or buckets")
    _add_choice_options(parser)
    options = parser.parse_args(arguments)
    if options.newest:
        if options.incomplete or options.from_cluster or options.series or options.to:
            parser.error("--newest leaves no choice: give a location instead")
        return empty_cluster.restore_newest(options)

    bootstrap = partial(
        allow_bootstrap, consent=Consent(options.without), reporter=TERMINAL, start_timeout=options.timeout
    )
    with _choice(options) as choose, open_client(options) as client:
        try:
            backup = choose_and_restore(client, choose, bootstrap, options.incomplete, TERMINAL)
        except Refused as error:
            if options.directory is None or refusal_texts.NOT_NEW not in str(error):
                raise
            # After a lost disk, a service may write at its start, as `build_indexes` does.
            raise Refused(
                "nothing was restored, since this database has had data or users: stop its programs, move "
                f"{options.directory} away, and run this command again"
            ) from error
    return _print_result(options, backup, "is restored")


def add_branch_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--series", default="", metavar="ID", help="use the backups of this series: see `ostraka backup list`"
    )
    parser.add_argument(
        "--from-cluster", default="", metavar="ID", help="use the backups of this cluster: see `ostraka backup list`"
    )


def _add_choice_options(parser: argparse.ArgumentParser) -> None:
    add_branch_options(parser)
    parser.add_argument(
        "--to", type=past_time, metavar="TIME", help="use the last backup before this time, such as 2h or 14:05"
    )
    parser.add_argument("--yes", action="store_true", help="pass over newer backups without asking")


def _offline_parser(name: str, description: str, location: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=f"ostraka backup {name}", description=description)
    parser.add_argument("location", help=location)
    parser.add_argument("-o", "--output", choices=FORMATS, help="output format")
    return parser


def _chosen(options: argparse.Namespace, source: int = 0) -> Backup:
    catalog = Catalog(options.location)
    backup = catalog._continue_or_choose(source, TERMINAL, options.from_cluster, options.series, options.to)
    if backup._warning:
        backup._warn(TERMINAL)
        empty_cluster.confirm_older_backup(options)
    return backup


@contextmanager
def _choice(options: argparse.Namespace) -> Iterator[Callable[[int], Backup]]:
    """The choice of a restore. For a directory without a database, the backup is verified before one is created."""
    if options.directory is None or os.path.exists(options.directory / identity.FILE):
        yield partial(_chosen, options)
        return
    backup = _chosen(options)
    with backup._open(keeps=True):
        backup.verify(incomplete=options.incomplete, reporter=TERMINAL)
        yield lambda source: _chosen(options, source) if source else backup


def _state(backup: Backup, catalog: Catalog) -> str:
    if backup.path in catalog.broken:
        return "broken"
    if backup.series in catalog.retired:
        return "retired"
    # Scripts compare these documented values, so a complete backup is still listed as "whole".
    return "incomplete" if backup.missing else "empty" if backup.is_empty else "whole"


def _print_result(options: argparse.Namespace, backup: Backup, result: str) -> int:
    if backup.missing:
        result += f", without the {' and the '.join(backup.missing)}"
    line = f"{options.location}: the backup of {backup.began:%Y-%m-%d %H:%M:%S} UTC, {decimal(backup.size)}, {result}"
    columns = ("kind", "name", "size", "file")
    rows = [(part.kind, part.name, part.size, part.file) for part in backup._manifest.parts]
    parts = [dict(zip(columns, row, strict=True)) for row in rows]
    progress.clear()
    document = {"began": backup.began.isoformat(), "cluster": backup.cluster, "parts": parts}
    print_as(options.output, [line], columns, rows, document)
    return DONE
