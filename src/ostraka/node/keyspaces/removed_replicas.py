"""Removed replicas: a node keeps each until its group proves that it has all its entries.

The catalog only says that the group had them at the end of the move. The node may learn that much later, when its copy
is the last one. The proof is a read index, which needs a quorum of the present replicas.

Evidence: tests/node/test_histories.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model.ids import SECOND, Duration, GroupId, Index, NodeId
from ostraka.model.placement import log_id
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.keyspaces.holdings import NodeHoldings
from ostraka.node.snapshots.state_location import APPLIED, decode_meta, stored_descriptor, stored_since
from ostraka.sharding.commands import encode
from ostraka.sharding.remote_steps import Action, Fate, RemoteStep, decode_result

CALL_TIMEOUT: Final[Duration] = SECOND
RETRY_PAUSE: Final[Duration] = SECOND // 10
ATTEMPTS_BEFORE_REPORT: Final = 30


class RemovedReplicas:
    """Asks for the proofs that one node needs."""

    def __init__(
        self, host: Host, nodes_of: Callable[[GroupId], tuple[NodeId, ...]], on_proof: Callable[[], None]
    ) -> None:
        self.kept: dict[GroupId, GroupId] = {}  # The log id of each group's removed replica that has no proof yet.
        self._host: Final = host
        self._nodes_of: Final = nodes_of
        self._on_proof: Final = on_proof
        self._proven: Final[dict[GroupId, GroupId]] = {}

    def follow(self, holdings: NodeHoldings) -> None:
        """Bring `kept` up to date."""
        host, before, self.kept = self._host, self.kept, {}
        for group in holdings.placements.groups:
            since = stored_since(host.descriptors, group)
            log = log_id(group, since)
            is_removed = holdings.replicas.get(group) != since and log in host.log.hard_states.groups
            if is_removed and self._proven.get(group) != log:
                self.kept[group] = log
                if before.get(group) != log:
                    host.clock.call_soon(partial(host.attempt, partial(self._ask, group, log, 0)))
        for group in sorted(before.keys() - self.kept.keys()):
            host.report(f"removed {group}", None)

    def _ask(self, group: GroupId, log: GroupId, attempt: int) -> None:
        if self.kept.get(group) != log:
            return
        answered = partial(self._answered, group, log, attempt, self._applied(group))
        if others := [each for each in self._nodes_of(group) if each != self._host.identity.member]:
            request = encode(RemoteStep(Action.READ_INDEX, 0, b"", b"", 0, 0))
            self._host.links.calls.to(others[attempt % len(others)]).call(group, request, CALL_TIMEOUT, answered)
        else:
            answered(None)

    def _answered(self, group: GroupId, log: GroupId, attempt: int, applied: Index, answer: bytes | None) -> None:
        if self.kept.get(group) != log:
            return
        host, result = self._host, decode_result(answer) if answer else None
        if result is None or result.fate is not Fate.DONE:
            if attempt >= ATTEMPTS_BEFORE_REPORT:
                self._report(group, "does not answer")
            again = partial(self._ask, group, log, attempt + 1)
            host.clock.call_at(host.clock.now() + RETRY_PAUSE, partial(host.attempt, again))
        elif result.applied < applied:  # Asking again would prove nothing: new entries take the lost ones' indexes.
            self._report(group, "has lost some of its entries")
        else:
            self._proven[group] = log
            host.clock.call_soon(partial(host.attempt, self._on_proof))

    def _applied(self, group: GroupId) -> Index:
        host = self._host
        if group in host.groups:
            return host.groups[group].applied
        row = host.store.table(stored_descriptor(host.descriptors, group).prefix(group)).get(APPLIED)
        return 0 if row is None else decode_meta(row).index

    def _report(self, group: GroupId, reason: str) -> None:
        name = self._host.timeline.name(self._host.identity.member)
        what = f"{name} keeps its removed replica of group {group}, since the group {reason}"
        advice = "start the group's nodes with their latest data directories, or save this copy with `ostraka recover`"
        self._host.report(f"removed {group}", Problem(what, advice))
