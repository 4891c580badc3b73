"""The applications of the scenario. Each runs in a thread, with its own client at its default settings.

Half of their writes, lists and waits for a lock have a random timeout. So calls fail even without faults.
"""

import itertools
import math
import operator
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from random import Random

from ostraka.client import CreateRevision, Delete, EventKind, Get, ModRevision, Put, Value, Version
from ostraka.errors import NotExecuted, OutcomeUnknown
from tests.virtual.cluster import until

from .model import CLOCK_MARGIN, Attempt, Availability, Condition, Counter, Keyspace, Lock, Pair, Write, pairs_of

PREFIX = b"k/"
KEYS = {"default": 2000, "orders": 300}  # By keyspace.
SPLIT = 50  # The number of the first key of the second group, in a sharded keyspace.
HOT_KEYS = range(SPLIT - 2, SPLIT + 2)  # The keys of comparisons.
BATCH_KEYS = 100
LEASE_TTL = 5  # Seconds.
PAUSE = 0.7  # Average seconds between two steps of an application.
WRITER_PAUSE = 3  # The same if a step has several writes, which take most of a seed's CPU time.
MIN_TIMEOUT, MAX_TIMEOUT = 0.002, 5  # Seconds.
BURST_WRITES = 3  # Successive calls go to different nodes, so one of a burst meets the faulty node.
LOCK_CLIENTS = 3  # So one can give up its place between the owner and another one.
ATTRIBUTES = {"value": Value, "create_revision": CreateRevision, "mod_revision": ModRevision, "version": Version}


def key_of(number):
    return PREFIX + b"%04d" % number


def draw_timeout(random):
    """None for the default. The others are spread evenly over the orders of magnitude."""
    return random.choice([None, MIN_TIMEOUT * (MAX_TIMEOUT / MIN_TIMEOUT) ** random.random()])


class Applications:
    """They run inside `with`, and then check what they have seen. The cluster must serve at both moments."""

    def __init__(self, connect, keyspaces, buckets, seed, *, has_weak_reads, slowdown):
        """`connect` returns a new client of a keyspace. `buckets` has their TTLs. `slowdown` multiplies the pauses."""
        self._connect = connect
        self._session_level = "session" if has_weak_reads else ""
        self._slowdown = slowdown
        self._availability = Availability()
        self._lock = Lock()
        self._random = Random(seed)
        self._name = f"{self._random.getrandbits(32):08x}"  # Keeps its keys and values apart from restored ones.
        self._numbers = itertools.count()
        self._stopping = threading.Event()
        self._wakeup = threading.Condition()
        self._opened = ExitStack()
        self._threads = self._opened.enter_context(ThreadPoolExecutor(20))
        self._workers, self._watchers = [], []
        self._clients = {name: self._new_client(name) for name in keyspaces}
        self.keyspaces = {}
        self.watched_at = {}  # The time at which a watch has shown each value.
        self.counters = {
            (bucket, f"{self._name}/{number}"): Counter(ttl) for bucket, ttl in buckets.items() for number in (1, 2)
        }
        for name, client in self._clients.items():
            found = until(lambda client=client: client.get_prefix(PREFIX))
            self.keyspaces[name] = Keyspace(pairs_of(found.kvs), found.revision)
        self.began = time.monotonic()

    def __enter__(self):
        for name, model in self.keyspaces.items():
            watch = self._new_client(name).watch(prefix=PREFIX, start_revision=model.revision + 1)
            self._watchers.append(self._threads.submit(self._follow, watch, model))
            self._repeat(self._change_keys, name, WRITER_PAUSE)
            self._repeat(self._compare_keys, name, WRITER_PAUSE)
            self._repeat(self._use_session, name, WRITER_PAUSE, in_session=True)
            self._repeat(self._list_keys, name, 2 * PAUSE)
            self._repeat(self._use_leases, name, PAUSE)
        name = self._random.choice(list(self.keyspaces))
        for _ in range(LOCK_CLIENTS):
            self._repeat(self._use_lock, name, WRITER_PAUSE)
        if self.counters:
            self._repeat(self._count, "default", PAUSE)
        return self

    def __exit__(self, failure, *_):
        with self._opened:
            self._stopping.set()
            self.wake()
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

    def wake(self):
        """Let each application that pauses take its next step now."""
        with self._wakeup:
            self._wakeup.notify_all()

    @contextmanager
    def without_faults(self):
        """Each call with the default timeout that begins in this block must succeed. The block waits for them."""
        availability = self._availability
        availability.is_required = True
        yield
        availability.is_required = False

        def calls_have_ended():
            return not availability.open_calls

        until(calls_have_ended)
        self.raise_failures()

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

    def _repeat(self, step, keyspace, pause, *, in_session=False):
        client, random = self._new_client(keyspace), Random(self._random.random())
        if in_session:
            client = client.session(consistency=self._session_level)

        def work():
            while self._pause(self._slowdown * random.expovariate(1 / pause)):
                with suppress(NotExecuted, OutcomeUnknown):
                    step(client, keyspace, random)

        self._workers.append(self._threads.submit(work))

    def _pause(self, seconds):
        """Returns False if the applications stop."""
        with self._wakeup:
            if not self._stopping.is_set():
                self._wakeup.wait(seconds)
        return not self._stopping.is_set()

    def _follow(self, watch, model):
        for event in watch:
            pair = pairs_of([event.kv])[event.key] if event.kind == EventKind.PUT else None
            model.add_event(event.kv.mod_revision, event.key, pair)
            self.watched_at[event.value] = time.monotonic()

    def _call(self, method, *arguments, timeout=None, **options):
        with self._availability.call(method.__name__, timeout):
            return method(*arguments, timeout=timeout, **options)

    def _new_write(self, model, numbers, deleted=range(0), padding=0):
        value = f"{self._name} {next(self._numbers)}".encode() + b"." * padding
        model.writes[value] = Write(value, [*map(key_of, numbers)], [*map(key_of, deleted)], model.revision)
        return model.writes[value]

    def _write(self, client, model, numbers, deleted=range(0), padding=0, timeout=None):
        write = self._new_write(model, numbers, deleted, padding)
        operations = [Put(key, write.value) for key in write.keys]
        if deleted:
            operations.append(Delete(key_of(deleted.start), key_of(deleted.stop)))
        with write.recorded():
            if len(operations) == 1:
                reply = self._call(client.put, write.keys[0], write.value, timeout=timeout)
            else:
                reply = self._call(client.txn().then(*operations).commit, timeout=timeout)
            write.revision = reply.revision
            model.saw(reply.revision)
        return write

    def _write_surely(self, name, numbers):
        """Returns the revision."""
        return until(lambda: self._write(self._clients[name], self.keyspaces[name], numbers).revision)

    def _change_keys(self, client, name, random):
        for _ in range(BURST_WRITES):
            # Half of the writes go to the keys that most lists read, so that cached pages become outdated.
            numbers = random.sample(range(random.choice([100, KEYS[name]])), random.choice([1, 1, 4]))
            deleted = range(max(numbers) + 1, max(numbers) + 1 + random.choice([0, 0, 0, 10]))
            padding = random.choice([0, 0, 0, 100, 5000])
            self._write(client, self.keyspaces[name], numbers, deleted, padding, draw_timeout(random))

    def _compare_keys(self, client, name, random):
        """Read a key, and then write several times on conditions about it. The first write may make them false."""
        model, key = self.keyspaces[name], key_of(random.choice(HOT_KEYS))
        pair = pairs_of(self._call(client.get_prefix, key).kvs).get(key, Pair(b"", 0, 0, 0))
        for _ in range(2):
            field = random.choice(list(ATTRIBUTES))
            compare = random.choice([operator.eq, operator.eq, operator.ne, operator.lt, operator.gt])
            write = self._new_write(model, random.sample(HOT_KEYS, 2))
            write.condition = Condition(key, field, compare, getattr(pair, field))
            txn = client.txn().when(compare(ATTRIBUTES[field](key), write.condition.operand))
            txn = txn.then(*[Put(each, write.value) for each in write.keys]).otherwise(Get(key))
            with write.recorded():
                reply = self._call(txn.commit, timeout=draw_timeout(random))
                model.saw(reply.revision)
                if reply.succeeded:
                    write.revision = reply.revision
                else:
                    write.failed_at = reply.revision
                    model.lists.append((reply.revision, key, pairs_of(reply.responses[0].kvs)))

    def _use_session(self, session, name, random):
        """A session repeats a write until its timeout. The model would notice a second execution."""
        model, number = self.keyspaces[name], random.choice(HOT_KEYS)
        writes = [self._write(session, model, [number], timeout=draw_timeout(random)) for _ in range(BURST_WRITES)]
        found = self._call(session.get_prefix, key_of(number))
        written = max(each.revision for each in writes)
        assert found.revision >= written, f"a session reads revision {found.revision} after it has written {written}"
        model.saw(found.revision)
        model.lists.append((found.revision, key_of(number), pairs_of(found.kvs)))

    def _list(self, client, model, prefix, limit, timeout=None):
        """Read in pages, as Kubernetes does. Returns the revision."""
        seen = model.revision
        first = page = self._call(client.get_prefix, prefix, limit=limit, timeout=timeout)
        assert first.revision >= seen, f"a list has revision {first.revision} after {seen}"
        model.saw(first.revision)
        kvs = list(page.kvs)
        while page.more:
            page = self._call(client.range, kvs[-1].key + b"\0", prefix + b"\xff", limit=limit, revision=first.revision)
            kvs += page.kvs
        assert [each.key for each in kvs] == sorted(pairs_of(kvs)) and len(kvs) == first.count
        model.lists.append((first.revision, prefix, pairs_of(kvs)))
        return first.revision

    def _list_keys(self, client, name, random):
        key = key_of(random.choice([0, random.randrange(KEYS[name])]))
        prefix, limit = random.choice([(key, 0), (key[:-1], 7), (key[:-2], 70), (key[:-2], 0)])
        self._list(client, self.keyspaces[name], prefix, limit, draw_timeout(random))

    def _use_leases(self, client, name, random):
        held, brief = (f"leased/{self._name}/{next(self._numbers)}" for _ in range(2))
        lives_until = time.monotonic() + LEASE_TTL - CLOCK_MARGIN
        self._call(client.put, brief, ttl=LEASE_TTL)
        with ExitStack() as stack:
            with self._availability.call("lease"):
                lease = stack.enter_context(client.lease(LEASE_TTL))
                client.put(held, lease=lease.id)
            for _ in range(3):
                self._stopping.wait(random.uniform(0, LEASE_TTL))
                assert self._call(client.get, held) or lease.lost.is_set(), f"{held} is gone, unknown to its holder"
                assert self._call(client.get, brief) or time.monotonic() > lives_until, f"{brief} has expired early"
            self._call(lease.revoke)
        assert not self._call(client.get, held), f"{held} has outlived its lease"

    def _use_lock(self, client, name, random):
        lock = client.lock(f"leased/{self._name}/lock", ttl=LEASE_TTL)
        try:
            self._call(lock.acquire, timeout=draw_timeout(random))
        except TimeoutError:
            return
        try:
            self._lock.acquired(lock)
            self._stopping.wait(random.uniform(0, WRITER_PAUSE))
            self._lock.check_owner(lock)
        finally:
            lock.release()

    def _count(self, client, name, random):
        (bucket, key), model = random.choice(list(self.counters.items()))
        counter, attempt = client.bucket(bucket).counter(key), Attempt()
        if random.random() < 0.5:
            model.additions.append(attempt)
            # An addition with an unknown outcome may come at any time, so it would excuse a missing expiry.
            timeout = draw_timeout(random) if model.ttl == math.inf else None
            with attempt.recorded():
                self._call(counter.add, 1, timeout=timeout)
        else:
            value = self._call(counter.value)
            least, most = model.least(time.monotonic()), model.most(attempt.began)
            assert least <= value <= most, f"{bucket} has {value} in {key}, and not {least} to {most}"
