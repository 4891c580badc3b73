"""Signed refusals: where members may lie, a member stops only if f + 1 voters have signed the reason.

A running member learns of its removal from its own log. One that was down can't, since the others refuse its calls.
A correct member signs such a refusal only under a certified configuration without the caller. Ids and disks are never
accepted again, so a signature stays true, and may be replayed.

Evidence: tests/server/joining/test_refusals.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.consensus.quorum import weak
from ostraka.model.ids import NodeId
from ostraka.node.group import Group


class SignedRefusals:
    """Implements `transport.peers.network.Refusals` with the keys of the default group."""

    def __init__(self, group: Group) -> None:
        self._group: Final = group
        self._signers: Final[dict[bytes, set[NodeId]]] = {}  # For each statement about this member.

    def sign(self, statement: bytes) -> bytes:
        return self._group.signer.sign(statement)

    def confirm(self, sender: NodeId, statement: bytes, signature: bytes, proven: Callable[[], None]) -> None:
        members, signers = self._group.status().members, self._signers.setdefault(statement, set())

        def verified(is_valid: bool) -> None:
            if is_valid:
                signers.add(sender)
                if weak(members.voters)(signers):
                    proven()

        if (key := dict(members.keys).get(sender)) is not None:
            self._group.signer.verify(((key, statement, signature),), verified)
