"""Finds the method and the attribute that make the replicas of a user's object differ.

Members execute many calls at once, so their states don't show which call has made the difference. This oracle executes
each call alone on two replicas of its own, and compares their attributes after it.
"""

from __future__ import annotations

import contextlib
from typing import Final

from msgspec import Raw

from ostraka.database.call_journal import EXACT
from ostraka.embed.classes.definition import Definition, Method, encode
from ostraka.embed.replica.objects import ReplicatedObjects
from ostraka.simulation.oracles import hash_orders
from ostraka.simulation.oracles.hash_orders import Checksums, checksums, differences, effects, new_replica


class Determinism:
    """The same calls give the same results and attributes, and reads change nothing."""

    def __init__(self, definition: Definition) -> None:
        self._definition: Final = definition
        self._replicas: Final = new_replica(definition), new_replica(definition)
        self._executed: Final[list[tuple[str, bytes, Checksums]]] = []  # Each call's text, payload and effects.
        self._last = checksums(definition, self._replicas[0])
        self._writers: Final[dict[str, set[str]]] = {}  # The methods that have changed each attribute.
        again = Definition(definition.cls)
        _require_same(f"{definition.cls.__name__}.__init__", self._last, checksums(again, new_replica(again)))

    def write(self, text: str, method: Method, encoded: bytes, is_exact: bool) -> None:
        """Check the next decided call. `text`: its name in messages."""
        payload = (EXACT if is_exact else b"") + encode([Raw(encoded)])
        one, other = (effects(self._definition, replica, payload) for replica in self._replicas)
        _require_same(text, one, other)
        for name in differences(self._last, one):
            self._writers.setdefault(name, set()).add(method.full_name)
        self._executed.append((text, payload, one))
        self._last = one

    def read(self, text: str, method: Method, encoded: bytes) -> None:
        """Check that a read changes no attribute."""
        definition, replica = self._definition, self._replicas[0]
        before = checksums(definition, replica)
        with contextlib.suppress(Exception, SystemExit):  # The read's caller gets these errors from a member.
            method.call_on(replica.objects[definition.name].value, encoded)
        changed = differences(before, checksums(definition, replica))
        assert not changed, f"a read changes the object: {text} has changed {', '.join(changed)}"

    def compare_other_hashes(self) -> None:
        """Check that all calls have the same effects in processes with other orders of sets."""
        for results in hash_orders.execute(self._definition.cls, [payload for _, payload, _ in self._executed]):
            for (text, _, own), other in zip(self._executed, results, strict=True):
                _require_same(text, own, other, "in a process with other hashes")

    def explain(self, replica: ReplicatedObjects) -> str:
        """The attributes in which a member's replica differs after all calls, with the methods that write them."""
        names = differences(*(checksums(self._definition, compared) for compared in (self._replicas[0], replica)))
        writers = {name: ", ".join(sorted(self._writers.get(name, ["no call"]))) for name in names}
        return "; ".join(f"{name}, written by {methods}" for name, methods in writers.items())


def _require_same(call: str, one: Checksums, other: Checksums, where: str = "in a second execution") -> None:
    assert one == other, (
        f"{call} is not deterministic: {where}, it differs in {', '.join(differences(one, other))}. Pass times and "
        "random values as arguments, and don't use the order of a set, `hash` or global variables"
    )
