"""The main program of a server process: it finds the cluster, runs the server, and chooses the exit code.

The garbage collector ignores all objects that exist at the start, and rarely checks the others, since the hot path
makes no cycles. The interpreter's switch interval is shortened. Otherwise the thread that has finished an fsync could
wait up to 5 ms before it can report that.
"""

from __future__ import annotations

import asyncio
import errno
import gc
import os
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing, nullcontext
from typing import Any, Final

from ostraka import is_compiled
from ostraka.api.waiting import waits_for
from ostraka.errors import (
    ConfigurationError,
    OstrakaError,
    Removed,
)
from ostraka.model.ids import SECOND
from ostraka.model.timeouts import extra_election_time
from ostraka.server.basics.allocator import release_unused_memory
from ostraka.server.basics.config import ServerConfig
from ostraka.server.basics.log_queue import queued_log
from ostraka.server.basics.version import BUILD_NAME
from ostraka.server.joining import bootstrap
from ostraka.server.joining.rejoining import set_aside_if_wanted_back
from ostraka.server.process.server import MakeDashboard, Server, full_disk_advice, hello_of
from ostraka.server.process.shared_directory import SharedDirectory
from ostraka.server.process.systemd import SystemdNotifier
from ostraka.server.tasks import disk_space
from ostraka.storage.identity import FILE as IDENTITY
from ostraka.system.error_texts import mentions
from ostraka.system.loops import loop_factory
from ostraka.system.processes import HANGUP, on_signal, restart
from ostraka.system.users import access_advice
from ostraka.text import escaping_logger

SWITCH_INTERVAL: Final = 0.0005  # Seconds.
RESTART_AFTER_FULL_DISK: Final = -1  # In place of an exit code: restart this process once the disk has space.
RESTART_DELAY: Final = 1.0  # Seconds. A thin volume can be full although its file system has space.

Join = Callable[[], Awaitable[bootstrap.JoinInfo]]
"""Adds a new data node to its cluster."""

Check = Callable[[], None]
"""Raises OstrakaError or OSError if the node can't start. It changes nothing."""

log = escaping_logger("ostraka.server")


def tune_garbage_collector() -> None:
    """Make garbage collection rare: see the module's docstring."""
    gc.freeze()
    gc.set_threshold(5_000, 50, 100)
    gc.enable()  # `ostraka serve` disables it while it starts.


def serve(
    config: ServerConfig,
    warnings: Iterable[str],
    make_dashboard: MakeDashboard | None = None,
    join: Join | None = None,
    check: Check | None = None,
) -> int:
    """Run a member until it stops. Returns the exit code: 0 for an orderly stop or a removal, 1 otherwise."""
    with nullcontext() if config.audit_log is None else queued_log():
        return _serve_or_restart(config, warnings, make_dashboard, join, check)


def _serve_or_restart(
    config: ServerConfig,
    warnings: Iterable[str],
    make_dashboard: MakeDashboard | None,
    join: Join | None,
    check: Check | None,
) -> int:
    for warning in warnings:
        log.warning("%s", warning)
    sys.setswitchinterval(SWITCH_INTERVAL)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        code = runner.run(_serve(config, make_dashboard, join, check))
    if code == RESTART_AFTER_FULL_DISK and config.process == 1:  # The first process restarts the others.
        for number in stop_signals():  # The closed loop may have left handlers that do nothing.
            signal.signal(number, lambda *_: sys.exit(0))
        time.sleep(RESTART_DELAY)
        for directory in config.directories:
            disk_space.wait_for_space(directory, SystemdNotifier().sleep)
        restart()  # As a supervisor would do.
    return code


def stop_signals() -> list[signal.Signals]:
    """The signals for an orderly stop. SIGHUP is one of them unless it is ignored, as under `nohup`."""
    # The first process of a container ignores all signals without handlers.
    if signal.getsignal(HANGUP) == signal.SIG_IGN or os.getpid() == 1:
        return [signal.SIGTERM, signal.SIGINT]
    return [signal.SIGTERM, signal.SIGINT, HANGUP]


async def _serve(
    config: ServerConfig, make_dashboard: MakeDashboard | None, join: Join | None = None, check: Check | None = None
) -> int:
    with closing(SharedDirectory(config.data_dir, extra_election_time(config.settings) / SECOND)) as directory:
        return await _serve_in(directory, config, make_dashboard, join, check)


async def _serve_in(
    directory: SharedDirectory,
    config: ServerConfig,
    make_dashboard: MakeDashboard | None,
    join: Join | None,
    check: Check | None,
) -> int:
    async def prepare() -> bootstrap.JoinInfo | None:
        if check is not None:
            check()
        await directory.take_over()
        return await find_cluster(config, join)

    loop = asyncio.get_running_loop()
    finding = loop.create_task(prepare())
    for number in stop_signals():  # The first process of a container ignores signals without handlers.
        on_signal(loop, number, _cancel_or_repeat, finding, number)
    try:
        joined = await finding
        server = Server(loop, config, joined, make_dashboard)
    except asyncio.CancelledError:
        return 0
    except (OstrakaError, OSError) as error:
        advice = full_disk_advice(str(error), config.data_dir)
        log.critical("can't start: %s%s", error, advice or permission_advice(error, config))
        return RESTART_AFTER_FULL_DISK if advice and (config.data_dir / IDENTITY).exists() else 1
    loop.set_exception_handler(server.unexpected)
    threading.excepthook = server.thread_died
    for number in stop_signals():
        on_signal(loop, number, server.stop)
    log.info(
        "%s %x of cluster %x: %s, %s build, data in %s%s",
        server.node.kind,
        server.member.id,
        server.member.cluster_id,
        "joining" if joined and not joined.is_initial else f"{len(server.group.status().members.everyone())} members",
        BUILD_NAME,
        config.data_dir,
        f", stored in {server.host.store.fallback}" if server.host.store.fallback else "",
    )
    if not is_compiled() and config.process == 1:
        log.info("for production, install the compiled wheel, which is faster (see docs/operate/install.md)")
    if make_dashboard is not None and config.has_gateway:
        for url in (config.listen_client_http_urls or config.advertise_client_urls)[:1]:
            log.info("the dashboard is at %s/ui/", url.rstrip("/"))
    tune_garbage_collector()
    release_unused_memory()  # Imports and the replay of the log leave freed memory in the heap.
    directory.serve_workers(server.listener.add_local)
    try:
        reason = await server.run()
        if reason:  # Logged before `close`, which may hang on a broken disk.
            log.critical("%s%s", reason, full_disk_advice(reason, config.data_dir))
    finally:
        directory.stop_serving()
        server.close()
    if reason and not isinstance(server.host.failed, Removed):
        return RESTART_AFTER_FULL_DISK if full_disk_advice(reason, config.data_dir) else 1
    log.info("stopped")
    return 0


def _cancel_or_repeat(finding: asyncio.Task[Any], number: int) -> None:
    """End the search for the cluster. If it has just ended, repeat the signal for the server's own handler."""
    if not finding.cancel():
        signal.raise_signal(number)


async def find_cluster(config: ServerConfig, join: Join | None = None) -> bootstrap.JoinInfo | None:
    """The running cluster that this member joins; None if it has data, or bootstraps a cluster. Raises OstrakaError."""
    set_aside_if_wanted_back(config)
    if not bootstrap.is_new(config):
        return None
    if join is not None:
        return await _join_visibly(config, join(), "--join")
    if not config.asks_before_start:
        if bootstrap.must_join(config):
            return await _join_visibly(config, bootstrap.join(config, hello_of(config)), "--initial-cluster")
        if not config.looks_for_backups and len(config.initial_cluster) == 1:
            return None
        from ostraka.server.joining.first_start import may_bootstrap  # Only the first start needs these.

        if await may_bootstrap(config, hello_of(config)):
            return None
    from ostraka.server.joining.discovery import discover

    return await discover(config, hello_of(config))


async def _join_visibly(config: ServerConfig, joining: Awaitable[bootstrap.JoinInfo], flag: str) -> bootstrap.JoinInfo:
    """Wait for a join. If it takes long, tell that at the ports. `flag`: the one that names the cluster."""
    from ostraka.server.joining.waiting.ports import WaitingPorts  # Only the first start needs it.

    task = asyncio.ensure_future(joining)
    with closing(WaitingPorts(config)) as ports:
        try:
            await asyncio.wait([task], timeout=bootstrap.JOIN_RETRY_INTERVAL)
            if not task.done():
                advice = f"check {flag}, and that a majority of the members runs; its log has each failure"
                await ports.show(waits_for("an answer of the cluster that it joins", advice))
            return await task
        finally:
            task.cancel()


def permission_advice(error: Exception, config: ServerConfig) -> str:
    """The advice for files that this user may not read or write, to be appended to the error; "" for other errors."""
    if isinstance(error, ConfigurationError) or not mentions(str(error), errno.EACCES):
        return ""
    return "; nothing is lost: " + access_advice(" and ".join(map(str, dict.fromkeys(config.directories))))
