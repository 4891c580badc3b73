"""The commands `ostraka backup save`, `verify` and `restore`: their options and output."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Final

from rich.filesize import decimal

from ostraka.backup.whole.locations import location_of
from ostraka.backup.whole.manifest import Manifest
from ostraka.cli.backup import progress
from ostraka.cli.backup.restoring import Restore
from ostraka.cli.backup.saving import save_cluster
from ostraka.cli.backup.verifying import VerifiedBackup
from ostraka.cli.connection import open_client
from ostraka.cli.printing import FORMATS, print_as
from ostraka.cli.request import DONE, Subcommand, command_parser, print_error
from ostraka.errors import NotExecuted, OstrakaError, Refused

_LOCATION: Final = "a directory, or s3://BUCKET/PREFIX"
_SAVED: Final = f"{_LOCATION}; for regular backups the --backup-dir, which means its newest one, or a manifest in it"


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
    return _print_result(options, save_cluster(options, location_of(options.location)), "is saved")


def verify(arguments: Sequence[str]) -> int:
    """Run `ostraka backup verify LOCATION`. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="ostraka backup verify", description="Read a whole backup as a restore does, without a cluster."
    )
    parser.add_argument("location", help=_SAVED)
    parser.add_argument("-o", "--output", choices=FORMATS, help="output format; default: plain lines")
    options = parser.parse_args(arguments)
    return _print_result(options, VerifiedBackup(options.location).manifest, "can be restored")


def restore(arguments: Sequence[str]) -> int:
    """Run `ostraka backup restore LOCATION`. Returns the exit code."""
    parser = command_parser(
        "backup restore",
        "Restore a backup into a running new cluster of any size. Start its clients afterwards. If the command is "
        "interrupted, run it again.",
    )
    parser.add_argument("location", help=_SAVED)
    parser.add_argument("--incomplete", action="store_true", help="accept a backup that lacks keyspaces or buckets")
    options = parser.parse_args(arguments)
    with open_client(options) as client:
        backup = VerifiedBackup(options.location)
        if backup.manifest.missing and not options.incomplete:
            raise Refused(f"{_incomplete(backup.manifest)}; nothing was done")
        Restore(options, client, backup).run()
    return _print_result(options, backup.manifest, "is restored")


def _incomplete(manifest: Manifest) -> str:
    return (
        f"the backup is incomplete, since {manifest.failures}. Its other parts can be restored with --incomplete, and "
        "another save needs a new location"
    )


def _print_result(options: argparse.Namespace, manifest: Manifest, result: str) -> int:
    if manifest.missing:
        if "incomplete" not in options:
            raise Refused(_incomplete(manifest))
        result += f", without the {' and the '.join(manifest.missing)}"
    size = decimal(sum(part.size for part in manifest.parts))
    line = f"{options.location}: the backup of {manifest.began:%Y-%m-%d %H:%M:%S} UTC, {size}, {result}"
    columns = ("kind", "name", "size", "file")
    rows = [(part.kind, part.name, part.size, part.file) for part in manifest.parts]
    parts = [dict(zip(columns, row, strict=True)) for row in rows]
    progress.clear()
    print_as(options.output, [line], columns, rows, {"began": manifest.began.isoformat(), "parts": parts})
    return DONE
