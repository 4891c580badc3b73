"""Finds missing and damaged links. A file is read again only if its listing has changed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import reduce
from typing import Final, NamedTuple

from ostraka.backup.chains.compression import checked_digest
from ostraka.backup.whole.links import Chains, chain_digest
from ostraka.backup.whole.locations import Location, in_parallel
from ostraka.backup.whole.manifest import Part
from ostraka.errors import Corruption


class CheckedFile(NamedTuple):
    stamp: str  # See `Location.stamps`.
    sha256: str  # "": the file is damaged.


def require_digest(part: Part, digests: Iterable[str]) -> None:
    """Raise Corruption unless files with these SHA-256 are the part's chain."""
    if reduce(chain_digest, digests) != part.sha256:
        raise Corruption(_replaced(part))


def _replaced(part: Part) -> str:
    return f"{part.file} or a file before it was replaced"


class ChainChecks:
    """The checks of one listing of a location."""

    def __init__(self, location: Location, stamps: Mapping[str, str], earlier: Mapping[str, CheckedFile]) -> None:
        """`earlier`: the value of `files` after earlier checks."""
        self.chains: Final = Chains(stamps)
        self.files: Final = {name: each for name, each in earlier.items() if name in stamps}
        self._location: Final = location
        self._stamps: Final = stamps
        self._read([name for name, each in self.files.items() if each.stamp != stamps[name]], len)

    def is_intact(self, part: Part, on_piece: Callable[[bytes], object] = len) -> bool:
        """True if a part can be restored now. This reads the links that were never checked."""
        try:
            names = self.chains.up_to(part.file)
            self._read([name for name in names if name not in self.files], on_piece)
            require_digest(part, [self.files[name].sha256 if name in self.files else "" for name in names])
        except Corruption:
            return False
        return True

    def known_problems(self, parts: Iterable[Part]) -> dict[str, str]:
        """The reason for each of these parts that is known to be broken, by its file. This reads nothing."""
        digests = {"": ""}  # Of the chain up to each file, if all its links were checked.
        damaged = {"": ""}  # The first damaged link up to each file.
        for name, base in self.chains.bases.items():
            checked = self.files.get(name)
            damaged[name] = damaged[base] or (name if checked and not checked.sha256 else "")
            if checked and base in digests:
                digests[name] = chain_digest(digests[base], checked.sha256)
        problems = {}
        for part in parts:
            if gap := self.chains.gap(part.file):
                problems[part.file] = f"{gap} is missing"
            elif damaged[part.file]:
                problems[part.file] = f"{damaged[part.file]} is damaged"
            elif digests.get(part.file, part.sha256) != part.sha256:
                problems[part.file] = _replaced(part)
        return problems

    def _read(self, names: list[str], on_piece: Callable[[bytes], object]) -> None:
        def read(name: str) -> None:
            try:
                digest = checked_digest(name, self._location.download(name), on_piece)
                self.files[name] = CheckedFile(self._stamps[name], digest)
            except Corruption:
                self.files[name] = CheckedFile(self._stamps[name], "")
            except OSError:  # Nothing is known of it, so no new link builds on it.
                self.files.pop(name, None)

        in_parallel(read, names)
