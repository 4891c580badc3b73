"""Staging uses production's location of backups, and the member that saves them loses its volume."""

import re
import shutil
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from ostraka.admin import Catalog
from ostraka.admin.backup.restoring import Restore
from ostraka.admin.reporter import LOG
from ostraka.cli.__main__ import main
from ostraka.errors import Refused
from tests.backup.minio import running_minio
from tests.process.recorder import until
from tests.process.security.secured import address, client_at, init, run
from tests.soak.repairs.kit import Application, await_ready, found, lose

OFTEN = "--backup-interval=5s", "--backup-keep=2"


@pytest.fixture
def location(request, tmp_path, monkeypatch):
    if getattr(request, "param", "") != "s3":
        yield str(tmp_path / "backups")
    elif not shutil.which("minio"):
        pytest.skip("needs minio: run `make test-programs`")
    else:
        with running_minio(tmp_path, monkeypatch):
            yield "s3://backups/production"


def start(nodes, folders, *flags):
    for each in folders:
        nodes.launch(each, *flags)
    await_ready(*folders)


def await_backup(location, is_wanted=lambda backup: True, since=None):
    """The next whole backup with data."""
    since, later = since or datetime.now(UTC), []

    def is_saved():
        whole = [each for each in Catalog(location).backups if not each.missing and not each.is_empty]
        later.extend([each for each in whole if each.began > since and is_wanted(each)])
        return bool(later)

    until(is_saved, "a backup is saved")
    return later[-1]


def paths_of(location, series):
    return {each.path for each in Catalog(location).backups if each.series == series}


def rival_findings(capfd):
    capfd.readouterr()
    run("doctor -o json")
    return set(re.findall("backup_writer|backup_branches", capfd.readouterr().out))


def assert_is_restored(nodes, folders, application, location):
    """After the loss of all disks, the cluster gets the application's writes back, and no others."""
    application.stop()
    stored = application.stored()
    await_backup(location)
    lose(nodes, *folders)
    for each in folders:
        nodes.launch(each, f"--backup-dir={location}", "--auto-restore=false")
    assert run(f"backup restore {location}") == 0
    await_ready(*folders)
    application.check()
    assert application.stored() == stored


@pytest.mark.parametrize("has_data", [False, True], ids=["configuration files", "data directories"])
def test_staging_starts_from_the_files_of_production(nodes, application, location, capfd, has_data):
    """Both have the same addresses, so they take turns."""
    flags = f"--backup-dir={location}", *OFTEN
    folders = found(nodes, *flags)
    application.start()
    own = await_backup(location).series
    application.stop()
    nodes.kill(*folders)
    saved = paths_of(location, own)

    shutil.copytree("cluster", "staging", ignore=shutil.ignore_patterns("socket" if has_data else "data"))
    copies = [each.replace("cluster", "staging") for each in folders]
    start(nodes, copies, *flags, "--auto-restore")
    with closing(Application("staging", "staging")) as other:
        other.start()
        first = await_backup(location)
        while (await_backup(location).began - first.ended).total_seconds() < 40:  # Until its writer has settled.
            other.await_progress()
    nodes.kill(*copies)
    assert first.series != own and paths_of(location, own) == saved

    start(nodes, folders, *flags)
    application.start()
    assert await_backup(location).series == own
    until(lambda: rival_findings(capfd) == {"backup_branches"}, "the other branch is reported")
    assert main(["backup", "verify", location]) == 1
    assert main(["backup", "retire", location, f"--series={first.series}"]) == 0
    until(lambda: not rival_findings(capfd), "the finding ends")
    assert_is_restored(nodes, folders, application, location)


@pytest.mark.parametrize(("location", "replaces"), [("directory", False), ("s3", True)], indirect=["location"])
def test_a_drill_runs_between_two_backups_of_production(nodes, application, location, capfd, replaces):
    """`replaces`: it is restored as under production's cluster id, which would need the same addresses."""
    flag = f"--backup-dir={location}"
    folders = found(nodes, flag, *OFTEN, size=1)
    application.start()
    own = await_backup(location).series
    await_backup(location)  # Now the first one is recorded, so the restart saves none.
    nodes.kill(*folders)
    start(nodes, folders, flag, "--backup-interval=1h")
    saved = paths_of(location, own)

    init(f"{address()} --dir drill")
    start(nodes, ["drill/n1"], "--backup-dir=drill/own")
    with client_at("drill/n1") as client:
        Restore(client, Catalog(location).choose(), LOG, replaces).run()
    nodes.kill("drill/n1")
    start(nodes, ["drill/n1"], flag, *OFTEN)
    drill = [await_backup(location, lambda each: each.series != own) for _ in range(3)][-1]
    until(lambda: rival_findings(capfd) == {"backup_writer"}, "the other writer is reported")
    assert drill._manifest.series.parent.series == own and paths_of(location, own) >= saved
    until(lambda: len(paths_of(location, own)) == len(saved) + replaces, "production has a branch")
    with pytest.raises(Refused, match="--series ID"):
        Catalog(location).choose()
    Catalog(location).choose(series=own).verify()
    nodes.kill("drill/n1")
    assert main(["backup", "retire", location, f"--series={drill.series}", "--delete", "--yes", "--force"]) == 0
    until(lambda: not rival_findings(capfd), "the finding ends")
    assert Catalog(location).choose().series == own
    application.check()


def test_the_saver_loses_its_volume(nodes, application, location, capfd):
    flags = f"--backup-dir={location}", *OFTEN
    folders = found(nodes, *flags)
    application.start()
    first = await_backup(location)
    saver = f"cluster/{Path(first.path).name.partition('-')[0]}"
    lose(nodes, saver)
    start(nodes, [saver], *flags)
    for each in sorted({*folders} - {saver}):  # Nobody remembers a report, and only the new member saves.
        nodes.kill(each)
        start(nodes, [each], "--backup-dir=")
    assert await_backup(location).series == first.series
    await_backup(location)
    until(lambda: first.path not in paths_of(location, first.series), "the old backups are deleted")
    assert not rival_findings(capfd)
    assert_is_restored(nodes, folders, application, location)
    await_backup(location, lambda each: each.series != first.series, since=first.began)
    assert Catalog(location).choose().series != first.series and not rival_findings(capfd)


def test_a_recovered_cluster_begins_another_branch(nodes, application, location, capfd):
    flags = f"--backup-dir={location}", *OFTEN
    [folder] = found(nodes, *flags, size=1)
    application.start()
    own = await_backup(location).series
    application.stop()
    nodes.kill(folder)
    Path(folder, "data").rename("old")
    assert main(["recover", "old", f"--data-dir={folder}/data", "--save-keyspaces=saved"]) == 0
    start(nodes, [folder], *flags)
    assert await_backup(location)._shown_parent() == f"recovered from {own}"
    until(lambda: rival_findings(capfd) == {"backup_branches"}, "the other branch is reported")
