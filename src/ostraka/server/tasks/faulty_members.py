"""Tells the operator of a PBFT cluster about members that are proven to be faulty, or that hold the version back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.api.finding_kinds import FindingKind
from ostraka.database.commands import ListMembers, ReadStatus
from ostraka.database.features import Feature
from ostraka.model.ids import SECOND, Duration, NodeId
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.storage.disk import Files
from ostraka.storage.evidence import read_proofs

UPGRADE_TIME: Final[Duration] = 600 * SECOND
"""The time after its start for which a member takes an older command version for an upgrade in progress."""


def stored_culprits(disk: Files, say: Callable[[str], None]) -> list[NodeId]:
    """The members that earlier processes have convicted. Call this before the log changes the directory."""
    try:
        return [proof.culprit for proof in read_proofs(disk)]
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
        say(f"the stored proofs against other members can't be read, and are ignored: {error}")
        return []


def report_faulty_members(host: Host, group: Group, stored: list[NodeId]) -> Waits[None]:
    """Report each such member, also after a restart, until it has left the cluster."""
    started_at, announced = host.clock.now(), set(stored)
    group.signer.convicted.update(stored)
    while True:
        for culprit in sorted(group.signer.convicted):
            what = f"{_name(host, culprit)} has broken the protocol, by signing contradictory messages"
            advice = "check the proof with `ostraka evidence`, and swap that member with `ostraka member replace`"
            is_member = culprit in group.meta.members.everyone()
            host.report(f"faulty {culprit}", Problem(FindingKind.FAULTY, what, advice) if is_member else None)
            if culprit not in announced:
                announced.add(culprit)
                host.timeline.record("member", what, warning=True)
        if host.clock.now() >= started_at + UPGRADE_TIME:
            host.report("version of PBFT", _version_problem(host, group))
        yield Pause(SECOND)


def _name(host: Host, member: NodeId) -> str:
    """The id comes first, since a faulty member can take the name of another."""
    return f"member {member:x} ({host.timeline.name(member)})"


def _version_problem(host: Host, group: Group) -> Problem | None:
    if group.query(ReadStatus()).knows(Feature.CONSENT):
        return None
    versions, voters = dict(group.query(ListMembers()).versions), group.meta.members.voters
    older = ", ".join([_name(host, voter) for voter in voters if not Feature.CONSENT.is_in(versions.get(voter, 1))])
    version = Feature.CONSENT.version
    what = f"leases and handshakes trust single members until command version {version} is announced by {older}"
    return Problem(FindingKind.VERSION, what, "finish the upgrade (docs/operate/upgrades.md)") if older else None
