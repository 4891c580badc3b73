"""Measures how much hostile clients harm others: the latency of their calls, and the member's memory.

A process of the lowest priority attacks the leader of three nodes, and reconnects whenever it is disconnected. In the
meantime eight callers put and read, each one after the answer to its previous call.

The same callers are measured in two other phases: without an attack, and beside an idle process of the same priority
that uses as much CPU as the attacker. The second phase shows the part of the difference that is due to the machine. The
three phases take turns, because other programs may use the machine, too. The results are medians of the rounds. The
node's CPU time for each call of the others has less noise: whatever an attack adds to it is caused by the attack.
"""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import os
import random
import selectors
import socket
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import islice
from operator import truediv
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.harness.cluster import Cluster
from benchmarks.harness.options import new_parser
from benchmarks.harness.systems import find_ostraka
from benchmarks.harness.usage import cpu_us, memory_kib
from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.harness.cluster import HOST, MemberProcess
from ostraka.transport.http2 import PREFACE
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.headers import literal
from ostraka.transport.peers import wire

GREETING = PREFACE + f.settings({})
CALLERS = 8
KEYS = 2000
VALUE = bytes(256)
ATTACK_LEAD = 0.3  # Seconds between the start of an attack and the measurement.
PREPARED_BYTES = 128 << 20  # Bytes that each connection can send: more than the server reads.
RECOVERY_SECONDS = 1.0  # Seconds until the effects of an attack are gone.
RECONNECT_DELAY = 0.02  # Seconds until a disconnected or refused client connects again.

Number = Any
"""A number that processes share: `multiprocessing.Value`."""

Script = Callable[[], Iterator[bytes]]
"""The data of one connection in chunks, up to `PREPARED_BYTES`. Afterwards the connection stays open and silent."""


def head(path: str, *more: tuple[bytes, bytes]) -> bytes:
    fields = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", path.encode("latin-1")), (b":authority", b"x")]
    return b"".join(literal(*field) for field in [*fields, (b"content-type", b"application/grpc"), *more])


def opened(stream: int, path: str, message: bytes = b"", ends: bool = True) -> bytes:
    """The frames of a call. Without `ends` its message is incomplete."""
    headers = f.frame(f.HEADERS, f.END_HEADERS, stream, head(path))
    return headers + f.frame(f.DATA, f.END_STREAM if ends else 0, stream, f.PREFIX.pack(0, len(message)) + message)


def again(data: bytes, first: bytes = GREETING) -> Iterator[bytes]:
    yield first
    while True:
        yield data


def noise() -> Iterator[bytes]:
    while True:
        yield random.randbytes(1000)


def half_frames() -> Iterator[bytes]:
    yield GREETING + f.frame(f.HEADERS, f.END_HEADERS, 1, head("/a/b"))[:20]


def endless_headers() -> Iterator[bytes]:
    first = GREETING + f.frame(f.HEADERS, 0, 1, head("/a/b"))
    return again(f.frame(f.CONTINUATION, 0, 1, literal(b"x", b"y" * 4000)), first)


def empty_continuations() -> Iterator[bytes]:
    return again(f.frame(f.CONTINUATION, 0, 1, b"") * 100, GREETING + f.frame(f.HEADERS, 0, 1, b""))


def large_headers() -> Iterator[bytes]:
    yield GREETING
    for stream in range(1, 1 << 30, 2):
        yield f.frame(
            f.HEADERS,
            f.END_HEADERS | f.END_STREAM,
            stream,
            head("/a/b", (b"x", random.randbytes(16).hex().encode() * 480)),
        )


def resets() -> Iterator[bytes]:
    yield GREETING
    put = etcd.PutRequest(key=b"attack").SerializeToString()
    for stream in range(1, 1 << 30, 2):
        yield opened(stream, "/etcdserverpb.KV/Put", put) + f.rst_stream(stream, 8)


def zero_windows() -> Iterator[bytes]:
    yield PREFACE + f.settings({f.INITIAL_WINDOW_SIZE: 0})
    everything = etcd.RangeRequest(key=b"\0", range_end=b"\0", serializable=True).SerializeToString()
    for stream in range(1, 1 << 30, 2):
        yield opened(stream, "/etcdserverpb.KV/Range", everything)


def unread_replies() -> Iterator[bytes]:
    yield PREFACE + f.settings({f.INITIAL_WINDOW_SIZE: f.LARGEST_WINDOW}) + f.window_update(0, 1 << 30)
    everything = etcd.RangeRequest(key=b"\0", range_end=b"\0", serializable=True).SerializeToString()
    for stream in range(1, 1 << 30, 2):
        yield opened(stream, "/etcdserverpb.KV/Range", everything)


def unfinished_messages() -> Iterator[bytes]:
    """Each message is allowed, but incomplete."""
    yield GREETING
    for stream in range(1, 2000, 2):
        yield f.frame(f.HEADERS, f.END_HEADERS, stream, head("/etcdserverpb.KV/Put"))
        yield f.frame(f.DATA, 0, stream, f.PREFIX.pack(0, 2_000_000) + bytes(16_000))
        yield f.frame(f.DATA, 0, stream, bytes(16_000)) * 40


def huge_messages() -> Iterator[bytes]:
    yield GREETING
    for stream in range(1, 1 << 30, 2):
        yield opened(stream, "/etcdserverpb.KV/Put")[:-5] + f.PREFIX.pack(0, 1 << 31) + bytes(8000)


def bad_text() -> Iterator[bytes]:
    yield GREETING
    for stream in range(1, 1 << 30, 2):
        yield opened(stream, "/etcdserverpb.Cluster/MemberAdd", b"\x0a\x04\xff\xfe\xfd\xfc")


def deep_transactions() -> Iterator[bytes]:
    yield GREETING
    request = etcd.TxnRequest()
    for _ in range(45):  # Each has two messages, and protobuf allows a depth of a hundred.
        request = etcd.TxnRequest(success=[etcd.RequestOp(request_txn=request)])
    message = request.SerializeToString()
    for stream in range(1, 1 << 30, 2):
        yield opened(stream, "/etcdserverpb.KV/Txn", message)


def slow_http1() -> Iterator[bytes]:
    yield b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 2000000\r\n\r\n"


def endless_http1() -> Iterator[bytes]:
    return again(b"x-a: b\r\n" * 100, b"GET /health HTTP/1.1\r\n")


def peer_noise() -> Iterator[bytes]:
    while True:
        yield random.randbytes(1000)


def peer_lengths() -> Iterator[bytes]:
    yield (4000).to_bytes(4, "big") + bytes(3999)


def false_hellos() -> Iterator[bytes]:
    hello = wire.encode(wire.Hello(wire.MAGIC, 2, 2, 5, 6, 7, "raft", 0))
    yield len(hello).to_bytes(4, "big") + hello


@dataclass(frozen=True)
class Attack:
    """A number of connections that all follow the same script."""

    name: str
    script: Script
    connections: int = 8
    reads: bool = True
    read_bytes: int = 0  # Bytes that are read from each connection every hundredth of a second, if `reads` is false.
    peer: bool = False  # The attack is on the port for members.


ATTACKS = [
    Attack("random bytes", noise),
    Attack("half frames", half_frames, 200),
    Attack("a header block without end", endless_headers),
    Attack("empty CONTINUATIONs", empty_continuations),
    Attack("16 KB of new headers a call", large_headers),
    Attack("rapid resets", resets),
    Attack("SETTINGS flood", lambda: again(f.settings({4: 65_535}) * 100), reads=False),
    Attack("PING flood", lambda: again(f.ping(bytes(8), ack=False) * 100), reads=False),
    Attack("zero windows", zero_windows, reads=False),
    Attack("replies that nobody reads", unread_replies, reads=False),
    Attack("replies read by a trickle", unread_replies, 100, reads=False, read_bytes=100),
    Attack("1,000 idle connections", lambda: iter([GREETING]), 1000),
    Attack("messages that are never whole", unfinished_messages),
    Attack("messages of 2 GB", huge_messages),
    Attack("invalid UTF-8", bad_text),
    Attack("deep transactions", deep_transactions),
    Attack("HTTP/1.1 bodies that don't come", slow_http1, 200),
    Attack("HTTP/1.1 headers without end", endless_http1),
    Attack("peers' port: random bytes", peer_noise, peer=True),
    Attack("peers' port: half frames", peer_lengths, 500, peer=True),
    Attack("peers' port: false hellos", false_hellos, peer=True),
]


@cache
def prepared(attack: Attack) -> list[bytes]:
    """The data of each connection, generated before the attack, as attackers have their own machines."""
    script = attack.script()
    chunks, size = [], 0
    while size < PREPARED_BYTES and (chunk := b"".join(islice(script, 50))):
        chunks.append(chunk)
        size += len(chunk)
    return chunks


class Attacker:
    """One connection of the attacker, opened again whenever it is closed."""

    def __init__(self, attack: Attack, port: int, selector: selectors.BaseSelector) -> None:
        self.attack, self.port, self.selector = attack, port, selector
        self.sock: socket.socket | None = None
        self.when = 0.0  # The time of the next connection attempt.
        self.rest = b""

    def connect(self) -> None:
        self.sock = socket.socket()
        self.sock.setblocking(False)
        self.sock.connect_ex((HOST, self.port))
        self.chunks, self.rest = iter(prepared(self.attack)), b""
        self.selector.register(self.sock, selectors.EVENT_READ * self.attack.reads | selectors.EVENT_WRITE, self)

    def sip(self) -> None:
        """Read so little that the member may still consider the client a reader."""
        assert self.sock is not None
        with contextlib.suppress(OSError):
            self.sock.recv(self.attack.read_bytes)

    def go_on(self, events: int) -> None:
        assert self.sock is not None
        try:
            if events & selectors.EVENT_READ and not self.sock.recv(1 << 16):
                raise ConnectionError
            if events & selectors.EVENT_WRITE:
                self.rest = self.rest or next(self.chunks, b"")
                if not self.rest:
                    self.selector.modify(self.sock, selectors.EVENT_READ, self)
                    return
                self.rest = self.rest[self.sock.send(self.rest) :]
        except BlockingIOError:
            return
        except OSError:
            self.selector.unregister(self.sock)
            self.sock.close()
            self.sock, self.when = None, time.monotonic() + RECONNECT_DELAY


def lower_priority() -> None:
    """Give all other processes precedence. Linux divides the CPU equally among sessions, whatever their priority."""
    os.setsid()
    os.nice(19)
    with contextlib.suppress(OSError):
        Path("/proc/self/autogroup").write_text("19")


def attack_port(attack: Attack, port: int, seconds: float, disconnected: Number, worked: Number) -> None:
    """The main function of the attacking process."""
    lower_priority()
    with selectors.DefaultSelector() as selector:
        attackers = [Attacker(attack, port, selector) for _ in range(attack.connections)]
        end, next_sip = time.monotonic() + seconds, 0.0
        while (now := time.monotonic()) < end:
            sips = attack.read_bytes and next_sip <= now
            next_sip = now + 0.01 if sips else next_sip
            for attacker in attackers:
                if sips and attacker.sock is not None:
                    attacker.sip()
                if attacker.sock is None and attacker.when <= now:
                    disconnected.value += attacker.when > 0
                    attacker.connect()
            for key, events in selector.select(0.01):
                key.data.go_on(events)
    worked.value = time.process_time()


def use_cpu(part: float, seconds: float) -> None:
    """The main function of a process that uses this share of a core, in slices of ten milliseconds."""
    lower_priority()
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        while time.monotonic() < began + part / 100:
            pass
        time.sleep((1 - part) / 100)


async def load(endpoint: str, seconds: float) -> list[float]:
    """The duration of each call, in seconds."""
    took: list[float] = []
    end = time.monotonic() + seconds

    async def caller(number: int) -> None:
        async with AsyncClient([endpoint], timeout=30) as client:
            while (began := time.monotonic()) < end:
                if number % 2:
                    await client.put(f"key/{random.randrange(KEYS)}", VALUE)
                else:
                    await client.get(f"key/{random.randrange(KEYS)}")
                took.append(time.monotonic() - began)

    await asyncio.gather(*(caller(number) for number in range(CALLERS)))
    return took


def quantile(took: list[float], part: int) -> float:
    """A quantile in milliseconds."""
    return 1000 * sorted(took)[len(took) * part // 100]


class Phase:
    """The measurements of the other callers in one phase, over all rounds."""

    def __init__(self, node: MemberProcess) -> None:
        assert node.pid is not None
        self.pid, self.endpoint = node.pid, node.endpoint
        self.half: list[float] = []
        self.late: list[float] = []
        self.cpu: list[float] = []

    def run(self, seconds: float, process: multiprocessing.Process | None = None) -> None:
        """Measure one round beside this process."""
        if process is not None:
            process.start()
            time.sleep(ATTACK_LEAD)
        before = cpu_us(self.pid)
        took = asyncio.run(load(self.endpoint, seconds))
        self.cpu.append((cpu_us(self.pid) - before) / len(took))
        self.half.append(quantile(took, 50))
        self.late.append(quantile(took, 99))
        if process is not None:
            process.join()

    def __str__(self) -> str:
        return f"{median(self.half):.1f} / {median(self.late):.1f}, {median(self.cpu):.0f}"


def measure(attack: Attack, node: MemberProcess, seconds: float, rounds: int) -> str:
    """One row of the table."""
    assert node.pid is not None
    port = node.address.peer if attack.peer else node.address.client
    without, beside, attacked = Phase(node), Phase(node), Phase(node)
    prepared(attack)
    grown = 0
    disconnected = multiprocessing.Value("i", 0)
    worked = multiprocessing.Value("d", 0.0)
    for _ in range(rounds):
        without.run(seconds)
        memory = memory_kib(node.pid)[0]
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")  # This resets the peak memory.
        arguments = (attack, port, seconds + ATTACK_LEAD, disconnected, worked)
        attacked.run(seconds, multiprocessing.Process(target=attack_port, args=arguments))
        grown = max(grown, memory_kib(node.pid)[1] - memory)
        time.sleep(RECOVERY_SECONDS)
        part = min(worked.value / (seconds + ATTACK_LEAD), 1.0)
        beside.run(seconds, multiprocessing.Process(target=use_cpu, args=(part, seconds + ATTACK_LEAD)))
    times = median(map(truediv, attacked.late, without.late))
    return f"| {attack.name} | {without} | {beside} | {attacked} | {times:.1f} | {grown >> 10} | {disconnected.value} |"


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", default="", help="names of attacks, or parts of them")
    options = parser.parse_args()
    selected = options.only.split(",")
    with Cluster(find_ostraka(), flags=("--log-level", "error")) as cluster:
        node = cluster.leader()
        with Client([node.endpoint]) as client:
            for number in range(KEYS):
                client.put(f"key/{number}", VALUE)
        print("| attack | p50 / p99 ms, CPU µs | beside idle work | attacked | p99, times | MiB more | sent away |")
        print("|---|---|---|---|---:|---:|---:|", flush=True)
        for attack in ATTACKS:
            if any(part in attack.name for part in selected):
                print(measure(attack, node, options.seconds, options.rounds), flush=True)
                cluster.check()
    return 0
