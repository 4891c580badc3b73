"""`ostraka recover`: continues a cluster that has lost its majority, from the data directories that survive."""

from __future__ import annotations

import argparse
import filecmp
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from ostraka.backup.bucket_file import SUFFIX
from ostraka.backup.recovery.confirmed_state import continue_all, latest_confirmed, needed_confirmations
from ostraka.backup.recovery.salvage.loose_keys import newest_versions
from ostraka.backup.recovery.salvage.losses import Losses
from ostraka.backup.recovery.salvage.structures import Structures
from ostraka.backup.recovery.surviving_bucket import SurvivingBuckets
from ostraka.backup.recovery.surviving_keyspace import SurvivingKeyspace
from ostraka.backup.recovery.survivors import Recovered, Survivor, read_survivor
from ostraka.backup.restoring.new_directory import ROOT_PASSWORD_FILE
from ostraka.backup.saving.export import backup
from ostraka.cli.argument_types import integer
from ostraka.cli.commands.admin.snapshot import BOOLEANS, new_revision
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.paths import path_argument
from ostraka.cli.serve.command import configure
from ostraka.database.cluster import nodes
from ostraka.database.commands import Keyspace, NodeState
from ostraka.database.mirror.steps import STILL_FENCED, stored_fences
from ostraka.errors import ConfigurationError, OstrakaError, StorageError
from ostraka.model.ids import GroupId
from ostraka.model.placement import KeyspaceSettings
from ostraka.server.basics.config import ServerConfig, parse_cluster
from ostraka.server.joining.growth import NO_ADDRESS
from ostraka.server.joining.restore import continue_cluster
from ostraka.server.process.ownership import owned_like
from ostraka.sharding.commands import ALL_KEYS
from ostraka.storage.disk import LOCK
from ostraka.system.users import ROOT, is_root, make_private_directory
from ostraka.system.whole_files import WholeFile
from ostraka.text import printable, shell_word
from ostraka.transport.urls import WORKERS_LOCK

DESCRIPTION: Final = """\
Continue a cluster that has lost its majority. Give the data directories of all surviving nodes. The new cluster
gets the most advanced state. The directories are not changed. The nodes must be stopped.

Without --data-dir, only report the recoverable state, and the possible losses. With it, create the data directory of
the first member of a new cluster. Start that member, and add the others with `ostraka member add`.

If no table or log is whole, as after damage to a single member, the command saves what is readable. It names the keys
that are missing or in doubt, and creates a directory with such keys only with --partial. If the damage may have
disabled users, the new cluster needs a login, until root runs `ostraka auth disable`.

For a PBFT cluster, --save writes a backup instead, with the state that f + 1 directories confirm.
"""


def recover(arguments: Sequence[str]) -> int:
    """Run `ostraka recover DIRECTORY…`. Returns the exit code."""
    options = _parser().parse_args([BOOLEANS.get(argument, argument) for argument in arguments])
    try:
        survivors = [read_survivor(path) for path in options.directories]
        if options.save is not None or any(survivor.engine == "pbft" for survivor in survivors):
            return _save_confirmed(survivors, options)
        recovered = Recovered(survivors)
        if not recovered.has_member:
            return _save_without_members(recovered, options)
        print("\n".join(_report(recovered, options.save_keyspaces is not None)))
        left_out = (recovered.keyspaces or recovered.buckets.buckets) and options.save_keyspaces is None
        if options.data_dir is not None and left_out and not options.without_keyspaces:
            print(
                "\nostraka recover: nothing was written, since the new cluster would lack the sharded keyspaces and "
                "buckets: add --save-keyspaces DIRECTORY to save them as backups, or --without-keyspaces to continue "
                "without them",
                file=sys.stderr,
            )
            return NOT_DONE
        is_partial = recovered.losses.is_partial or recovered.has_lost_log
        if options.save_keyspaces is not None:
            saved = _save_all(recovered, options.save_keyspaces)
            is_partial |= saved.is_partial
            if saved.lacks_groups and not options.without_keyspaces:
                print(
                    "\nostraka recover: no cluster was created, since groups of sharded keyspaces are missing: add the "
                    "directories of their nodes, or --without-keyspaces to continue without them",
                    file=sys.stderr,
                )
                return NOT_DONE
        if is_partial and not options.partial:
            return _refuse_partial("no cluster was created")
        if options.data_dir is None:
            print("\nNo cluster was created. To create the first member of a new one, add --data-dir NEW_DIRECTORY.")
            return DONE
        first = next(survivor for survivor in survivors if not survivor.is_data_node)
        config = _config(options, first, recovered)
        # Nothing in a directory shows that it is an old copy. So clients may always have seen later revisions.
        bump = options.bump_revision
        # With a damaged history, reads of earlier revisions would give wrong answers.
        mark_compacted = options.mark_compacted or recovered.losses.history
        with owned_like(first.path / LOCK, config.directories):
            continue_cluster(config, recovered, bump, mark_compacted)
    except OstrakaError as error:
        return print_error(error)
    except OSError as error:
        print(f"ostraka recover: {error}; no cluster was created", file=sys.stderr)
        return NOT_DONE
    print(f"\n{config.data_dir}: created; {new_revision(recovered.revision, bump)}")
    if stored_fences(recovered.table):
        print(f"warning: the default keyspace {STILL_FENCED}", file=sys.stderr)
    _print_next_steps(config, recovered)
    return DONE


def _refuse_partial(outcome: str) -> int:
    print(
        f"\nostraka recover: {outcome}, since data is missing or in doubt, as listed above: "
        "restore a backup instead, or add --partial to accept that",
        file=sys.stderr,
    )
    return NOT_DONE


def _print_next_steps(config: ServerConfig, recovered: Recovered) -> None:
    if of_root := [
        shell_word(directory) for directory in config.directories if is_root() and directory.stat().st_uid == ROOT
    ]:
        print(f"If the member does not run as root, first run: chown -R USER: {' '.join(of_root)}")
    others = [name for name in config.initial_cluster if name != config.name]
    if others:
        print(
            f"Next: run this command for {', '.join(others)}, too, with the same directories. Then start all members."
        )
    else:
        directory = shell_word(config.data_dir)
        print(f"Next: start {printable(config.name)} with its previous flags, and --data-dir {directory}.")
        if len(recovered.log.members[-1].everyone()) > 1:
            print("Then add the other members with `ostraka init --add-member` or `ostraka member add`.")
    disable = "ostraka auth disable --user root"
    if _is_called_by_directory(config, recovered):
        address = shell_word(config.data_dir.absolute())  # A bare name is no address.
        disable += f" --endpoints {address}"
        print("Programs and commands that open the database by its directory need the new one, too.")
        print(f"Change the path in the program, or run `export OSTRAKA_ENDPOINTS={address}`.")
    if recovered.needs_lock:
        if others:
            print('Log in as root. If you can\'t, see docs/operate/users.md, "Reset a forgotten root password".')
        else:
            print(f"Log in as root, whose new password is in {shell_word(config.data_dir / ROOT_PASSWORD_FILE)}.")
        print(f"Check the users and roles. If the database needs no login, run `{disable}`.")
    print(
        "Never start the members of the old cluster again. Fence the missing ones, and take them out of all endpoints."
    )
    if recovered.missing_members():
        print("In a cluster from `ostraka init`, revoke the key of each missing one with `ostraka init --revoke NAME`.")
    print("With --auto-restore, give the new cluster another --backup-dir: backups of both would block it.")
    remaining = [node for node in nodes.known(recovered.catalog) if node.state is not NodeState.REMOVED]
    if data_nodes := sorted(node.name for node in remaining if not node.is_member):
        print(f"Stop the old data nodes, too: {printable(', '.join(data_nodes))}.")
        print("Until they meet the new cluster, they accept writes. Let them join it with empty directories.")


def _is_called_by_directory(config: ServerConfig, recovered: Recovered) -> bool:
    """True if the member has no port, or if programs have used its old directory as their address."""
    has_no_port = any(url.endswith(NO_ADDRESS) for url in config.initial_advertise_peer_urls)
    return has_no_port or any((survivor.path / WORKERS_LOCK).exists() for survivor in recovered.survivors)


def _save_confirmed(survivors: Sequence[Survivor], options: argparse.Namespace) -> int:
    """Save the state of a PBFT cluster as a backup. Returns the exit code. Raises OstrakaError, OSError."""
    if options.data_dir is not None or not all(survivor.engine == "pbft" for survivor in survivors):
        raise ConfigurationError("give --save for the members of a PBFT cluster, and --data-dir for other engines")
    states = continue_all(survivors)
    for source in survivors:
        for damage in source.damage:
            print(printable(f"{source.path}: damaged: {damage}"))
    for survivor, state, digest, _ in states:
        print(f"{survivor.path}: entry {state.applied.index}, revision {state.database.revision}, hash {digest.hex()}")
    needed = 1 if options.unconfirmed and len(survivors) == 1 else needed_confirmations(states)
    if not (alike := latest_confirmed(states, needed)):
        raise ConfigurationError(
            f"fewer than {needed} of these directories have the same state, and each may be forged: add those of other "
            "members, or give only one that you trust, with --unconfirmed; nothing was written"
        )
    print(f"\nThe state of {', '.join([str(state.survivor.path) for state in alike])} counts.")
    print("Later writes may be missing, if only absent or faulty members had them, or if these directories are copies.")
    # Of any 2f + 1 members, at least one honest member has each committed entry.
    whole_logs = sum(not survivor.log_damage for survivor in survivors)
    may_have_lost = whole_logs < min(len(survivors), 2 * needed_confirmations(states) - 1)
    if may_have_lost:
        print("ACKNOWLEDGED WRITES MAY BE MISSING: damaged parts of a log may have had entries that no other log has.")
    has_confirmed_objects = sum([state.objects == alike[0].objects for state in alike]) >= needed
    if not has_confirmed_objects:
        print(f"THE REPLICATED OBJECTS ARE NOT CONFIRMED: they are those of {alike[0].survivor.path}.")
    if (may_have_lost or not has_confirmed_objects) and not options.partial:
        return _refuse_partial("nothing was written")
    if options.save is None:
        print("Nothing was written. To save this state as a backup, add --save FILE.")
    else:
        _write(options.save, backup(alike[0].state), "another file for --save")
        print(
            f"{options.save}: saved. Next: run `ostraka snapshot restore` for each new member "
            "(docs/reference/restores.md)."
        )
    return DONE


def _save_without_members(recovered: Recovered, options: argparse.Namespace) -> int:
    """Save the keyspaces and buckets of data nodes. Returns the exit code. Raises OstrakaError, OSError."""
    if options.save_keyspaces is None or options.data_dir is not None:
        raise ConfigurationError(
            "these are data nodes, which lack the default keyspace: add the --data-dir of a member, or only save their "
            "sharded keyspaces and buckets, with --save-keyspaces and without --data-dir"
        )
    print("These are data nodes, so only sharded keyspaces and buckets are saved.")
    saved = _save_all(recovered, options.save_keyspaces)
    if saved.is_partial and not options.partial:
        return _refuse_partial("the saved files are incomplete")
    return NOT_DONE if saved.lacks_groups else DONE


class _Saved(msgspec.Struct):
    """The defects of the saved keyspaces and buckets."""

    lacks_groups: bool = False  # The survivors have no replica of some group.
    is_partial: bool = False  # Keys or transactions are missing or in doubt.


def _save_all(recovered: Recovered, directory: Path) -> _Saved:
    """Write a backup of each sharded keyspace and bucket, and print how to restore it. Raises StorageError, OSError."""
    make_private_directory(directory, parents=True)
    saved = _Saved()
    _save_keyspaces(recovered, directory, saved)
    for group in recovered.unlisted_groups():
        path = _save_loose_keys(recovered, [group], directory / f"group-{group}.partial.db", saved)
        print(f"  Its keyspace is unknown. Create one, and run: ostraka keyspace restore NAME {shell_word(path)}")
    _save_buckets(recovered, directory, saved)
    return saved


def _save_loose_keys(recovered: Recovered, groups: Sequence[GroupId], path: Path, saved: _Saved) -> Path:
    tables = [recovered.best_source_of(group).state_of(group)[0] for group in groups]
    content, structures = newest_versions([table for table in tables if table is not None])
    _write(path, content)
    saved.is_partial = True
    print(f"\n{path}: the readable keys of the groups {', '.join(map(str, groups))}, without the writes in the log")
    print("\n".join([*_doubts(Losses([*ALL_KEYS]), "  "), *_structures(structures, "  ")]))
    return path


def _save_keyspaces(recovered: Recovered, directory: Path, saved: _Saved) -> None:
    names = {node.id: node.name for node in nodes.known(recovered.catalog)}
    for surviving in recovered.keyspaces:
        if any(recovered.best_source_of(group).losses_of(group).settings for group in surviving.groups):
            path = _save_loose_keys(recovered, surviving.groups, directory / f"{surviving.name}.partial.db", saved)
            _print_restore_commands(recovered, surviving, path)
            continue
        keyspace = SurvivingKeyspace(recovered, surviving)
        saved.lacks_groups |= bool(keyspace.lost_groups)
        saved.is_partial |= keyspace.losses.is_partial or keyspace.has_lost_log
        saved.is_partial |= (keyspace.has_gaps or keyspace.is_torn) and not keyspace.lost_groups
        for group in sorted(keyspace.lost_groups):
            placement = recovered.placements.groups.get(group)
            owners = ", ".join(names.get(node) or f"{node:x}" for node in placement.nodes) if placement else "others"
            print(
                f"\nTHE KEYS OF GROUP {group} OF {surviving.name} ARE MISSING: "
                f"its replicas were on {printable(owners)}."
            )
        if {*surviving.groups} <= {*keyspace.lost_groups}:
            print(f"\nThe keyspace {surviving.name} is not saved, since none of its groups is left.")
            continue
        path = (
            directory / f"{surviving.name}{'.partial' if keyspace.lost_groups or keyspace.losses.is_partial else ''}.db"
        )
        content, structures = keyspace.backup()
        _write(path, content)
        print(f"\n{path}: the sharded keyspace {surviving.name} at revision {keyspace.revision}")
        for line in [*_doubts(keyspace.losses, "  "), *_structures(structures, "  ")]:
            print(line)
        if surviving.ledger in keyspace.lost_groups:
            print("  ITS LEDGER IS LOST: transactions may be incomplete or missing, and all leases count as expired.")
        elif keyspace.has_gaps:
            print("  SOME OF ITS TRANSACTIONS ARE INCOMPLETE OR MISSING: their last log entries are lost.")
        elif keyspace.has_lost_log:
            print("  TRANSACTIONS AFTER THIS REVISION MAY BE MISSING, since a log is damaged.")
        elif not keyspace.has_all_commits:
            print("  Transactions after this revision may be missing.")
        if keyspace.is_torn:
            newest = directory / f"{surviving.name}@torn.db"
            content, structures = keyspace.backup(is_newest=True)
            _write(newest, content)
            print("  ITS GROUPS ARE FROM DIFFERENT MOMENTS, so later transactions are left out.")
            print(f"  {newest} has all that is left of them, and may have parts of transactions.")
            for line in _structures(structures, "    "):
                print(line)
        _print_restore_commands(recovered, surviving, path)


def _print_restore_commands(recovered: Recovered, keyspace: Keyspace, path: Path) -> None:
    first, *others = _restore_commands(keyspace, recovered.placements.keyspaces.get(keyspace.number), path)
    print(f"  In the new cluster: {first}")
    for command in others:
        print(f"                      {command}")


def _restore_commands(keyspace: Keyspace, settings: KeyspaceSettings | None, path: Path) -> Iterator[str]:
    """The commands that restore a keyspace with its settings."""
    name = keyspace.name
    sizes = f"{settings.first_groups} --replicas {settings.replicas}" if settings else len(keyspace.data)
    yield f"ostraka keyspace create {name} --sharded --mirror --groups {sizes}"
    if settings and settings.spreads_on_demand:
        yield f"ostraka keyspace update {name} --spread for-room"
    yield f"ostraka keyspace restore {name} {shell_word(path)}"
    if settings and settings.leader_zones:  # It comes last, since it is refused if a zone is gone.
        yield f"ostraka keyspace update {name} --leader-zones {shell_word(','.join(settings.leader_zones))}"


def _save_buckets(recovered: Recovered, directory: Path, saved: _Saved) -> None:
    if not recovered.buckets.buckets:
        return
    surviving = SurvivingBuckets(recovered.survivors, recovered.buckets)
    for bucket in recovered.buckets.buckets:
        path = directory / f"{bucket.name}{'.partial' if surviving.is_partial(bucket) else ''}{SUFFIX}"
        _write(path, surviving.backup(bucket))
        print(f"\n{path}: the bucket {bucket.name}, merged from these members")
        if surviving.is_partial(bucket):
            saved.is_partial = True
            print("\n".join(_doubts(Losses([*ALL_KEYS]), "  ")))
        if surviving.may_lack_writes(bucket):
            saved.is_partial |= any(survivor.log_damage for survivor in recovered.survivors)
            print(
                f"  ACKNOWLEDGED WRITES MAY BE MISSING: the data of {surviving.missing} members is missing or damaged, "
                f"and writes were on {bucket.fewest_copies} disks when they were acknowledged (durable W)."
            )
        print(f"  In the new cluster: ostraka bucket restore {bucket.name} {shell_word(path)}")


def _write(path: Path, content: Iterator[bytes], other: str = "another directory for --save-keyspaces") -> None:
    """Write a backup. An existing file must have the same content, as after the command for another member."""
    with WholeFile(path) as new:
        new.file.writelines(content)
        new.file.flush()
        if path.exists() and not filecmp.cmp(path, new.temporary, shallow=False):
            raise StorageError(f"{path} exists, and has other content: give {other}; no cluster was created")
        new.finish()


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="ostraka recover", description=DESCRIPTION, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "directories", type=path_argument, nargs="+", metavar="DIRECTORY", help="the --data-dir of a node that survives"
    )
    parser.add_argument("--data-dir", help="the new directory; default: only report")
    parser.add_argument("--wal-dir", help="a separate new directory for the log")
    parser.add_argument("--name", help="name of the new member; default: that of the first DIRECTORY")
    parser.add_argument("--initial-cluster", help="name=URL,… of all new members; default: only this member")
    parser.add_argument("--initial-cluster-token", help="default: that of the old cluster")
    parser.add_argument("--initial-advertise-peer-urls", help="default: those of the first DIRECTORY")
    parser.add_argument("--consensus", help="raft or multipaxos; default: that of the old cluster")
    parser.add_argument("--phase2-quorum", help="as for `ostraka serve`")
    parser.add_argument(
        "--bump-revision",
        type=integer(0, 1 << 62),
        metavar="N",
        help="raise the revision by exactly N; default: above all that clients have seen",
    )
    parser.add_argument(
        "--mark-compacted",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="remove the history, so that watches fail and caches read the keys again; this is the default",
    )
    parser.add_argument(
        "--without-keyspaces",
        action="store_true",
        help="leave out the sharded keyspaces and buckets without saving them",
    )
    parser.add_argument(
        "--save-keyspaces",
        type=path_argument,
        metavar="DIR",
        help="write a backup of each sharded keyspace and bucket to this directory, for the new cluster",
    )
    parser.add_argument("--partial", action="store_true", help="accept that the listed data is missing or in doubt")
    parser.add_argument("--save", type=path_argument, metavar="FILE", help="only for PBFT: the backup to write")
    parser.add_argument("--unconfirmed", action="store_true", help="only for PBFT: trust the only DIRECTORY")
    return parser


def _config(options: argparse.Namespace, first: Survivor, recovered: Recovered) -> ServerConfig:
    """The configuration of the new member. Its defaults are those of the first survivor. Raises ConfigurationError."""
    name = options.name or first.birth.name
    urls = options.initial_advertise_peer_urls
    if urls is None and options.initial_cluster is not None:
        urls = ",".join(parse_cluster("--initial-cluster", options.initial_cluster).get(name, ())) or None
    given = {
        "data-dir": options.data_dir,
        "wal-dir": options.wal_dir,
        "name": name,
        "initial-cluster": options.initial_cluster,
        "initial-cluster-token": options.initial_cluster_token or first.birth.token or None,
        "initial-advertise-peer-urls": urls or ",".join(recovered.peer_urls(first)),
        "consensus": options.consensus or first.birth.consensus.partition(":")[0],
        "phase2-quorum": options.phase2_quorum,
    }
    return configure([f"--{flag}={text}" for flag, text in given.items() if text is not None], {})[0]


def _doubts(losses: Losses, indent: str = "") -> Iterator[str]:
    """The lines about the losses of a damaged table."""
    if losses.keys:
        yield f"{indent}THESE KEYS MAY BE MISSING, OUTDATED, OR BACK AFTER THEIR DELETION:"
        yield from (f"{indent}  {_range_text(*key_range)}" for key_range in losses.ranges())
    if losses.settings:
        yield f"{indent}USERS, ROLES, LEASES, REPLICATED OBJECTS AND THE LIST OF KEYSPACES AND BUCKETS ARE IN DOUBT."
        yield f"{indent}  An earlier user, password or permission may be back, and a denied write may have happened."
    if losses.history:
        yield f"{indent}The history is damaged, so only the last version of each key is kept."


def _structures(structures: Structures, indent: str = "") -> Iterator[str]:
    """The lines about the collections, queues and sagas that have keys in doubt."""

    def listed(names: set[bytes]) -> str:
        return ", ".join(map(_key_text, sorted(names)))

    if structures.collections:
        yield f"{indent}THE INDEXES OF THESE COLLECTIONS MUST BE BUILT AGAIN: {listed(structures.collections)}"
        yield f"{indent}  Call `build_indexes()`, or the first write or lookup does. It names any duplicates."
    if structures.queues:
        yield f"{indent}THESE QUEUES OR PERIODIC JOBS MAY HAVE LOST ITEMS, OR REPEAT THEM: {listed(structures.queues)}"
        yield f"{indent}  Before their workers start, check `ostraka get --prefix NAME/`, and the prefix `__NAME/`."
    if structures.sagas:
        yield f"{indent}THESE SAGAS MAY HAVE LOST RUNS, OR REPEAT STEPS: {listed(structures.sagas)}"
        yield f"{indent}  Before their workers start, check `ostraka saga NAME`."


def _range_text(start: bytes, end: bytes) -> str:
    if end == start + b"\0":
        return _key_text(start)
    if not end:
        return f"from {_key_text(start)} on" if start else "all keys"
    return f"from {_key_text(start)} to before {_key_text(end)}"


def _key_text(key: bytes) -> str:
    return repr(key).removeprefix("b")


def _report(recovered: Recovered, saves_keyspaces: bool) -> Iterator[str]:
    """The lines of the report: the state of each survivor, the recovered state, and possible losses."""
    for survivor in recovered.survivors:
        date = "" if survivor.last_write is None else f", in files dated {survivor.last_write:%Y-%m-%d %H:%M:%S} UTC"
        content = "a data node" if survivor.is_data_node else f"log up to entry {survivor.last}"
        yield f"{survivor.path}: {printable(survivor.birth.name)}, {content}{date}"
        yield from (f"  damaged: {damage}" for damage in survivor.damage)
        if survivor.lost_writes:
            yield f"  incomplete: {survivor.lost_writes}"
    counts = recovered.counts()
    yield (
        f"\nRecovered: all entries up to {recovered.last}; revision {recovered.revision}, {counts.keys} keys, "
        f"{counts.leases} leases, {counts.sessions} sessions, {counts.users} users"
    )
    advice = "restore them as shown below" if saves_keyspaces else "save them with --save-keyspaces"
    if recovered.keyspaces:
        names = ", ".join(keyspace.name for keyspace in recovered.keyspaces)
        yield f"NOT IN THE NEW CLUSTER: the keys of the sharded keyspaces {names}: {advice}"
    if recovered.buckets.buckets:
        names = ", ".join(bucket.name for bucket in recovered.buckets.buckets)
        yield f"NOT IN THE NEW CLUSTER: the values of the buckets {names}: {advice}"
    if missing := recovered.missing_members():
        yield printable(f"Missing members: {', '.join(sorted(missing.values()))}")
    yield from _doubts(recovered.losses)
    yield from _structures(recovered.structures)
    if recovered.needs_lock:
        yield "THE NEW CLUSTER NEEDS A LOGIN, since the old one may have needed one. Root can open it."
    if recovered.has_all_commits:
        yield "These members are a majority, so the default keyspace has all writes until their files last changed."
        yield "IF THESE DIRECTORIES ARE COPIES, ALL LATER WRITES ARE MISSING."
        if missing and recovered.base.salvaged is None:
            yield (
                "If they are the members' current directories, you need no new cluster: start them as before. "
                "Then remove each missing member, and add it again."
            )
        return
    yield "\nACKNOWLEDGED WRITES MAY BE MISSING, and so may leases, sessions and users:"
    if recovered.losses.is_partial:
        yield "- The damage has cost what is listed above."
    for first, last in recovered.log.lost:
        yield f"- Entries {first} to {last} are lost. The entries after them were executed without them."
    if recovered.catalog is not recovered.table:
        yield "- Data nodes know later changes than these members. Their list of keyspaces and buckets is used."
    if any(survivor.log_damage for survivor in recovered.survivors):
        yield "- Damaged parts of a log may have had entries that no other log has. They may have written any key."
    if recovered.losses.position:
        yield "- The table has lost its log position, so the writes after its last flush are left out."
    if any(survivor.salvaged and survivor.salvaged.may_lack_writes for survivor in recovered.survivors):
        yield "- Files of a table are missing. If it was copied while its member ran, so are writes during the copy."
    if missing:
        yield (
            f"- The missing members could acknowledge writes after entry {recovered.last} without these survivors. "
            "If another data directory exists, add it to this command."
        )
