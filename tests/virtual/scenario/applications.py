"""The applications of the scenario. Each runs in a thread, with its own client at its default settings."""

import itertools
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from random import Random

from ostraka.client import Delete, EventKind, Put
from ostraka.errors import NotExecuted, OutcomeUnknown
from tests.virtual.cluster import until

from .model import CLOCK_MARGIN, Attempt, Counter, Keyspace, Write, pairs_of

PREFIX = b"k/"
KEYS = {"default": 2000, "orders": 300}  # By keyspace.
BATCH_KEYS = 100
BUCKET_TTLS = {"visits": 8, "totals": math.inf}  # Seconds.
LEASE_TTL = 5  # Seconds.
PAUSE = 0.7  # Average seconds between two steps of an application.


def key_of(number):
    return PREFIX + b"%04d" % number


class Applications:
    """They run inside `with`, and then check what they have seen. The cluster must serve at both moments."""

    def __init__(self, connect, keyspaces, seed):
        """`connect` returns a new client of a keyspace."""
        self._connect = connect
        self._random = Random(seed)
        self._name = f"{self._random.getrandbits(32):08x}"  # Keeps its keys and values apart from restored ones.
        self._numbers = itertools.count()
        self._stopping = threading.Event()
        self._opened = ExitStack()
        self._threads = self._opened.enter_context(ThreadPoolExecutor(20))
        self._workers, self._watchers = [], []
        self._clients = {name: self._new_client(name) for name in keyspaces}
        self.keyspaces = {}
        self.watched_at = {}  # The time at which a watch has shown each value.
        self.counters = {
            (bucket, f"{self._name}/{number}"): Counter(ttl) for bucket, ttl in BUCKET_TTLS.items() for number in (1, 2)
        }
        for name, client in self._clients.items():
            found = until(lambda client=client: client.get_prefix(PREFIX))
            self.keyspaces[name] = Keyspace(pairs_of(found.kvs), found.revision)

    def __enter__(self):
        for name, model in self.keyspaces.items():
            watch = self._new_client(name).watch(prefix=PREFIX, start_revision=model.revision + 1)
            self._watchers.append(self._threads.submit(self._follow, watch, model))
            for step in (self._change_keys, self._list_keys, self._use_leases):
                self._repeat(step, name)
        self._repeat(self._count, "default")
        return self

    def __exit__(self, failure, *_):
        with self._opened:
            self._stopping.set()
            if failure is None:
                for each in self._workers:
                    each.result()
                for name in self.keyspaces:
                    self._check(name)
        self._watchers.clear()  # They end with an error when their clients close.

    def raise_failures(self):
        for each in self._workers + self._watchers:
            if each.done():
                each.result()

    def fill(self):
        for name in self.keyspaces:
            for first in range(0, KEYS[name], BATCH_KEYS):
                self._write_surely(name, range(first, first + BATCH_KEYS))

    def _check(self, name):
        model = self.keyspaces[name]
        until(lambda: self._list(self._clients[name], model, PREFIX, 500))
        last = self._write_surely(name, [0])
        until(lambda: self.raise_failures() or last in model.events)
        model.check()

    def _new_client(self, keyspace):
        return self._opened.enter_context(self._connect(keyspace))

    def _repeat(self, step, keyspace):
        client, random = self._new_client(keyspace), Random(self._random.random())

        def work():
            while not self._stopping.wait(random.expovariate(1 / PAUSE)):
                with suppress(NotExecuted, OutcomeUnknown):
                    step(client, keyspace, random)

        self._workers.append(self._threads.submit(work))

    def _follow(self, watch, model):
        for event in watch:
            pair = pairs_of([event.kv])[event.key] if event.kind == EventKind.PUT else None
            model.add_event(event.kv.mod_revision, event.key, pair)
            self.watched_at[event.value] = time.monotonic()

    def _write(self, client, model, numbers, deleted=range(0), padding=0):
        """Returns its revision; 0 unless it is acknowledged."""
        value = f"{self._name} {next(self._numbers)}".encode() + b"." * padding
        write = model.writes[value] = Write(value, [*map(key_of, numbers)], [*map(key_of, deleted)], model.revision)
        operations = [Put(key, value) for key in write.keys]
        if deleted:
            operations.append(Delete(key_of(deleted.start), key_of(deleted.stop)))
        with write.recorded():
            reply = (
                client.put(write.keys[0], value) if len(operations) == 1 else client.txn().then(*operations).commit()
            )
            write.revision = reply.revision
            model.saw(reply.revision)
        return write.revision

    def _write_surely(self, name, numbers):
        return until(lambda: self._write(self._clients[name], self.keyspaces[name], numbers))

    def _change_keys(self, client, name, random):
        # Half of the writes go to the keys that most lists read, so that cached pages become outdated.
        numbers = random.sample(range(random.choice([100, KEYS[name]])), random.choice([1, 1, 4]))
        deleted = range(max(numbers) + 1, max(numbers) + 1 + random.choice([0, 0, 0, 10]))
        self._write(client, self.keyspaces[name], numbers, deleted, random.choice([0, 0, 0, 100, 5000]))

    def _list(self, client, model, prefix, limit):
        """Read in pages, as Kubernetes does. Returns the revision."""
        seen = model.revision
        first = page = client.get_prefix(prefix, limit=limit)
        assert first.revision >= seen, f"a list has revision {first.revision} after {seen}"
        model.saw(first.revision)
        kvs = list(page.kvs)
        while page.more:
            page = client.range(kvs[-1].key + b"\0", prefix + b"\xff", limit=limit, revision=first.revision)
            kvs += page.kvs
        assert [each.key for each in kvs] == sorted(pairs_of(kvs)) and len(kvs) == first.count
        model.lists.append((first.revision, prefix, pairs_of(kvs)))
        return first.revision

    def _list_keys(self, client, name, random):
        key = key_of(random.choice([0, random.randrange(KEYS[name])]))
        prefix, limit = random.choice([(key, 0), (key[:-1], 7), (key[:-2], 70), (key[:-2], 0)])
        self._list(client, self.keyspaces[name], prefix, limit)
        self._stopping.wait(PAUSE)

    def _use_leases(self, client, name, random):
        held, brief = (f"leased/{self._name}/{next(self._numbers)}" for _ in range(2))
        lives_until = time.monotonic() + LEASE_TTL - CLOCK_MARGIN
        client.put(brief, ttl=LEASE_TTL)
        with client.lease(LEASE_TTL) as lease:
            client.put(held, lease=lease.id)
            for _ in range(3):
                self._stopping.wait(random.uniform(0, LEASE_TTL))
                assert client.get(held) or lease.lost.is_set(), f"{held} is gone, and its holder does not know"
                assert client.get(brief) or time.monotonic() > lives_until, f"{brief} has expired early"
            lease.revoke()
        assert not client.get(held), f"{held} has outlived its lease"

    def _count(self, client, name, random):
        (bucket, key), model = random.choice(list(self.counters.items()))
        counter, attempt = client.bucket(bucket).counter(key), Attempt()
        if random.random() < 0.5:
            model.additions.append(attempt)
            with attempt.recorded():
                counter.add(1)
        else:
            value = counter.value()
            least, most = model.least(time.monotonic()), model.most(attempt.began)
            assert least <= value <= most, f"{bucket} has {value} in {key}, and not {least} to {most}"
