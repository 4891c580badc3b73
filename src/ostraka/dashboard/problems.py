"""The present problems of a cluster, from the health of its nodes.

An outage needs evidence that writes fail. A node that is late, or that does not vote, is at most a warning.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from ostraka.api.monitoring import NodeStatus
from ostraka.client import diagnosis
from ostraka.client.diagnosis import CLUSTER, Finding
from ostraka.client.topology import SETTLING_TIME, names, network_problem, running, sides
from ostraka.consensus.quorum import faulty


class Problems:
    """Finds the problems in consecutive states of one cluster."""

    def __init__(self, byzantine: bool) -> None:
        self._byzantine: Final = byzantine
        self._since: Final[dict[str, float]] = {}  # The time from which each symptom was seen without a break.

    def find(self, nodes: Sequence[NodeStatus], unanswered: Collection[str], now: float) -> list[Finding]:
        """The problems, outages first. `unanswered`: the ids of the nodes that were asked in vain."""
        alive = running(nodes)
        down = [each for each in nodes if each not in alive and each.id in unanswered]
        found = []
        reason, network = self._why_writes_wait(nodes, down), network_problem(nodes)
        if self._lasts("writes", reason, now):
            all_run = all(each in alive for each in nodes if each.votes)
            do = diagnosis.FOR_PARTITION if all_run else diagnosis.FOR_NO_LEADER
            found.append(Finding(CLUSTER, f"writes wait: {reason}", do, is_outage=True))
        for kind in sorted({kind for each in nodes if each.health for kind in each.health.alarms}):
            if kind in diagnosis.ALARMS:
                found.append(Finding(CLUSTER, *diagnosis.ALARMS[kind], is_outage=True))
        if self._lasts("network", network, now):
            found.append(Finding(CLUSTER, network, diagnosis.FOR_PARTITION))
        if down:
            do = "check the process and its machine; if its disk is lost, remove the node, and add a new one"
            found.append(Finding(names(down), "down, or unreachable at all its ports", do))
        alone = names(each for each in nodes if each.is_member and each.health and not each.health.has_leader)
        if self._lasts("alone", alone, now) and not reason:
            found.append(Finding(alone, "no leader is known there, so clients must use other members", ""))
        return [*found, *diagnosis.speed_findings(nodes), *_of_nodes(nodes, alive)]

    def _lasts(self, symptom: str, text: str, now: float) -> bool:
        """True if a symptom has lasted longer than an election, or than the nodes need to agree on a link."""
        if not text:
            self._since.pop(symptom, None)
        return bool(text) and now - self._since.setdefault(symptom, now) >= SETTLING_TIME

    def _why_writes_wait(self, nodes: Sequence[NodeStatus], down: Sequence[NodeStatus]) -> str:
        voters = [each for each in nodes if each.votes]
        quorum = (len(voters) + self._byzantine * faulty(len(voters))) // 2 + 1 if voters else 0
        left = [each for each in voters if each not in down and (each.name or each.health)]
        is_led = any(each.health is None or each.health.has_leader for each in left)
        if not voters or (is_led and not self._byzantine):  # Only with PBFT, a leader stays without a quorum.
            return ""
        if len(left) < quorum:
            return f"{quorum} of {len(voters)} voting members are needed, and only {len(left)} can be reached"
        if all(each.health and each.health.links for each in left) and len(sides(left)[0]) < quorum:
            return f"{quorum} of {len(voters)} voting members must reach each other"
        return "" if is_led else "the members have no leader"


def _of_nodes(nodes: Sequence[NodeStatus], alive: Sequence[NodeStatus]) -> Iterator[Finding]:
    for node in nodes:
        if not node.name and node not in alive:
            yield Finding(node.id, "this member was added, and has not started yet", "start it, or remove it")
        if node.health and node.health.sample and node.health.sample.lag > diagnosis.MAX_LAG:
            yield Finding(node.name, f"it lags behind by over {diagnosis.MAX_LAG} log entries", diagnosis.FOR_LAG)
