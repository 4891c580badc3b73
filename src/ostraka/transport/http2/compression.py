"""Decompression of gRPC messages, in short steps. We send all messages uncompressed.

Follows:  "gRPC over HTTP2" (Compressed-Flag, Message-Encoding); RFC 1950 (deflate), RFC 1952 (gzip).
Evidence: tests/transport/http2/test_compression.py.
"""

from __future__ import annotations

import zlib
from typing import Final

from ostraka.model import refusal_texts
from ostraka.transport.http2.errors import Status

ENCODINGS: Final = ("gzip", "deflate")
"""The compressions that we accept, as named in `grpc-encoding`."""

STEP_BYTES: Final = 64 << 10
"""A step reads at most this number of bytes, and writes at most as many. It takes up to 0.3 ms."""

_ANY_ZLIB_HEADER: Final = zlib.MAX_WBITS | 32  # Accepts gzip and deflate; the latter is zlib's format in gRPC.


class InvalidCompression(Exception):
    """The message can't be decompressed, or is too large. `status` is the gRPC status for the call."""

    def __init__(self, status: Status, text: str) -> None:
        super().__init__(text)
        self.status = status


class Decompressor:
    """Decompresses one message in steps. The decompressed message may have up to `limit` bytes."""

    __slots__ = ("_decoder", "_input", "_limit", "_parts", "size")

    def __init__(self, message: bytes, limit: int) -> None:
        self.size = 0  # The number of bytes that have been decompressed so far.
        self._limit = limit
        self._decoder = zlib.decompressobj(_ANY_ZLIB_HEADER)
        self._input = memoryview(message)
        self._parts: list[bytes] = []

    def step(self) -> bytes | None:
        """Decompress the next `STEP_BYTES`. Returns the message when it is complete. Raises InvalidCompression."""
        data: bytes | memoryview = self._decoder.unconsumed_tail
        if not data:
            data, self._input = self._input[:STEP_BYTES], self._input[STEP_BYTES:]
        try:
            part = self._decoder.decompress(data, min(STEP_BYTES, self._limit - self.size + 1))
        except zlib.error as error:
            text = f"grpc: failed to decompress the received message: {error}"
            raise InvalidCompression(Status.INTERNAL, text) from error
        self.size += len(part)
        if self.size > self._limit:
            text = f"grpc: received message after decompression{refusal_texts.LARGER_THAN_MAX}{self._limit}"
            raise InvalidCompression(Status.RESOURCE_EXHAUSTED, text)
        self._parts.append(part)
        if self._decoder.eof:
            return b"".join(self._parts)
        if not data and not part:
            text = "grpc: failed to decompress the received message: it is incomplete"
            raise InvalidCompression(Status.INTERNAL, text)
        return None
