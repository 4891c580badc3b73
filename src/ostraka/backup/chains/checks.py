"""Finds missing and damaged links."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from typing import Final, NamedTuple

from ostraka.backup.chains.compression import checked_digest
from ostraka.backup.complete.links import Chains, chain_digest
from ostraka.backup.complete.locations import Location, in_parallel
from ostraka.backup.complete.manifest import Manifest, Part
from ostraka.errors import Corruption


class CheckedFile(NamedTuple):
    stamp: str  # See `Location.stamps`.
    sha256: str  # "" if it has a problem.
    problem: str = ""


class UnreadableLink(OSError):
    """The location has failed to deliver a link, which may be intact."""


def chunks_of(location: Location, name: str) -> Iterator[bytes]:
    """Download a link. Raises Corruption if it is missing, and UnreadableLink."""
    try:
        yield from location.download(name)
    except FileNotFoundError as error:
        raise Corruption(f"{name} is missing") from error
    except OSError as error:
        raise UnreadableLink(f"{name} can't be read ({error})") from error


def require_digest(part: Part, digests: Iterable[str]) -> None:
    """Raise Corruption unless files with these SHA-256 are the part's chain."""
    if reduce(chain_digest, digests) != part.sha256:
        raise Corruption(_replaced(part))


def _replaced(part: Part) -> str:
    return f"{part.file} or a file before it was replaced"


class ChainChecks:
    """The checks of one listing of a location."""

    def __init__(self, location: Location, stamps: Mapping[str, str], earlier: Mapping[str, CheckedFile]) -> None:
        """`earlier`: the value of `files` after earlier checks. Those with a new stamp are read again."""
        self.chains: Final = Chains(stamps)
        self.files: Final = {name: file for name, file in earlier.items() if name in stamps}
        self._location: Final = location
        self._stamps: Final = stamps
        self._read([name for name, file in self.files.items() if file.stamp != stamps[name]])

    def is_restorable(self, manifest: Manifest) -> bool:
        """True if a backup has all parts, and no broken chain."""
        return not manifest.missing and all(self.is_intact(part) for part in manifest.parts if part.chain)

    def is_intact(self, part: Part) -> bool:
        """True if a part can be restored now. This reads the links that were never checked."""
        try:
            names = self.chains.up_to(part.file)
            self._read([name for name in names if name not in self.files])
            require_digest(part, [self.files[name].sha256 for name in names])
        except Corruption:
            return False
        return True

    def known_problems(self, parts: Iterable[Part]) -> dict[str, str]:
        """The reason for each of these parts that is known to be broken, by its file. This reads nothing."""
        digests = {"": ""}  # Of the chain up to each file, if all its links were checked.
        damaged = {"": ""}  # The first problem up to each file.
        for name, base in self.chains.bases.items():
            checked = self.files.get(name)
            damaged[name] = damaged[base] or (checked.problem if checked else "")
            if checked and base in digests:
                digests[name] = chain_digest(digests[base], checked.sha256)
        problems = {}
        for part in parts:
            if gap := self.chains.gap(part.file):
                problems[part.file] = f"{gap} is missing"
            elif damaged[part.file]:
                problems[part.file] = damaged[part.file]
            elif digests.get(part.file, part.sha256) != part.sha256:
                problems[part.file] = _replaced(part)
        return problems

    def read(self, name: str) -> int:
        """Check one link, and return the number of bytes that were read."""
        sizes: list[int] = []
        try:
            digest = checked_digest(name, chunks_of(self._location, name), lambda chunk: sizes.append(len(chunk)))
            self.files[name] = CheckedFile(self._stamps[name], digest)
        except (Corruption, UnreadableLink) as error:
            may_pass = isinstance(error.__cause__, OSError)  # Without a stamp, the next check tries it again.
            self.files[name] = CheckedFile("" if may_pass else self._stamps[name], "", str(error))
        return sum(sizes)

    def _read(self, names: list[str]) -> None:
        in_parallel(self.read, names)
