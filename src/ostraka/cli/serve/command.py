"""`ostraka serve`: reads the settings, checks them, and runs one member of a cluster."""

from __future__ import annotations

import gc
import os
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from ostraka import __version__
from ostraka.cli.serve.auth_token import read_auth_token
from ostraka.cli.serve.exported import with_exported_directory
from ostraka.cli.serve.flags import GATES, IGNORED, IGNORED_NOTES, UNSUPPORTED, usage
from ostraka.cli.serve.log_rotation import read_log_rotation
from ostraka.cli.serve.places import check_places
from ostraka.cli.serve.settings import DEFAULT_PREFIX, FALSE, TRUE, Setting, duration, normal, number, read_settings
from ostraka.errors import ConfigurationError
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.model.paths import require_local
from ostraka.server.basics import logs
from ostraka.server.basics.config import (
    INCREMENTAL_BACKUP_INTERVAL,
    BackupSettings,
    CorruptionChecks,
    Retention,
    ServerConfig,
    check,
    parse_cluster,
    parse_urls,
)
from ostraka.server.basics.version import BUILD_NAME, SERVER_VERSION
from ostraka.transport.tls import TlsConfig, uses_tls
from ostraka.transport.urls import reaches

if TYPE_CHECKING:
    from starlette.types import ASGIApp

    from ostraka.server.rpc.member import Member
    from ostraka.transport.http2.server import Router

HOUR = 3600 * SECOND
PERCENT = 10_000  # One percent in millionths, the unit of `Settings.clock_drift`.
LARGE_REQUEST_BYTES = 10 << 20  # Above it, etcd warns, too.
LOG_LEVELS = {"debug": "debug", "info": "info", "warn": "warning", "error": "error", "panic": "error", "fatal": "error"}
# Values of --audit-log that were probably not meant as the name of a file.
UNLIKELY_FILE_NAMES = (*logs.STREAMS, *TRUE, *FALSE, "on", "off", "yes", "no", "none", "null")


def run(arguments: Sequence[str]) -> int:
    """Serve until a signal stops the server.

    The exit code is 0 after a signal or the removal of this member, 1 after a failure, and 2 for wrong settings.
    """
    warnings: list[str] = []
    try:
        settings, question = read_settings(arguments, os.environ, warnings)
        if question in ("help", "version"):
            print(usage() if question == "help" else _versions())
            return 0
        config = _find_data(build(settings, warnings), settings, os.environ, warnings)
        if not __debug__:
            raise ConfigurationError("python -O removes checks that keep data safe: run it without -O")
        if question == "check":
            from ostraka.cli.serve.check import print_check

            return print_check(config, settings, warnings)
        logs.start(config.log_level, config.log_format, config.log_outputs, config.log_rotation)
    except ConfigurationError as error:
        print(f"ostraka serve: {error}", file=sys.stderr)
        return 2
    gc.disable()  # Garbage collection would take a tenth of the start's CPU time. The server enables it afterwards.
    from ostraka.cli.serve.check import check_start
    from ostraka.server.process.main import serve

    joining = None
    if config.join:
        from ostraka.cli.serve.join import join

        joining = partial(join, config, settings)
    return serve(config, warnings, _make_dashboard, joining, partial(check_start, config, settings))


def _versions() -> str:
    """The text of `--version`. Scripts for etcd read the version of the API from the first line."""
    return f"etcd Version: {SERVER_VERSION}\nOstraka Version: {__version__}, {BUILD_NAME} build"


def _make_dashboard(member: Member, config: ServerConfig, router: Router) -> ASGIApp:
    from ostraka.dashboard.application import make_dashboard  # Loaded with the first HTTP/1.1 connection.

    return make_dashboard(member, config, router)


def configure(arguments: Sequence[str], environment: Mapping[str, str]) -> tuple[ServerConfig, list[str]]:
    """The configuration from these flags and environment variables, and the warnings. Raises ConfigurationError."""
    warnings: list[str] = []
    settings, _ = read_settings(arguments, environment, warnings)
    return _find_data(build(settings, warnings), settings, environment, warnings), warnings


def _find_data(
    config: ServerConfig, settings: Mapping[str, Setting], environment: Mapping[str, str], warnings: list[str]
) -> ServerConfig:
    """Find data that is not in the configured directory, but in the image's or the exported one.

    Raises ConfigurationError.
    """
    if default := environment.get(f"{DEFAULT_PREFIX}DATA_DIR"):
        config = _with_earlier_data(config, settings, default)
        _refuse_nested_data(config, config.data_dir / Path(default).name)
    config = check_places(config, settings, environment)
    return with_exported_directory(config, settings, environment, warnings)


def _refuse_nested_data(config: ServerConfig, nested: Path) -> None:
    """Don't start empty if the image's volume was mounted at the data directory, or its folder was moved there."""
    from ostraka.server.joining.bootstrap import is_new

    with suppress(OSError):  # The server reports an unreadable directory, with advice.
        if is_new(config) and not is_new(msgspec.structs.replace(config, data_dir=nested)):
            raise ConfigurationError(
                f"{config.data_dir} has no data, but {nested} has: name that directory in --data-dir or "
                "OSTRAKA_DATA_DIR, or rename it to start without data; nothing was changed"
            )


def _with_earlier_data(config: ServerConfig, settings: Mapping[str, Setting], default: str) -> ServerConfig:
    """Keep using the image's data directory if it has the data. Up to 0.5.0, it outranked a file and ETCD_DATA_DIR."""
    if settings["data-dir"].source in ("--data-dir", "OSTRAKA_DATA_DIR"):
        return config
    # Wrong settings are reported without loading the server.
    from ostraka.server.joining.bootstrap import is_new

    earlier = msgspec.structs.replace(config, data_dir=Path(default), unused_data_dir=config.data_dir)
    try:
        if is_new(earlier) or (config.data_dir.exists() and config.data_dir.samefile(default)):
            return config
        if is_new(config):
            return earlier
        problem = "both have data"
    except OSError as error:
        problem = f"one of them can't be read: {error}"
    raise ConfigurationError(
        f"{settings['data-dir'].source} is {config.data_dir}, but images up to 0.5.0 have used {default}, and "
        f"{problem}: name the one with the present data in --data-dir; nothing was changed"
    )


def build(settings: Mapping[str, Setting], warnings: list[str]) -> ServerConfig:
    """Turn settings into a checked configuration, and add to the warnings. Raises ConfigurationError."""
    if _list(settings, "join"):
        from ostraka.cli.serve.join import with_defaults  # A member does not load the client.

        settings = with_defaults(settings)
    _check_support(settings, warnings)
    text = {name: setting.text for name, setting in settings.items()}
    _require_advertised_urls(text)
    config = msgspec.structs.replace(
        _member_config(settings, text),
        join=_optional_urls(settings, "join"),
        requires_users=text.get("require-users") in TRUE,
        config_file=Path(text["config-file"]).absolute() if text.get("config-file") else None,
        rejoin_id=text.get("rejoin-id", ""),
        auto_join=text.get("auto-join") in TRUE,
        await_restore=text["await-restore"] in TRUE if "await-restore" in text else None,
        auto_restore=text.get("auto-restore") in TRUE,
        holds_version=text.get("hold-command-version") in TRUE,
        zone=text.get("zone", ""),
        processes=_number(settings, "processes", 1, minimum=1),
        process_peer_port=_number(settings, "process-peer-port", 0),
        log_rotation=read_log_rotation(settings, warnings),
    )
    if config.join and (
        config.backups.directory or config.corruption_checks.interval or config.corruption_checks.after_compaction
    ):
        warnings.append("only members run scheduled backups and checks: a data node ignores these flags")
        checks = CorruptionChecks(config.corruption_checks.at_start)
        config = msgspec.structs.replace(config, backups=BackupSettings(), corruption_checks=checks)
    check(config)
    names = ("warning-unary-request-duration", "experimental-warning-unary-request-duration")
    if slow_call_time := _duration(settings, names, 0):  # As in etcd, 0 means the default.
        config = msgspec.structs.replace(config, slow_call_time=slow_call_time)
    _add_warnings(config, text, warnings)
    _check_logs(config, settings, warnings)
    return config


def _member_config(settings: Mapping[str, Setting], text: Mapping[str, str]) -> ServerConfig:
    default = ServerConfig()
    name = text.get("name") or default.name
    peers = _urls(settings, "initial-advertise-peer-urls", default.initial_advertise_peer_urls)
    state = _one_of(settings, "initial-cluster-state", ("new", "existing", "auto"), "new")
    return ServerConfig(
        name=name,
        data_dir=_path(settings, "data-dir") or Path(f"{name}.ostraka"),
        wal_dir=_path(settings, "wal-dir"),
        listen_client_urls=_urls(settings, "listen-client-urls", default.listen_client_urls),
        listen_client_http_urls=_optional_urls(settings, "listen-client-http-urls"),
        advertise_client_urls=_urls(settings, "advertise-client-urls", default.advertise_client_urls),
        listen_metrics_urls=_optional_urls(settings, "listen-metrics-urls"),
        listen_keyspace_urls=_keyspace_urls(settings),
        listen_peer_urls=_urls(settings, "listen-peer-urls", default.listen_peer_urls),
        initial_advertise_peer_urls=peers,
        initial_cluster=_initial_cluster(settings, {name: peers}),
        existing=state == "existing",
        discovers=state == "auto",
        peer_tls_upgrade=text.get("peer-tls-upgrade") in TRUE,
        strict_reconfig_check=text.get("strict-reconfig-check", "true") in TRUE,
        token=text.get("initial-cluster-token", default.token),
        consensus=text.get("consensus", default.consensus),
        node_key=_path(settings, "node-key"),
        cluster_keys=_path(settings, "cluster-keys"),
        client_tls=_tls(settings, ""),
        peer_tls=_tls(settings, "peer-"),
        settings=_engine_settings(settings),
        max_request_bytes=_number(settings, "max-request-bytes", default.max_request_bytes),
        max_txn_ops=_number(settings, "max-txn-ops", default.max_txn_ops),
        jwt=read_auth_token(settings["auth-token"]) if text.get("auth-token") else None,
        token_ttl=_number(settings, "auth-token-ttl", default.token_ttl // SECOND, minimum=1) * SECOND,
        bcrypt_cost=_number(settings, "bcrypt-cost", default.bcrypt_cost),
        max_learners=_number(
            settings, "max-learners", _number(settings, "experimental-max-learners", default.max_learners)
        ),
        quota=max(0, _number(settings, "quota-backend-bytes", default.quota, minimum=-1)),
        retention=_retention(settings),
        corruption_checks=_corruption_checks(settings),
        backups=_backup_settings(settings, default.backups),
        unused_backup_dirs=tuple(other.text for other in settings.get("backup-dir", Setting("", "")).overridden),
        repair_after=_duration(settings, ("repair-after",), default.repair_after),
        watch_progress_interval=_duration(
            settings,
            ("watch-progress-notify-interval", "experimental-watch-progress-notify-interval"),
            default.watch_progress_interval,
        ),
        has_gateway=text.get("enable-grpc-gateway", "true") in TRUE,
        cors=_list(settings, "cors"),
        host_whitelist=_list(settings, "host-whitelist"),
        extensive_metrics=_one_of(settings, "metrics", ("basic", "extensive"), "basic") == "extensive",
        log_level=LOG_LEVELS[_one_of(settings, "log-level", tuple(LOG_LEVELS), "info")],
        log_format=_one_of(settings, "log-format", logs.FORMATS, default.log_format),
        log_outputs=_list(settings, "log-outputs") or default.log_outputs,
        audit_log=_path(settings, "audit-log"),
    )


def _require_advertised_urls(text: Mapping[str, str]) -> None:
    if "listen-client-urls" in text and "advertise-client-urls" not in text:
        raise ConfigurationError(
            "--advertise-client-urls is required when --listen-client-urls is set explicitly: "
            "give the URLs by which clients reach this member"
        )


def _add_warnings(config: ServerConfig, text: Mapping[str, str], warnings: list[str]) -> None:
    """Add a warning for each setting that is allowed, but probably a mistake."""
    if text.get("keep-history", "") not in ("", "0") and not config.retention.only_when_full:
        warnings.append("--keep-history has no effect, because --auto-compaction-retention is given")
    for prefix, urls in (("", config.grpc_and_http_urls), ("peer-", config.listen_peer_urls)):
        if text.get(f"{prefix}auto-tls") in TRUE and text.get(f"{prefix}cert-file"):
            warnings.append(f"--{prefix}auto-tls has no effect, because --{prefix}cert-file is given")
        if prefix and not any(map(uses_tls, urls)) and (config.peer_tls.files or config.peer_tls.auto):
            warnings.append(
                "no URL of --listen-peer-urls begins with https://: other members connect to this one without TLS"
            )
        if any(map(uses_tls, urls)):
            open_urls = [url for url in urls if url.startswith("http://")]
            warnings += [f"{url} has no TLS, so it is open to callers without a certificate" for url in open_urls]
    if len(config.initial_cluster) > 1 or config.join:
        warnings += [
            f"other members call this one at {url}, but --listen-peer-urls is {','.join(config.listen_peer_urls)}: "
            "unless a proxy forwards their connections, listen there"
            for url in config.initial_advertise_peer_urls
            if not any(reaches(url, listened) for listened in config.listen_peer_urls)
        ]
    if config.holds_version:
        warnings.append(
            "--hold-command-version has no effect on a data node: give it to the members"
            if config.join
            else "--hold-command-version keeps the features of this release off: to get them, restart without it"
        )
    if config.max_request_bytes > LARGE_REQUEST_BYTES:
        warnings.append(
            f"--max-request-bytes is {config.max_request_bytes}: requests above {LARGE_REQUEST_BYTES} bytes delay "
            "heartbeats; if leaders change while such requests are written, raise --election-timeout"
        )
    if text.get("backup-retention", "0") != "0" and "backup-keep" in text:
        warnings.append("--backup-retention has no effect, because --backup-keep is given")
    if 0 < config.backups.period < HOUR:
        warnings.append("--backup-retention is less than an hour: m means minutes, not months; for days, use d")
    if config.backups.is_incremental and "backup-keep" in text and "backup-interval" not in text:
        warnings.append("--backup-keep alone counts hourly backups: to save each minute, add --backup-interval 1m")


def _check_logs(config: ServerConfig, settings: Mapping[str, Setting], warnings: list[str]) -> None:
    if config.log_rotation is not None and all(output in logs.STREAMS for output in config.log_outputs):
        warnings.append("--enable-log-rotation has no effect, because --log-outputs names no file")
    text, source = settings.get("audit-log", Setting("", ""))[:2]
    if text.lower() in UNLIKELY_FILE_NAMES:
        raise ConfigurationError(
            f'{source} names the file {Path(text).absolute()}: give "-" for the standard output, remove the setting '
            f"for no audit log, or give ./{text} to keep this file"
        )


def _check_support(settings: Mapping[str, Setting], warnings: list[str]) -> None:
    """Raise ConfigurationError for unsupported flags, and add a warning for ignored ones."""
    for gate in sorted(_gates(settings) - GATES.keys()):
        warnings.append(f"{gate} in {settings['feature-gates'].source} has no effect in this server and is ignored")
    for name in sorted(settings):
        text, source = settings[name][:2]
        default, harm = UNSUPPORTED.get(name) or (IGNORED.get(name), "")
        if default is None or text == "" or normal(name, text) in [normal(name, value) for value in default.split("|")]:
            continue
        if harm:
            raise ConfigurationError(
                f"{source} is not implemented, so the server does not start. If it were ignored, {harm}"
            )
        note = f" ({IGNORED_NOTES[name]})" if name in IGNORED_NOTES else ""
        warnings.append(f"{source} has no effect in this server and is ignored{note}")


def _gates(settings: Mapping[str, Setting]) -> set[str]:
    """The names that --feature-gates turns on."""
    text = settings["feature-gates"].text if "feature-gates" in settings else ""
    return set(re.findall(r"(\w+)=(?:true|t|1)\b", text, re.IGNORECASE))


def _corruption_checks(settings: Mapping[str, Setting]) -> CorruptionChecks:
    """The times at which members compare their states."""
    gates = _gates(settings)
    at_start, compacted = [
        gate in gates or (flag in settings and settings[flag].text in TRUE) for gate, flag in GATES.items()
    ]
    names = ("corrupt-check-time", "compact-hash-check-time")
    interval, pause = [
        _duration(settings, (name, f"experimental-{name}"), default)
        for name, default in zip(names, (0, 60 * SECOND), strict=True)
    ]
    return CorruptionChecks(at_start, interval, max(pause, SECOND) if compacted else 0)


def _initial_cluster(
    settings: Mapping[str, Setting], default: Mapping[str, tuple[str, ...]]
) -> Mapping[str, tuple[str, ...]]:
    """The initial members and their peer URLs. By default it is this member alone, as in etcd."""
    setting = settings.get("initial-cluster")
    return default if setting is None else parse_cluster(setting.source, setting.text)


def _keyspace_urls(settings: Mapping[str, Setting]) -> Mapping[str, tuple[str, ...]]:
    """The URLs of the keyspaces that have a port of their own, by the keyspace's name."""
    setting = settings.get("listen-keyspace-urls")
    return parse_cluster(setting.source, setting.text) if setting is not None and setting.text else {}


def _engine_settings(settings: Mapping[str, Setting]) -> Settings:
    default = Settings()
    return msgspec.structs.replace(
        default,
        heartbeat=_number(settings, "heartbeat-interval", default.heartbeat // MILLISECOND) * MILLISECOND,
        election_timeout=_number(settings, "election-timeout", default.election_timeout // MILLISECOND) * MILLISECOND,
        compact_every=max(1, _number(settings, "snapshot-count", default.compact_every)),
        priority=_number(settings, "leader-priority", 0),
        phase2_quorum=_number(settings, "phase2-quorum", 0),
        lease=_number(settings, "leader-lease", 0) * MILLISECOND,
        clock_drift=_number(settings, "clock-drift", default.clock_drift // PERCENT) * PERCENT,
    )


def _retention(settings: Mapping[str, Setting]) -> Retention:
    """The history that automatic compaction keeps. A number without a unit means hours, or revisions."""
    mode = _one_of(settings, "auto-compaction-mode", ("periodic", "revision"), "periodic")
    setting = settings.get("auto-compaction-retention")
    kept = settings.get("keep-history")
    max_age = duration(kept) if kept is not None and kept.text else 0
    if setting is None or setting.text in ("", "auto"):
        return Retention.up_to(max_age)
    if mode == "revision":
        return Retention(revisions=number(setting))
    return Retention(age=int(setting.text) * HOUR if setting.text.isdecimal() else duration(setting))


def _backup_settings(settings: Mapping[str, Setting], default: BackupSettings) -> BackupSettings:
    is_incremental = "backup-incremental" in settings and settings["backup-incremental"].text in TRUE
    interval = _duration(
        settings, ("backup-interval",), INCREMENTAL_BACKUP_INTERVAL if is_incremental else default.interval
    )
    if is_incremental and "backup-keep" in settings and "backup-interval" not in settings:
        interval = default.interval  # Otherwise a number that has meant two days would keep 48 minutes.
    keep = default.keep
    if is_incremental:
        day = default.keep * default.interval
        keep = max(keep, day // max(interval, INCREMENTAL_BACKUP_INTERVAL))
    period = _duration(settings, ("backup-retention",), default.period)
    return BackupSettings(
        (settings["backup-dir"].text or None) if "backup-dir" in settings else None,
        interval,
        _number(settings, "backup-keep", keep),
        is_incremental,
        0 if "backup-keep" in settings else period,  # A count still counts beside the settings of `ostraka init`.
    )


def _tls(settings: Mapping[str, Setting], prefix: str) -> TlsConfig:
    """The TLS settings of the clients' port (`prefix` is ""), or of the port for members (`peer-`)."""
    text = {name: setting.text for name, setting in settings.items() if setting.text}
    own = prefix or "client-"  # The prefix of flags whose names differ for the clients' port.
    skip = "peer-skip-client-san-verification"
    return TlsConfig(
        is_peer=bool(prefix),
        cert_file=_path(settings, f"{prefix}cert-file"),
        key_file=_path(settings, f"{prefix}key-file"),
        trusted_ca_file=_path(settings, f"{prefix}trusted-ca-file"),
        client_cert_auth=text.get(f"{prefix}client-cert-auth") in TRUE,
        crl_file=_path(settings, f"{own}crl-file"),
        allowed_cns=_list(settings, f"{own}cert-allowed-cn"),
        allowed_hostnames=_list(settings, f"{own}cert-allowed-hostname"),
        client_cert_file=_path(settings, f"{prefix}client-cert-file"),
        client_key_file=_path(settings, f"{prefix}client-key-file"),
        skip_san_verification=(text.get(skip) or text.get(f"experimental-{skip}")) in TRUE,
        auto=text.get(f"{prefix}auto-tls") in TRUE and f"{prefix}cert-file" not in text,  # As in etcd, files win.
        validity_years=_number(settings, "self-signed-cert-validity", 1, minimum=1),
        min_version=text.get("tls-min-version", "TLS1.2"),
        max_version=text.get("tls-max-version", "TLS1.3"),
        cipher_suites=_list(settings, "cipher-suites"),
    )


def _urls(settings: Mapping[str, Setting], name: str, default: tuple[str, ...]) -> tuple[str, ...]:
    setting = settings.get(name)
    return default if setting is None else parse_urls(setting.source, setting.text)


def _optional_urls(settings: Mapping[str, Setting], name: str) -> tuple[str, ...]:
    return _urls(settings, name, ()) if _list(settings, name) else ()


def _list(settings: Mapping[str, Setting], name: str) -> tuple[str, ...]:
    """The parts of a comma-separated list, without empty ones."""
    text = settings[name].text if name in settings else ""
    return tuple(part.strip() for part in text.split(",") if part.strip())


def _path(settings: Mapping[str, Setting], name: str) -> Path | None:
    setting = settings.get(name)
    return Path(require_local(setting.text, setting.source)) if setting is not None and setting.text else None


def _number(settings: Mapping[str, Setting], name: str, default: int, minimum: int = 0) -> int:
    setting = settings.get(name)
    return default if setting is None else number(setting, minimum)


def _duration(settings: Mapping[str, Setting], names: Sequence[str], default: Duration) -> Duration:
    """The duration under the first of these names that is set."""
    return next((duration(settings[name]) for name in names if name in settings), default)


def _one_of(settings: Mapping[str, Setting], name: str, choices: tuple[str, ...], default: str) -> str:
    setting = settings.get(name)
    if setting is None:
        return default
    if setting.text not in choices:
        raise ConfigurationError(f'invalid value "{setting.text}" for {setting.source}: give {" or ".join(choices)}')
    return setting.text
