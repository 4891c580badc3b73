"""The departure of a member: it refuses new calls and finishes its open ones before it is removed.

Afterwards would be too late. The leader sends a removed member no further entries, so that member learns neither of its
removal nor of the outcome of the writes that it has forwarded. Safety does not depend on any of this.

Evidence: tests/server/data_nodes/test_removals.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.server.rpc.member import Member
from ostraka.transport.peers import wire

CHECK_INTERVAL: Final[Duration] = 20 * MILLISECOND
MAX_WAIT: Final[Duration] = 3 * SECOND
"""A member that has just failed never answers. Its removal must still end within a client's default timeout."""

_REMOVAL: Final = "/etcdserverpb.Cluster/MemberRemove"


class Departures:
    """Both sides of a departure: the member that was asked for the removal, and the one that leaves."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self._idle: Final[set[NodeId]] = set()  # The departing members that have finished their calls.
        self._refuses_until: Instant = 0
        member.host.links.handlers[wire.Departure] = self._received

    def prepare(self, node: NodeId) -> Waits[None]:
        """Wait until a running member has finished its calls, for at most an election timeout or `MAX_WAIT`."""
        member, host = self._member, self._member.host
        deadline = host.clock.now() + min(member.group.engine.settings.election_timeout, MAX_WAIT)
        self._idle.discard(node)
        while node in {member.id, *host.connected} - self._idle and host.clock.now() < deadline:
            self._send(node, is_answer=False)
            yield Pause(CHECK_INTERVAL)

    def _send(self, node: NodeId, is_answer: bool) -> None:
        frame = wire.Departure(self._member.group.id, is_answer)
        if node == self._member.id:
            self._received(node, frame)
        else:
            self._member.host.network.send(node, wire.encode(frame))

    def _received(self, sender: NodeId, frame: wire.Departure) -> None:
        member = self._member
        if frame.is_answer:
            self._idle.add(sender)
            return
        self._refuses_until = member.host.clock.now() + member.request_timeout
        if not member.is_departing:
            member.begin_departure()
            spawn(member.host, self._serve_again())
        if all(pending.rpc.call.path == _REMOVAL for pending in member.pending_calls):
            self._send(sender, is_answer=True)

    def _serve_again(self) -> Waits[None]:
        """The removal may fail, and its sender may crash. So the refusal ends automatically."""
        while (left := self._refuses_until - self._member.host.clock.now()) > 0:
            yield Pause(left)
        self._member.cancel_departure()
