"""Measures the CPU time of a unary gRPC call in the server's HTTP/2 layer, in microseconds.

It uses recorded bytes like those of grpc-go (headers as literals in Huffman code, without the dynamic table). It prints
the cost of a header block and of a whole call, with and without a `grpc-timeout`, for several calls in one read.
It also prints the cost of a block with a new `traceparent`, and of the first block on a connection.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable

from hpack import Encoder

from benchmarks.harness.options import new_parser
from ostraka.transport.http2 import PREFACE
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.header_cache import MAX_CACHED_BLOCKS, REQUESTS, BlockReader
from ostraka.transport.http2.server import Router, ServerCall, ServerConnection

PATH = "/etcdserverpb.KV/Put"
MESSAGE = b"\x0a\x10" + b"k" * 16 + b"\x12\x80\x02" + b"v" * 256
CALLS = 2_000


def block(timeout: str | None, path: str = PATH, trace: str | None = None) -> bytes:
    """A request's header block as grpc-go writes it after the table's size was set to 0."""
    fields = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "127.0.0.1:2379"),
        ("content-type", "application/grpc"),
        ("user-agent", "grpc-go/1.71.1"),
        ("te", "trailers"),
    ]
    if timeout:
        fields.append(("grpc-timeout", timeout))
    if trace:
        fields.append(("traceparent", trace))
    fields.append(("hasleader", "true"))
    encoder = Encoder()
    encoder.header_table_size = 0
    encoder.table_size_changes = []
    return b"".join(encoder.encode([field]) for field in fields)


def best(run: Callable[[], int]) -> float:
    """The lowest of five results, in µs for each operation. `run` returns their number."""
    costs = []
    for _ in range(5):
        gc.collect()
        start = time.process_time()
        count = run()
        costs.append((time.process_time() - start) / count * 1e6)
    return min(costs)


def connection(router: Router) -> ServerConnection:
    """A connection whose client has acknowledged our settings, and has got one reply."""
    made = ServerConnection(router, lambda: None, 0)
    made.feed(PREFACE + f.settings({}) + f.SETTINGS_ACK, 0)
    made.feed(call(1, b"\x20" + block(None)) + f.window_update(0, 2**30), 0)
    made.take()
    return made


def call(stream_id: int, headers: bytes) -> bytes:
    """The frames of one unary call."""
    data = f.PREFIX.pack(0, len(MESSAGE)) + MESSAGE
    return f.frame(f.HEADERS, f.END_HEADERS, stream_id, headers) + f.frame(f.DATA, f.END_STREAM, stream_id, data)


def calls(timed: bool, at_once: int) -> Callable[[], int]:
    """Whole calls with their replies."""
    router = Router()

    def reply(call: ServerCall, message: bytes) -> None:
        call.reply(b"\x0a\x1c" + message[:28])

    router.unary(PATH, reply)
    wire = [call(n, block(f"{4_999_999 - n}u" if timed else None)) for n in range(3, 3 + 2 * CALLS, 2)]

    def run() -> int:
        served = connection(router)
        for start in range(0, len(wire), at_once):
            served.feed(b"".join(wire[start : start + at_once]), 1)
            served.take()
        return len(wire)

    return run


def blocks(timed: bool) -> Callable[[], int]:
    """Header blocks only."""
    reader = BlockReader()
    reader.confirm()
    reader.read(b"\x20" + block(None), REQUESTS)
    reader.read(block("1S"), REQUESTS)
    reader.read(block(None), REQUESTS)
    made = [block(f"{4_999_999 - n}u" if timed else None) for n in range(2000)]

    def run() -> int:
        for block in made:
            reader.read(block, REQUESTS)
        return len(made)

    return run


def traced_blocks() -> Callable[[], int]:
    """Header blocks that each have another `traceparent`. They are too many to be found in the cache again."""
    reader = BlockReader()
    reader.confirm()
    made = [block("5S", trace=f"00-{n:032x}-{n:016x}-01") for n in range(MAX_CACHED_BLOCKS + 1)]

    def run() -> int:
        for block in made:
            reader.read(block, REQUESTS)
        return len(made)

    return run


def first_blocks() -> int:
    """The first header block of each connection, which is decoded in full, and fills the dynamic table."""
    first = block("5S")
    for _ in range(500):
        BlockReader().read(first, REQUESTS)
    return 500


def main() -> None:
    new_parser(__doc__).parse_args()
    gc.freeze()
    print(f"header block of a new connection {best(first_blocks):6.2f} µs")
    print(f"header block, known              {best(blocks(False)):6.2f} µs")
    print(f"header block, varying timeout    {best(blocks(True)):6.2f} µs")
    print(f"header block, varying trace      {best(traced_blocks()):6.2f} µs")
    for at_once in (1, 4, 16):
        plain, timed = best(calls(False, at_once)), best(calls(True, at_once))
        print(f"call in and out, {at_once:2} in a read   {plain:6.2f} µs   with a timeout {timed:6.2f} µs")
