"""Failure detection: a peer that sends no byte for unusually long is suspected, and the groups that it leads fail over.

Quiet groups send few heartbeats. So nodes that share a group send each other signs of life, and one judgement serves
all their groups. Any byte counts, so a large message is no silence. A wrong suspicion is safe: see
`consensus.shared.failover`.

A peer is judged only after it has answered an `Echo` quickly on its current connection. The answer shows that it sends
signs of life, and that it is near: distant voters can't take turns in a failover, and would split their votes. The
kernel's round-trip time would end at the next proxy, and only Linux tells it.

Evidence: tests/server/tasks/test_silent_peers.py, tests/clusters/test_silent_machines.py. Reasons: decision 0030.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from ostraka.consensus.shared.failover import INTERVALS_PER_TIMEOUT
from ostraka.database.features import Feature
from ostraka.model.engine import Settings
from ostraka.model.events import PeerSilent
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.model.timeouts import DEFAULT_ELECTION_TIMEOUT
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task
from ostraka.transport.peers import wire
from ostraka.transport.peers.peer_network import PeerNetwork

TICK: Final[Duration] = 50 * MILLISECOND  # Silence is counted in ticks, so a stall of this process adds only one.
TICKS_PER_SIGN: Final = 2
TICKS_PER_ECHO: Final = 20  # A peer is asked until one answer is quick: at first in each tick, and then this rarely.
MIN_THRESHOLD: Final[Duration] = 250 * MILLISECOND
GAP_FACTOR: Final = 2  # A silence is unusual if it is this many times as long as the longest recent one.
GAP_HALF_LIFE: Final[Duration] = 600 * SECOND
assert GAP_FACTOR * TICKS_PER_SIGN * TICK < MIN_THRESHOLD, "the pauses between signs of life must not raise it"


class Silence:
    """The gaps between the bytes from one peer."""

    def __init__(self, settings: Settings) -> None:
        self.length: Duration = 0  # Of the current gap.
        self.threshold: Duration = 0
        self._settings: Final = settings
        self._received_bytes = 0
        self._longest_gap = 0.0  # It decays.

    def tick(self, received_bytes: int) -> None:
        """Count a tick. `received_bytes` is the total from this peer."""
        if received_bytes == self._received_bytes:
            self.length += TICK
            return
        self._longest_gap *= 0.5 ** ((self.length + TICK) / GAP_HALF_LIFE)
        # No election timer would have outlasted a longer gap. That was an outage, and must not delay the next failover.
        if self.length < 2 * self._settings.election_timeout:
            self._longest_gap = max(self._longest_gap, self.length)
        self._received_bytes = received_bytes
        self.length = 0
        usual = round(GAP_FACTOR * self._longest_gap / TICK) * TICK
        self.threshold = max(MIN_THRESHOLD, usual, self._settings.lease)  # A new leader would wait for the lease.


class SilenceDetector:
    """Sends this node's signs of life, and judges those of its peers."""

    def __init__(
        self, host: Host, default: Group, network: PeerNetwork, on_suspected: Callable[[NodeId], None]
    ) -> None:
        self._on_suspected: Final = on_suspected
        self._host: Final = host
        self._default: Final = default
        self._network: Final = network
        self._settings: Final = default.engine.settings
        self._silences: Final[dict[NodeId, Silence]] = {}  # They outlive connections.
        self._judged: Final[set[NodeId]] = set()
        self._unjudged_ticks: Final = Counter[NodeId]()
        self._suspects: Final[set[NodeId]] = set()
        self._is_on = False  # True once all nodes know signs of life.
        self._ticks = 0
        self._ticked_at: Instant = 0
        self._trusts_until: Instant = 0
        self._task: Final = Task(host, self._tick)

    def start(self) -> None:
        """An operator who has raised the election timeout expects pauses, and gets no early election."""
        if MIN_THRESHOLD < self._settings.election_timeout <= DEFAULT_ELECTION_TIMEOUT:
            self._host.links.handlers[wire.Echo] = self._on_echo
            self._host.links.on_link_up.append(self._on_link_up)

    def _on_link_up(self, peer: NodeId) -> None:
        self._forget(peer)
        if not self._task.every:
            self._ticked_at = self._host.clock.now()
            self._task.every = TICK
            self._task.start(TICK)

    def _peers(self) -> set[NodeId]:
        """The nodes that get signs of life."""
        peers = self._host.links.fellows & self._host.connected
        if peers and not self._is_on:
            self._is_on = self._default.supports(Feature.SIGNS_OF_LIFE)
        return peers if self._is_on else set()

    def _tick(self) -> None:
        now, peers = self._host.clock.now(), self._peers()
        if not self._host.connected:
            self._task.every = 0  # A lone node needs no timer.
        self._allow_for_stall(now)
        for peer in sorted(self._judged - peers):
            self._forget(peer)
        self._ticks += 1
        for peer in sorted(peers):
            if self._ticks % TICKS_PER_SIGN == 0:
                self._network.send_sign_of_life(peer)
            if peer in self._judged:
                self._judge(peer, now)
            else:
                self._measure_distance(peer, now)

    def _measure_distance(self, peer: NodeId, now: Instant) -> None:
        self._unjudged_ticks[peer] += 1
        if self._unjudged_ticks[peer] < TICKS_PER_ECHO or self._ticks % TICKS_PER_ECHO == 0:
            self._network.send(peer, wire.encode(wire.Echo(DEFAULT_GROUP, now)))

    def _allow_for_stall(self, now: Instant) -> None:
        """After a stall of this process, suspect nobody for the same time.

        Peers may be busy with the same long work. And if the whole machine stood still, their packets were lost, and
        TCP repeats them after a pause that has grown with the stall.
        """
        stall = min(now - self._ticked_at - TICK, self._settings.election_timeout)
        self._ticked_at = now
        if stall > TICK:
            self._trusts_until = max(self._trusts_until, now + stall)

    def _judge(self, peer: NodeId, now: Instant) -> None:
        silence, thresholds = self._silences[peer], self._host.health.silence_thresholds
        silence.tick(self._network.traffic[peer].received_bytes)
        if silence.threshold >= self._settings.election_timeout:
            thresholds.pop(peer, None)
            return
        thresholds[peer] = silence.threshold
        if silence.length < silence.threshold:
            self._suspects.discard(peer)
        elif peer not in self._suspects and now >= self._trusts_until:
            self._suspects.add(peer)
            self.suspect(peer)

    def suspect(self, peer: NodeId) -> None:
        """Act as if this peer had failed."""
        for group in self._host.groups.values():
            if group.leader == peer:
                group.add_event(PeerSilent(peer))
        self._on_suspected(peer)

    def _on_echo(self, sender: NodeId, echo: wire.Echo) -> None:
        if sender not in self._peers():
            return
        if not echo.is_answer:
            self._network.send(sender, wire.encode(wire.Echo(DEFAULT_GROUP, echo.sent_at, is_answer=True)))
        elif 0 <= self._host.clock.now() - echo.sent_at < self._settings.election_timeout // INTERVALS_PER_TIMEOUT:
            self._judged.add(sender)
            self._silences.setdefault(sender, Silence(self._settings)).length = 0

    def _forget(self, peer: NodeId) -> None:
        """Stop judging a peer. On its next connection, it may be another process, or far away."""
        self._judged.discard(peer)
        self._unjudged_ticks.pop(peer, None)
        self._suspects.discard(peer)
        self._host.health.silence_thresholds.pop(peer, None)
