"""Compares the consensus engines: requests per second, CPU time, messages and bytes.

Where other engines have 2f + 1 members, PBFT has 3f + 1: 4 for 3, and 7 for 5.

Messages: the engines alone, without disks or a network. The result is the number of messages between members until a
single request is decided. In theory that is 2 (n - 1) messages: AppendEntries, or Paxos' 2a, to each other member, and
an answer from each. For PBFT it is 2n (n - 1): a pre-prepare to each other member, a prepare from each of these to all
others, and a commit from each member to all others. The CPU time is that of the engines of all members, with their
signatures, and of this small driver.

Batches: the same CPU time per request, if a number of requests arrive together. For PBFT also the CPU time if some
messages between members had a keyed hash instead of a signature.

Load: real processes with etcd's Go client, as in the benchmark `etcd` (needs Go), one cluster after the other, in
turns.

Signed: more rows of that table, for PBFT's verifying clients. They run in one Python process, which uses much of a
core. The callers share one `AsyncClient`, or have one each.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from itertools import product
from random import Random
from typing import NamedTuple

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.driver import KEYS, VALUE_BYTES, Driver, build, valid
from benchmarks.harness.options import new_parser, positive, positive_int, progress
from benchmarks.harness.report import Row, table
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import node_cpu_us
from ostraka.client import AsyncClient
from ostraka.consensus.engines import ENGINES
from ostraka.consensus.pbft.certificates import Kind
from ostraka.model import effects, events
from ostraka.model.effects import Claim
from ostraka.model.engine import Consensus, Engine, Settings
from ostraka.model.ids import MILLISECOND, Instant, NodeId
from ostraka.model.requests import Members, Request, SnapshotMeta, genesis
from ostraka.transport.keys import CLUSTER_KEYS_FILE, NodeKey

CPU_REQUESTS = 5000  # Requests whose CPU time is measured; a twentieth of them with signatures.
BATCHES = (1, 4, 16, 64, 256, 1024)
HASHED = {
    "nothing": (),
    "commits": (Kind.COMMIT,),
    "commits and prepares": (Kind.COMMIT, Kind.PREPARE),
    "all between members": (Kind.COMMIT, Kind.PREPARE, Kind.PRE_PREPARE, Kind.CHECKPOINT, Kind.SEAL),
}
REQUEST = Request(b"x" * 256)


def size_of(name: str, size: int) -> int:
    """The number of members that tolerates as many faults with this engine as `size` members do with Raft."""
    return 3 * (size // 2) + 1 if ENGINES[name].signs else size


class PartlyHashed:
    """A member's key that uses a keyed hash for these statements, as cheap as a MAC, and signs all others."""

    def __init__(self, hashed: Sequence[Kind]) -> None:
        self._key = NodeKey(Ed25519PrivateKey.generate())
        self._hashed = hashed
        self.public = self._key.public

    def sign(self, data: bytes) -> bytes:
        return self._hash(self.public, data) if self._is_hashed(data) else self._key.sign(data)

    def verify(self, claims: Sequence[Claim], answer: Callable[[bool], None]) -> None:
        hashed = [self._hash(key, data) == mac for key, data, mac in claims if self._is_hashed(data)]
        rest = tuple([claim for claim in claims if not self._is_hashed(claim[1])])
        self._key.verify(rest, lambda ok: answer(ok and all(hashed)))

    def _is_hashed(self, data: bytes) -> bool:
        return data.startswith(b"pbft") and data[4] in self._hashed

    def _hash(self, key: bytes, data: bytes) -> bytes:
        return blake2b(data, key=key, digest_size=16).digest()


class InMemory:
    """One group in memory. Saves take no time, and messages arrive in order."""

    def __init__(self, consensus: Consensus, size: int, hashed: Sequence[Kind] = ()) -> None:
        self.now: Instant = 0
        self.sent = self.bytes = 0
        self.letters: deque[tuple[NodeId, events.Event]] = deque()
        self.keys = {node: PartlyHashed(hashed) for node in range(1, size + 1)}
        public = tuple([(node, key.public) for node, key in self.keys.items()]) if consensus.signs else ()
        members = Members(tuple(self.keys), keys=public)
        self.states = dict.fromkeys(self.keys, genesis(members))
        self.engines: dict[NodeId, Engine] = {
            node: consensus.restore(node, Settings(), Random(node), self.keys[node].sign, (), genesis(members), 0)
            for node in members.voters
        }

    def lead(self) -> NodeId:
        """Let time pass until a leader is elected and known to the others."""
        while not (leaders := [node for node, engine in self.engines.items() if engine.status().role == "leader"]):
            self.pass_time()
        for _ in range(20):
            self.pass_time()
        return leaders[0]

    def pass_time(self) -> None:
        due = {node: engine.deadline for node, engine in self.engines.items() if engine.deadline is not None}
        node = min(due, key=lambda member: (due[member], member))
        self.now = max(self.now, due[node])
        self.tell(node, events.Wake())

    def tell(self, node: NodeId, event: events.Event) -> None:
        """Pass an event to a node, and deliver all messages that follow from it."""
        self.letters.append((node, event))
        while self.letters:
            to, happened = self.letters.popleft()
            for effect in self.engines[to].step((happened,), self.now):
                self.carry_out(to, effect)

    def carry_out(self, node: NodeId, effect: effects.Effect) -> None:
        match effect:
            case effects.Save():
                self.letters.appendleft((node, events.Saved(effect.token)))
            case effects.Commit():
                last = effect.entries[-1]
                state = SnapshotMeta(last.epoch, last.index, last.stamp, self.states[node].members, b"", effect.ledger)
                self.states[node] = state
                self.letters.append((node, events.Applied(last.index, last.index)))
            case effects.TakeSnapshot(exactly=True):
                self.letters.append(
                    (node, events.SnapshotTaken(msgspec.structs.replace(self.states[node], digest=bytes(32))))
                )
            case effects.Verify():
                self.keys[node].verify(
                    effect.claims, lambda ok: self.letters.append((node, events.Verified(effect.token, ok)))
                )
            case effects.Send():
                self.sent += len(effect.to)
                self.bytes += len(effect.to) * len(msgspec.msgpack.encode(effect.message))
                self.letters += [(to, events.Receive(node, effect.message)) for to in effect.to]


def messages_table(names: Sequence[str], sizes: Sequence[int]) -> str:
    lines = [
        "| one request of 256 bytes | members | messages | bytes | CPU µs, all engines |",
        "|---|---:|---:|---:|---:|",
    ]
    for name in names:
        for size in [size_of(name, size) for size in sizes]:
            group = InMemory(ENGINES[name], size)
            leader = group.lead()
            group.sent = group.bytes = 0
            group.tell(leader, events.Propose(((1, REQUEST),)))
            sent, size_of_all, began = group.sent, group.bytes, time.process_time()
            many = CPU_REQUESTS // 20 if ENGINES[name].signs else CPU_REQUESTS
            for token in range(2, many + 2):
                group.now += MILLISECOND
                group.tell(leader, events.Propose(((token, REQUEST),)))
            cpu = (time.process_time() - began) / many * 1_000_000
            lines.append(f"| {name} | {size} | {sent} | {size_of_all:,} | {cpu:.0f} |")
    return "\n".join(lines)


def batches_table(names: Sequence[str], sizes: Sequence[int]) -> str:
    groups = [(name, size_of(name, size)) for name in names for size in sizes]
    lines = [
        f"| requests that come in together | {' | '.join(f'{name}, {size} members' for name, size in groups)} |",
        "|---:|" + "---:|" * len(groups),
    ]
    cells = [cpu_by_batch(name, size) for name, size in groups]
    lines += [f"| {count} | {' | '.join(row)} |" for count, row in zip(BATCHES, zip(*cells, strict=True), strict=True)]
    return "\n".join(lines)


def hashes_table() -> str:
    lines = [
        f"| by a keyed hash, of 4 members | {' | '.join(f'{count} together' for count in BATCHES)} |",
        "|---|" + "---:|" * len(BATCHES),
    ]
    for what, hashed in HASHED.items():
        lines.append(f"| {what} | {' | '.join(cpu_by_batch('pbft', 4, hashed))} |")
    return "\n".join(lines)


def cpu_by_batch(name: str, size: int, hashed: Sequence[Kind] = ()) -> list[str]:
    """CPU microseconds per request for each size in `BATCHES`."""
    group = InMemory(ENGINES[name], size, hashed)
    leader, token, cells = group.lead(), 0, []
    for count in BATCHES:
        rounds = max(CPU_REQUESTS // (20 if ENGINES[name].signs else 1) // count, 20)
        began = time.process_time()
        for _ in range(rounds):
            group.now += MILLISECOND
            group.tell(leader, events.Propose(tuple([(token + offset, REQUEST) for offset in range(count)])))
            token += count
        cpu = (time.process_time() - began) / rounds / count * 1_000_000
        cells.append(f"{cpu:,.0f}" if cpu > 10 else f"{cpu:.1f}")
    return cells


class Puts(NamedTuple):
    """The result of one round."""

    rate: float  # Puts per second.
    cpu: float  # Microseconds of all members for one put.


def load_table(names: Sequence[str], size: int, callers: int, rounds: int, seconds: float, signed: bool) -> str:
    """The medians over the rounds, divided by those of the first engine."""
    driver = Driver(build(), seconds=seconds, warmup=1.0)
    results: dict[str, list[Puts]] = {}
    for round_ in range(1, rounds + 1):
        for name in names if round_ % 2 else reversed(names):
            title = f"{name}, {size_of(name, size)} members"
            progress(f"round {round_} of {rounds}: {title}")
            with Cluster(replace(find_ostraka(), consensus=name), size_of(name, size)) as cluster:
                driver.fill(cluster.nodes)
                sample = valid(driver.measure(name, Row(f"put-{callers}", "put", callers), round_, cluster.nodes))
                results.setdefault(title, []).append(Puts(sample.rate, sample.cpu))
                for clients in sorted({1, callers}) if signed and cluster.keys else ():
                    puts = asyncio.run(signed_puts(cluster, callers, clients, seconds))
                    results.setdefault(f"{title}, verifying clients: {clients}", []).append(puts)
    medians = {title: Puts(*map(statistics.median, zip(*runs, strict=True))) for title, runs in results.items()}
    base = next(iter(medians.values()))
    lines = []
    for title, (rate, cpu) in medians.items():
        progress(f"{title}: {rate:,.0f} puts/s, {cpu:,.0f} µs of CPU a put")
        lines.append([title, f"{rate / base.rate:.2f}", f"{cpu / base.cpu:.1f}"])
    return table([f"engine, with {callers} callers", "throughput ratio", "CPU ratio"], lines)


async def signed_puts(cluster: Cluster, callers: int, clients: int, seconds: float) -> Puts:
    """Measure verifying clients, with the keys and values of the other benchmarks."""
    rng, loop = Random(1), asyncio.get_running_loop()

    async def put(client: AsyncClient, until: float) -> int:
        answered = 0
        while not answered or loop.time() < until:
            await client.put(f"bench/{rng.randrange(KEYS)}", rng.randbytes(VALUE_BYTES))
            answered += 1
        return answered

    async def load(duration: float) -> int:
        return sum(
            await asyncio.gather(*[put(opened[caller % clients], loop.time() + duration) for caller in range(callers)])
        )

    keys = cluster.keys / CLUSTER_KEYS_FILE
    connect = partial(AsyncClient, [node.client_url for node in cluster.nodes], cluster_keys=keys, timeout=30.0)
    async with AsyncExitStack() as stack:
        opened = [await stack.enter_async_context(connect()) for _ in range(clients)]
        await load(1.0)
        began, cpu = loop.time(), sum(map(node_cpu_us, cluster.nodes))
        answered = await load(seconds)
        return Puts(answered / (loop.time() - began), (sum(map(node_cpu_us, cluster.nodes)) - cpu) / answered)


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--only", default="load,signed", help="some of messages,batches,load,signed")
    parser.add_argument("--engines", default=",".join(ENGINES), help="which, comma-separated")
    parser.add_argument("--nodes", default="3", help="sizes, comma-separated")
    parser.add_argument("--callers", default="64", help="how many put at once, comma-separated")
    parser.add_argument("--rounds", type=positive_int, default=3)
    parser.add_argument("--seconds", type=positive, default=3.0)
    options = parser.parse_args()
    selected = options.only.split(",")
    names = options.engines.split(",")
    sizes, callers = ([int(number) for number in some.split(",")] for some in (options.nodes, options.callers))
    if "messages" in selected:
        print(messages_table(names, sizes) + "\n")
    if "batches" in selected:
        print(batches_table(names, sizes) + "\n")
        if "pbft" in names:
            print(hashes_table() + "\n")
    if "load" in selected or "signed" in selected:
        for size, count in product(sizes, callers):
            print(load_table(names, size, count, options.rounds, options.seconds, "signed" in selected) + "\n")
    return 0
