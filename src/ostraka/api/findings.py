"""The findings of a cluster. `ostraka doctor`, `ostraka nodes`, the dashboard and the metrics all show those of `find`.

An outage needs evidence that requests fail. A node that is late, or that does not vote, is at most a warning.
(docs/decisions/0048-one-list-of-findings.md)

Evidence: tests/server/monitoring/test_findings.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import MAX_FSYNC_DURATION, Finding, NodeStatus
from ostraka.model.faults import faulty

MAX_LAG: Final = 5000  # Unapplied log entries.
MAX_NAMED_LINKS: Final = 8
SETTLING_TIME: Final = 3  # Seconds that an election may take, or for which two nodes' reports may disagree.

_FOR_NO_LEADER: Final = "start the missing members, and check that the members reach one another at their peer URLs"
_FOR_LOST_QUORUM: Final = "if their data is lost, keep that of the others, and continue with `ostraka recover`"
_FOR_PARTITION: Final = "check the firewalls, routes and certificates between their peer URLs"
_FOR_DISK: Final = "check its disk; if that is broken, stop the node, and replace it"
_CONDITIONS: Final = {
    "slow disk": (
        FindingKind.SLOW_DISK,
        "slow disk: it is much slower than the others, so this node does not lead",
        _FOR_DISK,
    ),
    "stalled": (FindingKind.SLOW_DISK, "stalled disk: a write does not end, so this node refuses calls", _FOR_DISK),
    "slow process": (
        FindingKind.OVERLOAD,
        "slow process: it waits much longer than the others, so this node does not lead",
        "check its machine for other programs, a CPU limit, swapping and pauses of its disk",
    ),
}
_ALARMS: Final = {
    "NOSPACE": (
        "the quota is full, or too few members have disk space, so puts are refused",
        "start members that are down, and delete other files on full disks; if the data itself is too large, enlarge "
        "the disks or the quota, or delete keys and run `ostraka compaction --all`, with --keyspace for sharded keys",
    ),
    "CORRUPT": (
        "the data of members differ, or `ostraka mirror switch` has stopped this cluster, so all writes are refused",
        "after a switch, keep the alarm, and follow `ostraka mirror status` at the new cluster. Otherwise "
        "remove the member with the wrong data, run `ostraka alarm disarm`, and add the member again",
    ),
}


def find(nodes: Sequence[NodeStatus]) -> list[Finding]:
    """All findings, outages first. Equal findings of several nodes are one."""
    heard = {peer for node in nodes if node.health for peer, works in node.health.links.items() if works}
    running = [node for node in nodes if node.health or node.id in heard]
    waiting = {node.id for node in nodes for finding in node.findings if finding.kind == FindingKind.WAITING}
    down = [node for node in nodes if not node.health and node.id not in heard | waiting]
    reported = [finding for node in nodes for finding in node.findings]
    is_pbft = any(node.health and node.health.tolerated_faults for node in nodes)
    left = [node for node in running if node.votes]
    has_quorum = len(left) >= _quorum(sum(node.votes for node in nodes), left)
    full = {name for finding in reported if finding.kind == FindingKind.FULL_DISK for name in finding.where}
    down_findings = [_down(node, is_pbft, has_quorum, node.name in full) for node in down]
    locations: dict[Finding, set[str]] = {}
    for finding in (*_leader(nodes, running), *_network(running), *down_findings, *reported, *of_health(nodes)):
        locations.setdefault(replace(finding, where=()), set()).update(finding.where)
    findings = [replace(finding, where=tuple(sorted(where))) for finding, where in locations.items()]
    return sorted(findings, key=lambda finding: not finding.outage)


def of_health(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """The findings that don't depend on the links."""
    healths = [((node.name or node.id,), node.health) for node in nodes if node.health]
    for where, health in healths:
        yield from [
            Finding(FindingKind.ALARM, *_ALARMS[alarm], outage=True) for alarm in health.alarms if alarm in _ALARMS
        ]
        degradation = _CONDITIONS.get(health.condition)
        if degradation:
            yield Finding(*degradation, where=where)
        degraded = degradation[0] if degradation else None
        if health.has_slow_disk and degraded != FindingKind.SLOW_DISK:
            what = f"slow disk: its syncs take over {1000 * MAX_FSYNC_DURATION:.0f} ms"
            advice = "put --data-dir on an SSD that no other program uses; until then, increase --heartbeat-interval"
            yield Finding(FindingKind.SLOW_DISK, what, advice, where=where)
        if health.is_overloaded and degraded != FindingKind.OVERLOAD:
            advice = "give it its own processor core, or reduce the load"
            yield Finding(FindingKind.OVERLOAD, "overload: its event loop is late", advice, where=where)
        if health.sample and health.sample.lag > MAX_LAG:
            advice = "reduce the load, or use a faster disk or processor"
            yield Finding(FindingKind.LAG, f"it lags behind by over {MAX_LAG} log entries", advice, where=where)
    versions = sorted({health.version for _, health in healths if health.version})
    if versions[1:]:
        yield Finding(FindingKind.VERSION, f"the nodes run {' and '.join(versions)}", "upgrade the older nodes")


def _down(node: NodeStatus, is_pbft: bool, has_quorum: bool, is_full: bool) -> Finding:
    if not node.name:
        what = "this member has not started yet, or has stopped before it could join"
        return Finding(FindingKind.DOWN, what, "start it, or remove it" if has_quorum else "start it", where=(node.id,))
    if is_pbft:
        repair = "run `ostraka member replace`"
    elif node.is_member:
        repair = (
            "start it with an empty data directory: with --auto-join, as from `init`, it joins by itself; without "
            "that, or if its machine is lost, run `ostraka member remove NAME`, and add a new member"
        )
    else:
        repair = "run `ostraka node remove NAME`, and start it with an empty data directory"
    advice = "check the process, its machine and the network"
    if is_full:
        advice = f"first make room on its disk, since a full node waits for that; if it does not return, {advice}"
    if has_quorum:  # Otherwise the answering node may be the one that is cut off, and no repair could work.
        advice = f"{advice}; if its disk is lost, {repair}"
    return Finding(FindingKind.DOWN, "down, or unreachable", advice, where=(node.name,))


def _leader(nodes: Sequence[NodeStatus], running: Sequence[NodeStatus]) -> Iterator[Finding]:
    voters, left = sum(node.votes for node in nodes), [node for node in running if node.votes]
    advice = _FOR_PARTITION if len(left) == voters else _FOR_NO_LEADER
    if reason := _why_writes_wait(voters, left):
        if len(left) < _quorum(voters, left):  # Then no member can be removed or added.
            advice = f"{advice}; {_FOR_LOST_QUORUM}"
        advice = f"solve this first, since backups and removals of nodes need a quorum: {advice}"
        yield Finding(FindingKind.LEADER, f"writes wait: {reason}", advice, outage=True)
    elif alone := tuple([node.name or node.id for node in running if node.is_member and _lacks_leader(node)]):
        yield Finding(FindingKind.LEADER, "it knows no leader, so clients must use other members", advice, where=alone)


def _lacks_leader(node: NodeStatus) -> bool:
    return node.health is not None and not (node.health.has_leader or node.health.had_leader)


def _tolerated_faults(voters: int, left: Sequence[NodeStatus]) -> int:
    faults = max([node.health.tolerated_faults for node in left if node.health], default=0)
    return min(faults, faulty(voters))  # A faulty member may report any number.


def _quorum(voters: int, left: Sequence[NodeStatus]) -> int:
    return (voters + _tolerated_faults(voters, left)) // 2 + 1


def _why_writes_wait(voters: int, left: Sequence[NodeStatus]) -> str:
    faults, quorum = _tolerated_faults(voters, left), _quorum(voters, left)
    is_led = not all(map(_lacks_leader, left))
    if not voters or (is_led and not faults):  # Only with PBFT, a leader stays without a quorum.
        return ""
    if len(left) < quorum:
        return f"only {len(left)} of {voters} voting members answer; {quorum} are needed, so there is no quorum"
    are_steady = all(node.health and node.health.links and not node.health.has_new_links for node in left)
    if are_steady and len(_sides(left)[0]) < quorum:
        return f"{quorum} of {voters} voting members must reach each other"
    return "" if is_led else "the members have no leader"


def _network(running: Sequence[NodeStatus]) -> Iterator[Finding]:
    """The findings about a partition, or about broken links between running nodes."""
    steady = {node.id: node.name for node in running if not (node.health and node.health.has_new_links)}
    links = [(node.id, *link) for node in running if node.health for link in node.health.links.items()]
    broken = [(one, other) for one, other, works in links if not works and one in steady and other in steady]
    if not broken or any(node.health and node.health.is_suspended for node in running):  # Then links are refused.
        return
    affected = {node for pair in broken for node in pair}
    parts = [side for side in _sides(running) if any(node.id in affected for node in side)]
    if parts[1:]:
        what = f"network partition: {' | '.join(map(_names, parts))}; these sides run, but don't reach each other"
    else:
        pairs = sorted({" and ".join(sorted((steady[one], steady[other]))) for one, other in broken})
        more = f"; and {len(pairs) - MAX_NAMED_LINKS} more pairs" if len(pairs) > MAX_NAMED_LINKS else ""
        what = f"partial network partition: there is no link between {'; '.join(pairs[:MAX_NAMED_LINKS])}{more}"
    yield Finding(FindingKind.PARTITION, what, _FOR_PARTITION)


def _link_works(one: NodeStatus, other: NodeStatus) -> bool | None:
    """False if one of two nodes does not hear the other. None if neither reports such a link."""
    reports = [a.health.links[b.id] for a, b in ((one, other), (other, one)) if a.health and b.id in a.health.links]
    return all(reports) if reports else None


def _sides(nodes: Sequence[NodeStatus]) -> list[list[NodeStatus]]:
    """The sets of these nodes that working links connect, the largest first."""
    sides: list[list[NodeStatus]] = []
    for node in nodes:
        joined = [side for side in sides if any(_link_works(node, other) for other in side)]
        sides = [side for side in sides if side not in joined] + [[*(other for side in joined for other in side), node]]
    return sorted(sides, key=len, reverse=True)


def _names(nodes: Iterable[NodeStatus]) -> str:
    return ", ".join(node.name or node.id for node in nodes)
