"""Reads the scheduled backups in a location, whoever has saved them."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Final

from ostraka.backup.complete.branches import Branch, branches_of, retired_series
from ostraka.backup.complete.links import Chains
from ostraka.backup.complete.locations import Archived, Location
from ostraka.backup.complete.manifest import Manifest, read_manifests
from ostraka.backup.complete.names import COMPLETE, INCOMPLETE, backup_of
from ostraka.errors import StorageError


class Survey:
    """The content of a location at one time. All keys are names of files."""

    def __init__(self, names: set[str], manifests: dict[str, Manifest], unreadable: dict[str, StorageError]) -> None:
        self.names: Final = names
        self.manifests: Final = manifests
        self.unreadable: Final = unreadable
        retired = retired_series(manifests, names)
        self.unretired: Final = {name: backup for name, backup in manifests.items() if backup.series_id not in retired}
        self._branches: Final = branches_of(
            {name: backup for name, backup in self.unretired.items() if not backup.is_empty}
        )

    def branches(self) -> list[Branch]:
        """The histories with data among which a restore must choose."""
        return self._branches

    @cached_property
    def chains(self) -> Chains:
        return Chains(self.names)

    def has_files(self, backup: Manifest) -> bool:
        return not any(
            self.chains.gap(part.file) if part.chain else part.file not in self.names for part in backup.parts
        )

    def without_series(self, recorded: Iterable[str], heard: Iterable[str]) -> list[str]:
        """A cluster's backups from before its series, with their ancestors. Raises OSError.

        `recorded`: those that this member remembers. `heard`: the newest of each other member.
        """
        known = {*recorded, *heard}
        for name in [backup + suffix for backup in known.difference(recorded) for suffix in (COMPLETE, INCOMPLETE)]:
            cause = self.unreadable[name].__cause__ if name in self.unreadable else None
            if isinstance(cause, OSError) and not isinstance(cause, Archived):
                raise cause  # A passing error must not cut the line of descent for good.
            if name in self.manifests:
                known.update(self.manifests[name].earlier or ())
        present = [*self.unreadable, *[name for name, backup in self.manifests.items() if not backup.series]]
        return sorted(known.intersection(map(backup_of, present)))


def survey(location: Location, before: Survey | None = None) -> Survey:
    """Read a location. `before`: an earlier result, whose manifests are not read again. Raises OSError."""
    return survey_of(location, set(location.names()), before or Survey(set(), {}, {}))


def survey_of(location: Location, names: set[str], before: Survey) -> Survey:
    """The same, if the names of the files are known."""
    cached = {name: manifest for name, manifest in before.manifests.items() if name in names}
    archived = {
        name: error
        for name, error in before.unreadable.items()
        if name in names and isinstance(error.__cause__, Archived)
    }
    unread = sorted([name for name in names.difference(cached, archived) if name.endswith((COMPLETE, INCOMPLETE))])
    if names == before.names and cached.keys() == before.manifests.keys() and not unread:
        return before
    manifests, unreadable = read_manifests(location, unread)
    return Survey(names, cached | manifests, archived | unreadable)
