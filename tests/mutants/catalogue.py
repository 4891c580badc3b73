"""Mutants: slips put into the production code, one at a time, to see whether a test or the simulator notices.

They stand in the `.toml` files here, each under the name of the slip.

    rule         what the code does right as it is, in one sentence
    source       where that rule stands
    traps        its numbers among the engine's known traps (docs/internals/protocols/raft.md numbers Raft's)
    file         the module, below src/ostraka
    old, new     the text to replace, which must be there once, and what takes its place
    also         further replacements, each as [file, old, new], if several safeguards cover for each other
    tests        all of these must fail: tests by their pytest ids, scenes by their files; CI runs the first in any tier
    seeds        the simulator must fail too, on one of so many seeds from 0; without it, it need not
    faults       under which, as `ostraka simulate` names them, if not those that each seed draws
    workload     the simulator's workload, if not the usual one of the catalogue
    nodes        the size of the simulated clusters, if not the one that each seed draws
    data_nodes   the number of their data nodes
"""

from __future__ import annotations

import shutil
import symtable
import tomllib
from dataclasses import dataclass, replace
from pathlib import Path

ROOT = Path(__file__).parent.parent.parent
SOURCE = ROOT / "src"
CATALOGUES = sorted(Path(__file__).parent.glob("*.toml"))
USUAL_WORKLOADS = {"transactions": "sharded", "buckets": "buckets", "levels": "levels", "operator": "operator"}


@dataclass(frozen=True)
class Mutant:
    """One mutant. The module's docstring explains the fields."""

    name: str
    rule: str
    source: str
    file: str
    old: str
    new: str
    tests: tuple[str, ...]
    traps: tuple[int, ...] = ()
    also: tuple[list[str], ...] = ()
    seeds: int = 0
    faults: tuple[str, ...] = ()
    nodes: int = 0
    data_nodes: int = 0
    workload: str = "registers"
    protocol: str = ""  # The name of its catalogue.

    @property
    def engine(self) -> str:
        """The engine that the simulator runs."""
        package = self.file.split("/")[1] if self.file.startswith("consensus/") else self.protocol
        return package if package in ("multipaxos", "pbft") else "raft"

    def mutated(self, source: Path = SOURCE) -> str:
        """The module's text with the mistake. Raises ValueError if `old` is not there exactly once."""
        text = (source / "ostraka" / self.file).read_text(encoding="utf-8")
        found = text.count(self.old)
        if found != 1:
            raise ValueError(f"{self.name}: {self.file} has {self.old!r} {found} times: the catalogue must follow it")
        mutated = text.replace(self.old, self.new)
        symtable.symtable(mutated, self.file, "exec")  # Checks the syntax in half the time of `ast.parse`.
        return mutated

    def parts(self) -> list[Mutant]:
        """One mutant for each replacement."""
        return [self, *[replace(self, file=file, old=old, new=new) for file, old, new in self.also]]

    def plant(self, place: Path) -> None:
        """Copy the production code to `place`, with the mistake in it."""
        shutil.copytree(SOURCE / "ostraka", place / "ostraka")
        for part in self.parts():  # Each reads the copy, since an earlier part may have changed the same file.
            (place / "ostraka" / part.file).write_text(part.mutated(place), encoding="utf-8")


def load(*catalogues: Path) -> list[Mutant]:
    """All mutants of these catalogues. Raises TypeError for a missing or unknown field."""
    mutants = []
    for catalogue in catalogues:
        for name, fields in tomllib.loads(catalogue.read_text(encoding="utf-8")).items():
            fields.setdefault("workload", USUAL_WORKLOADS.get(catalogue.stem, Mutant.workload))
            lists = {field: tuple(value) for field, value in fields.items() if isinstance(value, list)}
            mutants.append(Mutant(name, protocol=catalogue.stem, **{**fields, **lists}))
    return mutants
