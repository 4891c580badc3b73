"""The benchmark `outage`. Nothing is measured here."""

import asyncio

import pytest
from benchmarks.harness.driver import Missing
from benchmarks.harness.network import enter_private_network
from benchmarks.harness.report import ETCD, OSTRAKA
from benchmarks.harness.steady_caller import Report, put_steadily
from benchmarks.suite.outage import Caller, outage_table

from ostraka.errors import OutcomeUnknown


async def test_a_wait_includes_all_attempts_of_a_put_but_not_the_first_put():
    attempts = [(9, False), (9, True), (0.1, True), (0.5, False), (0.5, False), (0.2, True), (0.1, True)]

    async def put():
        seconds, succeeds = attempts.pop(0)
        await asyncio.sleep(seconds)
        if not succeeds:
            raise OutcomeUnknown("no answer")

    report = await put_steadily(put, lambda: not attempts)
    assert report.longest_wait == pytest.approx(1.2, abs=0.01)
    assert report.errors == {"OutcomeUnknown": 2}


def test_the_table_has_the_median_and_the_worst_wait_and_all_errors():
    ours = [Report(0.3, {}), Report(0.9, {"a": 1}), Report(0.4, {})]
    theirs = [Report(1.5, {"a": 2, "b": 1}), Report(2, {"a": 4}), Report(1, {})]
    text = outage_table("leader", {Caller("Go", "go", 0.5): {ETCD: theirs, OSTRAKA: ours}})
    heads, _, line = text.replace(" ", "").splitlines()
    assert heads == "|asilentleader|Ostraka:median/worst,s|etcd:median/worst,s|Ostraka:errors|etcd:errors|"
    assert line == "|Go|0.40/0.90|1.50/2.00|1|7|"


def test_it_refuses_without_its_programs(monkeypatch):
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr("shutil.which", lambda name: None)
    with pytest.raises(Missing, match=r"install iproute2|namespaces of Linux"):
        enter_private_network()
