"""The server process: it creates the real clock, disk, store and network, and runs node and services on them.

A crash at any moment is as safe as an orderly stop, which only spares clients delays and unknown outcomes. The
garbage collector ignores all objects that exist at the start, and rarely checks the others, since the hot path makes no
cycles. The interpreter's switch interval is shortened. Otherwise the thread that has finished an fsync could wait up to
5 ms before it can report that.
"""

from __future__ import annotations

import asyncio
import errno
import gc
import logging
import os
import random
import resource
import secrets
import signal
import socket
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ostraka.backup.new_directory import require_finished
from ostraka.database.commands import Failure, MemberInfo
from ostraka.database.machine import Database, MakeApplication
from ostraka.errors import (
    ConfigurationError,
    Corruption,
    NewerFormat,
    OstrakaError,
    Removed,
    StorageError,
    WrongIdentity,
)
from ostraka.model.ids import DEFAULT_GROUP, SECOND, NodeId
from ostraka.model.requests import Members as Configuration
from ostraka.node.admission.gate import PeerGate
from ostraka.node.catalog.directory import CatalogDirectory, Directory
from ostraka.node.catalog.follower import CatalogFollower
from ostraka.node.catalog.publisher import CatalogPublisher
from ostraka.node.catalog.registration import NodeRegistration
from ostraka.node.flush_policy import small_volume_policy, staggered_policy
from ostraka.node.group import Group
from ostraka.node.handover import Handover
from ostraka.node.host import Host
from ostraka.node.keyspaces.buckets import SESSION_KEY_BYTES, Buckets
from ostraka.node.keyspaces.sharded import Keyspaces
from ostraka.node.metrics import NodeMetrics
from ostraka.node.recovery.log_damage import has_quorum_without
from ostraka.node.refusals import SignedRefusals
from ostraka.node.signing import Signer
from ostraka.server.auth.passwords import PasswordThread
from ostraka.server.auth.simple_tokens import SimpleTokens
from ostraka.server.connections.fair_scheduler import FairScheduler
from ostraka.server.connections.listener import Listener
from ostraka.server.connections.sockets import ALL_ADDRESSES, BACKLOG, bind
from ostraka.server.connections.wrong_scheme import Only
from ostraka.server.data_nodes.joining import JOINING_FILE, describe
from ostraka.server.monitoring.event_file import EventFile
from ostraka.server.monitoring.monitor import Monitor
from ostraka.server.process import bootstrap
from ostraka.server.process.adoption import adopt_etcd_data
from ostraka.server.process.allocator import release_unused_memory, reuse_large_blocks
from ostraka.server.process.config import ServerConfig
from ostraka.server.process.counters import Activity, Traffic
from ostraka.server.process.logs import ready_log
from ostraka.server.process.loop_clock import LoopClock
from ostraka.server.process.resources import background_threads, block_cache_bytes
from ostraka.server.process.systemd import SystemdNotifier
from ostraka.server.process.version import BUILD_NAME
from ostraka.server.rpc.member import Member
from ostraka.server.services.cluster.service import known_members
from ostraka.server.services.router import router_of
from ostraka.server.services.watch.service import Watch
from ostraka.server.tasks import disk_space
from ostraka.server.tasks.auto_compaction import AutoCompaction
from ostraka.server.tasks.backup_process import start_export
from ostraka.server.tasks.corruption_check import CorruptionCheck
from ostraka.server.tasks.deletion_sweeper import DeletionSweeper
from ostraka.server.tasks.lease_expiry import LeaseExpiry
from ostraka.server.tasks.member_lifecycle import (
    MemberLifecycle,
    disk_conflict,
    has_registered_disk,
    membership_view,
    was_removed,
)
from ostraka.storage.birth_record import Birth
from ostraka.storage.disk import Disk, ThreadDisk
from ostraka.storage.identity import FILE as IDENTITY
from ostraka.storage.identity import REJOIN_ADVICE, Identity
from ostraka.storage.log.hard_state import HardStates
from ostraka.storage.log.log_directory import SplitDisk, choose_log_directory, remember_log_directory
from ostraka.storage.log.wal import has_all_records, require_known_format
from ostraka.storage.table.damage import mark_damaged, set_aside
from ostraka.storage.table.rocks import MEMTABLE_BYTES, MEMTABLES_PER_VOLUME
from ostraka.storage.table.rocks_library import require_rocksdict
from ostraka.storage.table.rocks_store import RocksStore
from ostraka.storage.table.table import TABLE_DIRECTORY, Store
from ostraka.transport import wire
from ostraka.transport.http2.server import Router
from ostraka.transport.network import Network
from ostraka.transport.tcp import TcpNetwork
from ostraka.transport.tls import Credentials, uses_tls
from ostraka.transport.urls import endpoint

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from ostraka.server.connections.http import Http1Server
    from ostraka.server.data_nodes.processes import Processes
    from ostraka.server.tasks.regular_backups import RegularBackups

SWITCH_INTERVAL: Final = 0.0005  # Seconds.
MAX_OPEN_FILES: Final = 10_240  # The limit that macOS allows.
RESTART_AFTER_FULL_DISK: Final = -1  # In place of an exit code: restart this process once the disk has space.
RESTART_DELAY: Final = 1.0  # Seconds. A thin volume can be full although its file system has space.
UNREADY_LOG_INTERVAL: Final = 5.0  # Seconds between checks that log why clients are not served yet.
HANDOVER_TIMEOUTS: Final = 2  # Maximum time for the leadership transfers before a stop, in election timeouts.
HANDOVER_CHECK_INTERVAL: Final = 0.005  # Seconds.
VOTE_CHECK_INTERVAL: Final = 0.02  # Seconds.
RESERVED_FILES: Final = 640  # Open files for the table (512 at most), the log and the peers.

MakeDashboard = Callable[[Member, ServerConfig, Router], "ASGIApp"]
"""Makes the application for the pages below /ui."""

Join = Callable[[], Awaitable[bootstrap.JoinInfo]]
"""Adds a new data node to its cluster."""

log = logging.getLogger("ostraka.server")
_CONNECTION_KEYS: Final = frozenset({"protocol", "transport", "task", "future", "socket"})
"""Keys in a loop's error report that concern a connection, not the node."""


class Server:
    """A member or a data node, from its sockets to its disk."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        config: ServerConfig,
        joined: bootstrap.JoinInfo | None = None,
        make_dashboard: MakeDashboard | None = None,
        make_application: MakeApplication | None = None,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        """Open sockets, disk and services; `run` starts them. `joined`: the cluster that a new member joins.

        `make_application`: for the replicated objects of a program that embeds this member. `environment`: its
        variables name the socket of systemd, if this process should report to it.

        Raises OstrakaError, OSError.
        """
        self.loop: Final = loop
        self.clock: Final = LoopClock(loop)
        self.config: Final = config
        self._open_files: Final = raise_file_limit()
        reuse_large_blocks()
        self.outcome: Final[asyncio.Future[str]] = loop.create_future()  # The reason to stop; "" for an orderly stop.
        self.serves_clients: Final = asyncio.Event()  # Set once the cluster has accepted this member.
        self.systemd: Final = SystemdNotifier(environment)
        self._make_application: Final = make_application
        self._closers: Final[list[Callable[[], object]]] = []
        self._metrics: Final = NodeMetrics()
        self._dice: Final = random.SystemRandom()
        self._client_sockets: list[socket.socket] = []
        self._only: dict[socket.socket, Only] = {}  # The sockets that serve only gRPC, or only HTTP.
        self._keyspace_sockets: dict[socket.socket, str] = {}  # The sockets for one keyspace, with its name.
        self._metrics_sockets: list[socket.socket] = []
        self._tls_sockets: set[socket.socket] = set()
        self._plain_sockets: set[socket.socket] = set()  # A socket with URLs of both kinds is in both sets.
        self._client_credentials: Credentials | None = None
        self._joined: Final = joined
        self._make_dashboard: Final = make_dashboard
        self._scale = 1.0  # The factor for sizes on a small volume: see `disk_space`.
        self._addresses: Mapping[NodeId, str] = {}
        self._initial_members = Configuration(())
        self._has_processes = False  # True if several processes share the ports for clients.
        self._processes: Processes | None = None
        self._follower: CatalogFollower | None = None  # None on a member.
        self._directory: Directory
        self.disk: ThreadDisk
        self._store: RocksStore
        self.corruption_check: CorruptionCheck
        self.host: Host
        self.group: Group
        self.keyspaces: Keyspaces
        self.member: Member
        self.listener: Listener
        try:
            self._open()
        except BaseException:  # A program that embeds this member has code of its own there.
            self.close()
            raise

    def _open(self) -> None:
        require_rocksdict()
        config, loop = self.config, self.loop
        key, keys = bootstrap.read_keys(config)
        disk = self._open_disks()  # First, because an embedded member has a socket in this directory.
        self._has_processes = max(config.processes, config.process) > 1 or any(config.data_dir.glob("process-*"))
        self._client_sockets = self._listen("--listen-client-urls", config.listen_client_urls)
        if for_http := self._listen("--listen-client-http-urls", config.listen_client_http_urls):
            self._only = dict.fromkeys(self._client_sockets, Only.GRPC) | dict.fromkeys(for_http, Only.HTTP)
            self._client_sockets += for_http
        for keyspace, urls in config.listen_keyspace_urls.items():
            self._keyspace_sockets |= dict.fromkeys(self._listen("--listen-keyspace-urls", urls), keyspace)
        self._metrics_sockets = self._listen("--listen-metrics-urls", config.listen_metrics_urls)
        peers = self._listen("--listen-peer-urls", config.listen_peer_urls)
        for directory in config.directories:
            disk_space.release_reserve_if_full(directory)
        self._scale = min(map(disk_space.volume_scale, config.directories))
        self._client_credentials = bootstrap.load_client_credentials(config)
        credentials = bootstrap.load_credentials(config, config.peer_tls, config.initial_advertise_peer_urls)
        identity, birth = bootstrap.load_or_create_identity(config, disk, self._dice, self._joined, keys)
        self._addresses = bootstrap.initial_addresses(birth)
        require_known_format(disk)  # Check all formats before the table is opened, since that writes.
        members = HardStates(disk).members or Configuration(tuple(self._addresses))
        can_refill = config.is_data_node or has_quorum_without(members, identity.member)
        self._store = store = self._open_table(disk, birth, can_refill)
        self._closers.append(store.close)
        network = TcpNetwork(loop, hello_of(config, *identity), peers, self._admit, self.clock.call_last, credentials)
        network.with_tls, network.also_plain = self._tls_sockets, self._plain_sockets
        network.tell_roster, network.upgrades_to_tls = self._tell_roster, config.peer_tls_upgrade
        self._closers.append(network.close)
        self.host = self._make_host(identity, disk, store, network, key)
        self._node = describe(config, identity.member, identity.disk, birth.machine)
        self._network = network
        self._open_groups(birth)
        self._registration = NodeRegistration(self.host, self.group, self._node)
        self._connect_network(network)
        self._make_services(network)
        if config.process == 1 and self._has_processes:
            from ostraka.server.data_nodes.processes import Processes  # Imported late to save memory.

            self._processes = Processes(self.member, config, self._make_dashboard)

    def _open_groups(self, birth: Birth) -> None:
        config, consensus = self.config, self.config.engine
        keyed = birth.voters if consensus.signs else ()
        self._initial_members = Configuration(birth.voters, keys=tuple([(node, birth.keys[node]) for node in keyed]))
        machine = partial(Database, byzantine=consensus.signs, make_application=self._make_application)
        settings = config.engine_settings(self._scale)
        if config.is_data_node:
            (config.data_dir / JOINING_FILE).unlink(missing_ok=True)
            with suppress(StorageError):  # The disk may be full. The next start tries again.
                self.host.store.use_newest_format()  # Each release with data nodes knows it.
            self._follower = CatalogFollower(self.host, machine, settings)
            self.group = self._follower.group
        else:
            self.group = self.host.open_group(DEFAULT_GROUP, consensus, machine, self._initial_members, settings)
        self.keyspaces = Keyspaces(self.host, self.group, consensus, settings, config.request_timeout())
        self.keyspaces.placer.reports.repair_after = config.repair_after
        self.buckets = Buckets(
            self.host, self.group, self.keyspaces, time.time_ns, partial(secrets.token_bytes, SESSION_KEY_BYTES)
        )
        if config.is_data_node:
            self._directory = CatalogDirectory(self.host, self.group, self._addresses)
            return
        CatalogPublisher(self.host, self.group)
        urls = config.initial_cluster[config.name]
        info = MemberInfo(self._node.id, config.name, urls, config.advertise_client_urls)
        self.lifecycle = MemberLifecycle(
            self.host, self.group, birth, info, config.settings, on_registered=self._announced
        )
        self._directory = self.lifecycle.directory

    def _connect_network(self, network: TcpNetwork) -> None:
        """Let the network ask the default group's state whom it admits. Raises Removed."""

        def data_node_url(node: NodeId) -> str:
            is_known = node in self._directory.data_nodes or (node == self._node.id and self.config.is_data_node)
            return (is_known and self._directory.address_of(node)) or ""

        network.data_node_url = data_node_url
        network.gate = PeerGate(self.host, self.group, self.config.name, self._dice.getrandbits(63))
        if self.config.peer_tls_upgrade and self._follower is None:
            self.lifecycle.has_only_tls = network.has_only_tls
        network.has_data = lambda: self._directory.probation is None
        network.has_registered_disk = partial(has_registered_disk, self.host, self.group)
        if self.group.byzantine:
            network.refusals = SignedRefusals(self.group)
        network.was_removed = partial(was_removed, self.host, self.group)
        if network.was_removed(self._node.id):
            raise self._removed()

    def _open_disks(self) -> Disk:
        """Open the data directory, and the separate directory of the log if there is one."""
        data_dir, wal_dir = self.config.data_dir.absolute(), self.config.directories[-1].absolute()
        adopt_etcd_data(self.config)
        self.disk = self._open_disk("--data-dir", self.config.data_dir)
        wal_dir = choose_log_directory(data_dir, wal_dir)
        remember_log_directory(self.disk, data_dir, wal_dir)
        return self.disk if wal_dir == data_dir else SplitDisk(self.disk, self._open_disk("--wal-dir", wal_dir))

    def _open_disk(self, flag: str, directory: Path) -> ThreadDisk:
        try:
            require_finished(directory)
            post, observe = self.loop.call_soon_threadsafe, self._metrics.observe_sync
            disk = ThreadDisk(directory, post, observe, self.clock.call_last)
        except OSError as error:
            raise ConfigurationError(
                f"{flag}: {directory} can't be used: {error.strerror}; give a directory that this user may make, "
                "or write to"
            ) from error
        self._closers.append(disk.close)
        return disk

    def _open_table(self, disk: Disk, birth: Birth, can_refill: bool) -> RocksStore:
        """Open the table. A damaged one is set aside for a new one if the log or the other members can fill it."""
        path = self.config.data_dir / TABLE_DIRECTORY
        files = reserved_files(self._open_files) * 4 // 5
        make = partial(
            RocksStore,
            path,
            self.loop.call_soon_threadsafe,
            self._metrics.observe_sync,
            memtable=min(MEMTABLE_BYTES, disk_space.volume_bytes(self.config.data_dir) // MEMTABLES_PER_VOLUME),
            max_open_files=files,
            cache_size=block_cache_bytes() // self.config.processes,
            threads=background_threads(),
        )
        try:
            return make()
        except Corruption as damage:
            if not can_refill and (birth.index or not has_all_records(disk)):
                raise Corruption(
                    f"{damage}; it can't be rebuilt, because the log does not have all entries, and there is no quorum "
                    f"without this member, as far as it knows: {REJOIN_ADVICE}"
                ) from damage
            kept = (
                f"{damage}: the damaged table is kept as {set_aside(path)}, and a new one is filled from the log or "
                "the other members"
            )
        log.warning("%s", kept)
        return make()  # Within the `except` block, the error would still keep the damaged table open.

    def _make_host(self, identity: Identity, disk: Disk, store: Store, network: Network, signer: Signer | None) -> Host:
        host = Host(
            identity=identity,
            clock=self.clock,
            disk=disk,
            store=store,
            network=network,
            dice=random.Random(self._dice.getrandbits(64)),
            addresses=self._addresses,
            metrics=self._metrics,
            upkeep=small_volume_policy(self._scale) if self._scale < 1 else staggered_policy(self._dice.random()),
            signer=signer,
            largest_row=self.config.max_request_bytes,
            call_last=self.clock.call_last,
            say=partial(log.warning, "%s"),
            on_failure=self._failed,
        )
        self._closers.append(host.stop)
        return host

    def _make_services(self, network: TcpNetwork) -> None:
        traffic = Traffic(network.traffic, network.round_trip_times)
        config, checks = self.config, self.config.corruption_checks
        scheduler = FairScheduler(self.clock.call_soon, self.loop.call_later)
        self.member = Member(
            self.host,
            self.group,
            self._addresses,
            request_timeout=config.request_timeout(),
            leader_timeout=3 * config.settings.election_timeout,
            max_request_bytes=config.max_request_bytes,
            max_txn_ops=config.max_txn_ops,
            state_size=size_meter(config.data_dir / TABLE_DIRECTORY),
            quota=config.quota,
            max_learners=config.max_learners,
            checks_additions=config.strict_reconfig_check,
            keyspaces=self.keyspaces,
            buckets=self.buckets,
            start_backup=partial(start_export, config.data_dir / TABLE_DIRECTORY),
            ready=self._has_state() and not checks.at_start,
            call_last=self.clock.call_last,
            pause_after_reads=scheduler.pause_after_reads,
        )
        self._configure_logins()
        repair = partial(mark_damaged, config.data_dir / TABLE_DIRECTORY)
        self.corruption_check = CorruptionCheck(self.member, checks, repair)
        self._regular_backups = self._make_regular_backups()
        watch = Watch(self.member, config.watch_progress_interval)
        events = EventFile(config.data_dir, self.disk.run_later)
        self._monitor = Monitor(self.member, network, events, traffic.lateness, lambda: watch.watchers.count)
        router = router_of(self.member, watch)
        router.on_error = self.member.internal_errors.report
        if self._follower is not None:
            router = self._forwarding(router, self._follower)
        make_http1 = partial(self._make_http1, router, watch, traffic, Activity(self.member, config.extensive_metrics))
        most = min(config.max_connections, connections_allowed(self._open_files))
        self.listener = Listener(self.loop, scheduler, self.member, router, make_http1, traffic, most)
        self.listener.large_requests.scale = self._scale
        self._network.serve_client = self.listener.serve_forwarded

    def _forwarding(self, router: Router, follower: CatalogFollower) -> Router:
        """The router of a data node. A member's processes forward to that member, so that its port has one status."""
        from ostraka.server.data_nodes.forwarding import Forwarder

        def target() -> NodeId:
            return self._node.machine if self._node.machine in self.group.meta.members.everyone() else follower.source

        forwarder = Forwarder(self.member, self._network, target)
        self._closers.append(forwarder.close)
        return forwarder.router(router, has_own_port=bool(self.config.join))

    def _make_regular_backups(self) -> RegularBackups | None:
        if self.config.backups.directory is None:
            return None
        from ostraka.server.tasks.regular_backups import RegularBackups  # Imported late to save memory.

        backups = RegularBackups(self.member, self.config)
        self._closers.append(backups.stop)
        return backups

    def _make_http1(self, router: Router, watch: Watch, traffic: Traffic, activity: Activity) -> Http1Server:
        """Load the HTTP/1.1 server with its pages. The listener calls this in a thread: see `Listener.load_http1`."""
        from ostraka.server.connections.browsers import BrowserRules
        from ostraka.server.connections.http import Http1Server, HttpPages
        from ostraka.server.data_nodes.process_metrics import metrics_of
        from ostraka.server.process.metrics import metrics_registry

        config, member = self.config, self.member
        dashboard = self._make_dashboard(member, config, router) if self._make_dashboard is not None else None
        registry = metrics_registry(member, watch, traffic, activity)
        own_urls = (*config.advertise_client_urls, *config.grpc_and_http_urls)
        browsers = BrowserRules(config.cors, config.host_whitelist, own_urls)
        metrics = partial(metrics_of, member, self._network, config)
        pages = HttpPages(
            member, self.listener.probes, registry, router, config.has_gateway, browsers, dashboard, metrics
        )
        return Http1Server(pages, self.loop)

    def _configure_logins(self) -> None:
        """Configure tokens and password checks as the flags say. Raises ConfigurationError."""
        config, access = self.config, self.member.access
        thread = PasswordThread(self.loop.call_soon_threadsafe)
        self._closers.append(thread.close)
        access.passwords.run, access.passwords.cost = thread.run, config.bcrypt_cost
        if config.jwt is None:
            access.tokens = SimpleTokens(self.host, self.group, config.token_ttl)
        else:
            from ostraka.server.auth.jwt_tokens import JwtTokens  # Its libraries are loaded only if they are needed.

            access.tokens = JwtTokens(config.jwt)

    def _has_state(self) -> bool:
        """True if the state contains this member. Then it may be old, as for serializable reads, but is not empty.

        During log recovery the member refuses calls anyway, until it has all decided entries.
        """
        view = membership_view(self.host, self.group)
        own = self.host.identity.member
        return self.group.log_damage != "" or (view is not None and own in view.started and not view.awaits_vote(own))

    def _listen(self, flag: str, urls: Sequence[str]) -> list[socket.socket]:
        """Open one socket for each address of these URLs. Raises ConfigurationError."""
        sockets: dict[tuple[str, int], socket.socket] = {}
        for url in sorted(urls, key=lambda url: endpoint(url)[0] not in ALL_ADDRESSES):
            host, port = endpoint(url)
            kind = self._tls_sockets if uses_tls(url) else self._plain_sockets
            everywhere = sockets.get(("", port))
            if everywhere is not None and host not in ALL_ADDRESSES:
                if everywhere not in kind:  # Otherwise, a URL for localhost would open all addresses without TLS.
                    raise ConfigurationError(
                        f"{flag}: {url} has the port of a URL for all addresses, but another scheme: give both the "
                        "same host, or different ports"
                    )
                continue
            address = ("" if host in ALL_ADDRESSES else host, port)
            if address not in sockets:
                sockets[address] = self._bind(flag, url)
            kind.add(sockets[address])
        return list(sockets.values())

    def _bind(self, flag: str, url: str) -> socket.socket:
        shared = self._has_processes and flag not in ("--listen-peer-urls", "--listen-metrics-urls")
        is_first = self.config.process == 1
        try:
            if shared and is_first:
                bind(*endpoint(url)).close()  # Otherwise this server could share the port of another one.
            sock = bind(*endpoint(url), shared, listens=is_first or not shared)
        except OSError as error:
            in_use = error.errno == errno.EADDRINUSE
            reason = "address already in use by another process" if in_use else error.strerror or error
            raise ConfigurationError(f"{flag}: can't listen on {url}: {reason}; choose another address") from error
        self._closers.append(sock.close)
        return sock

    def _failed(self, failure: StorageError) -> None:
        match failure:
            case Removed():
                self.stop(str(self._removed()))
            case WrongIdentity():
                self.stop(f"the other members refuse this one: {failure}")
            case Corruption() | NewerFormat():
                self.stop(str(failure))
            case _:
                self.stop(f"the disk failed: {failure}")

    @property
    def kind(self) -> str:
        return "data node" if self.config.is_data_node else "member"

    def _removed(self) -> Removed:
        """The error for a removed member, whose data directory is marked as such."""
        reason = f"{self.kind} {self.host.identity.member:x} ({self.config.name}) was removed from the cluster"
        bootstrap.record_removal(self.config, reason)
        return Removed(f"{reason}: it takes no further part, and {bootstrap.deletion_advice(self.config)}")

    def _tell_roster(self, tell: Callable[[wire.Roster | None], None]) -> None:
        """Send the present list of members to a new member, after a read index."""

        def ready(error: OstrakaError | None) -> None:
            infos = known_members(self.member) if error is None else None
            listed = infos and tuple(wire.RosterMember(each.id, each.name, each.peer_urls) for each in infos)
            if not listed:
                tell(None)
                return
            roster = wire.Roster(listed, self._initial_members.keys)
            tell(msgspec.structs.replace(roster, signature=self.group.signer.sign(wire.roster_statement(roster))))

        self.group.read_index(ready)

    def _admit(self, hello: wire.Hello) -> str:
        return disk_conflict(self.host, self.group, hello.member, hello.disk)

    async def run(self) -> str:
        """Serve until `stop` is called. Returns the reason; "" for an orderly stop."""
        self.host.start(self._directory)
        self._monitor.start(self.config.name)
        LeaseExpiry(self.host, self.group, self.config.settings.election_timeout).start()
        DeletionSweeper(self.host, self.group).start()
        AutoCompaction(self.member, self.config.retention).start()
        self.corruption_check.start()
        reserves = disk_space.Reserves(self.config.directories, self.disk.run_later)
        disk_space.DiskSpaceMonitor(self.member, self._free_bytes, reserves, self._scale).start()
        if self._follower is not None:
            self._registration.start(self._serve_clients)
        if self.config.process > 1:
            await self._share_ports()
        await self.listener.start(
            self._client_sockets,
            self._metrics_sockets,
            self._tls_sockets,
            self._client_credentials,
            self._keyspace_sockets,
            self._plain_sockets,
            self._only,
        )
        if self._follower is None:
            self.lifecycle.start()
        if self._processes is not None:
            self._processes.start()
        self.systemd.start_watchdog()
        self.loop.call_later(UNREADY_LOG_INTERVAL, self._log_why_unready)
        reason = await self.outcome
        self._monitor.report_stop(reason)
        others = [] if self._processes is None else [self._processes.stop()]
        await asyncio.gather(*others, self.listener.stop() if reason else self._leave_in_order())
        return reason

    async def _share_ports(self) -> None:
        """Listen once this further process knows a leader. Until then, the other processes get all clients."""
        while not self.group.leader and not self.outcome.done():
            await asyncio.sleep(VOTE_CHECK_INTERVAL)
        for sock in (*self._client_sockets, *self._keyspace_sockets):
            sock.listen(BACKLOG)

    async def _leave_in_order(self) -> None:
        """Transfer the leadership of all groups, and then finish the open calls."""
        handover, settings = Handover(self.host), self.config.settings
        deadline = self.clock.now() + HANDOVER_TIMEOUTS * settings.election_timeout

        async def transfer() -> None:
            while handover.proceed() and self.clock.now() < deadline:
                await asyncio.sleep(HANDOVER_CHECK_INTERVAL)

        await transfer()
        await self.listener.stop()
        await transfer()  # Another member may have transferred a leadership to this one.
        if handover.has_transferred and self.host.connected:  # Requests on their way to this member need its refusal.
            await asyncio.sleep(settings.heartbeat / SECOND)

    def _free_bytes(self) -> int:
        """Free bytes on the disk for data, without those that compactions need, or on the disk for the log."""
        data, wal = self.config.data_dir, self.config.directories[-1]
        return min(disk_space.free_bytes(data) - self._store.backlog(), disk_space.free_bytes(wal))

    def stop(self, reason: str = "") -> None:
        """End `run`. `reason` is empty for an orderly end."""
        if not self.outcome.done():
            if not full_disk_advice(reason, self.config.data_dir):  # Then `serve` restarts this process.
                self.systemd.send("STOPPING=1")
            self.outcome.set_result(reason)

    def close(self) -> None:
        """Close everything in the reverse order of its opening."""
        while self._closers:
            try:
                self._closers.pop()()
            except StorageError as failure:  # A crash would be safe, too.
                log.warning("while closing: %s", failure)

    def _announced(self, refused: Failure | None) -> None:
        """Serve clients soon, now that this member is registered. Stop if the cluster refuses it."""
        if refused is None and self._make_application is not None:
            self.lifecycle.announce_version()  # Replicated objects need the version of all members.
        if refused is not None:
            self.stop(f"the cluster refuses this member: {refused.message}")
        else:
            self._registration.start()
            self._await_vote()

    def _await_vote(self) -> None:
        """Serve clients once this member votes, unless it is to stay a learner. Until then, it would refuse calls."""
        view = None if self.host.stopped else membership_view(self.host, self.group)
        if view is None:
            return
        if view.awaits_vote(self.member.id):
            self.loop.call_later(VOTE_CHECK_INTERVAL, self._await_vote)
        elif self.config.corruption_checks.at_start:
            self.corruption_check.check_first(self._serve_clients)
        else:
            self._serve_clients()

    def _serve_clients(self) -> None:
        self.member.begin_serving()
        self._monitor.check()  # Every change that a client makes from now on is an event.
        self.serves_clients.set()
        self.listener.serve_early_connections()
        if self._regular_backups is not None:
            self._regular_backups.start()
        member, name = self.host.identity.member, self.config.name
        for url in self.config.listen_client_urls:
            ready_log.info("ready to serve client requests on %s (%s %x, %s)", url, self.kind, member, name)
        for keyspace, urls in self.config.listen_keyspace_urls.items():
            ready_log.info("the keyspace %s is served on %s", keyspace, ", ".join(urls))
        self.systemd.send("READY=1")

    def _log_why_unready(self, before: str = "") -> None:
        reason = self.member.unready
        if reason and not self.host.stopped:
            if reason != before:
                log.warning("clients are not served yet: %s", reason)
            self.loop.call_later(UNREADY_LOG_INTERVAL, self._log_why_unready, reason)

    def unexpected(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Handle an exception outside of calls: see `internal_errors`. In the node's own turn it ends the process."""
        error = context.get("exception")
        log.error("%s", context.get("message"), exc_info=error)
        if isinstance(error, ConfigurationError):  # A replicated class breaks the rules of docs/embedding.md.
            self.stop(str(error))
        elif error is not None and not context.keys() & _CONNECTION_KEYS:
            self.stop(f"a fault of this program: {type(error).__name__}: {error}; please report it with the log")

    def thread_died(self, fault: threading.ExceptHookArgs) -> None:
        """Handle an uncaught exception in a thread. Without the disk's thread nothing is saved, so the process ends."""
        log.error("thread %s", fault.thread and fault.thread.name, exc_info=fault.exc_value)
        reason = f"a fault of this program: {fault.exc_type.__name__}: {fault.exc_value}; please report it with the log"
        self.loop.call_soon_threadsafe(self.stop, reason)


def hello_of(config: ServerConfig, cluster: int = 0, member: NodeId = 0, disk: int = 0) -> wire.Hello:
    """The first message to other members. Without ids it is that of a new member."""
    return wire.Hello(wire.MAGIC, wire.OLDEST_VERSION, wire.VERSION, cluster, member, disk, config.protocol, channel=0)


def size_meter(path: Path) -> Callable[[], int]:
    """A function that measures a directory. It repeats its last result if it fails, as without file descriptors."""
    size = 0

    def measure() -> int:
        nonlocal size
        with suppress(OSError):
            size = directory_size(path)
        return size

    return measure


def directory_size(path: Path) -> int:
    """Bytes of the files in this directory."""
    size = 0
    for entry in os.scandir(path):
        try:
            size += entry.stat().st_size
        except FileNotFoundError:
            continue  # The table has just deleted it.
    return size


def raise_file_limit() -> int:
    """Raise the limit of open files as far as possible, up to `MAX_OPEN_FILES`. Returns the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = MAX_OPEN_FILES if hard == resource.RLIM_INFINITY else min(hard, MAX_OPEN_FILES)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return wanted
    return wanted if soft == resource.RLIM_INFINITY else soft


def connections_allowed(files: int) -> int:
    """The most client connections for a limit of open files. The log and the table need the rest."""
    return files - reserved_files(files)


def reserved_files(files: int) -> int:
    """The open files that are reserved for the table, the log and the peers."""
    return min(RESERVED_FILES, files // 2)


def tune_garbage_collector() -> None:
    """Make garbage collection rare: see the module's docstring."""
    gc.freeze()
    gc.set_threshold(5_000, 50, 100)
    gc.enable()  # `ostraka serve` disables it while it starts.


def serve(
    config: ServerConfig, warnings: Iterable[str], make_dashboard: MakeDashboard | None = None, join: Join | None = None
) -> int:
    """Run a member until it stops. Returns the exit code: 0 for an orderly stop or a removal, 1 otherwise."""
    if not __debug__:
        sys.stderr.write("ostraka serve: python -O removes checks that keep data safe: run it without -O\n")
        return 2
    for warning in warnings:
        log.warning("%s", warning)
    sys.setswitchinterval(SWITCH_INTERVAL)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        code = runner.run(_serve(config, make_dashboard, join))
    if code == RESTART_AFTER_FULL_DISK and config.process == 1:  # The first process restarts the others.
        time.sleep(RESTART_DELAY)
        for directory in config.directories:
            disk_space.wait_for_space(directory, SystemdNotifier().sleep)
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # As a supervisor would do.
    return code


async def _serve(config: ServerConfig, make_dashboard: MakeDashboard | None, join: Join | None = None) -> int:
    loop = asyncio.get_running_loop()
    finding = loop.create_task(_find_cluster(config, join))
    for number in (signal.SIGTERM, signal.SIGINT):  # The first process of a container ignores signals without handlers.
        loop.add_signal_handler(number, _cancel_or_repeat, finding, number)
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
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, server.stop)
    log.info(
        "%s %x of cluster %x: %s, %s build, data in %s",
        server.kind,
        server.member.id,
        server.member.cluster_id,
        "joining" if joined else f"{len(server.group.status().members.everyone())} members",
        BUILD_NAME,
        config.data_dir,
    )
    if make_dashboard is not None and config.has_gateway:
        for url in (config.listen_client_http_urls or config.advertise_client_urls)[:1]:
            log.info("the dashboard is at %s/ui/", url.rstrip("/"))
    tune_garbage_collector()
    release_unused_memory()  # Imports and the replay of the log leave freed memory in the heap.
    try:
        reason = await server.run()
        if reason:  # Logged before `close`, which may hang on a broken disk.
            log.critical("%s%s", reason, full_disk_advice(reason, config.data_dir))
    finally:
        server.close()
    if reason and not isinstance(server.host.failed, Removed):
        return RESTART_AFTER_FULL_DISK if full_disk_advice(reason, config.data_dir) else 1
    log.info("stopped")
    return 0


def _cancel_or_repeat(finding: asyncio.Task[Any], number: int) -> None:
    """End the search for the cluster. If it has just ended, repeat the signal for the server's own handler."""
    if not finding.cancel():
        signal.raise_signal(number)


async def _find_cluster(config: ServerConfig, join: Join | None) -> bootstrap.JoinInfo | None:
    """The running cluster that this member joins; None if it has data, or founds a cluster. Raises OstrakaError."""
    if join is not None:
        return await join() if bootstrap.is_new(config) else None
    if config.discovers and bootstrap.is_new(config):
        from ostraka.server.process.discovery import discover  # Only the first start needs it.

        return await discover(config, hello_of(config))
    return await bootstrap.join(config, hello_of(config)) if bootstrap.must_join(config) else None


def full_disk_advice(reason: str, data_dir: Path) -> str:
    """The advice for a full disk, to be appended to the reason of a stop; "" for other reasons."""
    if os.strerror(errno.ENOSPC) not in reason:
        return ""
    return f"; the disk of {data_dir} is full: make room there, nothing is lost"


def permission_advice(error: Exception, config: ServerConfig) -> str:
    """The advice for files that this user may not read or write, to be appended to the error; "" for other errors."""
    if isinstance(error, ConfigurationError) or os.strerror(errno.EACCES) not in str(error):
        return ""
    directories, user = " and ".join(map(str, dict.fromkeys(config.directories))), os.geteuid()
    return (
        f"; nothing is lost: let the user {user} read and write all files in {directories}, for example with "
        f"`chown -R {user}` and `chmod -R u+rwX`"
    )


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """The factory of event loops: uvloop's if it is installed."""
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory
