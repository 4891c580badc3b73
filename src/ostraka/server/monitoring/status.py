"""The current status of all nodes, and their problems, as far as one node knows them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from statistics import median_low
from typing import Final

from msgspec.structs import replace

from ostraka import __version__
from ostraka.api.finding_kinds import FindingKind
from ostraka.api.monitoring import Finding, Health, NodeStatus
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import DatabaseStatus, ListNodes, Node, NodeState, ReadStatus
from ostraka.database.mirror.actions import OPEN, ReadChoice, ReadMirror
from ostraka.database.mirror.choice import is_unacknowledged
from ostraka.node.placement.findings import problems
from ostraka.server.basics.records import NodeRecord
from ostraka.server.rpc.member import Member
from ostraka.text import printable

MAX_CLOCK_SKEW: Final = 2  # Seconds.
MAX_SHOWN_KEY: Final = 100  # Bytes.

_FULL_DISK: Final = Finding(
    FindingKind.FULL_DISK,
    "its disk is full",
    "delete other files on that volume, or enlarge it; the node then catches up",
)


def own_health(member: Member) -> Health:
    """The last reported health of this node, with the current state of its groups."""
    group, status = member.group, member.query(ReadStatus()) or DatabaseStatus(0, 0, 0)
    replicas = [replica for replica in member.host.groups.values() if replica is not group]
    last = member.records.of[member.id].health or Health()
    unconfirmed = {AlarmKind.NOSPACE.name} if group.byzantine and not status.puts_refused else set()
    return replace(
        last,
        links={f"{peer:x}": True for peer in sorted(member.host.connected)} | last.links,
        leads=group.leader == member.id,
        has_leader=group.leader != 0,
        term=member.term,
        applied=group.applied,
        revision=status.revision,
        alarms=tuple(sorted({AlarmKind(kind).name for kind, _ in status.alarms} - unconfirmed)),
        is_suspended=member.host.suspension != "",
        replicas=len(replicas),
        leaderships=sum(replica.role == "leader" for replica in replicas),
        max_request_bytes=member.max_request_bytes,
        max_txn_ops=member.max_txn_ops,
        fenced_by=tuple([f"{node:x}" for node in member.fence.confirmed]),
        version=f"ostraka {__version__}",
        tolerated_faults=group.max_faulty(len(group.meta.members.voters)),
        last_backup=member.host.metrics.last_backup,
        condition=member.host.health.condition.value,
        disk_space=member.host.health.disk_space.value,
    )


def own_problems(member: Member) -> tuple[Finding, ...]:
    """The problems of `Host.report`."""
    reported = member.host.problems.values()
    return tuple([Finding(kind, printable(what), printable(advice), outage) for kind, what, advice, outage in reported])


def node_statuses(member: Member, for_root: bool) -> list[NodeStatus]:
    """The members and then the data nodes, by name. Only root gets the details of findings."""
    nodes = [node for node in member.query(ListNodes()) or () if node.state is not NodeState.REMOVED]
    findings = list(_findings(member, nodes))
    if (mirror := member.query(ReadMirror())) is not None and mirror.phase in OPEN:  # Reports are some seconds old.
        findings = [finding for finding in findings if finding.kind != FindingKind.RESTORE]
    elif mirror is not None and mirror.restores:  # Data nodes take the keyspaces that it loads for mirrors.
        findings = [finding for finding in findings if finding.kind != FindingKind.MIRROR]
    if not for_root:
        findings = [
            replace(finding, what=finding.kind.summary, advice="log in with the role root for details")
            for finding in findings
        ]
    statuses = [
        NodeStatus(
            id=f"{node.id:x}",
            name=node.name,
            url=next(iter(node.client_urls), ""),
            zone=node.zone,
            is_member=node.is_member,
            votes=node.id in member.group.meta.members.voters,
            health=own_health(member) if node.id == member.id else _reported_health(member, node),
            process=node.process,
            findings=tuple(findings) if node.id == member.id else (),
        )
        for node in nodes
    ]
    if member.group.byzantine:  # There, an initial member has no record until it registers.
        absent = set(member.group.meta.members.voters) - {node.id for node in nodes} - {member.id}
        statuses += [NodeStatus(id=f"{voter:x}", name="", url="", votes=True) for voter in sorted(absent)]
    return sorted(statuses, key=lambda status: (not status.is_member, not status.name, status.name))


def _reported_health(member: Member, node: Node) -> Health | None:
    """A node's reported health. With PBFT, it lacks the alarms: only those of the own state count."""
    health = member.records.of[node.id].health
    return replace(health, alarms=()) if health is not None and member.group.byzantine else health


def _as_claim(node: Node, problem: Finding) -> Finding:
    """A problem that a member of a PBFT cluster reports alone. It proves no outage. Any member can take any name."""
    claims = f"member {node.id:x} claims: {problem.what}"
    return replace(problem, what=claims, advice=f"check this at your own member first: {problem.advice}", outage=False)


def _findings(member: Member, nodes: Sequence[Node]) -> Iterator[Finding]:
    """The problems that nodes report, and those that only the comparison of their reports shows."""
    name = member.host.timeline.name
    records = [(node.name or name(node.id), member.records.of[node.id]) for node in nodes]
    for node, (where, record) in zip(nodes, records, strict=True):
        reported = own_problems(member) if node.id == member.id else record.details.problems if record.details else ()
        if record.is_disk_full:
            reported = (*reported, _FULL_DISK)
        if member.group.byzantine and node.id != member.id:
            reported = tuple([_as_claim(node, finding) for finding in reported])
        yield from [replace(finding, where=(where,)) for finding in reported]
    if not member.keyspaces.is_member:
        sources = [record for _, record in records if record.findings is not None]
        sources.sort(key=lambda record: not (record.health and record.health.has_leader))
        yield from (sources and sources[0].findings) or ()
        return
    if nodes and not member.host.suspension:  # A suspended node has no links.
        yield from _placement(member)
    yield from _automatic_restore(member)
    yield from _different_settings(records)
    yield from _different_clocks(records)
    for load in member.records.loads():
        if load.is_hot:
            key = repr(load.key[:MAX_SHOWN_KEY].decode(errors="replace")) if load.key else "the first key"
            what = f"hot range: in the keyspace {load.keyspace}, the range from {key} gets much more load than others"
            yield Finding(
                FindingKind.HOT_RANGE, what, "split it and move a part with `ostraka keyspace`, or spread the keys"
            )


def _placement(member: Member) -> list[Finding]:
    """The problems of the placement. A member that hears no majority names only the requests that fail for it.

    It gives no advice about other nodes, since they may be well, and it may be the one that is cut off.
    """
    links = (member.records.of[member.id].health or Health()).links
    unheard = [int(peer, 16) for peer, works in links.items() if not works]
    overview, voters = member.keyspaces.placer.overview(), member.group.meta.members.voters
    findings = list(problems(overview, unheard))
    heard = {member.id, *overview.alive(voters)}.intersection(voters).difference(unheard)
    if 2 * len(heard) > len(voters):
        return findings
    advice = "the answering member hears no majority, and may be cut off: solve this first, or ask another member"
    return [replace(finding, advice=advice) for finding in findings if finding.outage]


def _automatic_restore(member: Member) -> Iterator[Finding]:
    chosen, mirror = member.query(ReadChoice()), member.query(ReadMirror())
    if chosen is not None and mirror is not None and is_unacknowledged(chosen, mirror):
        advice = (
            "if the old volumes still exist, stop the applications, and see docs/reference/restores.md; to accept "
            "the loss, run `ostraka backup acknowledge`"
        )
        yield Finding(FindingKind.AUTO_RESTORE, f"--auto-restore has restored {printable(chosen.description)}", advice)


def waiting_finding(member: Member) -> Finding | None:
    """The finding of a node that has an identity, and serves no clients yet."""
    if member.ready:
        return None
    host = member.host
    absent = [
        url for node, url in sorted(host.initial_addresses.items()) if node != member.id and node not in host.connected
    ]
    advice = f"start the members at {', '.join(absent)}, and check their peer URLs" if absent else "wait"
    return Finding(FindingKind.WAITING, member.unready, f"{printable(advice)}; if this lasts, read its log")


def _different_settings(records: Sequence[tuple[str, NodeRecord]]) -> Iterator[Finding]:
    flags = defaultdict[str, dict[str, list[str]]](dict)  # The names of the nodes, by flag and value.
    for name, record in records:
        for flag, value in record.details.settings.items() if record.details else ():
            flags[flag].setdefault(value, []).append(name)
    for flag, values in sorted(flags.items()):
        if len(values) > 1:
            shown = "; ".join(f"{value} on {', '.join(sorted(names))}" for value, names in sorted(values.items()))
            yield Finding(
                FindingKind.SETTINGS, f"--{flag} differs: {shown}", "restart the nodes one by one with the same value"
            )


def _different_clocks(records: Sequence[tuple[str, NodeRecord]]) -> Iterator[Finding]:
    # A late report makes its sender's clock seem slow, so the highest reading is the best one.
    offsets = [(name, max(record.clock_offsets, default=0)) for name, record in records if record.details]
    usual = median_low([offset for _, offset in offsets] or [0])
    if names := tuple([name for name, offset in offsets if abs(offset - usual) > MAX_CLOCK_SKEW]):
        advice = "synchronize all clocks with NTP; logs show wrong times, and in buckets an older write can win"
        yield Finding(
            FindingKind.CLOCK, f"its clock differs from the others by over {MAX_CLOCK_SKEW} s", advice, where=names
        )
