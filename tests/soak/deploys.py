"""Web services with a replicated object or with collections, under real web servers. Run it with pytest."""

import http.client
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys
from tests.embed.addresses import free_addresses
from tests.embed.banks import EDITS, source
from tests.releases import check_out
from tests.soak import booking_service

SERVICE = """
import json, os
import flask
from ostraka.errors import NotExecuted, OutcomeUnknown

bank = ostraka.blocking.replicate(Bank)
node = ostraka.blocking.Node(bank, shared=True, **json.loads(os.environ["NODE"]))
node.start()
app = flask.Flask(__name__)


@app.post("/<method>")
def call(method):
    try:
        return ["done", getattr(bank, method)(*flask.request.json)]
    except (NotExecuted, ValueError, TypeError, AttributeError) as error:
        return ["refused", type(error).__name__]
    except OutcomeUnknown as error:
        return ["unknown", type(error).__name__]
"""
ASGI_SERVICE = """
import contextlib, json, os
import fastapi

bank = ostraka.replicate(Bank)


@contextlib.asynccontextmanager
async def lifespan(app):
    async with ostraka.Node(bank, shared=True, **json.loads(os.environ["NODE"])):
        yield


app = fastapi.FastAPI(lifespan=lifespan)


@app.post("/{method}")
async def call(method: str, request: fastapi.Request):
    return ["done", await getattr(bank, method)(*await request.json())]
"""
DJANGO_SERVICE = """
import json, os
from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import JsonResponse
from django.urls import path
from ostraka.errors import NotExecuted, OutcomeUnknown

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test")
bank = ostraka.blocking.replicate(Bank)
ostraka.blocking.Node(bank, shared=True, **json.loads(os.environ["NODE"])).start()


def call(request, method):
    try:
        return JsonResponse(["done", getattr(bank, method)(*json.load(request))], safe=False)
    except (NotExecuted, OutcomeUnknown) as error:  # A reload closes the node while requests still arrive.
        return JsonResponse(["failed", type(error).__name__], safe=False)


urlpatterns = [path("<method>", call)]
execute_from_command_line()
"""
SERVERS = {
    "django": "manage runserver {host}:{port}",
    "gunicorn": "gunicorn -w 2 -b {host}:{port} app:app",
    "preload": "gunicorn -w 3 --preload -b {host}:{port} app:app",
    "uvicorn": "uvicorn --workers 3 --no-access-log --host {host} --port {port} asgi:app",
    "flask": "flask run --debug --host {host} --port {port}",
}
SIGNS = dict(zip(EDITS, (99, 98, 97, "ValueError", 15, "NotSupported", 100, 7), strict=True))
"""A reply that each edit causes."""


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "the service makes no progress"
        time.sleep(0.05)


class Computer:
    """One web server with its workers."""

    def __init__(self, directory, address, server="gunicorn", **node):
        directory.mkdir()
        self.directory, self.address, self.server, self.process = directory, address, server, None
        self.setting = ""  # Source that only this computer has.
        node = json.dumps({"data_dir": "data", **node})
        self.environment = os.environ | {"NODE": node, "HOME": str(directory), "PYTHONDONTWRITEBYTECODE": "1"}

    def write(self, edit):
        (self.directory / "asgi.py").write_text(source(edit) + ASGI_SERVICE)
        (self.directory / "manage.py").write_text(source(edit) + DJANGO_SERVICE)
        (self.directory / "app.py").write_text(source(edit) + self.setting + SERVICE)

    def start(self, edit=""):
        self.write(edit)
        host, port = self.address.split(":")
        command = [sys.executable, "-m", *SERVERS[self.server].format(host=host, port=port).split()]
        with open(self.directory / "log", "a") as log:
            self.process = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, stdout=log, stderr=log, start_new_session=True
            )

    def stop(self):
        self.process.terminate()
        self.process.wait(60)
        self.kill()

    def kill(self):
        if self.process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None

    def kill_member(self):
        process = int((self.directory / "data" / "workers.lock").read_text().split()[0])
        assert os.getpgid(process) == self.process.pid
        os.kill(process, signal.SIGKILL)

    def call(self, method, *arguments):
        connection = http.client.HTTPConnection(self.address, timeout=30)
        try:
            connection.request("POST", f"/{method}", json.dumps(arguments), {"Content-Type": "application/json"})
            response = connection.getresponse()
            body = response.read()
            if response.status == 200 and not body:  # Django sends no length, and a reload can end it before the body.
                raise http.client.IncompleteRead(body)
            return json.loads(body)
        except ConnectionRefusedError:
            return ["refused", "down"]
        except (OSError, http.client.HTTPException):
            return ["unknown", "disconnected"]
        finally:
            connection.close()

    def wait(self):
        wait_until(lambda: self.call("all")[0] == "done")

    def check_log(self):
        log = (self.directory / "log").read_text()
        assert not any(each in log for each in ("member has stopped", "can't take over", "Traceback")), log


class Load:
    """Each call pays into an account of its own, so the state shows the effect of each."""

    def __init__(self):
        self.replies, self.done, self.ended = {}, Counter(), threading.Event()

    def run(self, computer, seed):
        rng = random.Random(seed)
        for number in itertools.count():
            if self.ended.wait(0.03):
                return
            method, *arguments = rng.choice([["pay", 100], ["pay", 10], ["pay", 10, 5], ["gift"], ["bonus"]])
            name = f"{seed}.{number}"
            self.replies[name] = reply = computer.call(method, name, *arguments)
            self.done[computer] += reply[0] == "done"

    def wait(self, computers):
        before = self.done.copy()
        wait_until(lambda: all(self.done[each] >= before[each] + 8 for each in computers))

    def check(self, state):
        assert state.keys() <= self.replies.keys()
        for name, (outcome, result) in self.replies.items():
            if outcome != "unknown":
                assert state.get(name) == (result if outcome == "done" else None), (name, outcome, result)


def cluster(kind, directory, make=Computer):
    """`kind`: an engine, or "settings" for Raft members that each have their own fingerprint."""
    names = "abcd" if kind == "pbft" else "abc"
    addresses = iter(free_addresses(2 * len(names)))
    options = {"peers": [f"{name}={next(addresses)}" for name in names]}
    if kind == "pbft":
        make_keys(directory, names)
        options |= {"consensus": "pbft", "cluster_keys": str(directory / CLUSTER_KEYS_FILE)}
    for name in names:
        key = {"node_key": str(directory / f"{name}.key")} if kind == "pbft" else {}
        computer = make(directory / name, next(addresses), name=name, **options, **key)
        if kind == "settings":
            computer.setting = f"\n    def _host(self):\n        return NAME\n\nNAME = {name!r}\n"
        yield computer


@pytest.mark.timeout(600)
@pytest.mark.parametrize("edit", EDITS)
@pytest.mark.parametrize("kind", ["raft", "pbft", "settings"])
def test_each_edit_is_deployed_and_rolled_back_under_load_and_crashes(kind, edit, tmp_path):
    computers, load, rng = list(cluster(kind, tmp_path)), Load(), random.Random(edit)
    with ThreadPoolExecutor(2 * len(computers)) as threads, ExitStack() as stack:
        stack.callback(load.ended.set)
        for each in computers:
            stack.callback(each.kill)
            each.start()
        callers = [threads.submit(load.run, each, seed) for seed, each in enumerate(2 * computers)]
        load.wait(computers)
        for version in (edit, ""):
            for each in rng.sample(computers, len(computers)):
                rng.choice([each.stop, each.kill])()
                each.start(version)
                load.wait(computers)
                if rng.random() < 0.5:
                    rng.choice(computers).kill_member()
                    load.wait(computers)
        load.ended.set()
        for each in callers:
            each.result()
        for each in computers:
            load.check(each.call("all")[1])
            each.check_log()
            assert ("differ between members" in (each.directory / "log").read_text()) == (kind == "settings")
    outcomes = Counter(map(tuple, load.replies.values()))
    print(outcomes)
    assert SIGNS[edit] in {result for _, result in outcomes}, "the edit was never active"


class LimitedComputer(Computer):
    """Its method uses a limit from the environment, the member's name, and the id of its process."""

    def write(self, edit):
        text = source(edit).replace("credit = net(amount)", "'Pay.'; str((NAME, PROCESS)); credit = min(amount, LIMIT)")
        values = "import os\nLIMIT = int(os.getenv('LIMIT', 20))\nNAME = os.getenv('HOME')\nPROCESS = os.getpid()\n"
        (self.directory / "app.py").write_text(values + text + SERVICE)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", ["raft", "pbft"])
def test_a_released_cluster_is_upgraded_and_then_gets_a_higher_limit_and_a_new_method(kind, tmp_path):
    computers, load = list(cluster(kind, tmp_path, LimitedComputer)), Load()
    with ThreadPoolExecutor(len(computers)) as threads, ExitStack() as stack:
        stack.callback(load.ended.set)
        for each in computers:
            stack.callback(each.kill)
            each.environment["PYTHONPATH"] = str(check_out("8b6a9973", each.directory, "src") / "src")
            each.start()
        callers = [threads.submit(load.run, each, seed) for seed, each in enumerate(computers)]
        load.wait(computers)
        for change in ({"PYTHONPATH": os.getenv("PYTHONPATH", "")}, {"LIMIT": "50"}):
            for each in computers:
                each.kill()
                each.environment |= change
                each.start()
                load.wait(computers)
            # The end of the upgrade brings the values into the fingerprint.
            wait_until(lambda: all("value of Bank:NAME" in (each.directory / "log").read_text() for each in computers))
        for each in computers:
            each.kill()
        for each in computers:
            each.start("new method")
        load.wait(computers)
        load.ended.set()
        for each in callers:
            each.result()
        for each in computers:
            load.check(each.call("all")[1])
            each.check_log()
        assert computers[0].call("bonus", "last") == ["done", 7]
    outcomes = Counter(map(tuple, load.replies.values()))
    print(outcomes)
    assert outcomes["done", 20] and outcomes["done", 50]


@pytest.mark.parametrize("server", SERVERS)
def test_one_computer_with_several_processes(server, tmp_path):
    computer = Computer(tmp_path / "service", *free_addresses(1), server, timeout=30)

    def pay(name, credit):
        with ThreadPoolExecutor(6) as threads:
            assert list(threads.map(lambda _: computer.call("pay", name, 100), range(30))) == 30 * [["done", credit]]

    def is_deployed(edit, credit):
        outcome, result = computer.call("pay", "probe", 100)
        age = time.time() - (computer.directory / "manage.py").stat().st_mtime
        if server == "django" and outcome == "done" and result != credit and age > 30:
            computer.write(edit)  # Its reloader misses an edit that comes before its first look at the files.
        return [outcome, result] == ["done", credit]

    try:
        computer.start()
        computer.wait()
        command = [sys.executable, "-c", "import app; app.bank.gift('command')"]
        if server == "django":
            command = [sys.executable, "manage.py", "shell", "-c", "from __main__ import bank; bank.gift('command')"]
        subprocess.run(command, cwd=computer.directory, env=computer.environment, check=True, timeout=60)
        if server in ("gunicorn", "uvicorn"):
            computer.kill_member()
            computer.wait()
        pay("first", 100)
        for edit, credit in (("constant", 98), ("method", 99)):
            if server in ("flask", "django"):
                computer.write(edit)
            elif server == "gunicorn":
                computer.write(edit)
                computer.process.send_signal(signal.SIGHUP)
            else:
                computer.stop()
                computer.start(edit)
            wait_until(partial(is_deployed, edit, credit))
            pay(edit, credit)
        state = computer.call("all")[1]
        assert state == {"command": 1, "first": 3000, "constant": 2940, "method": 2970, "probe": state["probe"]}
        computer.check_log()
    finally:
        computer.kill()


class BookingComputer(Computer):
    """It runs the README's service."""

    def write(self, edit):
        files, limit = booking_service.VERSIONS[edit]
        for each in self.directory.glob("*.py"):
            each.unlink()
        for name, text in files.items():
            (self.directory / name).write_text(text)
        self.environment |= {"LIMIT": str(limit), "GUNICORN_CMD_ARGS": "-k uvicorn.workers.UvicornWorker"}

    def ask(self, method, path, body=None):
        """The status and the reply; status 0 without a reply."""
        with closing(http.client.HTTPConnection(self.address, timeout=60)) as connection:
            try:
                connection.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
                response = connection.getresponse()
                return response.status, json.load(response)
            except (OSError, http.client.HTTPException):
                return 0, None


class BookingLoad(Load):
    """Guests compete for seats, and tip for those that they get."""

    def __init__(self):
        super().__init__()
        self.attempts, self.tips = itertools.count(), {}

    def run(self, computer, seed):
        while not self.ended.wait(0.05):
            if computer.ask("GET", "/bookings?guest=nobody")[0] == 200:
                seat, guest = divmod(next(self.attempts), 2)
                self.replies[seat, str(guest)], _ = computer.ask(
                    "POST", "/bookings", {"seat": seat, "guest": str(guest)}
                )
                if self.replies[seat, str(guest)] == 200:
                    self.tips[seat] = computer.ask("POST", f"/tips/{seat}?amount=300")
                    self.done[computer] += 1

    def check(self, rows):
        seats = {row["seat"]: row for row in rows}
        assert len(seats) == len(rows) and all((row["seat"], row["guest"]) in self.replies for row in rows)
        for (seat, guest), status in self.replies.items():
            owner = seats.get(seat, {}).get("guest")
            is_right = {200: owner == guest, 409: owner not in (guest, None), 503: owner != guest, 504: True, 0: True}
            assert is_right[status], (seat, guest, status)
        for seat, (status, row) in self.tips.items():
            assert status in (200, 503, 504, 0)
            assert status != 200 or row.items() <= seats[seat].items(), (row, seats[seat])
            assert status != 503 or not seats[seat]["tip"]
        assert {row["tip"] for row in rows} - {0} == {limit for _, limit in booking_service.VERSIONS.values()}


@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", ["raft", "pbft"])
def test_a_service_with_collections_changes_its_settings_classes_and_modules(kind, tmp_path):
    computers, load, rng = list(cluster(kind, tmp_path, BookingComputer)), BookingLoad(), random.Random(kind)
    with ThreadPoolExecutor(2 * len(computers)) as threads, ExitStack() as stack:
        stack.callback(load.ended.set)
        for each in computers:
            stack.callback(each.kill)
            each.start()
        callers = [threads.submit(load.run, each, seed) for seed, each in enumerate(2 * computers)]
        load.wait(computers)
        for version in ("setting", "class", "", "module"):
            for each in rng.sample(computers, len(computers)):
                rng.choice([each.stop, each.kill])()
                each.start(version)
                load.wait(computers)
            rng.choice(computers).kill_member()
            load.wait(computers)
        load.ended.set()
        for each in callers:
            each.result()
        # Otherwise the first list would store each old row's new default in a transaction of its own.
        wait_until(lambda: computers[0].ask("POST", "/defaults")[0] == 200)
        states = [[row for guest in "01" for row in it.ask("GET", f"/bookings?guest={guest}")[1]] for it in computers]
        for each, rows in zip(computers, states, strict=True):
            assert rows == states[0]
            assert each.ask("GET", "/tips/50")[1] == sum(row["tip"] == 50 for row in rows)
            each.check_log()
        load.check(states[0])
    print("bookings", Counter(load.replies.values()), "tips", Counter(status for status, _ in load.tips.values()))
