"""Programs with a database in a directory, and their tests."""

import json
import re
import time
from itertools import pairwise
from pathlib import Path
from urllib.error import HTTPError

import pytest

import ostraka
from ostraka.harness.cluster import free_ports
from tests.embed.addresses import is_listening
from tests.embed.readme_service import ROOT, SERVICE, SERVICE_TESTS
from tests.stores import WITHOUT_ROCKSDICT, store_of
from tests.windows import samples, worker
from tests.windows.programs import OSTRAKA, TIMEOUT, fetch, wait_for

KILLS = 20
WRITES = 20  # Of each worker, between two kills.
GUIDE = (ROOT / "docs/use/testing.md").read_text(encoding="utf-8")
SIMULATED_TEST = "def test_a_world(ostraka_world):\n    ostraka_world(calls=10).run()\n"


@pytest.mark.parametrize("form", [str, Path, lambda path: "./data"], ids=["text", "path", "relative"])
def test_a_directory_keeps_its_data_and_can_be_moved(launch, folder, form):
    with ostraka.connect(form(folder / "data")) as db:
        db.put("a", samples.VALUE)
        launch(*OSTRAKA, "put", "b", "from a command", "--endpoints", form(folder / "data")).finish()
    (folder / "data").rename("moved")  # Windows refuses this while a file is open.
    with ostraka.connect(folder / "moved") as db:
        assert (db.get("a").value, db.get("b").value) == (samples.VALUE, b"from a command")


def test_a_directory_on_sqlite_keeps_its_data_and_can_be_moved(launch, folder):
    launch(*OSTRAKA, "put", "b", "from a command", "--endpoints", "./data", PYTHONPATH=str(WITHOUT_ROCKSDICT)).finish()
    with ostraka.connect("./data") as db:
        db.put("a", samples.VALUE)
    (folder / "data").rename("moved")
    with ostraka.connect("./moved") as db:
        assert (db.get("a").value, db.get("b").value) == (samples.VALUE, b"from a command")
    assert store_of(folder / "moved") == "SQLite"


@pytest.mark.skipif(samples.GIVEN is None, reason="`make test-windows` gives a directory from Linux")
def test_a_directory_from_linux_is_continued():
    with ostraka.connect(Path(samples.GIVEN, "data")) as db:
        assert db.get("there").value == samples.VALUE
        db.put("back", samples.VALUE)


def test_the_service_of_the_readme_runs_with_three_workers(launch, folder, ostraka_environment):
    (folder / "app.py").write_text(SERVICE, encoding="utf-8")
    [port] = free_ports(1)
    url, data = f"http://127.0.0.1:{port}/bookings", folder / "data"
    flags = "--workers", 3, "--port", port, "--timeout-worker-healthcheck", TIMEOUT  # Wine starts workers slowly.
    service = launch("-m", "uvicorn", "app:app", *flags, OSTRAKA_ENDPOINTS=str(data))
    service.expect(r"(?s)(startup complete.*){3}")
    wait_for(lambda: is_listening(port), lambda: service.output)  # A worker listens only after that line.
    bookings = [{"seat": seat, "guest": "ann"} for seat in range(20)]
    for booking in bookings:
        fetch(url, json.dumps(booking))
    with pytest.raises(HTTPError, match="409") as refusal:
        fetch(url, json.dumps(bookings[0]))
    refusal.value.close()
    assert json.loads(fetch(f"{url}?guest=ann")) == bookings
    service.kill()  # After Ctrl-C, uvicorn would send Ctrl-Break to its workers, which Wine 8 can't do.
    with ostraka.connect(data) as db:
        assert db.get_prefix("bookings/@row/").count == len(bookings)


def test_the_fixtures_work(launch, folder):
    (folder / "app.py").write_text(SERVICE, encoding="utf-8")
    (folder / "test_app.py").write_text(SERVICE_TESTS, encoding="utf-8")
    (folder / "test_clusters.py").write_text(re.search(r"(?s)```python\n(.*?)```", GUIDE)[1], encoding="utf-8")
    (folder / "test_world.py").write_text(SIMULATED_TEST, encoding="utf-8")
    output = launch("-m", "pytest", "--ostraka-seeds", 1, "--basetemp", folder / "tmp", PYTEST_ADDOPTS="").finish()
    assert "5 passed" in output


def ownerships(program, end):
    """The periods in which a worker has had the directory. The last one may last until `end`."""
    times = [int(at) for at in re.findall(r"(?m)^(?:takes|leaves) (\d+)$", program.output)]
    return list(zip(times[::2], [*times[1::2], end], strict=False))


def test_kills_of_the_hosting_worker_lose_no_write_and_leave_one_owner(launch, folder):
    data = folder / "data"
    programs = [launch(worker.__file__, data) for _ in range(3 + KILLS)]
    for program in programs:  # Under Wine, loading beside busy workers takes much longer.
        program.expect("loaded")
    spare, living, periods = programs[:], [], []

    def outputs():
        return "\n".join(line for program in living for line in program.lines if not line.startswith("wrote"))

    def await_writes():
        while len(living) < 3:
            living.append(spare.pop())
            print(file=living[-1].process.stdin, flush=True)
        targets = {program: program.output.count("wrote") + WRITES for program in living}
        wait_for(lambda: all(program.output.count("wrote") > targets[program] for program in living), outputs)

    for _ in range(KILLS):
        await_writes()
        owners = [program for program in living if program.output.count("takes") > program.output.count("leaves")]
        assert len(owners) == 1, outputs()
        periods += ownerships(owners[0], time.time_ns())
        owners[0].kill()
        living.remove(owners[0])
    await_writes()
    periods += [period for program in living for period in ownerships(program, time.time_ns())]
    for program in living:
        program.kill()

    assert len(periods) > KILLS
    assert all(earlier[1] <= later[0] for earlier, later in pairwise(sorted(periods))), sorted(periods)
    acknowledged = re.findall(r"wrote (\S+) (\d+)\n", "\n".join(program.output for program in programs))
    assert len(acknowledged) > KILLS * WRITES
    with ostraka.connect(data) as db:
        stored = {row.key.decode(): (row.value, row.mod_revision) for row in db.get_prefix("key/").kvs}
    assert not [key for key, revision in acknowledged if stored.get(key) != (worker.value_of(key), int(revision))]
