"""The nodes of a cluster and their links: finds partitions, for `ostraka doctor` and the dashboard.

A member can't tell a dead node from one that is cut off. So the nodes that it does not hear are asked for their metrics
at their ports for clients, which needs no login.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import combinations
from typing import Final

import msgspec

from ostraka.api import etcd
from ostraka.api.monitoring import NODES, Health, NodeStatus
from ostraka.client.blocking import Client

MAX_NAMED_LINKS: Final = 8
SETTLING_TIME: Final = 3.0  # Seconds for which the reports of two nodes may disagree, as after a restart.

_PLAIN: Final = re.compile(r"^(\w+) (\d+(?:\.\d+)?(?:e\+\d\d)?)$", re.MULTILINE)
_ALARMS: Final = re.compile(r'^etcd_debugging_server_alarms\{.*alarm_type="(\w+)".*\} 1\.0$', re.MULTILINE)
_LINKS: Final = re.compile(r'^ostraka_link_works\{From="(\w+)"\} (\d)', re.MULTILINE)


def list_nodes(client: Client) -> list[NodeStatus]:
    """All nodes, with the health of those that the client's member hears. Raises OstrakaError."""
    return msgspec.json.decode(client.call(NODES, etcd.MonitoringRequest()).json, type=list[NodeStatus])


def read_health(node: NodeStatus, page: str) -> Health | None:
    """The health of a node from its metrics. None if they are those of another node, as behind a shared address."""
    if f'etcd_server_id{{server_id="{node.id}"}}' not in page:
        return None
    values = Counter({name: int(float(value)) for name, value in _PLAIN.findall(page)})
    return Health(
        leads=values["etcd_server_is_leader"] > 0,
        has_leader=values["etcd_server_has_leader"] > 0,
        term=values["ostraka_term"],
        applied=values["etcd_server_proposals_applied_total"],
        revision=values["etcd_debugging_mvcc_current_revision"],
        alarms=tuple(sorted(set(_ALARMS.findall(page)))),
        links={peer: works == "1" for peer, works in _LINKS.findall(page)},
        watches=values["etcd_debugging_mvcc_watcher_total"],
    )


def names(nodes: Iterable[NodeStatus]) -> str:
    return ", ".join(each.name or each.id for each in nodes)


def running(nodes: Sequence[NodeStatus]) -> list[NodeStatus]:
    """The nodes that have answered, or that another node hears."""
    heard = {peer for each in nodes if each.health for peer, works in each.health.links.items() if works}
    return [each for each in nodes if each.health or each.id in heard]


def link_works(one: NodeStatus, other: NodeStatus) -> bool | None:
    """False if one of two nodes does not hear the other. None if neither reports such a link."""
    said = [a.health.links[b.id] for a, b in ((one, other), (other, one)) if a.health and b.id in a.health.links]
    return all(said) if said else None


def sides(nodes: Sequence[NodeStatus]) -> list[list[NodeStatus]]:
    """The sets of these nodes that working links connect, the largest first."""
    found: list[list[NodeStatus]] = []
    for node in nodes:
        joined = [side for side in found if any(link_works(node, each) for each in side)]
        found = [side for side in found if side not in joined] + [[*(each for side in joined for each in side), node]]
    return sorted(found, key=len, reverse=True)


def network_problem(nodes: Sequence[NodeStatus]) -> str:
    """The description of a partition or of broken links between running nodes; "" if there are none."""
    alive = running(nodes)
    broken = [pair for pair in combinations(alive, 2) if link_works(*pair) is False]
    if not broken or any(each.health and each.health.is_suspended for each in alive):  # Then links are refused.
        return ""
    affected = {node.id for pair in broken for node in pair}
    parts = [side for side in sides(alive) if any(each.id in affected for each in side)]
    if len(parts) > 1:
        return f"network partition: {' | '.join(map(names, parts))}; these sides run, but don't reach each other"
    links = "; ".join(f"{one.name} and {other.name}" for one, other in broken[:MAX_NAMED_LINKS])
    more = f"; and {len(broken) - MAX_NAMED_LINKS} more pairs" if len(broken) > MAX_NAMED_LINKS else ""
    return f"partial network partition: there is no link between {links}{more}"
