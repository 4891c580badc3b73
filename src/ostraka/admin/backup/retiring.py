"""Retires a series of scheduled backups: the operator's word that restores need not consider it."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from ostraka.backup.chains.checks import ChainChecks
from ostraka.backup.complete.branches import of_series, tips_of
from ostraka.backup.complete.locations import location_of
from ostraka.backup.complete.names import RETIRED, backup_of
from ostraka.backup.complete.series import live_seconds
from ostraka.backup.complete.survey import survey
from ostraka.backup.keeping.files import delete_backups
from ostraka.errors import OutcomeUnknown, Refused


def retire_series(location: str | Path, series: str, *, delete: bool = False, force: bool = False) -> int:
    """Let restores ignore a series unless it is named, or saves another backup. Returns the number of its backups.

    `delete`: also delete them. `force`: even if their cluster may still be saving.
    Raises Refused, OSError, or OutcomeUnknown if it is interrupted: call it again.
    """
    storage = location_of(str(location))
    contents = survey(storage)
    backups = of_series(series.lower(), contents.manifests)
    if not backups:
        if delete and series and contents.manifests:  # A deletion leaves other backups, unlike a wrong location.
            return 0
        raise Refused(f"{location} has no backup of the series {series!r}: see `ostraka backup list`; nothing was done")
    others = [backup for name, backup in contents.unretired.items() if name not in backups]
    has_data = not all(backup.is_empty for backup in backups.values())
    checks = ChainChecks(storage, storage.stamps(), {})
    if delete and has_data and not any(not backup.is_empty and checks.is_restorable(backup) for backup in others):
        raise Refused(
            f"no other series in {location} has a complete backup with data: wait for one, or omit --delete. If it "
            "lacks room, delete the files of the oldest backups yourself. But never delete a .zst file, which newer "
            "backups need: move all files to another place instead; nothing was done"
        )
    last = max(backups.values(), key=lambda backup: backup.ended)
    if delete and not force and (datetime.now(UTC) - last.ended).total_seconds() < live_seconds(last):
        raise Refused(
            f"the series {series} has saved a backup at {last.ended:%Y-%m-%d %H:%M:%S} UTC, so its cluster may still "
            f"need its {len(backups)} backups: omit --delete, or add --force if that cluster is gone; nothing was done"
        )
    try:
        for name in tips_of(backups):
            with suppress(FileExistsError):
                storage.create(backup_of(name) + RETIRED, b"Delete this file to undo `ostraka backup retire`.\n")
        if delete:
            contents = survey(storage, contents)
            # The tips go last, so the series stays retired if this is interrupted.
            names = sorted(backups, key=lambda name: (backups[name].past.number, backups[name].began))
            delete_backups(storage, {name: backups[name].parts for name in names}, contents)
    except OSError as error:
        raise OutcomeUnknown(f"{error}; correct that, and run the command again") from error
    return len(backups)
