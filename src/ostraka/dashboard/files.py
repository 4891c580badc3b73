"""The dashboard's page as one document, and the headers that protect it.

The page contains its style, its scripts and its first data, so that the first view needs no other request.
"""

from __future__ import annotations

import json
from base64 import b64encode
from functools import cache
from hashlib import sha256
from importlib.resources import files
from string import Template
from typing import Final

from ostraka.model import key_layouts
from ostraka.style_sheet import base_style

SCRIPTS: Final = (
    *("gateway.js", "elements.js", "values.js", "monitoring.js", "problems.js", "picture.js", "charts.js"),
    *(
        "cluster.js",
        "demo.js",
        "keys.js",
        "rows.js",
        "keyspaces.js",
        "buckets.js",
        "leases.js",
        "locks.js",
        "callers.js",
        "recipes.js",
        "app.js",
    ),
)
"""The scripts of the page, in the order in which it contains them."""


def make_page(overview: bytes) -> bytes:
    """The page with its first data: an `Overview` as JSON, or `null`."""
    before, after = _template()
    return before + overview.replace(b"<", b"\\u003c") + after  # So the browser sees no tags in the data.


@cache
def headers() -> dict[str, str]:
    """The headers of the page, which let it run only its own scripts, and send requests only to its own server."""
    hashes = {
        name: f"'sha256-{b64encode(sha256(text.encode()).digest()).decode()}'"
        for name, text in (("script", _script()), ("style", _style()))
    }
    return {
        "content-security-policy": f"default-src 'none'; script-src {hashes['script']}; style-src {hashes['style']}; "
        "connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        "cache-control": "no-cache",
        "x-content-type-options": "nosniff",
    }


@cache
def _template() -> tuple[bytes, bytes]:
    """The parts of the page before and after its data."""
    page = Template(_read("index.html")).substitute(STYLE=_style(), SCRIPT=_script(), OVERVIEW="\0")
    before, after = page.encode().split(b"\0")
    return before, after


def _style() -> str:
    return base_style() + _read("style.css")


def _script() -> str:
    return "\n".join([f"const LOCKS = {_lock_layout()};", *map(_read, SCRIPTS)])


def _lock_layout() -> str:
    """The recipes' rule for the holders of locks, as JSON for `locks.js`."""
    layout = {
        "blockers": {folder.decode(): blockers for folder, blockers in key_layouts.LOCK_BLOCKERS.items()},
        "queue": key_layouts.SEMAPHORE_QUEUE,
        "slots": key_layouts.SEMAPHORE_SLOTS,
        "waiters": key_layouts.BARRIER_WAITERS,
        "ready": key_layouts.BARRIER_READY,
    }
    return json.dumps(layout, default=bytes.decode)


def _read(name: str) -> str:
    return files("ostraka.dashboard.pages").joinpath(name).read_text(encoding="utf-8")
