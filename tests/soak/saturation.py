"""A sharded keyspace with default settings runs at saturation on a small quota, with a standby and scheduled backups.

It grows from three to six nodes, and shrinks again. Every move must end, no put may be refused for space, and no
acknowledged write may be lost. Disk use, memory, ranges and the standby's lag must stay level.
Command: `python -m tests.soak.saturation`.
"""

import argparse
import asyncio
import itertools
import shutil
import sys
import tempfile
import time
from collections import Counter
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random
from statistics import median
from subprocess import PIPE, STDOUT

import psutil

from ostraka.api import etcd
from ostraka.api.services import MIRROR_STATUS
from ostraka.client import AsyncClient
from ostraka.database.mirror.actions import Phase
from ostraka.errors import NotExecuted, OstrakaError
from ostraka.harness.cluster import SERVE, Cluster, environment
from tests.timeouts import DURING_FAULTS

KEYSPACE = "load"
OVERWRITERS, OBJECTS, OBJECT_BYTES = 32, 1000, 10_000
APPENDERS, EVENT_BYTES = 8, 1000
BLOCK_EVENTS, KEPT_BLOCKS = 1000, 3  # Each deletion removes one block of the ascending keys.
BACKUP_INTERVAL = 60  # Seconds.
GROWS_AT, SHRINKS_AT = 0.3, 0.55  # Parts of the run.
COMPARED = 0.15  # The part that is compared before the growth, before the shrinking, and at the end.
SETTLING = 90  # Seconds before the last part. The snapshot of a moved replica keeps its files for a minute.
MAX_MOVE = 120  # Seconds.
MAX_DRAIN = 240  # Seconds.
MAX_LAG = 30  # Seconds.
MAX_RANGES = 48
MEMTABLE_MB = 64  # A node fills one more while it receives a replica, and the allocator keeps that memory.
MAX_GROWTH = 1.3  # From the earlier median of a figure to the late one.


class Load:
    """Callers without pauses. An object's version counts its puts, and a deletion counts its block."""

    def __init__(self, client):
        self.client, self.is_running = client, True
        self.done, self.unknown, self.errors = Counter(), Counter(), Counter()  # The first two by object or block.
        self.problems, self.longest_put = [], 0.0
        self._values = {}  # The last acknowledged value of each object, unless a later put may have replaced it.
        self._noise, self._events = Random(0).randbytes(1 << 20), itertools.count()

    async def run(self):
        await asyncio.gather(*map(self._overwrite, range(OVERWRITERS)), *[self._append() for _ in range(APPENDERS)])

    async def _put(self, key, size, counted):
        start, began = hash((key, self.done[counted])) % (len(self._noise) - size), time.monotonic()
        try:
            await self.client.put(key, value := self._noise[start : start + size])
        except OstrakaError as error:
            self.errors[type(error).__name__] += 1
            self.unknown[counted] += not isinstance(error, NotExecuted)
            await asyncio.sleep(0.1)
            return None
        self.done[counted] += 1
        self.longest_put = max(self.longest_put, time.monotonic() - began)
        return value

    async def _overwrite(self, caller):
        for number in itertools.takewhile(
            lambda _: self.is_running, itertools.cycle(range(caller, OBJECTS, OVERWRITERS))
        ):
            key = b"objects/%04d" % number
            self._values[key] = await self._put(key, OBJECT_BYTES, key)

    async def _append(self):
        while self.is_running:
            block, place = divmod(next(self._events), BLOCK_EVENTS)
            prefix = b"events/%06d/" % block
            await self._put(prefix + b"%04d" % place, EVENT_BYTES, prefix)
            if not place and block >= KEPT_BLOCKS:
                await self._delete(b"events/%06d/" % (block - KEPT_BLOCKS))

    async def _delete(self, prefix):
        while self.is_running:
            try:
                self._expect(prefix, (await self.client.delete(prefix=prefix)).deleted)
                return
            except OstrakaError as error:
                self.errors[f"{type(error).__name__} of a deletion"] += 1
                if not isinstance(error, NotExecuted):
                    return

    def _expect(self, counted, found):
        if not self.done[counted] <= found <= self.done[counted] + self.unknown[counted]:
            self.problems.append(f"{counted} has {found} puts, and {self.done[counted]} were acknowledged")

    async def check(self):
        """Check all objects after the load. Returns all pairs."""
        pairs = {each.key: each async for each in self.client.scan(prefix="")}
        for key, value in self._values.items():
            self._expect(key, pairs[key].version if key in pairs else 0)
            if value is not None and not self.unknown[key] and key in pairs and pairs[key].value != value:
                self.problems.append(f"{key} has another value than its last put")
        blocks = Counter(key[:-4] for key in pairs if key.startswith(b"events/"))
        for prefix in sorted(each for each in self.done if each.startswith(b"events/"))[-KEPT_BLOCKS:]:
            self._expect(prefix, blocks[prefix])
        return list(pairs.values())


def disk_megabytes(node):
    total = 0
    for path in node.data.rglob("*"):
        with suppress(FileNotFoundError):
            total += 0 if path.name.startswith(("wal", "reserve")) else path.stat().st_size
    return total >> 20


def memory_megabytes(node):
    return psutil.Process(node.pid).memory_info().rss >> 20


class Run:
    """The two clusters, their load, and a sample of them for each second."""

    def __init__(self, stack, directory, seconds, quota):
        self.stack, self.directory, self.seconds, self.quota = stack, directory, seconds, quota
        self._backups = (
            "--backup-dir",
            str(directory / "backups"),
            f"--backup-interval={BACKUP_INTERVAL}s",
            "--backup-keep=2",
        )
        self.source = stack.enter_context(Cluster(directory / "source", 3, flags=[f"--quota-backend-bytes={quota}"]))
        # Its one node has all that the six nodes of the source have, and can't compact before them.
        self.standby = stack.enter_context(
            Cluster(directory / "standby", 1, flags=[f"--quota-backend-bytes={4 * quota}"])
        )
        self.samples, self.problems = [], []
        self.moving, self.moves = {}, []  # The start of each open move, and the durations of the others.
        self.backups = set()

    async def command(self, line, cluster, **options):
        words = [*SERVE[:-1], *line.split(), "--endpoints", ",".join(cluster.endpoints), f"--timeout={DURING_FAULTS}"]
        process = await asyncio.create_subprocess_exec(*words, env=environment(), **options)
        self.stack.push_async_callback(end, process)
        return process

    async def succeeds(self, line):
        process = await self.command(line, self.source, stdout=PIPE, stderr=STDOUT)
        output, _ = await process.communicate()
        print(*output.decode().splitlines()[-8 if process.returncode else -1 :], sep="\n", flush=True)
        return process.returncode == 0

    async def start(self):
        for node in self.source.nodes:
            self.source.launch(node, self._backups)
        self.standby.start()
        self.source.await_ready()
        assert await self.succeeds(f"keyspace create {KEYSPACE} --sharded")
        self.client, self.copy = [
            self.stack.push_async_exit(AsyncClient(each.endpoints, keyspace=KEYSPACE, timeout=DURING_FAULTS))
            for each in (self.source, self.standby)
        ]
        output = self.stack.enter_context((self.directory / "follow.log").open("w"))
        line = f"mirror follow --from {','.join(self.source.endpoints)}"
        self.copier = await self.command(line, self.standby, stderr=output)
        await self.await_standby()
        self.load, self.began = Load(self.client), time.monotonic()

    async def await_standby(self):
        revision = (await self.client.range("k")).revision
        async with asyncio.timeout(2 * MAX_LAG):
            while True:
                with suppress(OstrakaError):
                    status = await self.copy.call(MIRROR_STATUS, etcd.MirrorStatusRequest())
                    if status.phase == Phase.FOLLOWING and status.header.revision >= revision and status.complete_at:
                        return
                await asyncio.sleep(0.5)

    @property
    def elapsed(self):
        return time.monotonic() - self.began

    async def resize(self):
        await asyncio.sleep(GROWS_AT * self.seconds)
        added = [self.source.add_data_node() for _ in range(3)]
        await asyncio.sleep(SHRINKS_AT * self.seconds - self.elapsed)
        nodes = (await self.client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest())).nodes
        self.problems += [f"the node {each.name} has got no replica" for each in nodes if not each.replicas]
        for node in added:
            async with asyncio.timeout(MAX_DRAIN):  # The command gives up if no node has room for 15 s.
                while not await self.succeeds(f"node remove {node.name}"):
                    await asyncio.sleep(1)
        print(f"the new nodes are removed after {self.elapsed:.0f} s", flush=True)
        await asyncio.sleep(max(self.seconds - self.elapsed, SETTLING + COMPARED * self.seconds))

    async def sample(self):
        layout = await self.client.call("/ostraka.v1.Keyspaces/Describe", etcd.KeyspaceDescribeRequest(name=KEYSPACE))
        placed = await self.client.call("/ostraka.v1.Nodes/List", etcd.NodeListRequest())
        status = await self.copy.call(MIRROR_STATUS, etcd.MirrorStatusRequest())
        now, members, standby = self.elapsed, self.source.nodes, self.standby.nodes[0]
        moving = {("range", each.key, each.moving_to) for each in layout.ranges if each.moving_to}
        moving |= {("replica", each.id, node) for each in placed.groups for node in (*each.joining, *each.leaving)}
        self.moves += [(move[0], now - since) for move, since in self.moving.items() if move not in moving]
        self.moving = {move: self.moving.get(move, now) for move in moving}
        self.backups |= set(self.directory.glob("backups/*.manifest.json"))
        return {
            "second": round(now),
            "puts": self.load.done.total(),
            "nodes": len(placed.nodes),
            "groups": len(layout.groups),
            "groups with keys": len({each.group for each in layout.ranges}),
            "ranges": len(layout.ranges),
            "moves": len(self.moves),
            "data MB": max(each.bytes for each in placed.nodes) >> 20,
            "disk MB": max(map(disk_megabytes, members)),
            "memory MB": max(map(memory_megabytes, members)),
            "lag s": round(time.time() - status.complete_at / 1000, 1),
            "standby disk MB": disk_megabytes(standby),
            "standby memory MB": memory_megabytes(standby),
        }

    async def observe(self):
        for number in itertools.count():
            await asyncio.sleep(1)
            self.source.check(self.source.nodes)
            self.standby.check()
            assert self.copier.returncode is None, "the copier has ended"
            try:
                self.samples.append(await self.sample())
            except OstrakaError as error:
                print(f"no sample: {error}", flush=True)
                continue
            if number % max(round(self.seconds / 60), 5) == 0:
                print(self.samples[-1], dict(self.load.errors), flush=True)

    async def saturate(self):
        """The load goes on until the moves of the last moment have ended, too."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.load.run())
            observer = tasks.create_task(self.observe())
            await self.resize()
            last = set(self.moving.items())
            while any(self.elapsed - since <= MAX_MOVE for _, since in last.intersection(self.moving.items())):
                await asyncio.sleep(1)
            self.load.is_running = False
            observer.cancel()
        self.moves += [(move[0], self.elapsed - since) for move, since in last.intersection(self.moving.items())]

    async def check_data(self):
        pairs = await self.load.check()
        await self.await_standby()
        if pairs != [each async for each in self.copy.scan(prefix="")]:
            self.problems.append("the standby has other keys than its source")

    def judge(self):
        """Print the figures, and return all problems."""
        load, samples, problems = self.load, self.samples, [*self.problems, *self.load.problems]
        puts, seconds = load.done.total(), samples[-1]["second"]
        print(f"{puts} puts, {puts / seconds:.0f} a second; the longest took {load.longest_put:.1f} s")
        print(f"errors: {dict(load.errors) or 'none'}; whole backups: {len(self.backups)}")
        problems += ["puts were refused for space"] * bool(load.errors["NoSpace"])
        problems += ["over one put in 1,000 has failed"] * (1000 * load.errors.total() > puts)
        problems += ["backups are missing"] * (len(self.backups) < seconds // (2 * BACKUP_INTERVAL))
        for kind in ("range", "replica"):
            took = [duration for each, duration in self.moves if each == kind]
            print(f"{len(took)} moves of {kind}s were seen; the longest took {max(took, default=0):.0f} s")
            problems += [f"a move of a {kind} took over {MAX_MOVE} s"] * (max(took, default=0) > MAX_MOVE)
        problems += ["all keys are in one group"] * (samples[-1]["groups with keys"] == 1)
        problems += [f"the lag was over {MAX_LAG} s"] * any(each["lag s"] > MAX_LAG for each in samples)
        problems += [f"there were over {MAX_RANGES} ranges"] * any(each["ranges"] > MAX_RANGES for each in samples)
        sawtooth = self.quota >> 21  # Compactions let the data rise and fall by up to half of the quota.
        early, grown, late = GROWS_AT * self.seconds, SHRINKS_AT * self.seconds, seconds
        for name, earlier, noise in (
            ("disk MB", early, sawtooth),
            ("memory MB", early, MEMTABLE_MB),
            ("ranges", grown, 6),  # Six nodes need more of them, and few ranges are never merged.
            ("lag s", early, 3),
            ("standby disk MB", early, sawtooth),
            ("standby memory MB", early, 0),
        ):
            medians = {until: self._median(name, until) for until in (early, grown, late)}
            most = max(each[name] for each in samples)
            print("{}: {:g} early, {:g} on six nodes, {:g} late, at most {}".format(name, *medians.values(), most))
            problems += [f"the figure {name!r} grows"] * (medians[late] > MAX_GROWTH * medians[earlier] + noise)
        return problems

    def _median(self, name, until):
        return median(each[name] for each in self.samples if 0 <= until - each["second"] <= COMPARED * self.seconds)


async def end(process):
    with suppress(ProcessLookupError):
        process.kill()
    await process.wait()


async def saturate(directory, seconds, quota):
    """Returns the problems."""
    async with AsyncExitStack() as stack:
        run = Run(stack, directory, seconds, quota)
        try:
            async with asyncio.timeout(2 * seconds + 3 * MAX_DRAIN + SETTLING):
                await run.start()
                await run.saturate()
                await run.check_data()
        except (AssertionError, OstrakaError, TimeoutError, ExceptionGroup) as error:
            if not run.samples or run.samples[-1]["second"] <= SHRINKS_AT * seconds + 1:
                raise
            run.problems.append(f"the run was cut short: {error!r}")
        return run.judge()


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak.saturation", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--quota", type=int, default=512, metavar="MIB", help="of each node of the source")
    options, directory = parser.parse_args(), Path(tempfile.mkdtemp(prefix="saturation-"))
    print(f"after a failure, the logs stay in {directory}", flush=True)
    if problems := asyncio.run(saturate(directory, 60 * options.minutes, options.quota << 20)):
        sys.exit("\n".join(problems))
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
