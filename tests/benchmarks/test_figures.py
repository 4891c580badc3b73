"""`make figures`. Nothing is measured here."""

import re

import pytest
from benchmarks.__main__ import BENCHMARKS
from benchmarks.figures import BEGIN, END, TABLE, NotMeasured, find_blocks, renew, tables_in
from benchmarks.harness.cluster import REPOSITORY
from benchmarks.harness.report import ETCD, OSTRAKA, LoadResult, Results, Row, Sample, brief_tables

from benchmarks import chart, figures

PUTS = "| request | µs |\n|---|---:|\n| put | 12 |\n"


def block(command, text):
    return f"<!-- make figures: {command} -->\n\n{text}\n\n{END}\n"


def test_a_failed_row_keeps_its_table_and_stops_no_other(tmp_path):
    def run(command):
        if command == "etcd":
            raise NotMeasured("it has failed")
        return "new"

    page = tmp_path / "page.md"
    page.write_text(f"a\n{block('etcd', 'old')}b\n{block('etcd --tls', 'old')}c\n")
    assert renew(find_blocks(tmp_path), run) == ["The benchmark etcd keeps its old figures, since it has failed."]
    assert page.read_text() == f"a\n{block('etcd', 'old')}b\n{block('etcd --tls', 'new')}c\n"


@pytest.mark.parametrize("rest", ["", block("cores", "new")])
def test_a_missing_end_deletes_no_text(tmp_path, rest):
    page = tmp_path / "page.md"
    text = f"<!-- make figures: etcd -->\nText.\n{rest}"
    page.write_text(text)
    [failure] = renew(find_blocks(tmp_path), lambda _: "new")
    assert "has no end" in failure
    assert page.read_text() == text


def test_only_the_tables_of_an_output_are_taken():
    assert tables_in(f"Machine: 2 cores.\n{PUTS}a note\n{PUTS}") == f"{PUTS}\n{PUTS}"


@pytest.mark.parametrize("output", ["Left out: PostgreSQL is missing.\n", "| a |\n|---|\n", PUTS + "| get | VOID |\n"])
def test_an_output_without_valid_figures_is_refused(output):
    with pytest.raises(NotMeasured):
        tables_in(output)


def test_a_busy_machine_is_refused(monkeypatch):
    monkeypatch.setattr("psutil.cpu_percent", lambda interval: 50)
    with pytest.raises(NotMeasured, match="other programs"):
        figures.await_quiet_machine()


@pytest.mark.parametrize("name", ["reference/performance.md", "reference/pauses.md"])
def test_each_table_of_a_page_comes_from_its_command(name):
    text = (REPOSITORY / "docs" / name).read_text("utf-8")
    blocks = re.compile(rf"{BEGIN.pattern}((?s:.*?)){END}", re.MULTILINE)
    assert not TABLE.search(blocks.sub("", text))
    for command, content in blocks.findall(text):
        assert command.split()[0] in BENCHMARKS
        assert TABLE.search(content) and "*Commit " in content and f"`{command}`" in content


def test_no_table_of_figures_has_two_columns_of_one_name():
    for page in {block.page for block in find_blocks(REPOSITORY / "docs")}:
        for table in TABLE.findall(page.read_text("utf-8")):
            heads = [cell.strip() for cell in table.splitlines()[0].strip("|").split("|")]
            assert len(set(heads)) == len(heads), (page.name, heads)


def test_the_chart_shows_the_recorded_figures():
    drawn = chart.chart_of(chart.PAGE.read_text("utf-8"))
    assert chart.CHART.read_text("utf-8") == drawn, "run `python -m benchmarks.chart`"


def test_new_figures_reach_the_table_and_the_chart(tmp_path, monkeypatch):
    rates = {ETCD: (1000, 2000, 4000), OSTRAKA: (3000, 6000, 4000)}  # The median of the rounds' ratios is 3.
    results = Results(
        Sample(system, "put-16", number, LoadResult(rate, rate, 1, 0, 0, 0, 0, 0, 1, ""))
        for system in rates
        for number, rate in enumerate(rates[system])
    )
    page = tmp_path / "page.md"
    page.write_text(block("etcd", "old"))
    monkeypatch.setattr(chart, "PAGE", page)
    monkeypatch.setattr(chart, "CHART", tmp_path / "chart.svg")
    monkeypatch.setattr(figures, "find_blocks", lambda _: find_blocks(tmp_path))
    monkeypatch.setattr(
        figures, "measure", lambda _: tables_in(brief_tables(results, [Row("put-16", "put", 16)]) + "\n")
    )
    monkeypatch.setattr("ostraka.is_compiled", lambda: True)
    monkeypatch.setattr("sys.argv", ["figures"])

    assert figures.main() is None
    assert "|2,000|4,000|2.00|1.00..3.00|" in page.read_text("utf-8").replace(" ", "")
    bars = re.findall(r'width="(\d+)" height="\d+" class="(\w+)"', chart.CHART.read_text("utf-8"))
    assert bars == [("240", "etcd"), ("480", "Ostraka")]
