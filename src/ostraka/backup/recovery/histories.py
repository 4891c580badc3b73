"""The check that surviving data directories have one history. Groups of two histories have the same ids."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from ostraka.database.cluster import lineage, nodes
from ostraka.errors import WrongIdentity
from ostraka.model.machine import Table


def changes(catalog: Table) -> int:
    """The length of a catalog's history."""
    return lineage.present(catalog).changes


def continues(catalog: Table, earlier: Table) -> bool:
    """True if the first catalog has the whole history of the second. Without lineages, only the disks can tell."""
    disks = {each.id: each.disk for each in nodes.known(catalog) if each.disk}
    has_same_disks = all(disks.get(each.id, each.disk) == each.disk for each in nodes.known(earlier) if each.disk)
    return has_same_disks and lineage.compare(catalog, lineage.present(earlier)) is lineage.Relation.CONTAINED


def require_one_history(catalogs: Mapping[Path, Table]) -> None:
    """Raise WrongIdentity unless one of these directories' catalogs continues all others."""
    histories: list[list[Path]] = []
    for newest in sorted(catalogs, key=lambda path: -changes(catalogs[path])):
        if not any(newest in each for each in histories):
            histories.append([path for path in sorted(catalogs) if continues(catalogs[newest], catalogs[path])])
    if histories[1:]:
        listed = ", and once for ".join(" ".join(map(str, each)) for each in histories)
        raise WrongIdentity(
            f"these directories have {len(histories)} different histories: run this command once for {listed}, each "
            "time with another directory for --save-keyspaces; nothing was changed"
        )
