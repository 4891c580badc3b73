"""The table of features is the only place that knows command versions, and the manual describes each."""

import re
from pathlib import Path

import pytest

import ostraka
from ostraka.database import error_messages
from ostraka.database.commands import COMMAND_VERSION, Code
from ostraka.database.features import Feature

SOURCE = Path(ostraka.__file__).parent
MANUAL = Path(__file__).parents[2] / "docs/reference/stored-data.md"


def test_the_manual_has_a_row_for_each_version():
    section = MANUAL.read_text().partition("## Features by command version")[2]
    listed = {int(version) for version in re.findall(r"(?m)^\| (\d+) \|", section)}
    assert listed == {each.version for each in Feature}, f"name each version's main features at the end of {MANUAL}"


@pytest.mark.medium
def test_no_other_module_names_a_command_version():
    naming = [each for each in SOURCE.rglob("*.py") if re.search(r"\bVERSION_\d+", each.read_text())]
    assert [each.name for each in naming if each.parent != SOURCE / "database/commands"] == ["features.py"]


def test_a_refusal_says_whether_waiting_helps():
    assert Feature.BUCKETS.refusal(1, byzantine=False).code == Code.UNAVAILABLE
    assert Feature.BUCKETS.refusal(Feature.BUCKETS.version, byzantine=False) is None
    for version in (1, COMMAND_VERSION):
        assert Feature.BUCKETS.refusal(version, byzantine=True).code == Code.UNIMPLEMENTED
    assert Feature.USERS.refusal(COMMAND_VERSION, byzantine=True) is None


def test_an_engine_can_have_a_feature_alone_or_early():
    assert Feature.CONSENT.is_on(COMMAND_VERSION, byzantine=True) and not Feature.CONSENT.is_on(1, byzantine=True)
    assert Feature.CONSENT.refusal(COMMAND_VERSION, byzantine=False).code == Code.UNIMPLEMENTED
    assert Feature.REPLICATED_OBJECTS.is_on(1, byzantine=True)
    assert not Feature.REPLICATED_OBJECTS.is_on(1, byzantine=False)


def test_the_refusal_that_members_compare_is_that_of_earlier_releases():
    assert error_messages.NO_USERS_YET.message == (
        "ostraka: users and roles need a newer command version than a member of this cluster has announced; start all "
        "members with the newest version of Ostraka, and try again; nothing was done"
    )
