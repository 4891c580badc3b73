"""Member and cluster ids, computed from URLs and the cluster token as in etcd.

So every member knows all ids before it has contacted the others, and etcd shows the same ids for the same flags.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from ostraka.model.ids import NodeId


def member_id(peer_urls: Iterable[str], token: str) -> NodeId:
    """The id of the member with these peer URLs in the cluster with this token: the head of a SHA-1."""
    return _head("".join(sorted(peer_urls)).encode() + token.encode())


def added_member_id(peer_urls: Iterable[str], nonce: int) -> NodeId:
    """The id of a member that is added later.

    `nonce`: 64 random bits, so that no id is ever used again. (etcd takes the clock's seconds.)
    """
    return member_id(peer_urls, str(nonce)) or 1


def cluster_id(members: Iterable[NodeId]) -> int:
    """The id of the cluster that starts with these members."""
    return _head(b"".join(member.to_bytes(8, "big") for member in sorted(members)))


def _head(data: bytes) -> int:
    return int.from_bytes(hashlib.sha1(data, usedforsecurity=False).digest()[:8], "big")
