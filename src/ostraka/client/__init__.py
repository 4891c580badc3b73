"""Clients of a running cluster, of Ostraka or of etcd: `AsyncClient` for asyncio, `Client` for threads.

- `asynchronous`  the client for asyncio;
- `blocking`      the client for threads; it uses the client for asyncio in a background thread;
- `threads`       the background thread, and the wrappers for blocking calls;
- `kv`            methods for keys and values, of clients, sessions and transactions; `blocking_kv` wraps them;
- `operations`    requests: Put, Get, Delete, Txn, and comparisons such as `Version("k") == 0`;
- `results`       return values;
- `durations`     seconds or a `timedelta`;
- `session`       writes that are retried, and executed once; reads that show them; `given_up_writes` fences late ones;
- `levels`        the consistency levels of reads;
- `transactions`  interactive transactions; `savepoints` and `awaited` prevent commits of half the work;
- `layers`        the interface of the client for collections and recipes;
- `collections`   typed rows with indexes;
- `watch`         events of a range;
- `lease`         leases, their renewal, and their loss;
- `locks`         locks and elections;
- `calls`         choice of the endpoint, and retries;
- `endpoints`     the servers, their health, and the connections to them;
- `channel`       a connection to one server;
- `tls`           the settings for TLS, and the causes of failed handshakes; `credentials` reads the certificates;
- `environment`   the variables that name a cluster;
- `login`         the user, the token, and new logins;
- `outcomes`      conversion of failed calls to errors;
- `bft`           calls and watches for PBFT clusters, whose replies are confirmed by f + 1 members.

The errors are in `ostraka.errors`. The classes for buckets and collections are loaded at their first use.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from ostraka.client.asynchronous import AsyncClient
from ostraka.client.blocking import Client, Election, Leadership, Lease, Lock, Loss, Session, Watch
from ostraka.client.blocking_kv import Transaction
from ostraka.client.lease import AsyncLease, AsyncLoss
from ostraka.client.locks import AsyncElection, AsyncLeadership, AsyncLock
from ostraka.client.operations import (
    CreateRevision,
    Delete,
    Get,
    LeaseOf,
    ModRevision,
    Put,
    Txn,
    Value,
    Version,
)
from ostraka.client.results import (
    DeleteResult,
    KeyValue,
    Member,
    Order,
    PutResult,
    RangeResult,
    SortBy,
    Status,
    TxnResult,
)
from ostraka.client.session import AsyncSession
from ostraka.client.transactions import AsyncTransaction
from ostraka.client.watch import AsyncWatch, Bookmark, Event, EventKind

if TYPE_CHECKING:
    from ostraka.client.blocking_buckets import Bucket
    from ostraka.client.buckets import AsyncBucket, BucketSession
    from ostraka.client.collections.asynchronous import AsyncCollection, AsyncSelection, Page, unique
    from ostraka.client.collections.blocking import Collection, Selection
    from ostraka.client.collections.conditions import after, at_least, at_most, before, between, one_of
    from ostraka.client.collections.following import Restart, RowBatch
    from ostraka.client.collections.watches import RowChange

__all__ = [
    "AsyncBucket",
    "AsyncClient",
    "AsyncCollection",
    "AsyncElection",
    "AsyncLeadership",
    "AsyncLease",
    "AsyncLock",
    "AsyncLoss",
    "AsyncSelection",
    "AsyncSession",
    "AsyncTransaction",
    "AsyncWatch",
    "Bookmark",
    "Bucket",
    "BucketSession",
    "Client",
    "Collection",
    "CreateRevision",
    "Delete",
    "DeleteResult",
    "Election",
    "Event",
    "EventKind",
    "Get",
    "KeyValue",
    "Leadership",
    "Lease",
    "LeaseOf",
    "Lock",
    "Loss",
    "Member",
    "ModRevision",
    "Order",
    "Page",
    "Put",
    "PutResult",
    "RangeResult",
    "Restart",
    "RowBatch",
    "RowChange",
    "Selection",
    "Session",
    "SortBy",
    "Status",
    "Transaction",
    "Txn",
    "TxnResult",
    "Value",
    "Version",
    "Watch",
    "after",
    "at_least",
    "at_most",
    "before",
    "between",
    "one_of",
    "unique",
]

_LOADED_LATER: Final = {
    **dict.fromkeys(("AsyncBucket", "BucketSession"), "buckets"),
    **dict.fromkeys(("AsyncCollection", "AsyncSelection", "Page", "unique"), "collections.asynchronous"),
    **dict.fromkeys(("Restart", "RowBatch"), "collections.following"),
    "RowChange": "collections.watches",
    "Bucket": "blocking_buckets",
    **dict.fromkeys(("Collection", "Selection"), "collections.blocking"),
    **dict.fromkeys(("after", "at_least", "at_most", "before", "between", "one_of"), "collections.conditions"),
}
"""The names for buckets and collections, with their modules."""


if not TYPE_CHECKING:  # Otherwise type checkers would accept any name.

    def __getattr__(name: str) -> Any:
        if name in _LOADED_LATER:
            return getattr(import_module(f"ostraka.client.{_LOADED_LATER[name]}"), name)
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
