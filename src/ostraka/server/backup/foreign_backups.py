"""The findings about other clusters that use this one's location of backups."""

from __future__ import annotations

from typing import Final

from ostraka.api.finding_kinds import FindingKind
from ostraka.backup.complete.series import ForeignBackups, live_seconds
from ostraka.database.commands import Series
from ostraka.model.ids import SECOND, Instant
from ostraka.node.host_core import HostCore, Problem
from ostraka.text import shell_word

MAX_NAMED_SERIES: Final = 5


class ForeignBackupFindings:
    """Reports live writers, or else other branches. A writer is live if its backups appear, whatever their dates."""

    def __init__(self, host: HostCore) -> None:
        self._host: Final = host
        self._live_until: dict[str, Instant] | None = None  # By the foreign manifests. None: before the first look.

    def clear(self) -> None:
        self._live_until = None
        self._host.report("backup_writer", None)
        self._host.report("backup_branches", None)

    def update(self, foreign: ForeignBackups, own: Series, location: str) -> None:
        now = self._host.clock.now()
        live_until = dict.fromkeys(foreign.manifests, now) if self._live_until is None else self._live_until
        self._live_until = {
            name: live_until.get(name, now + live_seconds(manifest) * SECOND)
            for name, manifest in foreign.manifests.items()
        }
        live = sorted({foreign.manifests[name].series_id for name, end in self._live_until.items() if now < end})
        named = ", ".join((live or foreign.branches)[:MAX_NAMED_SERIES])
        both = f"the series {named}, while this cluster's is {own.id}"
        # The other cluster has the same finding, so the advice must not presume which of the two is production.
        retire = f"run `ostraka backup retire {shell_word(location)} --series ID` for the series whose cluster has left"
        writer = branches = None
        if live:
            advice = f"give one of the clusters another --backup-dir; then {retire}"
            writer = Problem(FindingKind.BACKUP_WRITER, f"another cluster saves backups to {location}: {both}", advice)
        elif foreign.branches and not foreign.hide_own:
            branches = Problem(
                FindingKind.BACKUP_BRANCHES,
                f"a restore from {location} needs a choice, since it has another branch: {both}",
                retire,
            )
        self._host.report("backup_writer", writer)
        self._host.report("backup_branches", branches)
