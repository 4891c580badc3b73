"""`ostraka snapshot`: saves, checks and restores backups in etcd's format."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from typing import Final

import msgspec

from ostraka.backup.etcd_file.bbolt import BboltFile
from ostraka.backup.etcd_file.contents import DIGEST_BYTES, open_backup, summary
from ostraka.backup.restoring.revisions import first_bump
from ostraka.cli.argument_types import integer
from ostraka.cli.backup.progress import TERMINAL, Progress, clear
from ostraka.cli.exit_codes import DONE, NOT_DONE, Subcommand, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.paths import path_argument
from ostraka.cli.printing import FORMATS, print_as
from ostraka.errors import ConfigurationError, OstrakaError

BOOLEANS: Final = {
    "--mark-compacted=true": "--mark-compacted",
    "--mark-compacted=false": "--no-mark-compacted",
    "--skip-hash-check=true": "--skip-hash-check",
}
"""Flags in the notation of etcdutl, with the equivalent flags for argparse."""
_ENGINE_FLAGS: Final = "phase2-quorum", "node-key", "cluster-keys"
_NEEDS_TOKEN: Final = (
    "--consensus pbft: give an --initial-cluster-token that these members have never used, or the signatures of an "
    "earlier restore would be valid again; nothing was written"
)


def run(path: str, command: Subcommand, arguments: Sequence[str]) -> int:
    """Run the command `path`, and report its errors. Returns the exit code."""
    try:
        return command(arguments)
    except OstrakaError as error:
        return print_error(error)
    except OSError as error:
        print(f"{path}: {error}; nothing was written", file=sys.stderr)
        return NOT_DONE


def save(arguments: Sequence[str]) -> int:
    """Run `ostraka snapshot save FILE`. Returns the exit code."""
    # Late imports let the other commands start sooner.
    from ostraka.admin.backup.certified import save_certified
    from ostraka.admin.reporter import receiving
    from ostraka.cli.connection import open_client
    from ostraka.client.access import calls_of, wait_for
    from ostraka.client.backup import save_backup
    from ostraka.client.bft.quorum_calls import QuorumCalls

    parser = command_parser(
        "snapshot save",
        "Save a backup of one member to FILE. The file appears when it is complete, and replaces an existing one. "
        "Beside buckets or sharded keyspaces, it needs --keyspace, which may be `default`. "
        "With --cluster-keys and without --stale, f + 1 members must have signed its state.",
    )
    parser.add_argument("file", type=path_argument)
    parser.add_argument("--stale", action="store_true", help="also if the member may lack acknowledged writes")
    add_keyspace_option(parser)
    options = parser.parse_args(arguments)
    with open_client(options) as client:
        if isinstance(calls := calls_of(client), QuorumCalls) and not options.stale:
            size = wait_for(client, save_certified(calls, options.file))
        else:
            with receiving(TERMINAL) as on_data:
                size = wait_for(client, save_backup(calls, options.file, options.stale, on_data))
            clear()
    print_as(options.output, [f"{options.file}: {size} bytes saved"], ("file", "size"), [(options.file, size)], size)
    return DONE


def status(arguments: Sequence[str]) -> int:
    """Run `ostraka snapshot status FILE`. Returns the exit code."""
    parser = argparse.ArgumentParser(prog="ostraka snapshot status", description="Check a backup, and summarize it.")
    parser.add_argument("file", type=path_argument)
    parser.add_argument("-o", "--output", choices=FORMATS, default="table", help="output format; default: table")
    _add_hash_option(parser)
    options = parser.parse_args(arguments)
    totals = summary(open_backup(options.file, options.skip_hash_check))
    row = (f"{totals.hash:x}", totals.revision, totals.total_key, totals.total_size)
    print_as(options.output, [], ("hash", "revision", "keys", "size"), [row], msgspec.to_builtins(totals))
    return DONE


def restore(arguments: Sequence[str]) -> int:
    """Run `ostraka snapshot restore FILE`. Returns the exit code."""
    from ostraka.cli.serve.command import configure
    from ostraka.database.mirror.steps import STILL_FENCED
    from ostraka.server.joining.restore import restore_backup

    parser = argparse.ArgumentParser(
        prog="ostraka snapshot restore",
        description="Create the data directory of a member of a new cluster from a backup of Ostraka or etcd. Run this "
        "for each member, with the same file and the same --initial-cluster. Then start the members with these flags.",
    )
    parser.add_argument("file", type=path_argument)
    parser.add_argument("--config-file", help="the member's file for `ostraka serve`, with defaults for the next flags")
    parser.add_argument("--data-dir", help="the new directory; default: NAME.ostraka")
    parser.add_argument("--wal-dir", help="a separate new directory for the log")
    parser.add_argument("--name", help="name of this member; default: default")
    parser.add_argument("--initial-cluster", help="name=URL,… of all members; default: only this member")
    parser.add_argument("--initial-cluster-token", help="default: etcd-cluster; with PBFT, a new one for each restore")
    parser.add_argument(
        "--initial-advertise-peer-urls", help="peer URLs of this member; default: http://localhost:2380"
    )
    parser.add_argument("--consensus", help="raft, multipaxos or pbft; default: raft")
    for name in _ENGINE_FLAGS:
        parser.add_argument(f"--{name}", help="as for `ostraka serve`")
    parser.add_argument(
        "--bump-revision",
        type=integer(0, 1 << 62),
        metavar="N",
        help="raise the revision by exactly N; default: above all revisions that clients have seen",
    )
    parser.add_argument(
        "--mark-compacted",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="remove the history, so that watches fail and caches read the keys again; default: true",
    )
    _add_hash_option(parser)
    options = parser.parse_args([BOOLEANS.get(argument, argument) for argument in arguments])
    _require_token(options.consensus or "", options)  # Before other errors, since all members must agree on it.
    names = ("data-dir", "wal-dir", "name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls")
    flags = "config-file", *names, "consensus", *_ENGINE_FLAGS
    given = {name: getattr(options, name.replace("-", "_")) for name in flags}
    config, _ = configure([f"--{name}={text}" for name, text in given.items() if text is not None], {})
    _require_token(config.consensus, options)
    file = open_backup(options.file, options.skip_hash_check)
    if len(file.data) != file.size + DIGEST_BYTES:
        _check_etcd_database(file)
    progress = Progress("wrote", 0, "{:,} changes".format)
    restored = restore_backup(config, file, options.bump_revision, options.mark_compacted, progress.advance)
    clear()
    print(
        f"{config.data_dir}: {restored.keys} keys, {restored.leases} leases and {restored.users} users restored; "
        + new_revision(restored.old_revision, options.bump_revision)
    )
    if restored.is_fenced:
        print(f"warning: the default keyspace {STILL_FENCED}", file=sys.stderr)
    return DONE


def _check_etcd_database(file: BboltFile) -> None:
    """Check a file that is the database of an etcd, and not a backup."""
    from ostraka.backup.restoring.etcd_directory import require_whole_database

    if file.path.resolve().parent.name == "snap":
        require_whole_database(file)
    else:
        print(f"warning: if {file.path} is from a killed etcd, it lacks acknowledged writes", file=sys.stderr)


def _require_token(consensus: str, options: argparse.Namespace) -> None:
    from ostraka.consensus.engines import ENGINES

    if consensus in ENGINES and ENGINES[consensus].signs and options.initial_cluster_token is None:
        raise ConfigurationError(_NEEDS_TOKEN)


def new_revision(old: int, bump: int | None) -> str:
    """The text that reports the revision of a new cluster. `bump`: see `backup.restoring.restore.fill`."""
    if bump is None:
        return f"revision {old} is now {old + first_bump(old)}, and rises further when the cluster starts"
    return f"revision {old} is now {old + bump}"


def _add_hash_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--skip-hash-check",
        action="store_true",
        help="accept a file without a hash, such as member/snap/db in the data directory of a stopped etcd",
    )
