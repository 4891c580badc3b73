"""`ostraka bench tpcc` runs all transactions, and finds data that contradict each other."""

from __future__ import annotations

import pytest

from tests.conftest import CONSENSUS

from .conftest import Run

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real("the load lasts for seconds, which would take much CPU time in virtual time"),
    pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no sharded keyspaces"),
]


def test_tpcc_holds_its_conditions_and_finds_a_lost_row(run: Run) -> None:
    tpcc = ("bench", "tpcc", "--items", "100", "--clients", "4", "--seconds", "1")
    code, shown = run(*tpcc)
    assert code == 0 and "rows were written" in shown and "all 12 consistency conditions hold" in shown, shown
    assert "transactions failed" not in shown
    code, shown = run("bench", "tpcc", "--items", "101")
    assert code == 1 and "tables of other sizes" in shown
    lines = "tpcc/00001/line/00000001/00000002/"
    assert run("del", "--prefix", lines, "--keyspace", "tpcc")[0] == 0
    code, shown = run(*tpcc)
    assert code == 1 and "rows were written" not in shown
    assert "the number of an order's lines is its line count: warehouse 1, district 1, order 2" in shown, shown
