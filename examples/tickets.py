"""Your own state machine, replicated and simulated.

ostraka simulate --workload tickets:Tickets --seeds 100
"""

from typing import Any

from ostraka.model.ids import Rng, roll
from ostraka.simulation.workloads.own_machine import OwnMachine

SEATS = 20


class Tickets(OwnMachine):
    """A hall with numbered seats. Guests buy tickets for them, and can return them."""

    initial: dict[str, str] = {}

    def step(self, state: dict[str, str], command: list[str]) -> tuple[dict[str, str], Any]:
        what, who = command
        if what == "return":
            return {seat: owner for seat, owner in state.items() if owner != who}, "thank you"
        free = [str(seat) for seat in range(SEATS) if str(seat) not in state]
        return (state | {free[0]: who}, free[0]) if free else (state, "sold out")

    def ask(self, rng: Rng) -> list[str]:
        return [("buy", "buy", "buy", "return")[roll(rng, 4)], f"guest {roll(rng, 10)}"]

    def look(self, state: dict[str, str]) -> None:
        assert len(state) <= SEATS, f"{len(state)} tickets for {SEATS} seats"
