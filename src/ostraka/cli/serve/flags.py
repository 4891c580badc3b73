"""The flags of `ostraka serve`: those of etcd, and Ostraka's own.

There are three groups. `SUPPORTED` flags work. `UNSUPPORTED` flags are errors, because ignoring them would lose data
or weaken security. All other flags of etcd are `IGNORED` with a warning, so that start scripts for etcd work. etcd's
default values are accepted for all flags.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import NamedTuple


class Kind(Enum):
    """The type of a flag's value."""

    TEXT = "string"
    NUMBER = "number"
    BOOLEAN = "true|false"
    DURATION = "duration"


class Flag(NamedTuple):
    """A flag of `ostraka serve`, which is also a key of its configuration file."""

    name: str
    kind: Kind
    default: str
    help: str


def _words(text: str) -> list[str]:
    return text.split()


T, N, B, D = Kind.TEXT, Kind.NUMBER, Kind.BOOLEAN, Kind.DURATION

_COMMON = (
    Flag("name", T, "default", "Name of this member."),
    Flag(
        "data-dir",
        T,
        "${name}.ostraka",
        "Path of the data directory. Without it, a server that has no data takes the directory\n"
        "in $OSTRAKA_ENDPOINTS, unless that is for another --name.",
    ),
    Flag(
        "config-file",
        T,
        "",
        "Path of a YAML file with these names as keys. Flags and environment variables override it.\n"
        "      In its values, ${config-dir} stands for the directory of the file.",
    ),
    Flag(
        "listen-client-urls",
        T,
        "http://localhost:2379",
        "URLs to listen on for clients, comma-separated: http://address:port or unix://path, with TLS\n"
        "      https://address:port or unixs://path. 0.0.0.0 and [::] are all IPv4 and IPv6 addresses.",
    ),
    Flag("advertise-client-urls", T, "http://localhost:2379", "URLs by which clients reach this member."),
    Flag("listen-peer-urls", T, "http://localhost:2380", "URLs to listen on for other members."),
    Flag("initial-advertise-peer-urls", T, "http://localhost:2380", "URLs by which other members reach this member."),
    Flag(
        "initial-cluster", T, "default=http://localhost:2380", "All members of the cluster: name=URL, comma-separated."
    ),
    Flag(
        "initial-cluster-state",
        T,
        "new",
        "'new' for a new cluster; 'existing' to join a running one; 'auto': a member without data asks the others.\n"
        "      It bootstraps a cluster if all of them run and have no data. Otherwise it waits until it is added.",
    ),
    Flag("initial-cluster-token", T, "etcd-cluster", "Distinguishes clusters that use the same URLs."),
)

_SCALING = (
    Flag(
        "join",
        T,
        "",
        "Run a data node instead of a member: client URLs of the cluster, comma-separated. Its default peer URL has\n"
        "      the address from which this machine reaches the first of them, and is also its default name.",
    ),
    Flag("join-user", T, "", "NAME:PASSWORD of a user with the role root, for the first start with --join."),
    Flag("join-cacert", T, "", "CAs of the servers of --join, in PEM format. Default: the CAs of the system."),
    Flag("join-cert", T, "", "Client certificate for --join, if the servers require one."),
    Flag("join-key", T, "", "Private key of --join-cert."),
    Flag("zone", T, "", "Failure domain of this node, such as a rack. Replicas are placed in different zones."),
    Flag("repair-after", D, "5m", "Time after which the replicas of a silent node are restored on other nodes."),
    Flag("processes", N, "1", "Number of processes behind the clients' port. All but the first are data nodes."),
    Flag("process-peer-port", N, "0", "Peer port of the second process; the others follow it. 0: the peer port + 10."),
)

_STORAGE = (
    Flag("wal-dir", T, "", "Path of a separate directory for the write-ahead log, for example on a faster disk."),
    Flag(
        "quota-backend-bytes",
        N,
        "0",
        "Maximum data size in bytes; above it, puts are refused. 0 or -1: limited only by the disk.",
    ),
    Flag(
        "keep-history",
        T,
        "0",
        "Keep history for this time, such as 24h or 7d, and less if space is short. 0: no age limit. `ostraka init`\n"
        "      sets 24h. A time or a number in --auto-compaction-retention has priority.",
    ),
    Flag(
        "auto-compaction-retention",
        T,
        "",
        "History to keep; older history is compacted. periodic: a time such as 30m, or a number of hours. revision:\n"
        "      a number of revisions. 0: never compact. auto, the default: follow --keep-history; without it, compact\n"
        "      history older than 24h while the data takes over half its space, and newer history before it is full.",
    ),
    Flag("auto-compaction-mode", T, "periodic", "Unit of --auto-compaction-retention: periodic (time) or revision."),
    Flag("snapshot-count", N, "1000", "Number of log entries after which the log is compacted."),
    Flag("backup-dir", T, "", "Directory or s3://BUCKET/PREFIX for scheduled backups of the cluster. Default: none."),
    Flag(
        "backup-incremental",
        B,
        "false",
        "Let scheduled backups save only the changes, compressed. --backup-interval then defaults to 1m, and\n"
        "      --backup-keep to the backups of a day: at least 24, and at most 1440.\n"
        "      If you give only --backup-keep, the interval stays 1h.",
    ),
    Flag("backup-interval", D, "1h", "Time between scheduled backups."),
    Flag("backup-keep", N, "24", "Number of scheduled backups to keep. Older ones are deleted."),
    Flag(
        "backup-retention",
        D,
        "0",
        "Keep scheduled backups for this period, such as 7d: all for an hour, then one of each hour for four days,\n"
        "      then one of each day. 0: count them instead. If you give --backup-keep, that applies.",
    ),
    Flag(
        "await-restore",
        B,
        "true",
        "If all members start without data, and --backup-dir has backups, serve no client until an operator restores\n"
        "      one, or starts empty. --auto-restore replaces this default. If you give the flag yourself,\n"
        "      --initial-cluster-state new means auto even without backups.",
    ),
    Flag(
        "auto-restore",
        B,
        "false",
        "If all members start without data, restore this cluster's newest backup in --backup-dir before clients are\n"
        "      served. Give it to all members. --initial-cluster-state new then means auto.",
    ),
)

DEFAULT_LOG_ROTATION = '{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}'

_MONITORING = (
    Flag("log-level", T, "info", "Minimum level of log messages: debug, info, warn or error."),
    Flag("log-format", T, "console", "Format of the log: console (plain text) or json, with etcd's keys."),
    Flag(
        "log-outputs",
        T,
        "default",
        "Outputs of the log, comma-separated: stderr, stdout, paths of files, or default, which is stderr.",
    ),
    Flag("enable-log-rotation", B, "false", "Rotate the files of --log-outputs by size."),
    Flag(
        "log-rotation-config-json",
        T,
        DEFAULT_LOG_ROTATION,
        "Limits for --enable-log-rotation. maxsize: the size of a file, in MiB. maxbackups: the number of rotated\n"
        "      files to keep; 0: all. The other keys are ignored.",
    ),
    Flag(
        "audit-log",
        T,
        "",
        "File that gets a line of JSON for each change, login and denied call, with its user; -: the standard output.",
    ),
    Flag("listen-metrics-urls", T, "", "Additional URLs for /metrics, /health, /livez and /readyz only."),
    Flag("metrics", T, "basic", "extensive: also show the durations of all gRPC calls (grpc_server_handling_seconds)."),
)

_CLIENTS = (
    Flag(
        "listen-keyspace-urls",
        T,
        "",
        "Additional URLs for the clients of sharded keyspaces, comma-separated: orders=http://address:port. There,\n"
        "      etcd's clients use this keyspace instead of the default one.",
    ),
    Flag("listen-client-http-urls", T, "", "URLs for HTTP clients. Then --listen-client-urls serve only gRPC."),
    Flag("enable-grpc-gateway", B, "true", "Serve the JSON gateway at /v3."),
    Flag(
        "cors",
        T,
        "",
        "Origins whose pages may use the JSON gateway from a browser, comma-separated: https://example.com; *: all.",
    ),
    Flag(
        "host-whitelist",
        T,
        "",
        "Host names under which the JSON gateway and the dashboard are reached without TLS, comma-separated; *: all.\n"
        "      IP addresses, localhost and the hosts of this member's client URLs are always accepted. Without this\n"
        "      flag, only requests of browsers are checked.",
    ),
    Flag("max-request-bytes", N, "1572864", "Maximum size of a client request, in bytes. At most 67108864 (64 MiB)."),
    Flag("max-txn-ops", N, "128", "Maximum number of operations in a transaction."),
    Flag("warning-unary-request-duration", D, "300ms", "Log slower requests, with their user, address and keys."),
    Flag("watch-progress-notify-interval", D, "10m", "Time between progress notifications to a watch without events."),
)

_USERS = (
    Flag(
        "require-users",
        B,
        "false",
        "Enable users, and keep them enabled. A missing user root is created without a password, so this needs\n"
        "      --client-cert-auth.",
    ),
    Flag(
        "auth-token",
        T,
        "simple",
        "Kind of the tokens that users get when they log in: simple, or\n"
        "      jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m. Give all members the same keys.",
    ),
    Flag("auth-token-ttl", N, "300", "Lifetime of a simple token after its last use, in seconds."),
    Flag(
        "bcrypt-cost", N, "10", "Cost of the hashes of passwords, from 4 to 31. Each step doubles the time of a login."
    ),
)

_CLIENT_TLS = (
    Flag("cert-file", T, "", "TLS certificate for clients, in PEM format, with the certificates of its issuers."),
    Flag("key-file", T, "", "Private key of --cert-file, in PEM format."),
    Flag("client-cert-auth", B, "false", "Require client certificates. Their CommonName is the client's user name."),
    Flag(
        "trusted-ca-file",
        T,
        "",
        "CAs of client certificates, in PEM format. With this file, clients must present a certificate.\n"
        "      --client-cert-auth needs it.",
    ),
    Flag("client-crl-file", T, "", "Revocation list: clients with these certificates are refused. DER or PEM format."),
    Flag("client-cert-allowed-hostname", T, "", "Accept only client certificates for one of these hosts."),
    Flag("client-cert-allowed-cn", T, "", "Accept only client certificates with one of these CommonNames."),
    Flag("auto-tls", B, "false", "Use a generated certificate for clients. It encrypts, but proves no identity."),
)

_PEER_TLS = (
    Flag("peer-cert-file", T, "", "TLS certificate for other members, in PEM format, for the host in the peer URL."),
    Flag("peer-key-file", T, "", "Private key of --peer-cert-file, in PEM format."),
    Flag("peer-client-cert-auth", B, "false", "Require certificates of the members that connect to this one."),
    Flag(
        "peer-trusted-ca-file",
        T,
        "",
        "CAs of the members' certificates, in PEM format. With this file, other members must present a certificate.",
    ),
    Flag("peer-crl-file", T, "", "Revocation list: members with these certificates are refused. DER or PEM format."),
    Flag("peer-cert-allowed-cn", T, "", "Accept only members whose certificate has one of these CommonNames."),
    Flag("peer-cert-allowed-hostname", T, "", "Accept only members whose certificate is for one of these hosts."),
    Flag(
        "peer-client-cert-file",
        T,
        "",
        "Certificate that this member presents when it connects to others. Default: --peer-cert-file.",
    ),
    Flag("peer-client-key-file", T, "", "Private key of --peer-client-cert-file."),
    Flag(
        "peer-skip-client-san-verification",
        B,
        "false",
        "Accept a member whose certificate is not for the host in its peer URL, when it connects to this one.",
    ),
    Flag("peer-auto-tls", B, "false", "Use generated certificates between members. Members don't check them."),
    Flag(
        "peer-tls-upgrade",
        B,
        "false",
        "Turn on TLS between members by one rolling restart: call members whose recorded peer URL has http:// with\n"
        "      TLS, and without it if that fails. Once all use TLS, record this member's URL with https://.",
    ),
)

_ALL_TLS = (
    Flag("tls-min-version", T, "TLS1.2", "Lowest version of TLS for clients and members: TLS1.2 or TLS1.3."),
    Flag("tls-max-version", T, "TLS1.3", "Highest version of TLS for clients and members: TLS1.2 or TLS1.3."),
    Flag(
        "cipher-suites",
        T,
        "",
        "Cipher suites for TLS 1.2, comma-separated, by Go's or OpenSSL's names. Default: those of OpenSSL.",
    ),
    Flag("self-signed-cert-validity", N, "1", "Validity of a generated certificate, in years."),
)

_CONSENSUS = (
    Flag(
        "consensus",
        T,
        "raft",
        "Consensus protocol: raft, multipaxos, pbft, or your own as module:name. All nodes have the same, for ever.",
    ),
    Flag("heartbeat-interval", N, "100", "Time between heartbeats of the leader, in milliseconds."),
    Flag(
        "election-timeout",
        N,
        "1000",
        "Time without a heartbeat before an election starts, in milliseconds. Up to the default, a silent leader on a\n"
        "      local network is replaced sooner.",
    ),
    Flag(
        "leader-priority",
        N,
        "0",
        "Priority for leadership. A leader transfers the leadership to a voter with a higher number that has\n"
        "      caught up.",
    ),
    Flag(
        "leader-lease",
        N,
        "0",
        "Duration of the leader's lease, in milliseconds: for that time after it proposed an entry, the leader\n"
        "      serves linearizable reads without asking a quorum. 0: no lease. Maximum: the election timeout. The\n"
        "      cost: a new leader delays its writes until the lease and the clock drift have passed since its log\n"
        "      last grew, or since it started. Reads may be stale if clocks differ in speed by more than\n"
        "      --clock-drift, or if a clock stops, as when a virtual machine is paused.",
    ),
    Flag(
        "clock-drift",
        N,
        "20",
        "Maximum difference in speed between the clocks of two members, in percent. Used by --leader-lease.",
    ),
    Flag(
        "phase2-quorum",
        N,
        "0",
        "Only for multipaxos: number of members that must accept a write; 0: a majority. With q of n members,\n"
        "      writes wait for fewer disks, but an election needs n - q + 1 members. It must be the same on all\n"
        "      members, and never change.",
    ),
    Flag("node-key", T, "", "Only for pbft: file with this member's private key, from `ostraka keys init`."),
    Flag(
        "cluster-keys",
        T,
        "",
        "Only for pbft: the bootstrap file, or cluster.pub from `ostraka keys init`.",
    ),
)

_MEMBERSHIP = (
    Flag(
        "auto-join",
        B,
        "false",
        "Add a member that starts without data and has the cluster's token, in place of any member at its address.\n"
        "      With users, it also needs a certificate of --peer-trusted-ca-file. Give this flag to all members.\n"
        "      --initial-cluster-state new then means auto.",
    ),
    Flag(
        "rejoin-id",
        T,
        "",
        "An id that restarts keep, such as a pod's. A removed node that starts with another one renames its data\n"
        "      directory, and joins as a new node. A member also needs --auto-join.",
    ),
    Flag(
        "strict-reconfig-check",
        B,
        "true",
        "Add a member only if the running voters would be a majority even with it. Removals are always checked.",
    ),
    Flag("max-learners", N, "1", "Maximum number of learners. New members that will vote don't count."),
    Flag(
        "hold-command-version",
        B,
        "false",
        "During an upgrade, keep the cluster's command version, so that all nodes can return to the old release.",
    ),
)

_CORRUPTION_CHECKS = (
    Flag(
        "feature-gates",
        T,
        "",
        "InitialCorruptCheck=true: compare the state with those of the other members before clients are served.\n"
        "      CompactHashCheck=true: compare them after compactions.",
    ),
    Flag("corrupt-check-time", D, "0s", "Time between two comparisons of all replicas; 0s: never."),
    Flag("compact-hash-check-time", D, "1m", "Minimum time between two comparisons after compactions."),
)

_COMPATIBILITY = (
    Flag(
        "client-cert-file",
        T,
        "",
        "Only for compatibility: in etcd, the certificate for connections of the server to its own port. It must be\n"
        "      valid, but is not used.",
    ),
    Flag("client-key-file", T, "", "Private key of --client-cert-file."),
    Flag("experimental-initial-corrupt-check", B, "false", "Older form of --feature-gates=InitialCorruptCheck=true."),
    Flag("experimental-compact-hash-check-enabled", B, "false", "Older form of --feature-gates=CompactHashCheck=true."),
    Flag("experimental-corrupt-check-time", D, "0s", "Older name of --corrupt-check-time."),
    Flag("experimental-compact-hash-check-time", D, "1m", "Older name of --compact-hash-check-time."),
    Flag("experimental-max-learners", N, "1", "Older name of --max-learners."),
    Flag("experimental-warning-unary-request-duration", D, "300ms", "Older name of --warning-unary-request-duration."),
    Flag("experimental-watch-progress-notify-interval", D, "10m", "Older name of --watch-progress-notify-interval."),
    Flag(
        "experimental-peer-skip-client-san-verification",
        B,
        "false",
        "Older name of --peer-skip-client-san-verification.",
    ),
)

SECTIONS: dict[str, tuple[Flag, ...]] = {
    "Common flags": _COMMON,
    "Data nodes, zones and processes": _SCALING,
    "Storage and backups": _STORAGE,
    "Logs and metrics": _MONITORING,
    "Ports and limits for clients": _CLIENTS,
    "Users": _USERS,
    "TLS for clients": _CLIENT_TLS,
    "TLS between nodes": _PEER_TLS,
    "TLS on all ports": _ALL_TLS,
    "Consensus and elections": _CONSENSUS,
    "Membership changes and upgrades": _MEMBERSHIP,
    "Checks for corruption": _CORRUPTION_CHECKS,
    "Only for compatibility with etcd": _COMPATIBILITY,
}
"""The supported flags under their headings in the help, the most used ones first."""
SUPPORTED: tuple[Flag, ...] = tuple(flag for flags in SECTIONS.values() for flag in flags)

_DISCOVERY = "each member would start a separate cluster: list the members in --initial-cluster instead"

# For each flag: etcd's default value, which is accepted, and the harm of ignoring another value, with the next step.
UNSUPPORTED: dict[str, tuple[str, str]] = {
    "ca-file": ("", "clients would need no certificate: give --trusted-ca-file instead"),
    "peer-ca-file": ("", "members would need no certificate: give --peer-trusted-ca-file instead"),
    "force-new-cluster": (
        "false",
        "this member would stay in its former cluster: run `ostraka recover` instead, with the data of all survivors",
    ),
    "proxy": ("off", "clients would write to a separate database: run a data node with --join instead"),
    "discovery": ("", _DISCOVERY),
    "discovery-srv": ("", _DISCOVERY),
    "discovery-endpoints": ("", _DISCOVERY),
    "discovery-token": ("", _DISCOVERY),
}
GATES = {
    "InitialCorruptCheck": "experimental-initial-corrupt-check",
    "CompactHashCheck": "experimental-compact-hash-check-enabled",
}
"""Supported names in --feature-gates, each with the older flag for the same feature. Others are ignored."""

# Each flag with the values that cause no warning, as `a|b`: the defaults of etcd's versions, or what this server does.
IGNORED: dict[str, str] = dict(
    flag.split("=", maxsplit=1)
    for flag in _words(
        "initial-election-tick-advance=true pre-vote=true socket-reuse-address=false|true socket-reuse-port=false "
        "enable-v2=false experimental-enable-v2v3= debug=false log-output=default disable-log-sampling=false|true "
        "enable-distributed-tracing=false experimental-enable-distributed-tracing=false "
        "enable-pprof=false unsafe-no-fsync=false experimental-enable-lease-checkpoint=false "
        "experimental-enable-lease-checkpoint-persist=false "
        "experimental-txn-mode-write-with-shared-buffer=true "
        "experimental-memory-mlock=false memory-mlock=false experimental-stop-grpc-service-on-defrag=false "
        "experimental-max-learners-check=false v2-compat=false max-snapshots=5 max-wals=5 "
        "backend-bbolt-freelist-type=map experimental-backend-bbolt-freelist-type=map backend-batch-interval= "
        "backend-batch-limit=0 max-concurrent-streams=4294967295 grpc-keepalive-min-time=5s grpc-keepalive-interval=2h "
        "grpc-keepalive-timeout=20s raft-read-timeout=5s raft-write-timeout=5s discovery-fallback=proxy|exit "
        "discovery-proxy= discovery-srv-name= discovery-dial-timeout=2s discovery-request-timeout=5s "
        "discovery-keepalive-time=2s discovery-keepalive-timeout=6s discovery-insecure-transport=true "
        "discovery-insecure-skip-tls-verify=false discovery-cert= discovery-key= discovery-cacert= discovery-user= "
        "discovery-password= v2-deprecation=not-yet|write-only "
        "logger=zap log-package-levels= "
        "experimental-distributed-tracing-address=localhost:4317 experimental-distributed-tracing-service-name=etcd "
        "experimental-distributed-tracing-instance-id= experimental-distributed-tracing-sampling-rate=0 "
        "distributed-tracing-address=localhost:4317 distributed-tracing-service-name=etcd "
        "distributed-tracing-instance-id= distributed-tracing-sampling-rate=0 proxy-failure-wait=5000 "
        "proxy-refresh-interval=30000 proxy-dial-timeout=1000 proxy-write-timeout=5000 proxy-read-timeout=0 "
        "experimental-compaction-batch-limit=1000 experimental-compaction-sleep-interval=10ms "
        "experimental-warning-apply-duration=100ms "
        "experimental-downgrade-check-time=5s "
        "experimental-bootstrap-defrag-threshold-megabytes=0 experimental-snapshot-catchup-entries=5000 "
        "bootstrap-defrag-threshold-megabytes=0 compaction-batch-limit=1000 compaction-sleep-interval=10ms "
        "experimental-snapshot-catch-up-entries=5000 "  # The spelling in etcd's configuration file.
        "downgrade-check-time=5s snapshot-catchup-entries=5000 warning-apply-duration=100ms"
    )
)

# For some ignored flags, the behaviour of this server, as an addition to the warning.
IGNORED_NOTES: dict[str, str] = {
    "unsafe-no-fsync": "this server always calls fsync",
    "enable-pprof": "there is no /debug/pprof",
    "experimental-enable-lease-checkpoint": "leases always keep their remaining time",
    "experimental-enable-lease-checkpoint-persist": "leases always keep their remaining time",
    "socket-reuse-address": "SO_REUSEADDR is always set",
    "socket-reuse-port": "a second server can't share the ports",
    "enable-v2": "only etcd's API v3 is served",
    "experimental-enable-v2v3": "only etcd's API v3 is served",
    "debug": "give --log-level debug instead",
    "log-output": "give --log-outputs instead",
    "pre-vote": "pre-vote is always on",
}


def _kind(default: str) -> Kind:
    """The type of a flag's value, derived from its default."""
    if default in ("true", "false", "false|true"):
        return B
    return D if re.fullmatch(r"\d+(ms|s|m|h)", default) else T


KINDS: dict[str, Kind] = {
    **{flag.name: flag.kind for flag in SUPPORTED},
    **{name: _kind(default) for name, (default, _) in UNSUPPORTED.items()},
    **{name: _kind(default) for name, default in IGNORED.items()},
}


def usage() -> str:
    """The text of `ostraka serve --help`."""
    lines = [
        "Usage: ostraka serve [flags]",
        "       ostraka serve --check [flags]",
        "       ostraka serve --version",
        "",
        "Run one node of a cluster. It accepts most of etcd's flags, and has its own. Each is shown with its default.",
        "--check only reports what would stop the start, with the node's data or without. The node may be running.",
    ]
    for heading, flags in SECTIONS.items():
        lines += ["", f"{heading}:"]
        for flag in flags:
            lines += [f"  --{flag.name} '{flag.default}'", f"      {flag.help}"]
    lines += [
        "",
        "Each flag can also be set by an environment variable or in the file of --config-file. Priority, highest",
        "first: flag, OSTRAKA_<FLAG>, ETCD_<FLAG>, file. Example: OSTRAKA_DATA_DIR sets --data-dir.",
        "Other flags of etcd are ignored with a warning. They are errors only if that would lose data or weaken",
        "security. etcd's default values are accepted for all flags.",
    ]
    return "\n".join(lines)
