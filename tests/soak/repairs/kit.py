"""A cluster with each kind of keyspace, an application that checks its writes, and an operator's steps."""

import shutil
import ssl
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPException, HTTPSConnection
from itertools import count
from pathlib import Path

from ostraka.client import Client
from ostraka.errors import OstrakaError
from tests.process.recorder import until
from tests.process.security.secured import address, init, run, url_of
from tests.timeouts import DURING_FAULTS

DEFAULT, SHARDED, BUCKET = PLACES = "default", "orders", "cart"
WRITE_PAUSE = 0.1  # Seconds between two writes to one place.


def found(nodes, *flags, size=3, options="", bucket=""):
    """Start a new cluster with a sharded keyspace and a bucket. Returns the members' folders.

    `flags` are for `serve`, `options` for `init`, and `bucket` for `bucket create`.
    """
    init(" ".join([*(address() for _ in range(size)), options]))
    folders = [f"cluster/n{number + 1}" for number in range(size)]
    for each in folders:
        nodes.launch(each, *flags)
    nodes.wait(*folders)
    await_ready(*folders)
    assert run(f"keyspace create {SHARDED} --sharded --groups 2 --split load/5") == 0
    assert run(f"bucket create {BUCKET} --type set {bucket}") == 0
    await_ready(*folders)
    return folders


def lose(nodes, *folders):
    """Kill these nodes, and delete their data."""
    nodes.kill(*folders)
    for each in folders:
        shutil.rmtree(f"{each}/data")


def unready(folder):
    """The reason why a node fails /readyz, or ""."""
    admin = Path(folder).with_name("admin")
    context = ssl.create_default_context(cafile=admin / "ca.crt")
    context.load_cert_chain(admin / "client.crt", admin / "client.key")
    host = url_of(folder).removeprefix("https://")
    try:
        with closing(HTTPSConnection(host, timeout=DURING_FAULTS, context=context)) as connection:
            connection.request("GET", "/readyz")
            response = connection.getresponse()
            text = response.read().decode()
    except (OSError, HTTPException) as error:
        return repr(error)
    return "" if response.status == 200 else f"{response.status} {text}"


def await_ready(*folders):
    try:
        until(lambda: not any(map(unready, folders)), "all are ready")
    except AssertionError as error:
        error.add_note(str({each: unready(each) for each in folders}))
        raise


class Application:
    """Writes new keys to each place. A write is a pair of a place and a key, which ends with the application's name."""

    def __init__(self, directory="cluster", name="shop"):
        self.errors = Counter()
        self._config = f"{directory}/admin/client.yaml"
        self._name = name
        self._acknowledged = set()
        self._numbers = {place: count() for place in PLACES}
        self._stopped = threading.Event()
        self._threads = ThreadPoolExecutor(len(PLACES))
        self._writers = []

    def start(self):
        self._stopped.clear()
        self._writers = [self._threads.submit(self._write, place) for place in PLACES]
        self.await_progress()

    def stop(self):
        self._stopped.set()
        for each in self._writers:
            each.result()

    def close(self):
        self.stop()
        self._threads.shutdown()

    def acknowledged(self):
        return self._acknowledged.copy()

    def stored(self):
        """The writes that the cluster has now, also those of other applications."""
        writes = set()
        for place in PLACES:
            with self._client(place, timeout=DURING_FAULTS) as client:
                if place == BUCKET:
                    writes |= {(place, key.decode()) for key, _ in client.bucket(BUCKET).scan()}
                else:
                    writes |= {(place, each.key.decode()) for each in client.range(prefix="load/").kvs}
        return writes

    def await_progress(self):
        before = self.acknowledged()
        until(lambda: {place for place, _ in self.acknowledged() - before} == {*PLACES}, "each place takes writes")

    def check(self, may_lose=frozenset()):
        """Writes go on unless it is stopped, and all acknowledged ones are stored. `may_lose` are forgotten."""
        if not self._stopped.is_set():
            self.await_progress()
        self._acknowledged -= may_lose
        expected = self.acknowledged()
        missing = expected - self.stored()
        assert not missing, f"{len(missing)} of {len(expected)} acknowledged writes are lost: {sorted(missing)[:10]}"

    def _client(self, place, **options):
        return Client(config=self._config, keyspace=SHARDED if place == SHARDED else "", **options)

    def _write(self, place):
        with self._client(place) as client:
            while not self._stopped.wait(WRITE_PAUSE):
                number = next(self._numbers[place])
                key = f"load/{number % 10}/{number}/{self._name}"  # Both groups get keys.
                try:
                    if place == BUCKET:
                        client.bucket(BUCKET).set(key).add("written")
                    else:
                        client.put(key, "written")
                except OstrakaError as error:
                    self.errors[place, type(error).__name__] += 1
                else:
                    self._acknowledged.add((place, key))
