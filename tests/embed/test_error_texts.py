"""Errors and log lines about a state that can't be stored or loaded quote none of its values."""

import pytest

import ostraka
from ostraka.errors import ConfigurationError
from tests.embed.banks import load

pytestmark = pytest.mark.medium

SECRET = "hunter2"
SOURCE = """
import enum
Word = enum.Enum("Word", {"A": "a"})
class Bank:
    def __init__(self): self.words = []
    def add(self, word: str): self.words.append(word)
"""


@pytest.mark.parametrize(
    ("edit", "hint"),
    [
        ("words: list[Word]", r"Bank.words has another type.*Invalid enum value at `\$\[0\]`"),
        ("state_version = 2; upgrade_state = lambda state, _: int(*state['words'])", r"ValueError: raised at .*:7"),
    ],
)
async def test_a_refused_deploy(tmp_path, caplog, edit, hint):
    async with ostraka.Node(bank := ostraka.replicate(load(SOURCE)), data_dir=tmp_path):
        await bank.add(SECRET)
    with pytest.raises(ConfigurationError, match=hint) as raised:
        await ostraka.Node(ostraka.replicate(load(f"{SOURCE}    {edit}")), data_dir=tmp_path).start()
    assert SECRET not in f"{raised.value} {caplog.text}"


async def test_a_state_that_can_not_be_stored(tmp_path, caplog):
    edit = "def __getstate__(self): return {'words': [*map(int, self.words)]}"
    async with ostraka.Node(bank := ostraka.replicate(load(f"{SOURCE}    {edit}")), data_dir=tmp_path):
        await bank.add(SECRET)
    assert "needs a correction: ValueError: raised at" in caplog.text and SECRET not in caplog.text
