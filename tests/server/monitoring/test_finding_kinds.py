"""The kinds of findings on the wire, in the alert rules, and in the manual."""

import re
from pathlib import Path

import msgspec
import pytest

from ostraka.api.finding_kinds import FindingKind, Severity
from ostraka.api.monitoring import Finding

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize("codec", [msgspec.json, msgspec.msgpack])
def test_a_kind_is_sent_as_its_text_and_an_unknown_one_is_other(codec):
    for kind in FindingKind:
        sent = codec.encode(Finding(kind, "what", "advice"))
        assert codec.decode(sent)["kind"] == kind.name.lower()
        assert codec.decode(sent, type=Finding).kind is kind
    for text in ("of_a_newer_release", "", "DOWN", "down\n"):
        sent = codec.encode({"kind": text, "what": "what", "advice": "advice"})
        assert codec.decode(sent, type=Finding) == Finding(FindingKind.OTHER, "what", "advice")


def test_only_advice_fires_no_alert():
    rules = (ROOT / "deploy/prometheus/rules.yaml").read_text()
    [left_out] = re.findall(r'kind!~"(.*?)"', rules)
    silent = set(left_out.split("|")) - set(re.findall(r'kind="(\w+)"', rules))
    assert silent == {kind for kind in FindingKind if kind.severity is Severity.ADVICE}


def test_each_kind_has_a_summary_and_is_in_the_manual():
    page = (ROOT / "docs/reference/findings.md").read_text()
    assert [kind for kind in FindingKind if not kind.summary or f"`{kind}`" not in page] == []
