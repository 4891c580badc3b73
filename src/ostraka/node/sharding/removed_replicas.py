"""Removed replicas: a node keeps each until its group proves that it has all entries of that replica.

The catalog only says that the group had them at the end of the move. The node may learn that much later, when its copy
is the last one. The proof is a read index, which needs a quorum of the current replicas, and the era of the
copy's last entry (`node.divergence.forks`).

Evidence: tests/node/test_lineages.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from ostraka.api.finding_kinds import FindingKind
from ostraka.model.ids import SECOND, Duration, GroupId, Index, NodeId
from ostraka.model.placement import log_id
from ostraka.node.basics.state_location import APPLIED, decode_meta, stored_descriptor, stored_since
from ostraka.node.divergence.forks import Eras
from ostraka.node.host import Host
from ostraka.node.host_core import Problem
from ostraka.node.sharding.holdings import NodeHoldings
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.sharding.commands import encode
from ostraka.sharding.remote_steps import Action, Fate, RemoteStep, decode_result
from ostraka.transport.peers.wire import Era

CALL_TIMEOUT: Final[Duration] = SECOND
RETRY_PAUSE: Final[Duration] = SECOND // 10
ATTEMPTS_BEFORE_REPORT: Final = 30

_decode_era: Final = msgspec.msgpack.Decoder(Era | None).decode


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
                    Task(host, partial(self._seek_proof, group, log)).wake()
        for group in sorted(before.keys() - self.kept.keys()):
            host.report(f"removed {group}", None)

    def _seek_proof(self, group: GroupId, log: GroupId) -> Waits[None]:
        host, attempts, has_seen_loss = self._host, 0, False
        while self.kept.get(group) == log:
            applied, era = self._last_entry(group)
            response: bytes | None = None
            if others := [node for node in self._nodes_of(group) if node != host.identity.member]:
                request = encode(RemoteStep(Action.READ_INDEX, 0, b"", b"", 0, 0, era_at=applied))
                callee = host.links.calls.to(others[attempts % len(others)])
                response = yield Wait(partial(callee.call, group, request, CALL_TIMEOUT))
            if self.kept.get(group) != log:
                return
            if response and (result := decode_result(response)) is not None and result.fate is Fate.DONE:
                # New entries take the indexes of lost ones. So after one loss, only an equal era is a proof.
                other = _decode_era(result.body) if result.body else None
                is_same = not has_seen_loss if era is None or other is None else era == other
                if is_same and result.applied >= applied:
                    self._proven[group] = log
                    yield Pause(0)
                    self._on_proof()
                    return
                has_seen_loss = True
            attempts += 1
            if has_seen_loss or attempts > ATTEMPTS_BEFORE_REPORT:
                self._report(group, "has lost some of its entries" if has_seen_loss else "does not answer")
            yield Pause(RETRY_PAUSE)

    def _last_entry(self, group: GroupId) -> tuple[Index, Era | None]:
        """The index and the era of the replica's last applied entry. It no longer runs after a restart."""
        host, eras = self._host, Eras()
        if group in host.groups:
            return host.groups[group].applied, host.groups[group].eras.last
        table = host.store.table(stored_descriptor(host.descriptors, group).prefix(group))
        applied = 0 if (row := table.get(APPLIED)) is None else decode_meta(row).index
        eras.load(table, applied)
        return applied, eras.last

    def _report(self, group: GroupId, reason: str) -> None:
        name = self._host.timeline.name(self._host.identity.member)
        what = f"{name} keeps its removed replica of group {group}, since the group {reason}"
        advice = "start the group's nodes with their latest data directories, or save this copy with `ostraka recover`"
        self._host.report(f"removed {group}", Problem(FindingKind.HISTORY, what, advice))
