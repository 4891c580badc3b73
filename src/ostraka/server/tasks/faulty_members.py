"""Tells the operator of a PBFT cluster about members that are proven to be faulty, or that hold the version back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from ostraka.database.commands import ListMembers, ReadStatus
from ostraka.database.features import Feature
from ostraka.model.ids import SECOND, Duration, NodeId
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task
from ostraka.storage.disk import Files
from ostraka.storage.evidence import read_proofs

UPGRADE_TIME: Final[Duration] = 600 * SECOND
"""The time after its start for which a member takes an older command version for an upgrade in progress."""


def stored_culprits(disk: Files, say: Callable[[str], None]) -> list[NodeId]:
    """The members that earlier processes have convicted. Call this before the log changes the directory."""
    try:
        return [each.culprit for each in read_proofs(disk)]
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
        say(f"the stored proofs against other members can't be read, and are ignored: {error}")
        return []


class FaultyMembers:
    """Reports each such member, also after a restart, until it has left the cluster."""

    def __init__(self, host: Host, group: Group, stored: list[NodeId]) -> None:
        self._host: Final = host
        self._group: Final = group
        self._started_at: Final = host.clock.now()
        self._announced: Final = set(stored)
        group.signer.convicted.update(stored)

    def start(self) -> None:
        """Check now, and then each second."""
        Task(self._host, self._check, every=SECOND).start()

    def _check(self) -> None:
        host, present = self._host, self._group.meta.members.everyone()
        for culprit in sorted(self._group.signer.convicted):
            what = f"{self._name(culprit)} has broken the protocol, by signing contradictory messages"
            advice = "check the proof with `ostraka evidence`, and swap that member with `ostraka member replace`"
            host.report(f"faulty {culprit}", Problem(what, advice) if culprit in present else None)
            if culprit not in self._announced:
                self._announced.add(culprit)
                host.timeline.record("member", what, warning=True)
        if host.clock.now() >= self._started_at + UPGRADE_TIME:
            host.report("version of PBFT", self._version_problem())

    def _name(self, member: NodeId) -> str:
        """The id comes first, since a faulty member can take the name of another."""
        return f"member {member:x} ({self._host.timeline.name(member)})"

    def _version_problem(self) -> Problem | None:
        group = self._group
        if group.query(ReadStatus()).knows(Feature.CONSENT):
            return None
        versions = dict(group.query(ListMembers()).versions)
        older = ", ".join(
            [self._name(each) for each in group.meta.members.voters if not Feature.CONSENT.is_in(versions.get(each, 1))]
        )
        version = Feature.CONSENT.version
        what = f"leases and handshakes trust single members until command version {version} is announced by {older}"
        return Problem(what, "finish the upgrade (docs/operate/upgrades.md)") if older else None
