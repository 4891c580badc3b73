"""A connection that speaks HTTP/1.1 to the client port."""

from __future__ import annotations

import asyncio
import json

from .ports import Port


class Http:
    """A persistent HTTP/1.1 connection of a client."""

    def __init__(self, port: Port, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.port, self.reader, self.writer = port, reader, writer

    def begin(self, path: str, body: str | bytes | None, headers: str = "", method: str = "POST") -> None:
        """Send a request. Without a body, its headers announce chunks."""
        if body is None:
            headers += "transfer-encoding: chunked\r\n"
        else:
            body = body.encode() if isinstance(body, str) else body
            headers += f"content-length: {len(body)}\r\n"
        self.writer.write(f"{method} {path} HTTP/1.1\r\nhost: x\r\n{headers}\r\n".encode() + (body or b""))

    def chunk(self, data: str) -> None:
        self.writer.write(f"{len(data):x}\r\n{data}\r\n".encode())

    async def head(self) -> tuple[int, dict[str, str]]:
        first, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        return int(first.split()[1]), dict(line.lower().split(": ", 1) for line in lines if line)

    async def next_chunk(self) -> str:
        size = int(await self.reader.readline(), 16)
        return (await self.reader.readexactly(size + 2))[:-2].decode()

    async def line(self) -> str:
        """The next line of a stream."""
        text = ""
        while not text.endswith("\n"):
            text += await self.next_chunk()
        return text

    async def rest(self) -> str:
        text = ""
        while part := await self.next_chunk():
            text += part
        return text

    async def answer(self) -> tuple[int, str]:
        """Status and body."""
        status, headers = await self.head()
        if "content-length" in headers:
            return status, (await self.reader.readexactly(int(headers["content-length"]))).decode()
        return status, await self.rest()

    async def post(self, path: str, body: str | bytes | dict, headers: str = "") -> tuple[int, str]:
        self.begin(path, json.dumps(body) if isinstance(body, dict) else body, headers)
        world = self.port.world
        asked = asyncio.ensure_future(self.answer())
        while not asked.done():
            world.engine.decide()
            await asyncio.sleep(0)
        return await asked


async def http(port: Port) -> Http:
    return Http(port, *await port.open())
