"""Finds problems of a cluster, each with its cause and the next step, for `ostraka doctor` and the dashboard."""

from __future__ import annotations

import contextlib
import http.client
import re
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, NamedTuple

from ostraka.api import etcd
from ostraka.api.monitoring import MAX_FSYNC_DURATION, MAX_LOOP_DELAY, Health, NodeStatus
from ostraka.client.blocking import Client
from ostraka.client.connections.endpoints import UNIX, parse_endpoint
from ostraka.client.topology import SETTLING_TIME, network_problem, read_health
from ostraka.errors import OstrakaError, PermissionDenied, TlsError, Unauthenticated
from ostraka.transport.http2 import PREFACE, frames

MAX_CLOCK_SKEW: Final = 2.0
"""Maximum normal difference between the clocks of two machines, in seconds."""
MAX_SIBLINGS: Final = 10
"""Maximum normal number of siblings of a register in a bucket."""
MAX_REPAIR_LAG: Final = 600.0
"""Maximum normal time in seconds since a replica of buckets was compared with all others."""
MAX_LAG: Final = 5000
"""Maximum normal number of log entries that a member has not applied yet.

A member that lags further behind may need entries that the leader has already removed from its log. Then it must load a
snapshot of the whole state.
"""
MAX_ASKED: Final = 8
"""Maximum number of nodes that are asked for their metrics at the same time."""

CLUSTER: Final = "cluster"  # The place of a problem that no single endpoint has.
FOR_NO_LEADER: Final = "start the missing members, and check that the members reach one another at their peer URLs"
FOR_PARTITION: Final = "check the firewalls, routes and certificates between their peer URLs"
FOR_SLOW_DISK: Final = "put --data-dir on an SSD that no other program uses; until then, increase --heartbeat-interval"
FOR_LAG: Final = "reduce the load, or use a faster disk or processor"
FOR_OVERLOAD: Final = "give it its own processor core, or reduce the load"
ALARMS: Final = {
    "NOSPACE": (
        "the disk of a member is full, so puts are refused",
        "free disk space: delete keys, run `ostraka compaction` and `etcdctl defrag`; or delete other files",
    ),
    "CORRUPT": (
        "the data of members differ, or `ostraka mirror switch` has stopped this cluster, so all writes are refused",
        "after a switch, keep the alarm, and follow `ostraka mirror status` at the new cluster. Otherwise "
        "remove the member with the wrong data, run `etcdctl alarm disarm`, and add the member again",
    ),
}


class Finding(NamedTuple):
    """A problem: its place (an endpoint or the cluster), the cause, and the next step."""

    where: str
    what: str
    do: str
    is_outage: bool = False  # True: the dashboard shows it as an outage, and not as a warning.
    is_monitored: bool = False  # True: the dashboard finds such problems sooner, in the reports of the nodes.


class Access(NamedTuple):
    """The settings for connections to the endpoints."""

    ask: Callable[[str], tuple[Any, Any]]  # Returns the status of an endpoint, and its members, as `ask` does.
    tls: Callable[[], ssl.SSLContext]  # Makes the settings for requests in HTTP/1.1 to an endpoint with TLS.
    timeout: float  # Seconds.


class Examined(NamedTuple):
    """An endpoint that answers, with its replies."""

    endpoint: str
    status: Any  # `StatusResponse`
    members: Any  # `MemberListResponse`; None if the request failed.
    tls: ssl.SSLContext | None = None  # For requests in HTTP/1.1; None without TLS.


def diagnose(endpoints: Sequence[str], access: Access) -> tuple[list[Examined], list[Finding]]:
    """Ask all endpoints. Returns those that answer, and the problems."""
    examined: list[Examined] = []
    findings = [found for each in endpoints if (found := examine(each, access, examined)) is not None]
    for each in examined:
        findings += member_findings(each, access.timeout)
    return examined, [*findings, *cluster_findings(examined, access.timeout)]


def examine(endpoint: str, access: Access, examined: list[Examined]) -> Finding | None:
    """Send requests to an endpoint. Its replies are added to `examined`; if there are none, the problem is returned."""
    try:
        problem = find_protocol_problem(endpoint, access.timeout)
    except (socket.gaierror, UnicodeError):  # UnicodeError: it has an empty or very long part.
        return Finding(endpoint, "the host name is unknown", "compare it with --advertise-client-urls")
    except ConnectionRefusedError:
        return Finding(
            endpoint, "no server listens there", "start the member, or compare the port with --listen-client-urls"
        )
    except OSError as error:
        do = "compare host and port with --listen-client-urls, and allow them in the firewall"
        return Finding(endpoint, f"can't connect: {error or 'timed out'}", do)
    if problem is not None:
        return Finding(endpoint, *problem)
    try:
        status, members = access.ask(endpoint)
    except TlsError as error:
        return Finding(endpoint, "it can't be reached with TLS", str(error).partition(f"{endpoint}: ")[2])
    except (Unauthenticated, PermissionDenied) as error:
        return Finding(endpoint, f"the status request failed: {error}", "log in: give --user NAME")
    except (OstrakaError, OSError, http.client.HTTPException) as error:
        return Finding(endpoint, f"the status request failed: {error}", "read the log of this member")
    tls = access.tls() if parse_endpoint(endpoint).tls else None
    examined.append(Examined(endpoint, status, members, tls))
    return None


def ask(client: Client) -> tuple[Any, Any]:
    """The `StatusResponse` of an endpoint, and its `MemberListResponse`; None if that request fails."""
    with client:
        status = client.call("/etcdserverpb.Maintenance/Status", etcd.StatusRequest())
        with contextlib.suppress(OstrakaError):
            request = etcd.MemberListRequest(linearizable=False)
            return status, client.call("/etcdserverpb.Cluster/MemberList", request)
        return status, None


def find_protocol_problem(endpoint: str, timeout: float) -> tuple[str, str] | None:
    """Check that a server speaks HTTP/2. If not, returns the problem and the next step. Raises OSError.

    With TLS, it only checks that a server listens there.
    """
    with connect(endpoint, timeout) as sock:
        if parse_endpoint(endpoint).tls:
            return None
        sock.sendall(PREFACE + frames.settings({}))
        with contextlib.suppress(ConnectionResetError):
            try:
                reply = sock.recv(4096)
            except TimeoutError:
                do = "check if its process is suspended or overloaded, and if the port is that of an Ostraka member"
                return "it accepts connections, but does not answer", do
            if reply[3:4] == bytes([frames.SETTINGS]):
                return None
            if b"ostraka" in reply:
                return "this is a port for members, not for clients", "give the port of --listen-client-urls"
            if reply[:1] in (b"\x15", b"\x16"):
                return "it speaks TLS", "write https:// before the endpoint, as in --listen-client-urls"
            if reply.startswith(b"HTTP/1"):
                return "it speaks HTTP/1.1 only", "this is another server: compare the port with --listen-client-urls"
    return (
        "it does not speak HTTP/2",
        "if --listen-client-urls of the member has https://, write it before the endpoint, too; else compare the port",
    )


def member_findings(each: Examined, timeout: float) -> Iterator[Finding]:
    """Problems of one member, from its status and its metrics."""
    status = each.status
    if not status.leader:
        yield Finding(each.endpoint, "it knows no leader, so it accepts no writes", FOR_NO_LEADER, is_monitored=True)
    for error in status.errors:
        for kind, (what, do) in ALARMS.items():
            if kind in error:
                yield Finding(each.endpoint, f"{error.strip()}: {what}", do, is_monitored=True)
    lag = status.raftIndex - status.raftAppliedIndex
    if lag > MAX_LAG:
        what = f"it lags behind: {lag} log entries are not applied yet"
        yield Finding(each.endpoint, what, FOR_LAG, is_monitored=True)
    try:
        page = fetch(each.endpoint, "/metrics", timeout, each.tls)
    except (OSError, http.client.HTTPException) as error:
        yield Finding(each.endpoint, f"/metrics can't be read: {error}", "allow HTTP/1.1 in the firewall, too")
        return
    sync = quantile(page, "etcd_disk_wal_fsync_duration_seconds", 0.99)
    if sync > MAX_FSYNC_DURATION:
        what = f"slow disk: one sync in a hundred takes over {1000 * sync:.0f} ms"
        yield Finding(each.endpoint, what, FOR_SLOW_DISK, is_monitored=True)
    yield from bucket_findings(each.endpoint, page)
    late = quantile(page, "ostraka_loop_lateness_seconds", 0.99)
    if late > MAX_LOOP_DELAY:
        what = f"overload: one time in a hundred, its event loop is over {1000 * late:.0f} ms late"
        yield Finding(each.endpoint, what, FOR_OVERLOAD, is_monitored=True)
    clock = re.search(r"^ostraka_clock_seconds (\S+)$", page, re.MULTILINE)
    difference = 0.0 if clock is None else abs(float(clock[1]) - time.time())
    if difference > MAX_CLOCK_SKEW:
        do = "synchronize both clocks with NTP; the data are safe, but times in logs are misleading"
        yield Finding(each.endpoint, f"its clock and the clock of this machine differ by {difference:.0f} s", do)


def speed_findings(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """The nodes that are slow now. Their histograms cover their whole run, so these show a new problem late."""
    for node in nodes:
        if node.health and node.health.has_slow_disk:
            yield Finding(
                node.name, f"slow disk: its syncs take over {1000 * MAX_FSYNC_DURATION:.0f} ms", FOR_SLOW_DISK
            )
        if node.health and node.health.is_overloaded:
            yield Finding(node.name, "overload: its event loop is late", FOR_OVERLOAD)


def placement_findings(client: Client) -> list[Finding]:
    """Problems of the replicas of keyspaces. etcd and older members report none, and only root may ask."""
    try:
        reply = client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest())
    except OstrakaError:
        return []
    return [Finding(CLUSTER, each.what, each.advice, each.outage) for each in reply.findings]


def bucket_findings(endpoint: str, page: str) -> Iterator[Finding]:
    """Problems of the buckets' replica on one member, from its metrics."""
    metrics = {name: float(value) for name, value in re.findall(r"^ostraka_bucket_(\w+) (\S+)$", page, re.MULTILINE)}
    hints, siblings, lag = (metrics.get(name, 0.0) for name in ("hints", "siblings", "repair_lag_seconds"))
    if hints:
        do = "start the missing members; if a disk is lost, run `ostraka bucket ring --drop ID`"
        yield Finding(endpoint, f"it keeps {hints:.0f} writes to buckets for members that it can't reach", do)
    if siblings > MAX_SIBLINGS:
        do = "let clients read a register before they write it: the new value then replaces all siblings"
        yield Finding(endpoint, f"a register in a bucket has had {siblings:.0f} siblings", do)
    if lag > MAX_REPAIR_LAG:
        tombstones = metrics.get("tombstones", 0.0)
        do = f"start the missing members; until then, {tombstones:.0f} deleted keys can't be removed"
        yield Finding(endpoint, f"its buckets were last compared with those of all others {lag:.0f} s ago", do)


def cluster_findings(examined: Sequence[Examined], timeout: float) -> Iterator[Finding]:
    """Problems of the whole cluster: different clusters, releases that differ, and members that don't answer."""
    if len({each.status.header.cluster_id for each in examined}) > 1:
        shown = ", ".join(f"{each.endpoint}: {each.status.header.cluster_id:x}" for each in examined)
        yield Finding(
            CLUSTER, f"the endpoints belong to different clusters ({shown})", "give only the endpoints of one cluster"
        )
        return
    yield from clone_findings(examined, timeout)
    versions = sorted({software_release(each, timeout) for each in examined})
    if len(versions) > 1:
        yield Finding(CLUSTER, f"its members run {' and '.join(versions)}", "upgrade the older members")
    members = next((each.members.members for each in examined if each.members is not None), ())
    for each in members if len(members) > 1 else ():
        closed = [url for url in each.peerURLs[:1] if is_closed(url, timeout)]
        if closed and any(answers(url, timeout) for url in each.clientURLs):
            what = f"member {each.name} ({each.ID:x}) runs, but nothing listens at its peer URL {closed[0]}"
            yield Finding(CLUSTER, what, "correct its --listen-peer-urls, or run `ostraka member update`")
    voters = [each for each in members if not each.isLearner]
    missing = [each for each in voters if not any(answers(url, timeout) for url in each.clientURLs)]
    if missing:
        names = ", ".join(f"{each.name or 'never started'} ({each.ID:x})" for each in missing)
        available = len(voters) - len(missing)
        needed = (len(voters) + max(tolerated_faults(each, timeout) for each in examined)) // 2 + 1
        what = f"{len(missing)} of {len(voters)} voting members don't answer: {names}"
        if available < needed:
            what += f"; {needed} are needed, so there is no quorum"
        do = "start them with their data directories; if a disk is lost, remove the member, and add a new one"
        yield Finding(CLUSTER, what, do, is_monitored=True)


def clone_findings(examined: Sequence[Examined], timeout: float) -> Iterator[Finding]:
    """Two processes with the id of a cluster's only member. In a larger cluster, the other nodes notice that."""
    alone = [each for each in examined if each.members is not None and len(each.members.members) == 1]
    first: dict[str, tuple[str, str]] = {}  # For each id, an endpoint and the start of its process.
    for each in alone if alone[1:] else ():
        with contextlib.suppress(OSError, http.client.HTTPException):
            page = fetch(each.endpoint, "/metrics", timeout, each.tls)
            node, start = (re.search(f"^{name}.*", page, re.MULTILINE) for name in ("etcd_server_id", "process_start"))
            if node and start and first.setdefault(node[0], (each.endpoint, start[0]))[1] != start[0]:
                what = f"{first[node[0]][0]} and {each.endpoint} are two databases with one id: one is a clone"
                yield Finding(CLUSTER, what, "save a backup of each, and stop one of them", is_outage=True)


def network_findings(list_nodes: Callable[[], list[NodeStatus]], access: Access) -> list[Finding]:
    """A partition or broken links, if a second look confirms them."""
    for pause in (0, SETTLING_TIME):
        time.sleep(pause)
        try:
            nodes = list_nodes()
        except OstrakaError:  # etcd and earlier releases don't report their links.
            return []
        unheard = [each for each in nodes if each.health is None]
        with ThreadPoolExecutor(MAX_ASKED) as threads:
            for node, health in zip(unheard, threads.map(partial(ask_for_health, access), unheard), strict=True):
                node.health = health
        if not (problem := network_problem(nodes)):
            return []
    return [Finding(CLUSTER, problem, FOR_PARTITION)]


def ask_for_health(access: Access, node: NodeStatus) -> Health | None:
    """The health of a node from its port for clients; None if it does not answer there."""
    if not node.url:
        return None
    with contextlib.suppress(OstrakaError, OSError, http.client.HTTPException, ValueError):
        tls = access.tls() if parse_endpoint(node.url).tls else None
        return read_health(node, fetch(node.url, f"/metrics?process={node.process}", access.timeout, tls))
    return None


def software_release(each: Examined, timeout: float) -> str:
    """The name and release of a member's software. Its status has only the compatible version of etcd."""
    with contextlib.suppress(OSError, http.client.HTTPException):
        found = re.search(
            r'^ostraka_version{version="(.+)"} ', fetch(each.endpoint, "/metrics", timeout, each.tls), re.MULTILINE
        )
        if found is not None:
            return f"ostraka {found[1]}"
    return f"etcd {each.status.version}"


def tolerated_faults(each: Examined, timeout: float) -> int:
    """f, the number of Byzantine members that the cluster tolerates, from this member's metrics."""
    with contextlib.suppress(OSError, http.client.HTTPException):
        found = re.search(
            r"^ostraka_members_that_may_lie (\d+)", fetch(each.endpoint, "/metrics", timeout, each.tls), re.MULTILINE
        )
        if found is not None:
            return int(found[1])
    return 0


def answers(url: str, timeout: float) -> bool:
    """True if a server listens at this URL."""
    with contextlib.suppress(OSError, ValueError):
        connect(url, timeout).close()
        return True
    return False


def is_closed(url: str, timeout: float) -> bool:
    """True if the host of this URL refuses connections. Without an answer, a firewall may hide an open port."""
    try:
        connect(url, timeout).close()
    except (OSError, ValueError) as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def connect(endpoint: str, timeout: float) -> socket.socket:
    """A connection to this endpoint. Raises OSError."""
    address = parse_endpoint(endpoint)
    if not address.host.startswith(UNIX):
        return socket.create_connection((address.host, address.port), timeout)
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(timeout)
    try:
        sock.connect(address.path)
    except OSError:
        sock.close()
        raise
    return sock


def fetch(endpoint: str, path: str, timeout: float, tls: ssl.SSLContext | None = None) -> str:
    """Fetch the text of a page, such as /metrics, by HTTP/1.1. Raises OSError, HTTPException."""
    connection = http.client.HTTPConnection("localhost", timeout=timeout)
    connection.sock = connect(endpoint, timeout)
    if tls is not None:
        connection.sock = tls.wrap_socket(connection.sock, server_hostname=parse_endpoint(endpoint).server_name)
    try:
        connection.request("GET", path)
        return connection.getresponse().read().decode()
    finally:
        connection.close()


def quantile(page: str, name: str, part: float) -> float:
    """A quantile of a histogram in Prometheus' text format, as the upper bound of its bucket; 0 if it has no values.

    `part`: 0.99 for the 99th percentile.
    """
    buckets = [(float(bound), float(count)) for bound, count in _buckets(page, name)]
    total = max((count for _, count in buckets), default=0.0)
    reached = (bound for bound, count in buckets if count >= part * total)
    return next(reached, 0.0) if total else 0.0


def _buckets(page: str, name: str) -> list[tuple[str, str]]:
    return re.findall(rf'^{re.escape(name)}_bucket{{le="([^"]+)"}} (\S+)$', page, re.MULTILINE)
