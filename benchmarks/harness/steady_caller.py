"""The Python callers of the benchmark `outage`. load/outage.go has the same one for etcd's Go client.

A caller sends one put at a time, and repeats it until it succeeds. It prints "ready" after a first put, which does not
count. When its standard input is closed, it prints its report as JSON.
"""

from __future__ import annotations

import asyncio
import select
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from benchmarks.harness.options import new_parser, positive
from ostraka.client import AsyncClient, Client
from ostraka.errors import OstrakaError

PAUSE = 0.02  # Seconds after each put, and at least between the starts of two attempts.
MAX_PUT_SECONDS = 30.0  # Of all attempts together.
KEY, VALUE = "/outage", "value"

Put = Callable[[], Awaitable[object]]


class Report(msgspec.Struct, frozen=True):
    longest_wait: float  # Seconds from the first attempt of a put to its success.
    errors: dict[str, int]  # The failed attempts, by their kinds.


async def put_until_acknowledged(put: Put, errors: Counter[str]) -> None:
    """Count the failed attempts in `errors`. Raises OstrakaError after `MAX_PUT_SECONDS`."""
    give_up = time.monotonic() + MAX_PUT_SECONDS
    while True:
        sent = time.monotonic()
        try:
            await put()
            return
        except OstrakaError as error:
            if time.monotonic() > give_up:
                raise
            errors[type(error).__name__] += 1
        await asyncio.sleep(sent + PAUSE - time.monotonic())


async def put_steadily(put: Put, is_over: Callable[[], bool]) -> Report:
    await put_until_acknowledged(put, Counter())
    print("ready", flush=True)
    longest_wait = 0.0
    errors: Counter[str] = Counter()
    while not is_over():
        await asyncio.sleep(PAUSE)
        began = time.monotonic()
        await put_until_acknowledged(put, errors)
        longest_wait = max(longest_wait, time.monotonic() - began)
    return Report(longest_wait, dict(errors))


def is_input_closed() -> bool:
    return bool(select.select([sys.stdin], [], [], 0)[0])


async def call_with_asyncio(endpoints: str, config: str, timeout: float) -> Report:
    async with AsyncClient(endpoints, config=config, timeout=timeout) as client:
        return await put_steadily(partial(client.put, KEY, VALUE), is_input_closed)


async def call_blocking(endpoints: str, config: str, timeout: float) -> Report:
    """The client runs in a thread without an event loop, as in a program without asyncio."""
    with Client(endpoints, config=config, timeout=timeout) as client:
        return await put_steadily(partial(asyncio.to_thread, client.put, KEY, VALUE), is_input_closed)


if __name__ == "__main__":
    CLIENTS = {"blocking": call_blocking, "asyncio": call_with_asyncio}
    parser = new_parser(__doc__)
    parser.add_argument("client", choices=CLIENTS)
    parser.add_argument("endpoints")
    parser.add_argument("config", help="a client.yaml of `ostraka init`")
    parser.add_argument("timeout", type=positive, help="seconds for each attempt")
    options = parser.parse_args()
    report = asyncio.run(CLIENTS[options.client](options.endpoints, options.config, options.timeout))
    print(msgspec.json.encode(report).decode())
