"""Times on the command line, such as `10m` or `2026-03-01 14:05`, and their revisions."""

from __future__ import annotations

import argparse
import re
import sys
from datetime import UTC, date, datetime, time, timedelta
from typing import Final

from ostraka.api import etcd
from ostraka.cli.argument_types import integer
from ostraka.cli.connection import open_client
from ostraka.cli.request import call_when_ready
from ostraka.client.history import revision_at, shown
from ostraka.errors import Compacted, Refused
from ostraka.model.durations import parse_duration
from ostraka.model.ids import SECOND

MAX_CLOCK_ERROR: Final = timedelta(minutes=1)  # A time further in the future is a mistake, usually of the zone.

# `datetime.fromisoformat` accepts too much: it reads 07.31 as 07:00, and the offset after a date as a time.
_DATE_AND_TIME: Final = re.compile(
    r"(?:(?P<date>\d{4}-(?:\d\d-\d\d|W\d\d(?:-\d)?))(?:$|[T_/@]|-(?=\d\d:\d\d:)|,? +))?"
    r"(?:(?P<time>\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?|\d\d(?:\d\d(?:\d\d(?:[.,]\d+)?)?)?)"
    r" *(?P<zone>Z|UTC|[+-]\d\d(?::?\d\d)?)?)?",
    re.ASCII,
)
_AMOUNT: Final = r"(\d+(?:\.\d*)?|\.\d+) ?([a-zµμ]+) ?"
_UNITS: Final = {  # The seconds of each unit.
    "s sec secs second seconds": 1,
    "m min mins minute minutes": 60,
    "h hour hours": 3600,
    "d day days": 86_400,
    "w week weeks": 7 * 86_400,
}


def add_past_options(parser: argparse.ArgumentParser, time_option: str = "--at") -> argparse._MutuallyExclusiveGroup:
    """Add the options that choose an earlier state, for `chosen_revision`."""
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--rev", type=integer(0), default=0, metavar="REVISION", help="the state at this revision")
    group.add_argument(
        time_option,
        dest="time",
        type=past_time,
        help="the state at this time: an age such as 10m or 2d, 14:05 for today, or '2026-03-01 14:05'. Without Z or "
        "an offset such as +01:00, it is in this machine's zone",
    )
    return group


def past_time(text: str) -> datetime:
    """Parse an age, a time of today, or a date with a time. The result has a zone."""
    now = datetime.now(UTC)
    try:
        if written := _DATE_AND_TIME.fullmatch(text.strip().upper()):
            moment = _with_zone(_date_and_time(written, now))
        else:
            moment = (now - _age(text)).astimezone()
    except (ValueError, OverflowError, OSError):
        forms = "90s, 10m, 2d, 14:05 or '2026-03-01 14:05'"
        raise argparse.ArgumentTypeError(f"{text!r} is no time: write {forms}") from None
    if moment > now + MAX_CLOCK_ERROR:
        raise argparse.ArgumentTypeError(f"{shown(moment)} is in the future: check the date and the zone")
    return moment


def _date_and_time(written: re.Match[str], now: datetime) -> datetime:
    """Parse a time of today, or a date with a time. Raises ValueError."""
    text, zone = written["time"] or "00", (written["zone"] or "").replace("UTC", "Z")
    if not written["date"] and ":" not in text:
        raise ValueError("a number alone may be an age")
    if zone[1:] and len(text) <= 2:
        raise ValueError("14-05 may be 14:05")
    clock = time.fromisoformat(re.sub(r"^(?=\d:)", "0", text) + zone)
    day = date.fromisoformat(written["date"]) if written["date"] else now.astimezone(clock.tzinfo).date()
    return datetime.combine(day, clock)


def _age(text: str) -> timedelta:
    """Parse an age, such as `10m`. Raises ValueError."""
    words = text.strip().removesuffix(" ago")
    if words != "0" and not re.fullmatch(f"({_AMOUNT})+", words, re.ASCII):
        raise ValueError("each number needs a unit")
    return timedelta(seconds=sum(float(count) * _seconds_of(unit) for count, unit in re.findall(_AMOUNT, words)))


def _seconds_of(unit: str) -> float:
    """The seconds of one unit of an age. Raises ValueError."""
    for names, seconds in _UNITS.items():
        if unit in names.split():
            return seconds
    return parse_duration(f"1{unit}") / SECOND


def _with_zone(moment: datetime) -> datetime:
    if moment.tzinfo is not None:
        return moment
    if moment.astimezone() != moment.replace(fold=1).astimezone():
        raise argparse.ArgumentTypeError(f"the clocks were changed around {moment}: add an offset, such as +01:00")
    return moment.astimezone()


def chosen_revision(options: argparse.Namespace) -> int:
    """The revision that the options choose; 0: the current one. Reports that of a time. Raises OstrakaError."""
    if options.time is None:
        return int(options.rev)
    with open_client(options) as client:
        if not options.cluster_keys:  # The server may still be starting.
            call_when_ready(client, "/etcdserverpb.Maintenance/Status", etcd.StatusRequest(), options.timeout)
        try:
            moment = revision_at(client, options.time)
        except Compacted as error:
            raise Refused(f"{error}: give a later time, or --rev") from None
    print(moment, file=sys.stderr)
    return moment.revision
