"""The paths of the Maintenance service's methods."""

from __future__ import annotations

HASH, HASH_KV, DEFRAGMENT = (f"/etcdserverpb.Maintenance/{name}" for name in ("Hash", "HashKV", "Defragment"))
