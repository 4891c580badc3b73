"""The HTTP callers of the benchmark `service`. They check each response."""

from __future__ import annotations

import asyncio
import json
import random
import re
import socket
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from benchmarks.harness.driver import LoadFailed

SEATS_OF_GUEST = 10
RESPONSE_TIMEOUT = 60  # Seconds.


@dataclass(frozen=True)
class Request:
    line: str  # The method and the path.
    is_right: Callable[[Any], bool]  # Checks the answer's JSON.
    body: str = ""

    def encode(self) -> bytes:
        headers = f"host: localhost\r\ncontent-type: application/json\r\ncontent-length: {len(self.body)}"
        return f"{self.line} HTTP/1.1\r\n{headers}\r\n\r\n{self.body}".encode()


def requests_of_round(number: int, guests: int) -> dict[str, list[Request]]:
    """The requests of each kind: they add rows in random order, and then read these."""
    count = guests * SEATS_OF_GUEST
    seats = random.Random(number).sample(range(number * count, (number + 1) * count), count)
    bookings = [(seat, f"guest-{number}-{seat % guests}") for seat in seats]
    return {
        "`insert`": [_insert(seat, guest) for seat, guest in bookings],
        "`get`": [_get(seat) for seat, _ in bookings],
        "`find`, ten rows": [_find(guest) for _, guest in bookings],
    }


def _insert(seat: int, guest: str) -> Request:
    return Request("POST /bookings", lambda response: response is None, json.dumps({"seat": seat, "guest": guest}))


def _get(seat: int) -> Request:
    return Request(f"GET /bookings/{seat}", lambda row: row is not None and row["seat"] == seat)


def _find(guest: str) -> Request:
    return Request(
        f"GET /bookings?guest={guest}", lambda rows: [row["guest"] for row in rows] == [guest] * SEATS_OF_GUEST
    )


async def send_all(port: int, requests: Sequence[Request], callers: int) -> None:
    """Each caller has a connection, and waits for its answer. Raises LoadFailed."""
    unsent = iter(requests)
    try:
        await asyncio.gather(*(_call_in_turn(port, unsent) for _ in range(callers)))
    except (OSError, asyncio.IncompleteReadError) as error:
        raise LoadFailed(f"the service did not answer: {error!r}") from None


async def _call_in_turn(port: int, requests: Iterator[Request]) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        for request in requests:
            writer.write(request.encode())
            async with asyncio.timeout(RESPONSE_TIMEOUT):
                head = await reader.readuntil(b"\r\n\r\n")
                # uvicorn's workers send the body only when the head is acknowledged, which Linux would delay.
                writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
                [length] = re.findall(rb"content-length: (\d+)", head)
                body = await reader.readexactly(int(length))
            if not (head.startswith(b"HTTP/1.1 200") and request.is_right(json.loads(body))):
                raise LoadFailed(f"{request.line} got a wrong answer: {head + body!r:.500}")
    finally:
        writer.close()
