"""The page that a waiting node shows in place of the dashboard. It reloads itself until the dashboard appears."""

from __future__ import annotations

import re
from html import escape
from typing import Final

from ostraka.api.monitoring import Finding
from ostraka.style_sheet import base_style

HEADERS: Final = {
    "content-type": "text/html; charset=utf-8",
    "content-security-policy": "default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'none'",
    "cache-control": "no-store",
    "refresh": "5",
}

_STYLE: Final = """
main { max-width: 760px; margin: 40px auto; padding: 0 20px; overflow-wrap: anywhere; }
strong { display: block; padding: 8px 14px; border-left: 4px solid var(--doubt); }
li { margin: 8px 0; }
code { padding: 1px 4px; border: 1px solid var(--rule); user-select: all; }
"""


def waiting_page(name: str, finding: Finding) -> bytes:
    """The page of the node with this name."""
    steps = "".join(f"<li>{_sentence(step)}</li>" for step in finding.advice.split("; "))
    return (
        '<!doctype html><html lang="en"><meta name="viewport" content="width=device-width, initial-scale=1">'
        f'<title>Ostraka</title><link rel="icon" href="data:,"><style>{base_style()}{_STYLE}</style>'
        f"<main><h1>Ostraka: {escape(name)} serves no clients yet</h1><strong>{_sentence(finding.what)}</strong>"
        f"<h2>What to do</h2><ul>{steps}</ul></main></html>"
    ).encode(errors="replace")


def _sentence(text: str) -> str:
    return re.sub("`([^`]+)`", r"<code>\1</code>", escape(f"{text[:1].upper()}{text[1:]}."))
