"""The story of docs/use/embedding.md: the README's unchanged service under uvicorn, from a directory to a cluster.

    python -m tests.soak.one_address ENVIRONMENT [--rows N]

All programs come from that virtual environment, which has a wheel of Ostraka. Each step ends by reading all bookings.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

from tests.embed.addresses import free_addresses, is_listening
from tests.embed.readme_service import CLUSTER, DIRECTORY, MACHINES, SERVICE, SERVICE_TESTS, member_command

STEP_TIMEOUT = 900  # Seconds.
LOAD = """
import sys
from app import Booking, bookings
bookings.put_many(Booking(seat=seat, guest=f"guest{seat % 1000}") for seat in range(int(sys.argv[1])))
"""
READ = """
import json
from app import bookings
print(json.dumps([(each.seat, each.guest) for each in bookings.scan()]))
"""


def wait_until(condition):
    deadline = time.monotonic() + STEP_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "the step does not end"
        time.sleep(0.5)


def kill(process):
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def stop(process):
    process.terminate()
    process.wait(STEP_TIMEOUT)


class Story:
    """The user's shell, and the bookings that the service has confirmed."""

    def __init__(self, environment, stack):
        self.variables = {"PATH": str(environment / "bin"), "OSTRAKA_ENDPOINTS": DIRECTORY}
        self.stack = stack
        self.bookings = {}
        self.address, *spare = free_addresses(9)
        self.ports = defaultdict(spare.pop)

    def local(self, text):
        """The text with free ports of this machine in place of its addresses."""
        return re.sub(r"(192\.0\.2\.\d|localhost):\d+", lambda found: self.ports[found[0]], text)

    def run(self, command):
        return subprocess.check_output(command.split(), env=self.variables, text=True, timeout=STEP_TIMEOUT)

    def start(self, command, name, ready, count=1, cwd=None):
        log = Path(f"{name}.log")
        with log.open("w") as output:
            words = self.local(command).split()
            process = subprocess.Popen(
                words, env=self.variables, cwd=cwd, stdout=output, stderr=output, process_group=0
            )
        self.stack.callback(kill, process)
        wait_until(lambda: log.read_text().count(ready) >= count or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        return process

    def start_service(self, name):
        port = int(self.address.partition(":")[2])
        service = self.start(f"uvicorn app:app --workers 3 --port {port}", name, "startup complete", count=3)
        wait_until(lambda: is_listening(port))  # A worker listens only after that line.
        return service

    def ask(self, method, path, body=None):
        with closing(HTTPConnection(self.address, timeout=STEP_TIMEOUT)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            reply = connection.getresponse()
            return reply.status, reply.read()

    def book(self):
        booking = {"seat": -1 - len(self.bookings), "guest": "guest7"}
        assert [self.ask("POST", "/bookings", booking)[0] for _ in range(2)] == [200, 409]
        self.bookings[booking["seat"]] = booking["guest"]

    @contextmanager
    def visitors(self):
        """Book seats during a step. No request may fail."""

        def visit():
            while not ended.wait(0.1):
                self.book()

        ended = threading.Event()
        with ThreadPoolExecutor() as pool:
            visiting = pool.submit(visit)
            try:
                yield
            finally:
                ended.set()
            visiting.result()

    def check(self, step):
        self.book()
        assert dict(json.loads(self.run("python read.py"))) == self.bookings
        found = {each["seat"] for each in json.loads(self.ask("GET", "/bookings?guest=guest7")[1])}
        assert found == {seat for seat, guest in self.bookings.items() if guest == "guest7"}
        print(f"{step}: {len(self.bookings):,} bookings", flush=True)

    def look(self):
        assert len(self.run("ostraka export bookings/@row/").splitlines()) == len(self.bookings)

    def voters(self):
        return self.run("ostraka members").count("False")


def on_one_machine(story, rows):
    """Returns the running service."""
    service = story.start_service("service")
    story.book()
    for _ in range(2):
        story.run("pytest")
    story.check("tests")

    story.run(f"python load.py {rows}")
    story.bookings |= {seat: f"guest{seat % 1000}" for seat in range(rows)}
    story.check("loaded rows")

    story.look()
    story.check("a look from the command line")

    story.run("ostraka backup save saved")
    kill(service)
    shutil.rmtree(DIRECTORY)
    story.run("ostraka backup restore saved")
    story.look()
    service = story.start_service("restored-service")
    story.check("a lost directory and its restore")
    return service


def to_a_cluster(story, service):
    ports = (
        "--listen-client-urls http://localhost:2379 --advertise-client-urls http://localhost:2379 "
        "--listen-peer-urls http://localhost:2380 --initial-advertise-peer-urls http://localhost:2380"
    )
    with story.visitors():
        server = story.start(
            f"ostraka serve --keep-history 24h --data-dir {DIRECTORY} {ports}", "server", "ready to serve"
        )
    story.check("a separate server")

    with story.visitors():
        stop(server)
        first = story.start(member_command("default"), "default", "ready to serve")
        for name in list(MACHINES)[1:]:
            os.mkdir(name)
            story.start(member_command(name), name, "ready to serve", cwd=name)
        wait_until(lambda: story.voters() == 3)
    stop(service)
    story.variables["OSTRAKA_ENDPOINTS"] = story.local(CLUSTER)
    story.start_service("cluster-service")
    story.check("three members")

    with story.visitors():
        kill(first)
        shutil.rmtree(DIRECTORY)
        story.run("ostraka get any")
    story.check("the loss of the first")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("environment", type=Path)
    parser.add_argument("--rows", type=int, default=100_000)
    options = parser.parse_args()
    environment, directory = options.environment.absolute(), tempfile.mkdtemp(prefix="one-address-")
    print(f"a failed run keeps its logs in {directory}", flush=True)
    os.chdir(directory)
    for name, text in {"app.py": SERVICE, "test_app.py": SERVICE_TESTS, "load.py": LOAD, "read.py": READ}.items():
        Path(name).write_text(text)
    with ExitStack() as stack:
        story = Story(environment, stack)
        to_a_cluster(story, on_one_machine(story, options.rows))
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
