"""The configuration of a server, which is checked as a whole before the server starts."""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Mapping
from importlib.util import find_spec
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from ostraka.consensus.engines import find_engine
from ostraka.consensus.quorum import phases
from ostraka.database.features import Feature
from ostraka.errors import ConfigurationError
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId
from ostraka.model.paths import NEEDS_BOTO3, parse_s3_url, require_local, s3_encryption
from ostraka.model.placement import REPAIR_AFTER
from ostraka.server.basics import identity
from ostraka.system.processes import needs_posix
from ostraka.text import shell_word
from ostraka.transport import tls
from ostraka.transport.peers.wire import MAX_FRAME
from ostraka.transport.tls import TlsConfig
from ostraka.transport.urls import UNIX, endpoint

DEFAULT_TOKEN = "etcd-cluster"  # etcd's default, so that the ids are etcd's too.
WATCH_PROGRESS_INTERVAL: Duration = 600 * SECOND  # As in etcd.
MAX_ELECTION_TIMEOUT: Duration = 50_000 * MILLISECOND
MIN_BACKUP_INTERVAL: Duration = SECOND
FULL_BACKUP_INTERVAL: Final[Duration] = 3600 * SECOND  # The defaults of scheduled backups. Both kinds keep a day.
FULL_BACKUPS: Final = 24
INCREMENTAL_BACKUP_INTERVAL: Final[Duration] = 60 * SECOND
DAY = 86_400 * SECOND
MAX_PERIOD: Final[Duration] = 2**64 - 1  # The largest number that a report to other nodes can hold.
MAX_PROCESSES = 64
MAX_LABEL_LENGTH = 200  # Characters of a zone, and of the name of a data node.
MAX_REQUEST_BYTES = 64 << 20  # The upper limit of --max-request-bytes.
assert 2 * MAX_REQUEST_BYTES < MAX_FRAME, "two requests may be uncommitted, and travel in one frame"


class LogRotation(msgspec.Struct, frozen=True):
    """The limits of each file of the server's log."""

    max_bytes: int = 100 << 20
    max_backups: int = 0  # The number of rotated files to keep; 0: all.


class Retention(msgspec.Struct, frozen=True):
    """The history that automatic compaction keeps. With neither `age` nor `revisions`, it keeps all."""

    age: Duration = 0
    revisions: int = 0
    only_when_full: bool = False  # Compact only while the data fills most of its space.
    max_age: Duration = 0  # --keep-history. It replaces `age`, and applies with ample space, too.

    @classmethod
    def up_to(cls, max_age: Duration) -> Retention:
        """Keep history this long, and less if space is short. 0: the default, which compacts only for space."""
        return cls(age=DAY, only_when_full=True, max_age=max_age)


JWT_METHODS = (*[f"{family}{bits}" for family in ("RS", "PS", "ES", "HS") for bits in (256, 384, 512)], "EdDSA")
"""The signing methods of `--auth-token jwt`, by their names in RFC 7518 and RFC 8037."""


class JwtSettings(msgspec.Struct, frozen=True):
    """The options of `--auth-token jwt`."""

    method: str  # One of `JWT_METHODS`.
    public_key: Path | None = None
    private_key: Path | None = None  # With a method of the family HS, the file with the secret.
    ttl: Duration = 300 * SECOND


class CorruptionChecks(msgspec.Struct, frozen=True):
    """The schedule of the comparisons of the members' states. An interval of 0 means never."""

    at_start: bool = False
    interval: Duration = 0
    after_compaction: Duration = 0  # Minimum time between two comparisons after compactions.


class BackupSettings(msgspec.Struct, frozen=True):
    """The settings of scheduled backups."""

    directory: str | None = None  # A path, or s3://BUCKET/PREFIX. None: no scheduled backups.
    interval: Duration = FULL_BACKUP_INTERVAL
    keep: int = FULL_BACKUPS  # Number of backups that are kept, unless there is a period.
    is_incremental: bool = False
    period: Duration = 0  # The time to which backups reach back; 0: they are counted.

    def in_effect(self, has_series: bool) -> BackupSettings:
        """Until a cluster is upgraded to series, its backups are full. So it saves fewer for the same period."""
        if has_series or not self.is_incremental:
            return self
        if self.keep <= FULL_BACKUPS:
            return BackupSettings(self.directory, self.interval, self.keep, period=self.period)
        interval = max(self.interval, min(self.interval * self.keep // FULL_BACKUPS, FULL_BACKUP_INTERVAL))
        return BackupSettings(self.directory, interval, self.interval * self.keep // interval, period=self.period)


class ServerConfig(msgspec.Struct, frozen=True, kw_only=True):
    """One member's configuration. Times are nanoseconds, sizes bytes.

    URLs are `http://host:port`, `https://host:port`, `unix://path` or `unixs://path`.
    """

    name: str = "default"
    data_dir: Path = Path("default.ostraka")
    unused_data_dir: Path | None = None  # The configured directory, if an earlier image has put the data elsewhere.
    doubts: tuple[str, ...] = ()  # The reasons why these settings would stop a node without data, with remedies.
    config_file: Path | None = None  # Its settings are in the other fields already.
    wal_dir: Path | None = None  # The directory of the write-ahead log. None: `data_dir`.
    listen_client_urls: tuple[str, ...] = ("http://localhost:2379",)
    listen_client_http_urls: tuple[str, ...] = ()  # URLs for HTTP. With them, `listen_client_urls` serve only gRPC.
    advertise_client_urls: tuple[str, ...] = ("http://localhost:2379",)
    listen_metrics_urls: tuple[str, ...] = ()  # Additional URLs for metrics and health checks.
    listen_keyspace_urls: Mapping[str, tuple[str, ...]] = msgspec.field(default_factory=dict)  # By keyspace.
    listen_peer_urls: tuple[str, ...] = ("http://localhost:2380",)
    initial_advertise_peer_urls: tuple[str, ...] = ("http://localhost:2380",)
    initial_cluster: Mapping[str, tuple[str, ...]] = msgspec.field(
        default_factory=lambda: {"default": ("http://localhost:2380",)}
    )
    strict_reconfig_check: bool = True  # False: members can be added while too few others are running.
    existing: bool = False  # True for a member that joins a running cluster: it never starts a new one.
    discovers: bool = False  # True if `discovery` decides whether a member without data bootstraps or joins.
    rejoin_id: str = ""  # See `rejoining`.
    auto_join: bool = False  # See `auto_join`.
    await_restore: bool | None = None  # See `waiting.rule`. None: only if `first_start` finds a reason.
    auto_restore: bool = False  # See `server.backup.auto_restore`.
    peer_tls_upgrade: bool = False  # True if members with http:// URLs are called, and these URLs change to https://.
    token: str = DEFAULT_TOKEN
    join: tuple[str, ...] = ()  # Client URLs of the cluster that this server joins as a data node.
    zone: str = ""
    processes: int = 1  # See `data_nodes.processes`.
    process_peer_port: int = 0  # The peer port of the second process; 0: the default.
    process: int = 1  # The number of this process.
    consensus: str = "raft"  # See `find_engine`.
    node_key: Path | None = None  # This member's private key, for consensus with signatures.
    cluster_keys: Path | None = None  # The public keys of all members.
    client_tls: TlsConfig = TlsConfig()
    peer_tls: TlsConfig = TlsConfig(is_peer=True)
    jwt: JwtSettings | None = None  # None: simple tokens.
    token_ttl: Duration = 300 * SECOND  # The lifetime of a simple token after its last use.
    bcrypt_cost: int = 10
    requires_users: bool = False  # See `tasks.required_users`.
    holds_version: bool = False  # True if this member announces no higher command version than the cluster has.
    settings: Settings = Settings()
    max_request_bytes: int = 1_572_864
    max_txn_ops: int = 128
    max_learners: int = 1
    quota: int = 0  # Maximum size of the state in bytes; above it, puts are refused. 0: limited only by the disk.
    retention: Retention = Retention.up_to(0)
    corruption_checks: CorruptionChecks = CorruptionChecks()
    backups: BackupSettings = BackupSettings()
    unused_backup_dirs: tuple[str, ...] = ()  # Those of overridden settings. An empty member looks there, too.
    max_connections: int = 1 << 20  # Open files and memory usually allow fewer.
    watch_progress_interval: Duration = WATCH_PROGRESS_INTERVAL
    slow_call_time: Duration = 3 * SECOND // 10  # Slower calls are logged.
    has_gateway: bool = True  # Serve the JSON gateway.
    cors: tuple[str, ...] = ()  # Origins whose pages may use the JSON gateway from a browser; `*`: all.
    host_whitelist: tuple[str, ...] = ()  # Additional host names of this member in HTTP requests; `*`: all.
    extensive_metrics: bool = False  # Show the durations of all gRPC calls.
    log_level: str = "info"
    log_format: str = "console"  # One of `logs.FORMATS`.
    log_outputs: tuple[str, ...] = ("default",)
    audit_log: Path | None = None  # See `server.audit`. `-`: the standard output.
    repair_after: Duration = REPAIR_AFTER
    log_rotation: LogRotation | None = None

    def member_ids(self) -> dict[str, NodeId]:
        """The id of each initial member by its name."""
        return {name: identity.member_id(urls, self.token) for name, urls in self.initial_cluster.items()}

    def peer_addresses(self) -> dict[NodeId, str]:
        """The peer URL of each initial member, this one included, by its id."""
        ids = self.member_ids()
        return {ids[name]: urls[0] for name, urls in self.initial_cluster.items()}

    def other_peer_urls(self) -> list[str]:
        """All peer URLs of the other initial members."""
        return [url for name, urls in self.initial_cluster.items() if name != self.name for url in urls]

    @property
    def is_data_node(self) -> bool:
        return bool(self.join) or self.process > 1

    @property
    def awaits_operator(self) -> bool:
        """True if an operator decides after the loss of all data. `auto_restore` replaces this default."""
        return not self.auto_restore if self.await_restore is None else self.await_restore

    @property
    def looks_for_backups(self) -> bool:
        """True if no empty cluster serves beside backups, unless an operator says so."""
        is_wanted = self.awaits_operator or self.auto_restore
        return is_wanted and self.backups.directory is not None and not self.is_data_node

    @property
    def restores_backups(self) -> bool:
        """True if an empty cluster stays closed while there are backups. With PBFT, it does not start instead."""
        return self.looks_for_backups and not self.engine.signs

    @property
    def asks_before_start(self) -> bool:
        """True if an empty member always runs `discovery`. No backup is restored merely because others are silent."""
        always_waits = self.restores_backups and (self.await_restore or self.auto_restore)
        return not self.is_data_node and (self.discovers or self.auto_join or always_waits)

    @property
    def inherits_retention(self) -> bool:
        """True for a data node without a retention of its own: it compacts as the members do."""
        return self.is_data_node and self.retention.only_when_full and not self.retention.max_age

    @property
    def bars_removed(self) -> bool:
        """True if a member that is removed here can't return by `auto_join`. With `rejoin_id`, that decides instead."""
        return not self.rejoin_id  # Even without `auto_join`, since other members may have it.

    @property
    def may_rejoin(self) -> bool:
        """True if `rejoin_id` applies: this node would join automatically if it were empty."""
        return bool(self.rejoin_id) and self.process == 1 and (self.auto_join or self.is_data_node)

    @property
    def directories(self) -> tuple[Path, ...]:
        """The directories of data and log, or the one that has both."""
        return (self.data_dir,) if self.wal_dir in (None, self.data_dir) else (self.data_dir, self.wal_dir)

    @property
    def member_id(self) -> NodeId:
        """This member's id."""
        return self.member_ids()[self.name]

    @property
    def engine(self) -> Consensus:
        try:
            return find_engine(self.consensus)
        except ValueError as error:
            raise ConfigurationError(f"--consensus: {error}") from error

    @property
    def protocol(self) -> str:
        """The settings that all members share for ever: the engine, and its phase 2 quorum unless it is a majority."""
        size = self.settings.phase2_quorum
        return f"{self.engine.name}:{size}" if size else self.engine.name

    @property
    def cluster_id(self) -> int:
        return identity.cluster_id(self.member_ids().values())

    def engine_settings(self, scale: float = 1.0, log_scale: float = 1.0) -> Settings:
        """`settings`, with a limit of uncommitted bytes of at least two of the largest requests.

        `scale`: the factor for sizes on a small volume. `log_scale`: that for the log's size.
        """
        max_uncommitted = max(int(self.settings.max_uncommitted * scale), 2 * self.max_request_bytes)
        tail = int(self.settings.tail_bytes * log_scale)
        return msgspec.structs.replace(self.settings, max_uncommitted=max_uncommitted, tail_bytes=tail)

    @property
    def grpc_and_http_urls(self) -> tuple[str, ...]:
        """The URLs on which this member listens for all clients."""
        return (*self.listen_client_urls, *self.listen_client_http_urls)

    def advertised_keyspace_urls(self) -> dict[str, tuple[str, ...]]:
        """The URLs of the keyspaces' ports. One that listens on all addresses gets the advertised client hosts."""
        hosts = [url.partition("://")[2].rpartition(":")[0] for url in self.advertise_client_urls if endpoint(url)[1]]

        def advertised(url: str) -> list[str]:
            address, port = endpoint(url)
            is_wildcard = address in ("0.0.0.0", "::")
            return [f"{url.partition('://')[0]}://{host}:{port}" for host in hosts] if is_wildcard else [url]

        return {
            name: tuple(sorted({address for url in urls for address in advertised(url)}))
            for name, urls in self.listen_keyspace_urls.items()
        }

    def request_timeout(self) -> Duration:
        """The timeout of a request inside the server: 5 s and two election timeouts, as in etcd."""
        return 5_000 * MILLISECOND + 2 * self.settings.election_timeout


def check(config: ServerConfig) -> None:
    """Raise ConfigurationError, with cause and remedy, if no member can start with this configuration."""
    _check_times(config.settings)
    _check_paths(config)
    _check_nodes(config)
    _check_engine(config)
    _check_quorum(config)
    keyspace_urls = tuple([url for urls in config.listen_keyspace_urls.values() for url in urls])
    for flag, urls in (
        ("--listen-client-urls", config.listen_client_urls),
        ("--listen-client-http-urls", config.listen_client_http_urls),
        ("--listen-keyspace-urls", keyspace_urls),
        ("--listen-peer-urls", config.listen_peer_urls),
        ("--listen-metrics-urls", config.listen_metrics_urls),
    ):
        for url in urls:
            _check_bindable(flag, url)
    for url in config.listen_client_http_urls:
        if url in config.listen_client_urls:
            raise ConfigurationError(
                f"{url} is in --listen-client-urls and in --listen-client-http-urls: leave out the second flag to "
                "serve gRPC and HTTP on one port"
            )
    tls.check(config.client_tls, (*config.grpc_and_http_urls, *keyspace_urls, *config.listen_metrics_urls))
    tls.check(config.peer_tls, config.listen_peer_urls)
    _check_cluster(config)
    for flag, number in (("max-request-bytes", config.max_request_bytes), ("max-txn-ops", config.max_txn_ops)):
        if number < 1:
            raise ConfigurationError(f"--{flag} is {number}: give a number of at least 1")
    if config.requires_users and not config.client_tls.client_cert_auth:
        raise ConfigurationError("--require-users needs --client-cert-auth, since root logs in with a certificate")
    if not 4 <= config.bcrypt_cost <= 31:
        raise ConfigurationError(f"--bcrypt-cost is {config.bcrypt_cost}: give a number from 4 to 31")
    _check_periods(config)
    if config.backups.interval < MIN_BACKUP_INTERVAL or config.backups.keep < 1:
        raise ConfigurationError(
            f"--backup-interval is {config.backups.interval / SECOND:g} s, and --backup-keep is {config.backups.keep}: "
            f"give at least {MIN_BACKUP_INTERVAL / SECOND:g}s, and at least 1 backup"
        )
    if config.max_request_bytes > MAX_REQUEST_BYTES:
        raise ConfigurationError(
            f"--max-request-bytes is {config.max_request_bytes}: give at most {MAX_REQUEST_BYTES}, since members could "
            "not send one another a larger request"
        )


def check_label(what: str, text: str) -> None:
    """Raise ConfigurationError unless this text can be a zone, or the name of a data node."""
    if len(text) > MAX_LABEL_LENGTH or not text.isprintable() or text != text.strip():
        raise ConfigurationError(
            f"{what} {text[:MAX_LABEL_LENGTH]!r} is invalid: give at most {MAX_LABEL_LENGTH} printable characters, "
            "without spaces around them"
        )


def _check_periods(config: ServerConfig) -> None:
    if 0 < config.backups.period < SECOND:
        raise ConfigurationError("--backup-retention is less than a second: give a period such as 7d")
    periods = {
        "backup-retention": config.backups.period,
        "keep-history": config.retention.max_age,
        "auto-compaction-retention": config.retention.age,
    }
    for flag, period in periods.items():
        if period > MAX_PERIOD:
            raise ConfigurationError(f"--{flag} is too long: give at most {MAX_PERIOD // DAY}d")


def _check_paths(config: ServerConfig) -> None:
    require_local(str(config.wal_dir or ""), "--wal-dir")
    if parse_s3_url(str(config.backups.directory), "--backup-dir"):
        s3_encryption(os.environ)  # A wrong value would otherwise show only at the first backup.
        if find_spec("boto3") is None:
            raise ConfigurationError(f"--backup-dir: {NEEDS_BOTO3}")
    for output in config.log_outputs:
        require_local(output, "--log-outputs")


def _check_nodes(config: ServerConfig) -> None:
    check_label("--zone", config.zone)
    for flag, is_given in (("join", config.join), ("zone", config.zone), ("processes", config.processes > 1)):
        if is_given and not Feature.DATA_NODES.works_with(config.engine.signs):
            raise ConfigurationError(f"--{flag}: a PBFT cluster has no data nodes and no zones: leave it out")
    if config.processes > 1 and (refusal := needs_posix("--processes", "leave it out, or add data nodes with --join")):
        raise ConfigurationError(refusal)
    if config.processes > MAX_PROCESSES:
        raise ConfigurationError(
            f"--processes is {config.processes}: give the number of cores, at most {MAX_PROCESSES}"
        )


def _check_quorum(config: ServerConfig) -> None:
    size, voters = config.settings.phase2_quorum, config.member_ids().values()
    if size and config.engine.name != "multipaxos":
        raise ConfigurationError(f"--phase2-quorum is for --consensus multipaxos, not {config.consensus}: leave it out")
    try:
        phases([] if config.existing or config.join else voters, size)
    except ValueError as error:
        raise ConfigurationError(f"--phase2-quorum: {error}") from None


def _check_times(settings: Settings) -> None:
    heartbeat, election = settings.heartbeat // MILLISECOND, settings.election_timeout // MILLISECOND
    if heartbeat < 1:
        raise ConfigurationError(f"--heartbeat-interval is {heartbeat} ms: give at least 1")
    if election < 5 * heartbeat:
        raise ConfigurationError(
            f"--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]: "
            f"give an election timeout of at least {5 * heartbeat}"
        )
    if settings.election_timeout >= MAX_ELECTION_TIMEOUT:
        raise ConfigurationError(
            f"--election-timeout[{election}ms] is too long, and should be set less than "
            f"{MAX_ELECTION_TIMEOUT // MILLISECOND}ms"
        )
    if settings.lease > settings.election_timeout:
        raise ConfigurationError(
            f"--leader-lease is {settings.lease // MILLISECOND} ms: give at most the election timeout, {election} ms, "
            "since writes wait for it after the loss of a leader, or 0 for reads that ask a quorum"
        )


def _check_engine(config: ServerConfig) -> None:
    signs = config.engine.signs
    for flag, path in (("node-key", config.node_key), ("cluster-keys", config.cluster_keys)):
        if signs and path is None:
            raise ConfigurationError(
                f"--consensus {config.consensus} needs --{flag}, since members sign what they say: make the keys with "
                f"`ostraka keys init DIR {' '.join(map(shell_word, config.initial_cluster))}`"
            )
        if path is not None and not signs:
            raise ConfigurationError(f"--{flag}: with --consensus {config.consensus} nothing is signed: leave it out")
    if config.requires_users and signs:
        raise ConfigurationError(
            f"--require-users does not work with --consensus {config.consensus}: leave it out, and give a bootstrap "
            "file as --cluster-keys, which enables users (docs/reference/signing.md)"
        )
    checks = config.corruption_checks != CorruptionChecks()
    for flag, number in (
        ("auto-join", config.auto_join),
        ("await-restore", config.await_restore),
        ("auto-restore", config.auto_restore),
        ("leader-lease", config.settings.lease),
        ("leader-priority", config.settings.priority),
        ("corrupt-check-time and the other checks for corruption", checks),
        ("listen-keyspace-urls", config.listen_keyspace_urls),
    ):
        if number and signs:
            raise ConfigurationError(f"--{flag} does not work with --consensus {config.consensus}: leave it out")


def _check_bindable(flag: str, url: str) -> None:
    host, _ = endpoint(url)
    if host == "localhost" or host.startswith(UNIX):
        return
    try:
        ipaddress.ip_address(host)
    except ValueError:
        raise ConfigurationError(
            f"{flag}: expected IP in URL for binding ({url}): a server listens on addresses of its own machine; "
            f"give localhost, an IP address, or 0.0.0.0 for all of them"
        ) from None


def _check_cluster(config: ServerConfig) -> None:
    initial = config.initial_cluster
    shown = ",".join(f"{name}={url}" for name, urls in initial.items() for url in urls)
    if config.name not in initial:
        raise ConfigurationError(
            f'couldn\'t find local name "{config.name}" in the initial cluster configuration: --initial-cluster is '
            f"{shown}; give --name one of these names, or add {config.name}=<its peer URL>"
        )
    seen: dict[str, str] = {}
    for name, urls in initial.items():
        for url in urls:
            if url in seen:
                raise ConfigurationError(
                    f"initial cluster {shown} has duplicate url {url} ({seen[url]} and {name}): "
                    "each member needs a peer URL of its own"
                )
            seen[url] = name
    mine, advertised = sorted(initial[config.name]), sorted(config.initial_advertise_peer_urls)
    if mine != advertised:
        raise ConfigurationError(
            f"--initial-cluster has {','.join(f'{config.name}={url}' for url in mine)} but "
            f"--initial-advertise-peer-urls={','.join(advertised)}: they must be the same URLs, or the other members "
            "would look for this one in the wrong place"
        )
    if 0 in config.member_ids().values():
        raise ConfigurationError(f"a member id of {shown} came out as 0: change --initial-cluster-token")


def parse_urls(flag: str, text: str) -> tuple[str, ...]:
    """The URLs of a comma-separated list, sorted as etcd sorts them. Raises ConfigurationError."""
    urls = [part.strip() for part in text.split(",") if part.strip()]
    if not urls:
        raise ConfigurationError(f"{flag} is empty: give at least one URL, such as http://localhost:2379")
    return tuple(sorted(_checked_url(flag, url) for url in urls))


def _checked_url(flag: str, url: str) -> str:
    if not url.isprintable():
        raise ConfigurationError(f"{flag}: the URL {url!r} contains an invisible character: remove it")
    scheme, separator, rest = url.partition("://")
    if scheme in ("unix", "unixs") and rest:
        if refusal := needs_posix(f"{scheme}://", "give http://host:port"):
            raise ConfigurationError(f"{flag}: {refusal}")
        return url
    if not separator or scheme not in ("http", "https"):
        raise ConfigurationError(
            f"{flag}: URL scheme must be http, https, unix, or unixs: {url}: give http://host:port or unix://path"
        )
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ConfigurationError(f"{flag}: {url}: {error}") from None
    if not host or port is None:
        raise ConfigurationError(f'{flag}: URL address does not have the form "host:port": {url}')
    if parts.path.strip("/") or parts.query or parts.fragment:
        raise ConfigurationError(f"{flag}: URL must not contain a path: {url}")
    return f"{scheme}://{rest.rstrip('/')}"


def parse_cluster(flag: str, text: str) -> dict[str, tuple[str, ...]]:
    """`name=url,name=url,…` by name; a name may come again with another URL. Raises ConfigurationError."""
    cluster: dict[str, list[str]] = {}
    for part in text.split(","):
        name, separator, url = part.strip().partition("=")
        if not separator or not name:
            raise ConfigurationError(f"{flag}: {part!r} is not of the form name=http://host:port")
        cluster.setdefault(name, []).append(_checked_url(flag, url))
    return {name: tuple(sorted(urls)) for name, urls in cluster.items()}
