"""Simple HTTP/1.1 requests and responses without the HTTP/1.1 server, which takes seconds to load on a busy machine."""

from __future__ import annotations

import re
from typing import Final

_GET: Final = re.compile(rb"GET (/[^ ?]*+)\??([^ ]*+) HTTP/1\.1\r\n(?:(?!(?i:origin:))[!-9;-~]+:[^\r\n]*\r\n)+\r\n")
"""A complete request without a body. Requests with the header `Origin` don't match: browser pages send it, and the
responses to them need more headers.

The quantifier `*+` never tries shorter matches. With `*`, a path of 16 kB would block the event loop for a second.
"""

_STATUS_LINES: Final = {200: "200 OK", 400: "400 Bad Request", 404: "404 Not Found", 503: "503 Service Unavailable"}


def read_get(request: bytes) -> tuple[str, str]:
    """The path and the query of a simple GET request; two empty strings for all other requests."""
    match = _GET.fullmatch(request)
    return (match[1].decode("latin-1"), match[2].decode("latin-1")) if match is not None else ("", "")


def text_response(status: int, text: str) -> bytes:
    """A response with this text. The connection must be closed after it."""
    body = text.encode()
    return (
        f"HTTP/1.1 {_STATUS_LINES[status]}\r\ncontent-type: text/plain; charset=utf-8\r\nconnection: close\r\n"
        f"x-content-type-options: nosniff\r\ncontent-length: {len(body)}\r\n\r\n"
    ).encode() + body
