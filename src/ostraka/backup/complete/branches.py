"""The descent of backups. A *tip* is a backup that no other one descends from, and a *branch* is a tip with its past.

A backup in a series has its past in its `Series`. An older one lists the names of its ancestors.

Evidence: tests/backup/test_choice.py, tests/backup/test_series_model.py.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import NamedTuple

from ostraka.backup.complete.manifest import MANIFEST, Manifest
from ostraka.backup.complete.names import RETIRED, backup_of, member_of
from ostraka.database.commands import Series

Manifests = Mapping[str, Manifest]
"""Manifests by the names of their files."""


class Branch(NamedTuple):
    """The backups of one history, the oldest first."""

    manifests: dict[str, Manifest]
    tips: list[str]  # More than one only if members have saved independently: with PBFT, or before there were series.

    @property
    def newest(self) -> str:
        return next(reversed(self.manifests))

    @property
    def series(self) -> str:
        return self.manifests[self.newest].series_id


def is_in_past(name: str, manifest: Manifest, series: Series) -> bool:
    return series.includes(manifest.series) if manifest.series else backup_of(name) in series.earlier


def past_of(name: str, manifests: Manifests) -> dict[str, Manifest]:
    """A backup and its ancestors."""
    series = manifests[name].past
    return {
        other: manifest for other, manifest in manifests.items() if other == name or is_in_past(other, manifest, series)
    }


def tips_of(manifests: Manifests) -> list[str]:
    """The backups without descendants."""
    # A writer's last backup has the past of all its others. This keeps the work linear in the number of backups.
    ordered = sorted(manifests.items(), key=lambda pair: pair[1].past.number)
    last = {manifest.past.writer or name: name for name, manifest in ordered}
    listed = {backup for name in last.values() for backup in manifests[name].past.earlier}
    records = {name: series for name in last.values() if (series := manifests[name].series)}

    def has_descendant(name: str) -> bool:
        if name not in records:
            return backup_of(name) in listed
        return any(other != name and record.includes(records[name]) for other, record in records.items())

    return [name for name in last.values() if not has_descendant(name)]


def of_series(series: str, manifests: Manifests) -> dict[str, Manifest]:
    return {name: manifest for name, manifest in manifests.items() if manifest.series_id == series}


def retired_series(manifests: Manifests, files: Container[str]) -> set[str]:
    """The series that an operator has retired, and that have saved nothing since."""
    marked = {name for name in manifests if backup_of(name) + RETIRED in files}
    candidates = {manifests[name].series_id for name in marked}
    return {candidate for candidate in candidates if marked.issuperset(tips_of(of_series(candidate, manifests)))}


def branches_of(manifests: Manifests) -> list[Branch]:
    groups: list[list[str]] = []
    for tip in tips_of(manifests):
        for group in groups:
            if all(_are_peers(tip, other, manifests) for other in group):
                group.append(tip)
                break
        else:
            groups.append([tip])
    return [_branch(tips, manifests) for tips in groups]


def _branch(tips: list[str], manifests: Manifests) -> Branch:
    pairs = [pair for tip in tips for pair in past_of(tip, manifests).items()]
    return Branch(dict(sorted(pairs, key=lambda pair: (pair[1].number, pair[1].began))), tips)


def _are_peers(one: str, other: str, manifests: Manifests) -> bool:
    """True if two tips are from different members of one cluster."""
    first, second = manifests[one], manifests[other]
    if first.origin and second.origin and first.origin.cluster != second.origin.cluster:
        return False
    if MANIFEST in (one, other):  # `backup save` records only the cluster's id.
        return True
    if first.series and second.series:
        return first.series.is_private and second.series.is_private and first.series.member != second.series.member
    series = first.series or second.series
    if series and not series.is_private and (series.parent or not series.earlier):
        return False  # Its cluster has never saved without a series.
    # Without a series, only the backups of one member are sure to descend from each other.
    ours, theirs = past_of(one, manifests).keys(), past_of(other, manifests).keys()
    return {*map(member_of, ours - theirs)}.isdisjoint(map(member_of, theirs - ours))
