"""Times on the command line, such as `10m` or `2026-03-01 14:05`, and their revisions."""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

from ostraka.api import etcd
from ostraka.cli.connection import open_client
from ostraka.cli.request import call_when_ready, integer
from ostraka.errors import NotExecuted, OstrakaError, Refused
from ostraka.model.durations import parse_duration
from ostraka.model.faults import faulty
from ostraka.model.ids import SECOND
from ostraka.transport.keys import read_cluster_keys

MAX_CLOCK_ERROR: Final = timedelta(minutes=1)  # A time further in the future is a mistake, usually of the zone.


def add_past_options(parser: argparse.ArgumentParser, time_option: str = "--at") -> argparse._MutuallyExclusiveGroup:
    """Add the options that choose an earlier state, for `chosen_revision`."""
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--rev", type=integer(0), default=0, metavar="REVISION", help="the state at this revision")
    group.add_argument(
        time_option,
        dest="time",
        type=past_time,
        help="the state at this time: an age such as 10m or 2d, or a date such as '2026-03-01 14:05'. Without Z or an "
        "offset such as +01:00, it is in this machine's zone",
    )
    return group


def past_time(text: str) -> datetime:
    """Parse an age, or a date with a time. The result has a zone."""
    now = datetime.now(UTC)
    try:
        if re.match(r"\s*\d{4}-", text):
            found = _with_zone(datetime.fromisoformat(re.sub(r"\s*UTC$", "Z", text.strip().upper())))
        else:
            hours = re.sub(r"^(\d+)d", lambda days: f"{24 * int(days[1])}h", text.strip().removesuffix(" ago"))
            found = (now - timedelta(seconds=parse_duration(hours) / SECOND)).astimezone()
    except (ValueError, OverflowError, OSError):
        raise argparse.ArgumentTypeError(f"{text!r} is no time: write 90s, 10m, 2d or '2026-03-01 14:05'") from None
    if found > now + MAX_CLOCK_ERROR:
        raise argparse.ArgumentTypeError(f"{_shown(found)} is in the future: check the zone")
    return found


def _with_zone(time: datetime) -> datetime:
    if time.tzinfo is not None:
        return time
    if time.astimezone() != time.replace(fold=1).astimezone():
        raise argparse.ArgumentTypeError(f"the clocks were changed around {time}: add an offset, such as +01:00")
    return time.astimezone()


def _shown(time: datetime) -> str:
    return time.isoformat(" ", "seconds") + (f" ({time:%Z})" if f"{time:%Z}".isalpha() else "")


def chosen_revision(options: argparse.Namespace) -> int:
    """The revision that the options choose; 0: the present one. Reports that of a time. Raises OstrakaError."""
    if options.time is None:
        return int(options.rev)
    found = _median_record(options) if options.cluster_keys else _record(options)
    wanted, marked = _shown(options.time), _shown(datetime.fromtimestamp(found.time / SECOND, options.time.tzinfo))
    if not found.revision:
        known = f"the earliest known time is {marked}" if found.time else "it has recorded no times yet"
        raise Refused(f"the keyspace knows no revision for {wanted}; {known}: give a later time, or --rev")
    print(f"{wanted}: using revision {found.revision}, which the keyspace had at {marked}", file=sys.stderr)
    return int(found.revision)


def _record(options: argparse.Namespace, endpoints: Sequence[str] = ()) -> Any:
    request = etcd.HistoryFindRequest(time=max(0, int(options.time.timestamp() * SECOND)))
    with open_client(options, endpoints) as client:
        return call_when_ready(client, "/ostraka.v1.History/Find", request, options.timeout)


def _median_record(options: argparse.Namespace) -> Any:
    """With PBFT, each member has its own records. The median of 2f + 1 lies between those of correct members."""
    tolerated = faulty(len(read_cluster_keys(Path(options.cluster_keys))))
    records, failures = [], []
    for endpoint in dict.fromkeys(options.endpoints):
        try:
            records.append(_record(options, [endpoint]))
        except OstrakaError as error:
            failures.append(str(error))
        if len(records) > 2 * tolerated:
            return sorted(records, key=lambda each: each.revision)[tolerated]
    advice = f"{2 * tolerated + 1} members must look up a time: give the endpoints of all, or --rev"
    raise NotExecuted("; ".join([*failures, advice]))
