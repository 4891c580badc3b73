"""Released clients depend on the texts of `refusal_texts`. They decide by them if a write was executed or fenced."""

from pathlib import Path

from ostraka.model import refusal_texts

RECORD = Path(__file__).with_name("refusal_texts.txt")


def test_no_text_changes_on_which_released_clients_depend():
    texts = {f'{name} "{text}"' for name, text in vars(refusal_texts).items() if name.isupper()}
    recorded = set(RECORD.read_text(encoding="utf-8").splitlines())

    assert not recorded - texts, "released clients look for these texts: restore them"
    assert not texts - recorded, f"clients will depend on these new texts: add them to {RECORD.name}"
