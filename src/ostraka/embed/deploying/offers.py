"""A member's side of `database.objects.transfer`: it offers a checkpoint, and sends its parts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.database.commands import Command, OfferObjects, SendObjects
from ostraka.database.objects.transfer import ObjectTransfer, hash_of
from ostraka.embed.replica.checkpoints import parts_of
from ostraka.node.tasks.steps import Wait, Waits


class Offer:
    """One checkpoint, for one step of the active code."""

    def __init__(self, member: int, step: int, position: int, checkpoint: bytes, outcome: bytes = b"") -> None:
        """The other arguments are those of `OfferObjects`."""
        self._parts: Final = parts_of(checkpoint)
        self.command: Final = OfferObjects(member, step, position, tuple(map(hash_of, self._parts)), outcome)

    def send(self, current: Callable[[], ObjectTransfer], propose: Callable[[Command], Wait]) -> Waits[None]:
        """Make the offer, and send the missing parts if it is confirmed. `current` reads the table again."""
        own = self.command
        if own not in current().offers():
            yield propose(own)
        while own in (offers := (transfer := current()).offers()) and transfer.is_confirmed(own):
            if transfer.complete_offer() is not None:
                return
            missing = transfer.missing(own)
            # Each member works at another position, so that few parts are sent twice.
            number = missing[len(missing) * offers.index(own) // len(offers)]
            yield propose(SendObjects(own.member, own.step, self._parts[number]))
