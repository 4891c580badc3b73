"""The deletion of backups' files. Backups share links, so a file goes only when no remaining manifest can need it."""

from __future__ import annotations

from bisect import bisect
from collections import Counter, defaultdict
from typing import Final

from ostraka.backup.complete.links import chain_of, position_of
from ostraka.backup.complete.locations import Location, in_parallel
from ostraka.backup.complete.manifest import Part
from ostraka.backup.complete.names import RETIRED, UNFINISHED, backup_of, files_by_backup, time_of
from ostraka.backup.complete.survey import Survey


class ChainUses:
    """The length of each chain that a location's manifests need, while they are released one by one."""

    def __init__(self, survey: Survey) -> None:
        self._ends: Final[dict[str, Counter[tuple[int, int]]]] = defaultdict(Counter)  # See `_end_of`. By the chain.
        for manifest in survey.manifests.values():
            for part in manifest.parts:
                if part.chain:
                    self._ends[chain_of(part.file)][_end_of(part)] += 1
        files = files_by_backup(survey.names)
        unfinished = [name.removesuffix(UNFINISHED) for name in survey.names if name.endswith(UNFINISHED)]
        self._unknown: Final = {chain_of(file) for name in survey.unreadable for file in files.get(backup_of(name), ())}
        # These chains go whole or not at all. A running save needs links that no manifest names yet, and an unreadable
        # manifest may end at any link.
        self._uncut: Final = {chain_of(file) for name in unfinished for file in files.get(name, ())}
        self._uncut.update(
            chain_of(part.file) for name in beside_unreadable(survey) for part in survey.manifests[name].parts
        )
        self._needed: Final = {chain: max(ends) for chain, ends in self._ends.items()}

    def release(self, part: Part) -> int:
        """Note that a manifest with this part goes. Returns the bytes that this frees."""
        if part.chain is None:
            return part.size
        chain, end = chain_of(part.file), _end_of(part)
        ends = self._ends[chain]
        ends[end] -= 1
        if ends[end] <= 0:
            del ends[end]
        before = self._needed.get(chain)
        if before is None or before in ends or chain in self._unknown or (ends and chain in self._uncut):
            return 0
        self._needed[chain] = max(ends, default=(-1, 0))
        return max(before[1] - self._needed[chain][1], 0)

    def is_needed(self, file: str) -> bool:
        """True for a link that a remaining manifest may need."""
        chain = chain_of(file)
        if not chain:
            return False
        if chain in self._unknown or chain not in self._needed:
            return True
        return bool(self._ends[chain]) if chain in self._uncut else position_of(file) <= self._needed[chain][0]


def beside_unreadable(survey: Survey) -> set[str]:
    """Each series' incremental backups just before and after an unreadable manifest. It may need their chains."""
    by_series: dict[str, list[str]] = defaultdict(list)
    for name in sorted(survey.manifests if survey.unreadable else (), key=time_of):
        if survey.manifests[name].is_incremental:
            by_series[survey.manifests[name].series_id].append(name)
    neighbours: set[str] = set()
    for names in by_series.values():
        for unreadable in survey.unreadable:
            index = bisect(names, time_of(unreadable), key=time_of)
            neighbours.update(names[max(index - 1, 0) : index + 1])
    return neighbours


def _end_of(part: Part) -> tuple[int, int]:
    """The position of a part's last link, and the bytes up to it."""
    return position_of(part.file), part.size


def delete_backups(location: Location, backups: dict[str, list[Part]], survey: Survey) -> Survey:
    """Delete manifests in this order, with these of their parts. Returns what is left. Raises OSError."""
    if not backups:
        return survey
    chains, uses = survey.chains.files, ChainUses(survey)
    left = set(survey.names)
    for manifest, parts in backups.items():
        freeing = [part for part in parts if uses.release(part) or not part.chain]
        files = [name for part in freeing for name in chains.get(chain_of(part.file), [part.file])]
        files = [name for name in files if name in left and not uses.is_needed(name)]
        in_parallel(location.delete, files)
        location.delete(manifest)  # After the parts, so that the next round continues after a crash.
        if backup_of(manifest) + RETIRED in survey.names:
            location.delete(backup_of(manifest) + RETIRED)
        left.difference_update(files, [manifest, backup_of(manifest) + RETIRED])
    return Survey(left, {name: backup for name, backup in survey.manifests.items() if name in left}, survey.unreadable)
