"""The restore that a member runs for `--newest` and `--auto-restore`, in the process of its scheduled backups.

The member notes its choice before it begins. The cluster's own memory is not enough: that may be of an operator's
restore of an older backup, which the member must not take over.

Evidence: tests/backup/test_newest_data.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ostraka.admin.backup.catalog import Backup, Catalog
from ostraka.admin.backup.empty_cluster import begun_source, note_automatic_restore
from ostraka.admin.backup.restoring import Restore
from ostraka.admin.reporter import LOG, Reporter
from ostraka.api.waiting import INSTEAD
from ostraka.backup.complete.lost import own_backups
from ostraka.backup.complete.manifest import MANIFEST
from ostraka.backup.complete.schedule import BackupJob
from ostraka.backup.complete.survey import Survey
from ostraka.client import Client
from ostraka.system.whole_files import WholeFile

CHOICES_SUFFIX: Final = ".chosen"  # After the name of the `BackupRecord`. Each line has the number of a backup.


def restore_lost(job: BackupJob, reporter: Reporter = LOG) -> str:
    """Restore the newest backup of the lost cluster, and return its description. Raises OstrakaError, OSError."""
    path = Path(job.record + CHOICES_SUFFIX)
    # All choices stay, since the claim of a killed attempt may reach the log after the next one has chosen.
    choices = set(path.read_bytes().split()) if path.exists() else set()
    with Client([job.endpoint], timeout=job.call_timeout, token=job.token) as client:
        source = begun_source(client) if choices else 0
        chosen = _own_catalog(job)._continue_or_choose(source if b"%d" % source in choices else 0, reporter)
        with chosen._open(keeps=True):
            chosen.verify(reporter=reporter)
            with WholeFile(path) as new:
                new.file.write(b"\n".join(sorted({*choices, b"%d" % chosen._source})))
                new.finish()
            description = _restore(client, chosen, job, reporter)
    path.unlink(missing_ok=True)
    return description


def _own_catalog(job: BackupJob) -> Catalog:
    assert job.flags is not None, "members give their flags"
    catalog = Catalog(job.location)
    scheduled = {backup._file: backup._manifest for backup in catalog.backups if backup._file != MANIFEST}
    own = own_backups(Survey(set(scheduled), scheduled, {}), job.flags).manifests
    catalog.backups[:] = [backup for backup in catalog.backups if backup._file in own]
    return catalog


def _restore(client: Client, chosen: Backup, job: BackupJob, reporter: Reporter) -> str:
    description = f"{chosen.path}{chosen._shown_series()}, so {chosen._shown_loss()}"
    if not job.is_ordered:
        note = "; ".join(filter(None, [description, chosen._warning.partition(INSTEAD)[0]]))
        note_automatic_restore(client, chosen._source, note)
    Restore(client, chosen, reporter, replaces=True).run()
    return description
