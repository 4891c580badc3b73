"""The names of links. They alone show which files a backup needs, so a chain outlasts the manifests of its links.

MEMBER[@NAME]-TIME.CHAIN-0.zst                  a full link
MEMBER[@NAME]-TIME.CHAIN-POSITION-ID-BASE.zst   the changes since the link with the id BASE

The ids are random, since two links may have the same base: after a crash, or if two members save at once.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable
from hashlib import sha256
from typing import Final, NamedTuple

from ostraka.errors import Corruption

_NAME: Final = re.compile(r".+Z\.([0-9a-f]{12})-(?:0|([1-9][0-9]{0,8})-([0-9a-f]{8})-([0-9a-f]{8}))\.zst")
_FULL_ID: Final = "0" * 8


class Link(NamedTuple):
    chain: str
    position: int
    id: str
    base: str


def parse_link(name: str) -> Link | None:
    match = _NAME.fullmatch(name)
    return match and Link(match[1], int(match[2] or 0), match[3] or _FULL_ID, match[4] or "")


def chain_of(name: str) -> str:
    """The id of a file's chain; "" if the file is no link."""
    link = parse_link(name)
    return link.chain if link else ""


def position_of(name: str) -> int:
    """The number of earlier files that a file needs."""
    link = parse_link(name)
    return link.position if link else 0


def next_name(stem: str, base: str) -> str:
    """The name of a new link. `base`: the file before it; "": it begins a chain."""
    link = parse_link(base)
    if link is None:
        return f"{stem}.{secrets.token_hex(6)}-0.zst"
    return f"{stem}.{link.chain}-{link.position + 1}-{secrets.token_hex(4)}-{link.id}.zst"


def chain_digest(before: str, added: str) -> str:
    """The digest of a chain after it has got a file with the SHA-256 `added`."""
    return sha256(f"{before}{added}".encode()).hexdigest() if before else added


class Chains:
    """The links among the files of a location."""

    def __init__(self, names: Iterable[str]) -> None:
        links = sorted([(link, name) for name in names if (link := parse_link(name))])
        by_id = {(link.chain, link.position, link.id): name for link, name in links}
        self.files: Final[dict[str, list[str]]] = {}  # By the id of their chain.
        self.bases: Final[dict[str, str]] = {}  # The file before each link; "" if there is none.
        self._gaps: Final[dict[str, str]] = {}
        for link, name in links:
            self.files.setdefault(link.chain, []).append(name)
            base = self.bases[name] = by_id.get((link.chain, link.position - 1, link.base), "")
            if base:
                self._gaps[name] = self._gaps[base]
            else:
                self._gaps[name] = _base_pattern(link) if link.position else ""

    def gap(self, name: str) -> str:
        """The name or pattern of a missing file that this link needs; "" if all exist."""
        return self._gaps.get(name, name)

    def up_to(self, name: str) -> list[str]:
        """A link and those before it, the full one first. Raises Corruption."""
        if gap := self.gap(name):
            raise Corruption(f"{gap} is missing")
        names = [name]
        while base := self.bases[names[-1]]:
            names.append(base)
        return names[::-1]


def _base_pattern(link: Link) -> str:
    return f"*.{link.chain}-0.zst" if link.position == 1 else f"*.{link.chain}-{link.position - 1}-{link.base}-*.zst"
