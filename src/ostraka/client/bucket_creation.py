"""Creation of a bucket at a program's start, unless it exists with the same settings.

Evidence: tests/client/test_bucket_creation.py.
"""

from __future__ import annotations

import math
from typing import Any, Final

from ostraka.api import etcd
from ostraka.client.connections.calls import Calls
from ostraka.client.durations import Seconds, in_seconds
from ostraka.client.lease import check_ttl
from ostraka.errors import AlreadyExists, OutcomeUnknown, Refused
from ostraka.model.placement import DEFAULT_REPLICAS

CREATE: Final = "/ostraka.v1.Buckets/Create"
LIST: Final = "/ostraka.v1.Buckets/List"


async def create_if_missing(calls: Calls, ttl: Seconds | None, timeout: Seconds | None, **settings: Any) -> None:
    """See `AsyncClient.create_bucket`. `settings`: the other fields of a `BucketCreateRequest`."""
    request = etcd.BucketCreateRequest(**settings)
    if ttl is not None:
        check_ttl(ttl)
        request.ttl_ms = max(1, math.ceil(round(in_seconds(ttl) * 1000, 3)))  # As floats, 2.007 * 1000 exceeds 2007.
    # The list comes first, since it needs neither the role root nor a majority.
    if (bucket := await _find(calls, request.name, timeout)) is None:
        try:
            await calls.unary(CREATE, request, timeout, repeatable=True)
            return
        except (Refused, OutcomeUnknown):  # Another program, or an earlier attempt, may have created it.
            if (bucket := await _find(calls, request.name, timeout)) is None:
                raise
    if differences := differing_settings(bucket, request):
        raise AlreadyExists(
            f"the bucket {bucket.name!r} exists with {'; '.join(differences)}; nothing was done: give its settings, "
            "change them with `ostraka bucket update`, or choose another name"
        )


async def _find(calls: Calls, name: str, timeout: Seconds | None) -> Any:
    listing = await calls.call(LIST, etcd.BucketListRequest(), timeout)
    return next((bucket for bucket in listing.buckets if bucket.name == name), None)


def differing_settings(bucket: Any, request: Any) -> list[str]:
    """The settings in which a `Bucket` differs from the one that this request would create."""
    majority = bucket.replicas // 2 + 1
    write = request.write or majority
    settings = {
        "type": (bucket.type, request.type),
        "replicas": (bucket.wanted_replicas or bucket.replicas, request.replicas or DEFAULT_REPLICAS),
        "read": (bucket.read, request.read or majority),
        "write": (bucket.write, write),
        "durable_write": (bucket.durable_write, request.durable_write or write),
        "available": (bucket.available, request.available),
        "strict": (bucket.strict, request.strict),
        "ttl": (bucket.ttl_ms / 1000 or None, request.ttl_ms / 1000 or None),
    }
    return [f"{name}={actual!r}, not {wanted!r}" for name, (actual, wanted) in settings.items() if actual != wanted]
