"""The way of the README's service from a directory to three machines, word for word, in virtual time."""

import re
import time

import pytest

import ostraka
from tests.embed.readme_service import CLUSTER, DIRECTORY, MACHINES, member_command
from tests.timeouts import DURING_FAULTS
from tests.virtual.cluster import OSTRAKA
from tests.virtual.system.world import World

pytestmark = pytest.mark.medium


@pytest.mark.slow
@pytest.mark.parametrize(
    ("order", "history"),
    [("default b c", "connect serve"), ("c b default", "connect"), ("b default c", "serve connect")],
)
def test_the_bookings_outlast_their_first_machine(order, history, tmp_path, monkeypatch):
    def start(name, command):
        process = world.new_process(world.machine(MACHINES[name]))
        process.start([*OSTRAKA, *command.split()[1:]], {}, tmp_path / f"{name}.log")
        time.sleep(5)
        return process

    monkeypatch.chdir(tmp_path)
    with World() as world:
        for step in history.split():
            if step == "serve":  # It records localhost as the member's address.
                start("default", "ostraka serve").kill()
            else:
                with ostraka.connect(DIRECTORY) as db:
                    db.put("seat", "ann")
        servers = {name: start(name, member_command(name)) for name in order.split()}
        time.sleep(15)
        with ostraka.connect(CLUSTER, timeout=DURING_FAULTS) as db:
            voters = {each.name: list(each.peer_urls) for each in db.members() if not each.learner}
            assert voters == {name: [f"http://{address}:2380"] for name, address in MACHINES.items()}
            servers["default"].kill()
            assert db.get("seat").value == b"ann"
            db.put("other seat", "bob")


@pytest.mark.parametrize(("flags", "warnings"), [([], 1), (["--data-dir", "own"], 0)])
def test_a_server_warns_when_it_creates_its_default_directory(flags, warnings, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    logs = [tmp_path / "first.log", tmp_path / "second.log"]
    with World() as world:
        for log in logs:
            process = world.new_process(world.machine(MACHINES["default"]))
            process.start([*OSTRAKA, "serve", *flags], {}, log)
            time.sleep(5)
            process.kill()
    line = rf"WARN.* a new, empty database in {re.escape(str(tmp_path / 'default.ostraka'))}\b"
    assert [len(re.findall(line, log.read_text())) for log in logs] == [warnings, 0]
