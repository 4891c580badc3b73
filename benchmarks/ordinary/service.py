"""The README's service on a directory, without its web server. Its arguments are a load's name and the directory.

The measured build's Python runs it, and its process also runs the member. Before its calls, it prints a line and waits
for one. After them, it prints the results of its jobs in JSON, and waits again. All calls have the default timeout.
"""

import asyncio
import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from pydantic import BaseModel

import ostraka
from ostraka.client import AsyncClient, Client
from ostraka.errors import OstrakaError

CALLS = 2000
THREADS = 40  # As many as FastAPI has.
BURST = 10_000
BURSTS = 3  # The log grows in steps of 256 KiB. One burst needs only two or three, so its bytes say little.
SEATS_OF_GUEST = 4
VALUE = "v" * 20


class Booking(BaseModel):
    seat: int
    guest: str


class Timings:
    """The durations and errors of a job's calls."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._durations: list[float] = []
        self._errors: list[str] = []

    def add(self, began: float, outcome: object) -> None:
        self._durations.append(time.monotonic() - began)
        if isinstance(outcome, Exception):
            self._errors.append(type(outcome).__name__)

    def call(self, function: Callable[[int], object], number: int) -> None:
        began = time.monotonic()
        try:
            outcome = function(number)
        except OstrakaError as error:
            outcome = error
        self.add(began, outcome)

    def result(self) -> dict[str, object]:
        """The fields of a `JobResult`."""
        durations = sorted(self._durations)
        return {
            "median": durations[len(durations) // 2],
            "p99": durations[len(durations) * 99 // 100],
            "seconds": time.monotonic() - self._began,
            "errors": Counter(self._errors),
        }


@contextmanager
def measured() -> Iterator[dict[str, object]]:
    """Mark the measured part of the program, which adds the results of its jobs."""
    results: dict[str, object] = {}
    input("ready\n")
    yield results
    input(f"{json.dumps(results)}\n")


def connect(directory: str) -> Client:
    if hasattr(ostraka, "connect"):
        return ostraka.connect(directory)
    return ostraka.blocking.Node(data_dir=directory, shared=True).start().client()


def connect_async(directory: str) -> AsyncClient:
    if hasattr(ostraka, "connect_async"):
        return ostraka.connect_async(directory)
    return AsyncClient(connect(directory).endpoints)


def call_often(function: Callable[[int], object], threads: int) -> dict[str, object]:
    timings = Timings()

    def work(first: int) -> None:
        for number in range(first, CALLS, threads):
            timings.call(function, number)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(work, range(threads)))
    return timings.result()


def book_and_find(directory: str, threads: int) -> None:
    bookings = connect(directory).collection("bookings", Booking, key="seat", indexes=["guest"])

    def book(seat: int) -> None:
        bookings.insert(Booking(seat=seat, guest=f"guest {seat // SEATS_OF_GUEST}"))

    def find(seat: int) -> None:
        bookings.find(guest=f"guest {seat // SEATS_OF_GUEST}")

    book(-1)
    with measured() as results:
        results["inserts"] = call_often(book, threads)
        results["finds"] = call_often(find, threads)


def put_one_by_one(directory: str) -> None:
    client = connect(directory)
    client.put("first")
    with measured() as results:
        results["puts"] = call_often(lambda number: client.put(f"key/{number}", VALUE), threads=1)


async def put_at_once(client: AsyncClient) -> None:
    await client.put("first")
    with measured() as results:
        timings = Timings()
        for first in range(0, BURSTS * BURST, BURST):
            began = time.monotonic()
            puts = (client.put(f"key/{number}", VALUE) for number in range(first, first + BURST))
            for outcome in await asyncio.gather(*puts, return_exceptions=True):
                timings.add(began, outcome)  # The program has its results only when the whole burst has ended.
        results["puts"] = timings.result()


async def put_at_once_at_node(directory: str) -> None:
    async with ostraka.Node(data_dir=directory, shared=True) as node:
        await put_at_once(node.client())


def main(load: str, directory: str) -> None:
    match load:
        case "service":
            book_and_find(directory, threads=1)
        case "service-threads":
            book_and_find(directory, THREADS)
        case "service-puts":
            put_one_by_one(directory)
        case "service-burst":
            asyncio.run(put_at_once(connect_async(directory)))
        case "node-burst":
            asyncio.run(put_at_once_at_node(directory))
        case _:
            sys.exit(f"There is no load {load}.")


if __name__ == "__main__":
    main(*sys.argv[1:])
