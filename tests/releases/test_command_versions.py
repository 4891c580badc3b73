"""A released command version is frozen. `command_versions.py` has made the records.

A released node announces its version, and so claims to know everything in it. If the version later gained a feature,
the cluster would use that feature beside such a node, whose replica would silently differ.
"""

from pathlib import Path

import pytest

from ostraka.database.commands import COMMAND_VERSION, RELEASED_VERSIONS
from ostraka.database.features import Feature
from tests.releases import command_versions, record

RECORDS = {int(path.stem.rpartition("_")[2]): path for path in Path(__file__).parent.glob("command_version_*.txt")}
NEXT_VERSION = max(RECORDS) + 1
RECIPE = 'see "A command version" in docs/internals/architecture.md'


def changes(recorded, current):
    """The lines that the recorded version and the earlier ones have gained, and those that they have lost."""
    released_version, current_version = int(recorded[0]), int(current[0])

    def version_of(line):
        declared = line.partition(" ")[0]
        return current_version if declared == "-" else int(declared)

    gained = [line for line in sorted({*current[1:]} - {*recorded[1:]}) if version_of(line) <= released_version]
    lost = sorted({*recorded[1:]} - {*current[1:]})
    return gained, lost


@pytest.mark.parametrize("version", sorted(RECORDS))
def test_a_released_command_version_is_unchanged(version):
    gained, lost = changes(RECORDS[version].read_text().splitlines(), list(command_versions.lines()))
    report = []
    if gained:
        report += [
            f"The command versions up to {version} are released, and their nodes don't know this:",
            *gained,
            f"Add VERSION_{NEXT_VERSION} to database/commands/versions.py, unless it is there. Then let the change "
            f"wait for a Feature of that version: {RECIPE}.",
        ]
    if lost:
        report += [
            f"The nodes of command version {version} rely on this, but it has changed or is gone:",
            *lost,
            f"Restore it, and add a new command or field with VERSION_{NEXT_VERSION} instead. Only if those nodes get "
            f"the same bytes as before, as after a renaming, edit the lines in {RECORDS[version].name}.",
        ]
    if report:
        pytest.fail("\n".join(report), pytrace=False)


def test_the_versions_are_the_released_ones_and_at_most_one_more():
    assert COMMAND_VERSION <= NEXT_VERSION, f"a release adds only one version: use VERSION_{NEXT_VERSION}"
    assert max(feature.version for feature in Feature) == COMMAND_VERSION, f"set COMMAND_VERSION: {RECIPE}"
    assert {*RECORDS, COMMAND_VERSION} <= {*RELEASED_VERSIONS}, f"extend RELEASED_VERSIONS: {RECIPE}"


RECORD = ["16", "15 feature OLD", "- field 0"]


@pytest.mark.parametrize(
    ("current", "gained", "lost"),
    [
        (RECORD, [], []),
        ([*RECORD, "16 feature NEW"], ["16 feature NEW"], []),
        ([*RECORD, "- field 1"], ["- field 1"], []),
        (["17", *RECORD[1:], "17 feature NEW", "- field 1"], [], []),
        (["17", *RECORD[1:], "16 feature NEW", "1 command New"], ["1 command New", "16 feature NEW"], []),
        (["17", "17 feature OLD"], [], ["- field 0", "15 feature OLD"]),
    ],
)
def test_only_a_new_version_may_add_something(current, gained, lost):
    assert changes(RECORD, current) == (gained, lost)


def test_a_later_release_does_not_overwrite_a_record(tmp_path, monkeypatch):
    monkeypatch.setattr(record, "COMMITS", tmp_path / "commits.txt")
    for _ in range(2):
        record.record_command_version("16\n15 feature OLD\n")
    with pytest.raises(SystemExit, match="16 feature NEW"):
        record.record_command_version("16\n15 feature OLD\n16 feature NEW\n")
    assert (tmp_path / "command_version_16.txt").read_text() == "16\n15 feature OLD\n"
