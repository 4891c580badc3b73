"""`ostraka mirror`: copies a running etcd or Ostraka into a new cluster or keyspace, and switches to that.

A mirror in one of the `CLOSED` phases is read-only for clients: only the copier writes to it.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any, Final

from ostraka.backup.restoring.revisions import next_revision
from ostraka.cli.argument_types import endpoint_list, keyspace_name, positive_seconds
from ostraka.cli.connection import complete_login, complete_tls, tls_of
from ostraka.cli.exit_codes import DONE, NOT_DONE, print_error
from ostraka.cli.options import add_keyspace_option, command_parser
from ostraka.cli.paths import path_text
from ostraka.cli.printing import print_as
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.endpoints import Endpoints
from ostraka.client.connections.login import Login
from ostraka.database.mirror.actions import CLOSED, FINISHED_FENCE, FailOver, Phase
from ostraka.errors import OstrakaError, OutcomeUnknown, TlsError
from ostraka.mirror.clusters import Source, Target
from ostraka.mirror.copier import Copier
from ostraka.mirror.finish import finish_mirror
from ostraka.mirror.switch import Switchover
from ostraka.system.processes import HANGUP, on_signal
from ostraka.text import printable

PROGRESS_INTERVAL: Final = 5.0  # Seconds between two lines about the lag.
INTERRUPTED: Final = 130  # The exit code after a signal.

_SOURCE_IS_DOWN: Final = "confirm that the source will never serve again"
_PHASES: Final = {
    Phase.NONE: "this {kind} is no mirror",
    Phase.LOADING: "loading: at revision {revision}, {revisions_behind} behind the source",
    Phase.FOLLOWING: "following: at revision {revision}, {revisions_behind} behind the source",
    Phase.SWITCHED: "switched: the mirror accepts writes, at revision {revision}. Move the clients, {last_step}",
    Phase.FINISHED: "finished: this is an ordinary {kind}, at revision {revision}",
    Phase.FAILED_OVER: "failed over, or restored: this is an ordinary {kind}, at revision {revision}. After a "
    "failover, never start its source again",
}


def follow(arguments: Sequence[str]) -> int:
    """Run `ostraka mirror follow`. Returns the exit code."""
    parser = _copier_parser(
        "follow",
        "Copy the source into the new cluster at --endpoints, or into a new --keyspace there, and follow its changes "
        "until the switch. The mirror refuses other writes meanwhile. After an interruption, run the command again.",
    )
    return _run_copier(parser, parser.parse_args(arguments), Copier.follow)


def switch(arguments: Sequence[str]) -> int:
    """Run `ostraka mirror switch`. Returns the exit code."""
    parser = _copier_parser(
        "switch", "Compare the source with its mirror at --endpoints, stop the source's calls, and open the mirror."
    )
    parser.add_argument(
        "--max-pause",
        type=positive_seconds,
        default=5.0,
        metavar="SECONDS",
        help="time without writes after which the switch is undone; default: 5",
    )
    parser.add_argument(
        "--force",
        action="store_true",
        help="switch in spite of the risks that a refusal has named",
    )
    options = parser.parse_args(arguments)
    return _run_copier(parser, options, lambda copier: Switchover(copier, options.max_pause, options.force).run())


def status(arguments: Sequence[str]) -> int:
    """Run `ostraka mirror status`. Returns the exit code."""
    parser = _parser("status", "Show the phase of a mirror, and its lag.")
    return _run(parser.parse_args(arguments), Target.read_status, if_unshown=NOT_DONE)


def finish(arguments: Sequence[str]) -> int:
    """Run `ostraka mirror finish`. Returns the exit code."""
    parser = _copier_parser(
        "finish",
        "End the source's lease renewals and watches, and let all copied leases expire again. A source in another "
        "cluster needs --from, or --source-is-down. If it is etcd, first shut it down.",
        needs_source=False,
    )
    parser.add_argument("--source-is-down", action="store_true", help=_SOURCE_IS_DOWN)
    options = parser.parse_args(arguments)
    if options.source and options.source_is_down:
        parser.error("--from is for a source that runs: give either it or --source-is-down")
    source_options = _source_options(parser, options) if options.source else None

    async def finish_all(target: Target) -> None:
        async with AsyncExitStack() as opened:
            source = None if source_options is None else Source(_connect(source_options, opened))
            await _in_all_keyspaces(
                partial(finish_mirror, source=source, source_is_down=options.source_is_down), target
            )

    return _run(options, finish_all)


def failover(arguments: Sequence[str]) -> int:
    """Run `ostraka mirror failover`. Returns the exit code."""
    parser = _parser(
        "failover",
        "Open a mirror whose source is lost. Changes that were not copied are lost, and clients must read their keys "
        "again. This can't be undone.",
    )
    parser.add_argument("--source-is-down", action="store_true", required=True, help=_SOURCE_IS_DOWN)

    async def fail_over(target: Target) -> None:
        if target.status.phase in CLOSED:  # Its lag is lost.
            _report(_line(target.status))
        await target.begin(FailOver(next_revision(max(target.revision, target.status.source_revision))))

    return _run(parser.parse_args(arguments), partial(_in_all_keyspaces, fail_over))


def unfence(arguments: Sequence[str]) -> int:
    """Run `ostraka mirror unfence`. Returns the exit code."""
    parser = _parser("unfence", "Let the keyspace at --endpoints serve again, after a switch has stopped it.")
    parser.add_argument(
        "--mirror-is-separate",
        action="store_true",
        required=True,
        help="confirm that the mirror is lost, or that all clients of the copied data have moved to it",
    )

    async def clear(side: Target) -> None:
        fences = list((await side.read_status()).fences)
        for fence in fences or [0]:  # Even without one, the rights are checked.
            await side.set_fence(fence, False)
        name = (await side.read_status()).keyspace or "default"
        _report(f"the fence of the keyspace {name} is lifted" if fences else f"the keyspace {name} has no fence")

    return _run(parser.parse_args(arguments), clear)


async def _in_all_keyspaces(work: Callable[[Target], Awaitable[None]], target: Target) -> None:
    """Do the work in a mirror, and in as many of its sharded keyspaces as possible if it is a standby."""
    await target.read_status()
    mirrors, errors = await target.standby_keyspaces()
    await work(target)
    for mirror in mirrors:
        try:
            await work(mirror)
        except OstrakaError as error:
            errors[mirror.keyspace] = error
    if errors:
        reasons = "".join([f". Keyspace {name}: {error}" for name, error in errors.items()])
        raise OutcomeUnknown(f"it is done in all keyspaces but these, for which the command can be repeated{reasons}")


def _parser(name: str, description: str) -> argparse.ArgumentParser:
    parser = command_parser(f"mirror {name}", description)
    add_keyspace_option(parser)
    return parser


def _copier_parser(name: str, description: str, needs_source: bool = True) -> argparse.ArgumentParser:
    parser = _parser(name, description)
    group = parser.add_argument_group("the source")
    group.add_argument(
        "--from", dest="source", type=endpoint_list, required=needs_source, metavar="ENDPOINTS", help="as --endpoints"
    )
    group.add_argument(
        "--from-keyspace", type=keyspace_name, default="", metavar="NAME", help="copy this sharded keyspace"
    )
    for option in ("cacert", "cert", "key"):
        group.add_argument(f"--from-{option}", type=path_text, metavar="FILE", help=f"as --{option}")
    group.add_argument(
        "--from-user", metavar="NAME[:PASSWORD]", help="default: as --user; the password can be $OSTRAKA_FROM_PASSWORD"
    )
    return parser


def _source_options(parser: argparse.ArgumentParser, options: argparse.Namespace) -> argparse.Namespace:
    """The options for the source, under the names of those for the mirror."""
    if options.cluster_keys:
        parser.error("a mirror trusts one member of its source: omit --cluster-keys, or use `ostraka export`")
    if options.from_key and not options.from_cert:
        parser.error("--from-key needs --from-cert, the certificate that belongs to the key")
    source = argparse.Namespace(**vars(options))
    source.endpoints, source.insecure_transport, source.insecure_skip_tls_verify = options.source, None, False
    source.keyspace = options.from_keyspace
    source.cacert, source.cert, source.cert_key = options.from_cacert, options.from_cert, options.from_key
    complete_tls(parser, source)
    if options.from_user:
        source.user, source.auth_jwt_token = options.from_user, None
        source.password = os.environ.get("OSTRAKA_FROM_PASSWORD")
        complete_login(parser, source)
    return source


def _connect(options: argparse.Namespace, opened: AsyncExitStack) -> Calls:
    user, token = options.user or "", options.auth_jwt_token or ""
    login = Login(user, options.password or "", token) if user or token else None
    tls = tls_of(options) if options.cacert or options.cert or options.insecure_skip_tls_verify else None
    calls = Calls(Endpoints(options.endpoints, tls), options.timeout, lambda: None, login, options.keyspace)
    opened.push_async_callback(calls.close)
    return calls


def _run_copier(
    parser: argparse.ArgumentParser, options: argparse.Namespace, work: Callable[[Copier], Awaitable[None]]
) -> int:
    source = _source_options(parser, options)

    async def copy(target: Target) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        for number in (signal.SIGTERM, HANGUP):  # Like Ctrl-C, they undo a switch.
            if signal.getsignal(number) != signal.SIG_IGN:
                on_signal(target.calls.loop, number, task.cancel)
        target.calls.in_background(_show_progress(target))
        async with AsyncExitStack() as opened:
            calls = _connect(source, opened)
            try:
                await work(Copier(Source(calls), target, _report))
            except TlsError as error:
                if not any(f"{endpoint.name}: " in str(error) for endpoint in calls.endpoints.each):
                    raise
                raise TlsError(re.sub(r"--(cacert|cert|key)\b", r"--from-\1", str(error))) from None

    return _run(options, copy)


def _run(options: argparse.Namespace, work: Callable[[Target], Awaitable[Any]], if_unshown: int = DONE) -> int:
    """Do the work, and print the mirror's status after it. `if_unshown`: the exit code if that lacks a keyspace."""
    unshown: list[str] = []

    async def run() -> list[Any]:
        async with AsyncExitStack() as opened:
            await work(target := Target(_connect(options, opened)))
            return [target.status, *await _keyspace_statuses(target, unshown)]

    try:
        replies = asyncio.run(run())
    except OstrakaError as error:
        return print_error(error)
    except OSError as error:
        _report(f"ostraka: the source's snapshot can't be stored: {error}; set $TMPDIR to a directory with room for it")
        return NOT_DONE
    except asyncio.CancelledError:
        return INTERRUPTED
    facts, *others = map(_facts, replies)
    columns = [name.replace("_", " ").upper() for name in facts]
    rows = [list((row | {"not_copied": ", ".join(row["not_copied"])}).values()) for row in (facts, *others)]
    print_as(options.output, [_line(reply) for reply in replies], columns, rows, facts | {"keyspaces": others})
    for reason in unshown:
        _report(f"warning: {reason}")
    return if_unshown if unshown else DONE


async def _keyspace_statuses(target: Target, unshown: list[str]) -> list[Any]:
    """The statuses of a standby's sharded keyspaces. Errors are added to `unshown`, since the work is done."""
    try:
        mirrors, errors = await target.standby_keyspaces()
    except OstrakaError as error:
        unshown.append(f"sharded keyspaces are not shown: {error}")
        return []
    for name, reason in errors.items():
        unshown.append(f"the keyspace {name} is not shown: {reason}")
    return [mirror.status for mirror in mirrors]


async def _show_progress(target: Target) -> None:
    while True:
        await asyncio.sleep(PROGRESS_INTERVAL)
        if target.status.phase in CLOSED:
            _report(_line(target.status))


def _facts(reply: Any) -> dict[str, Any]:
    has_lag = reply.complete_at and reply.phase in CLOSED
    return {
        "phase": Phase(reply.phase).name.lower(),
        "source": f"{reply.source:x}",
        "revision": reply.header.revision,
        "revisions_behind": max(reply.source_revision - reply.header.revision, 0),
        "lag_seconds": round(max(time.time() - reply.complete_at / 1000, 0), 1) if has_lag else None,
        "not_copied": list(reply.not_copied),
        "keyspace": reply.keyspace or "default",
        "fenced": bool(reply.fences),
    }


def _line(reply: Any) -> str:
    facts = _facts(reply)
    kind, lag = "keyspace" if reply.keyspace else "cluster", facts["lag_seconds"]
    option = f" --keyspace {reply.keyspace}" if reply.keyspace else ""
    last_step = f"and run `ostraka mirror finish{option}`"
    if reply.source != reply.header.cluster_id:
        last_step += ": with --from if the source is Ostraka, or with --source-is-down after its shutdown"
    line = _PHASES[reply.phase].format(kind=kind, last_step=last_step, **facts)
    if reply.keyspace:
        line = f"keyspace {reply.keyspace}: {line}"
    if lag is not None:
        line += " when last compared" if lag > PROGRESS_INTERVAL else ""
        line += f"; it has the {'' if reply.keyspace else 'default '}keyspace's changes that are older than {lag} s"
    if reply.fences:
        stopped = "writes, reads and watches" if FINISHED_FENCE in reply.fences else "writes and reads"
        line += f". A switch to another keyspace has stopped the {stopped} of the keyspace {facts['keyspace']}"
    return f"{line}. Not copied: {', '.join(reply.not_copied)}" if reply.not_copied else line


def _report(line: str) -> None:
    print(printable(line), file=sys.stderr, flush=True)
