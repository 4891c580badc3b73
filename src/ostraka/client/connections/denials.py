"""The description of a call that lacked a permission.

It follows from the request alone: servers only answer "permission denied", since etcd's clients compare that text.

Evidence: tests/client/connections/test_permissions.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

from ostraka.client.operations import LAST_KEY, prefix_end
from ostraka.translation.named_ranges import NamedRange, loggable_part, named_ranges

MAX_NAMED_RANGES: Final = 8
MAX_KEY_LENGTH: Final = 200  # Bytes of a key in a message.
GRANT: Final = "`ostraka role grant-permission{}`"
NEED_ROOT: Final = (
    "/ostraka.v1.History/Hold",
    "/etcdserverpb.Auth/",
    "/etcdserverpb.Cluster/",
    "/etcdserverpb.Maintenance/",
    "/etcdserverpb.KV/Compact",
    *[f"/ostraka.v1.{name}/" for name in ("Joining", "Keyspaces", "Mirror", "Monitoring", "Nodes")],
    *[f"/ostraka.v1.Buckets/{name}" for name in ("Create", "Update", "Delete", "ChangeRing")],
)
"""Prefixes of the methods for which "permission denied" means that the user lacks the role root."""


def describe_denial(path: str, request: Any, keyspace: str) -> tuple[str, str]:
    """The method with its keys or its bucket, and the next step."""
    method = path.rpartition("/")[2]
    keys = _keys_text(named_ranges(path, request, limit=None))
    if path.startswith(NEED_ROOT):
        is_of_bucket = path.startswith("/ostraka.v1.Buckets/") and hasattr(request, "name")
        return method + (f" of the bucket {request.name!r}" if is_of_bucket else keys), "it needs the role root"
    if bucket := getattr(request, "bucket", ""):
        return (
            f"{method}{keys} in the bucket {bucket!r}",
            f"grant the prefix /buckets/{bucket}/ with {GRANT.format('')}",
        )
    if lease := getattr(request, "ID", 0):
        keys = f" of the lease {lease:x} with its keys"
    if path == "/ostraka.v1.Sessions/Register":  # The caller knows only of the write that needs the session.
        method = "any key"
    if keyspace not in ("", "default"):
        return f"{method}{keys} in the keyspace {keyspace!r}", f"grant it with {GRANT.format(' --keyspace')}"
    return method + keys, f"grant it with {GRANT.format('')}"


def _keys_text(ranges: Sequence[NamedRange]) -> str:
    """Any key of a transaction may be the forbidden one. Of many, this names those whose prefixes differ first."""
    bounds = sorted({(named.key, named.end) for named in ranges})
    neighbours = pairwise(key for key, _ in bounds)
    shared = [0, *(_common_prefix_length(*pair) for pair in neighbours)]
    chosen = sorted(sorted(range(len(bounds)), key=shared.__getitem__)[:MAX_NAMED_RANGES])
    text = ", ".join(_range_text(*bounds[at]) for at in chosen)
    if len(bounds) > len(chosen):
        text += f" and {len(bounds) - len(chosen)} similar keys"
    return f" of at least one of {text}" if len(bounds) > 1 else text and f" {text}"


def _common_prefix_length(one: bytes, other: bytes) -> int:
    shorter = min(len(one), len(other))
    return next((at for at in range(shorter) if one[at] != other[at]), shorter)


def _range_text(key: bytes, end: bytes) -> str:
    if not end:
        return _quoted(key)
    if key == end == LAST_KEY:
        return "'' (all keys)"
    if end == prefix_end(key):
        return f"{_quoted(key)} (a prefix)"
    return f"{_quoted(key)} to {'the last key' if end == LAST_KEY else _quoted(end)}"


def _quoted(key: bytes) -> str:
    shown = loggable_part(key)[:MAX_KEY_LENGTH]
    return repr(shown.decode(errors="backslashreplace")) + ("" if shown == key else "...")
