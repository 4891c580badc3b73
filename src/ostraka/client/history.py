"""Finds the revision that a keyspace had at a time."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import Any, NamedTuple

from ostraka.api import etcd
from ostraka.client.access import another_client, arguments_of
from ostraka.client.blocking import Client
from ostraka.errors import Compacted, NotExecuted, OstrakaError
from ostraka.model.faults import faulty
from ostraka.model.ids import SECOND


class PastRevision(NamedTuple):
    """The last recorded revision before a time."""

    revision: int
    wanted: datetime
    recorded: datetime

    def __str__(self) -> str:
        return f"{shown(self.wanted)}: using revision {self.revision}, which the keyspace had at {shown(self.recorded)}"


def shown(time: datetime) -> str:
    """A time with its offset, and the name of its zone."""
    return time.isoformat(" ", "seconds") + (f" ({time:%Z})" if f"{time:%Z}".isalpha() else "")


def revision_at(client: Client, time: datetime) -> PastRevision:
    """The keyspace's revision at a time. Raises Compacted if no record is old enough; OstrakaError."""
    record = _median_record(client, time) if arguments_of(client)["cluster_keys"] else _record(client, time)
    recorded = datetime.fromtimestamp(record.time / SECOND, time.tzinfo)
    if not record.revision:
        hint = f"the earliest known time is {shown(recorded)}" if record.time else "it has recorded no times yet"
        raise Compacted(f"the keyspace knows no revision for {shown(time)}; {hint}")
    return PastRevision(record.revision, time, recorded)


def _record(client: Client, time: datetime) -> Any:
    return client.call("/ostraka.v1.History/Find", etcd.HistoryFindRequest(time=max(0, int(time.timestamp() * SECOND))))


def _median_record(client: Client, time: datetime) -> Any:
    """The median of 2f + 1 PBFT members' own records. It lies between those of correct members."""
    from ostraka.transport.keys import read_cluster_keys  # Only clients of PBFT load the library for signatures.

    arguments, records, failures = arguments_of(client), [], []
    tolerated = faulty(len(read_cluster_keys(Path(arguments["cluster_keys"]))))
    keys = arguments["cluster_keys"] if arguments["user_key"] else None  # Only a user's signature needs them.
    for endpoint in client.endpoints:
        try:
            with another_client(client, [endpoint], cluster_keys=keys) as member:
                records.append(_record(member, time))
        except OstrakaError as error:
            failures.append(str(error))
        if len(records) > 2 * tolerated:
            return sorted(records, key=lambda record: record.revision)[tolerated]
    advice = f"{2 * tolerated + 1} members must look up a time: give the endpoints of all, or --rev"
    raise NotExecuted("; ".join([*failures, advice]))
