"""The rule about values, as a table.

`2b`: member 2 announces the value b. `2`: it lacks it. `2'b`: with other source.
"""

import pytest
from msgspec.structs import replace

from ostraka.database.commands import AnnounceCode, Fingerprint
from ostraka.database.objects.choice import CodeChoice
from ostraka.database.objects.values import agreed_values

# The number of members, f, the announcements, and whether the value is code after them.
CASES = {
    "alone": (1, 0, "1a 1b", True),
    "two names": (2, 0, "1a 2b", False),
    "three names": (3, 0, "1a 2b 3c", False),
    "three names of five": (5, 0, "1a 2b 3c", False),
    "two sites": (4, 0, "1a 2a 3b 4b", False),
    "a member moves to a third site": (4, 0, "1a 2a 3b 4b 1c", False),
    "one stale value": (3, 0, "3b 1a 2a", True),
    "a canary and its correction": (3, 0, "1 2 3 1'a 2'b", True),
    "a rollout": (3, 0, "1a 2a 3a 1b", True),
    "a corrected rollout": (3, 0, "1a 2a 3a 1b 2c", True),
    "a rollout while a member is down": (3, 0, "1a 2a 1b", True),
    "a new member with another value": (3, 0, "1a 2a 3a 4b", True),
    "a new variable in the environment": (3, 0, "1 2 3 1a", True),
    "a variable of one member": (3, 0, "1a 2 3", False),
    "a deploy brings names": (3, 0, "1 2 3 1'a 2'b 3'c", False),
    "a late agreement": (3, 0, "1a 2b 3c 2a 3a 1b", True),
    "starts in the same second": (3, 0, "1a 2a 3a 1b 2c 3d", False),
    "a second rollout": (3, 0, "1a 2a 3a 1b 2c 3c 2d", True),
    "a new variable with PBFT": (4, 1, "1 2 3 4 1a 2a", True),
    "a new variable beside a liar": (4, 1, "1 2 3 4x 1a 2a", True),
    "a liar ends no agreement": (4, 1, "1a 2a 3a 1b 2b 4x", True),
    "a liar knows a future value": (4, 1, "1 2 3 4 4x 1'a 4 2'b 3'c", False),
    "a liar prevents no agreement": (4, 1, "4x 1a 2a 3a 1b", True),
    "a liar makes no setting": (4, 1, "1 2 3 4x", True),
    "a liar makes no agreement": (4, 1, "1a 2b 3c 4a 4x", False),
}


@pytest.mark.parametrize("case", CASES)
def test_a_value_is_code_once_the_members_have_agreed(case):
    members, liars, history, is_code = CASES[case]
    announced = {}
    for word in history.split():
        value = word[1:].lstrip("'")
        fingerprint = Fingerprint(
            f"code {word[1:]}", {"source": str("'" in word)}, "", {"value": value} if value else {}
        )
        new = AnnounceCode(int(word[0]), fingerprint, 1)
        agreed = tuple(agreed_values(new, announced, members, liars))
        # A liar can edit a part that has the value's name.
        announced[new.member] = replace(new, fingerprint=replace(fingerprint, agreed=agreed), edited=("value",))
    assert CodeChoice(announced, members, liars).first().excluded == (() if is_code else ("value",))
