"""Logs that the state machine of each release has applied, with the outcome of each entry.

`scripts` composes the entries, `make` lets the releases apply them, and `SCRIPT.xz` keeps the result. A stored log
never changes, also if its script does.
"""

import lzma
from functools import cache
from pathlib import Path

import msgspec

from ostraka.errors import NewerFormat
from tests.releases.logs.replica import Outcome, Replica, Setup

FOLDER = Path(__file__).parent


class Step(msgspec.Struct, array_like=True):
    entry: bytes
    outcome: Outcome


class StoredLog(msgspec.Struct, array_like=True):
    releases: list[str]  # All that had the same entries and outcomes.
    setup: Setup
    steps: list[Step]

    def first_difference(self) -> str:
        """Apply the log with the present code. Returns the first outcome that is not the stored one, or ""."""
        replica = Replica(self.setup)
        for index, step in enumerate(self.steps, 1):
            try:
                outcome = replica.apply(step.entry)
            except NewerFormat as error:  # The member would stop.
                outcome = error
            if outcome != step.outcome:
                return f"entry {index}: {step.entry[:300]!r}\nstored: {step.outcome}\nnow:    {outcome}"
        return ""


def stored_scripts() -> list[str]:
    return sorted(path.stem for path in FOLDER.glob("*.xz"))


@cache
def load(script: str) -> list[StoredLog]:
    path = FOLDER / f"{script}.xz"
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=list[StoredLog]) if path.exists() else []


def save(script: str, logs: list[StoredLog]) -> None:
    (FOLDER / f"{script}.xz").write_bytes(lzma.compress(msgspec.msgpack.encode(logs)))
