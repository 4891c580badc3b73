"""The command of the benchmarks. No figure is checked here."""

import re
import sys

import pytest
from benchmarks.harness import usage
from benchmarks.harness.cluster import REPOSITORY

from benchmarks import __main__ as command

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks read /proc")


@pytest.mark.parametrize("benchmark", command.BENCHMARKS)
def test_each_row_explains_its_method(benchmark, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["benchmarks", benchmark, "--help"])
    with pytest.raises(SystemExit, match="0"):
        command.main()
    assert command.module_of(benchmark).__doc__.strip() in capsys.readouterr().out


def test_the_manual_names_every_row_and_no_other():
    manual = " ".join(page.read_text() for page in (REPOSITORY / "docs").rglob("*.md"))
    in_commands = set(re.findall(r"(?:ROWS=|-m benchmarks |make figures: )(\w[\w-]*)", manual))
    assert in_commands <= set(command.BENCHMARKS)
    assert [
        benchmark for benchmark in command.BENCHMARKS if benchmark not in in_commands and f"`{benchmark}`" not in manual
    ] == []


def test_a_file_system_in_memory_is_refused(monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "argv", ["benchmarks", "etcd"])
    monkeypatch.setattr(command, "DATA", tmp_path)
    monkeypatch.setattr(usage, "file_system", lambda _: "tmpfs")
    monkeypatch.setattr(usage, "sync_latency_us", lambda _: 0)
    assert "move it to a real disk" in command.main()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("load_average", "busy_percent", "warns"),
    [
        pytest.param(1000, 2, False, id="the previous row has just ended"),
        pytest.param(0, 50, True, id="another program has just begun"),
    ],
)
def test_a_row_warns_only_of_programs_that_run_now(load_average, busy_percent, warns, monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(command, "DATA", tmp_path)
    monkeypatch.setattr(command, "TEST_VARIABLES", ())
    monkeypatch.setattr(usage, "file_system", lambda _: "ext4")
    monkeypatch.setattr(usage, "sync_latency_us", lambda _: 0)
    monkeypatch.setattr("os.getloadavg", lambda: (load_average,) * 3)
    monkeypatch.setattr("psutil.cpu_percent", lambda interval: busy_percent)

    command.check_conditions()

    assert ("Other programs" in capsys.readouterr().err) == warns


@pytest.mark.parametrize(("name", "package"), [("postgresql", "dbos"), ("service", "'psycopg")])
def test_without_postgresql_its_row_names_all_that_is_missing_and_stops_no_other(name, package, monkeypatch, capsys):
    benchmark = command.module_of(name)
    monkeypatch.setattr(sys, "argv", ["benchmarks", name])
    monkeypatch.setattr(command, "check_conditions", lambda: None)
    monkeypatch.setattr(benchmark, "find_pg_ctl", lambda: None)
    monkeypatch.setattr(benchmark, "find_spec", lambda _: None)
    assert command.main() is None
    assert re.search(rf"install postgresql.*\n.*-m pip install {package}", capsys.readouterr().out)


@pytest.mark.slow
@pytest.mark.real("the benchmark's processes")
def test_the_service_answers_on_each_store_that_needs_no_server(monkeypatch, tmp_path, capsys):
    benchmark = command.module_of("service")
    options = "--guests 2 --rounds 1 --workers 1 --callers 2 --stores none sqlite directory"
    monkeypatch.setattr(sys, "argv", ["benchmarks", "service", *options.split()])
    monkeypatch.setattr(command, "check_conditions", lambda: None)
    monkeypatch.setattr(benchmark, "DATA", tmp_path)
    assert command.main() is None
    measured = re.findall(r"^\| `(\w+)`.*?(?: \| [\d,]+){3} \|$", capsys.readouterr().out, re.MULTILINE)
    assert measured == 2 * ["insert", "get", "find"]
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.real("the benchmark's processes")
@pytest.mark.parametrize(
    ("options", "last_line"),
    [
        ("rows --rows 10 --calls 2 --rounds 1 --shapes small --stores sqlite", "a saga with three steps"),
        ("script --rows 10 --rounds 1", "a directory, 10 rows"),
    ],
)
def test_the_benchmarks_of_a_directory_run_to_their_end(options, last_line, monkeypatch, tmp_path, capsys):
    monkeypatch.setattr(sys, "argv", ["benchmarks", *options.split()])
    monkeypatch.setattr(command, "check_conditions", lambda: None)
    monkeypatch.setattr(command.module_of(options.split()[0]), "DATA", tmp_path)
    assert command.main() is None
    assert re.search(rf"^\| {last_line} \|.* [\d,.]+ \|$", capsys.readouterr().out, re.MULTILINE)
    assert not list(tmp_path.iterdir())
