"""The rule by which empty members bootstrap a cluster. It has no I/O.

Each empty member tells the others what it knows, in a `Notice`. The initial members are all that these notices name.
They bootstrap only if all are empty, since a silent member may have the data. If the cluster has run before, they also
need `--auto-restore` or an operator's consent.

Evidence: tests/server/joining/test_bootstrap_rule.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Annotated, Final, NamedTuple

import msgspec

from ostraka.api.monitoring import Finding
from ostraka.api.waiting import RESTORE_COMMAND, START_EMPTY_COMMAND, Consent, incomplete_warning, waits_for
from ostraka.database.commands import Series
from ostraka.text import shell_word
from ostraka.transport.urls import endpoint, is_valid

LOST_MAJORITY: Final = "if most have lost their data, keep the directories of the others for `ostraka recover`"
MAX_OFFERED: Final = 4  # Backups for which the advice has a command.
_MOUNT: Final = "if the volumes are only late, mount them"


class Tip(msgspec.Struct, frozen=True):
    """The newest backup of a branch."""

    path: str  # Of its manifest.
    saved_at: Annotated[float, msgspec.Meta(ge=0, le=2.5e11)]  # Seconds since 1970.
    series: Series | None = None  # None: an earlier release has saved it.
    missing: tuple[str, ...] = ()  # The titles of the parts that it lacks.

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.saved_at, UTC)

    @property
    def arguments(self) -> str:
        """The arguments of `ostraka backup restore` that take it."""
        return shell_word(self.path) + (" --incomplete" if self.missing else "")

    def outranks(self, other: Tip) -> bool:
        """True if both are of one branch, and a restore prefers this one: a complete one, and then the newer one."""
        if bool(self.missing) == bool(other.missing):
            return self.descends_from(other)
        return not self.missing and (self.descends_from(other) or other.descends_from(self))

    def descends_from(self, other: Tip) -> bool:
        if self.series is None or other.series is None:  # Nothing but the release and the time relates these.
            return (self.series is not None, self.saved_at) > (other.series is not None, other.saved_at)
        return self.series != other.series and self.series.includes(other.series)

    def __str__(self) -> str:
        series = f" ({self.series.title()})" if self.series else ""
        return f"the {'incomplete ' if self.missing else ''}backup of {self.time:%Y-%m-%d %H:%M:%S} UTC{series}"


class HeldTip(NamedTuple):
    """A tip, and a member that can read it."""

    member: str
    tip: Tip


class Search(msgspec.Struct, frozen=True):
    """The result of a member's search in its `--backup-dir`."""

    own: tuple[Tip, ...] = ()  # Saved by a cluster with this member's flags.
    foreign: tuple[Tip, ...] = ()  # Only with `--await-restore`, and without own ones.
    is_automatic: bool = False  # True with `--auto-restore`.
    failure: str = ""  # The reason why the location can't be used.
    cluster: str = ""  # The id of the cluster that has saved the newest own backup, and its voters.
    voters: tuple[str, ...] = ()
    # The last backup of each own branch, if it lacks a part. `own` prefers complete ones.
    incomplete: tuple[Tip, ...] = ()


class Notice(msgspec.Struct, frozen=True):
    """The knowledge of an empty member. Other members are named by their first peer URL."""

    name: str
    peer_urls: Annotated[tuple[str, ...], msgspec.Meta(min_length=1)]
    listed: tuple[str, ...] = ()  # Its `--initial-cluster`, which may be outdated.
    members: tuple[str, ...] = ()  # The members that a record names, or that have called it.
    removed: tuple[str, ...] = ()  # The members in `listed` that a record shows as removed.
    has_run: bool = False  # True if it has `--await-restore`, and a record of a running cluster.
    only_joins: bool = False  # True with `--initial-cluster-state existing`.
    search: Search | None = Search()  # None: it has only just begun.
    consent: Consent | None = None
    proposal: int = 0  # The id of the cluster that it is ready to bootstrap.

    def __post_init__(self) -> None:
        voters = self.search.voters if self.search else ()
        if not all(map(is_valid, (*voters, *self.peer_urls, *self.listed, *self.members, *self.removed))):
            raise ValueError("a URL is invalid")


class Peer(Enum):
    """The state of a member that has not answered with a notice."""

    SILENT = auto()
    HAS_DATA = auto()
    ELSEWHERE = auto()  # It has data, and nothing shows that this member belongs to its cluster.


class Plan(NamedTuple):
    """A cluster that may be bootstrapped."""

    initial_members: list[Notice]
    by_consent: bool  # True if it must stay closed for the operator's command.


Responses = Mapping[str, Notice | Peer]
"""The last responses, by peer URL."""


def expected_members(own: Notice, responses: Responses) -> dict[str, Notice | Peer]:
    """The members that must answer before this one bootstraps a cluster, itself included, with their responses.

    Its own list is not enough. Suppose that a cluster has grown from a, b and c to five members, and these three lose
    their disks. The flags of a name only empty members, so a would bootstrap a second cluster beside d and e, which
    have the data. But b may know of d and e. So we also expect all members that an expected member names.
    """
    by_address = {endpoint(url): response for url, response in responses.items()}
    for url in own.peer_urls:
        by_address[endpoint(url)] = own

    notices = [own]
    while True:
        # Each round begins anew, since a further notice may also show that a listed member was removed.
        expected = {url: by_address.get(endpoint(url), Peer.SILENT) for url in _named_urls(own, notices)}
        additional = [
            response for response in expected.values() if isinstance(response, Notice) and response not in notices
        ]
        if not additional:
            return expected
        notices += additional


def _named_urls(own: Notice, notices: list[Notice]) -> list[str]:
    """One URL for this member, and for each address that the notices name, in the order of the addresses."""
    urls = [own.peer_urls[0]]
    for notice in notices:
        urls += notice.members

    # Flags may still list a removed member, for which we would wait for ever. A removal overrules only the flags:
    # a member that a record names, or that has called, may have been added again.
    removed = {endpoint(url) for notice in notices for url in notice.removed}
    for notice in notices:
        urls += [url for url in notice.listed if endpoint(url) not in removed]

    by_address = {endpoint(url): url for url in urls}
    return [by_address[address] for address in sorted(by_address)]


def decide(own: Notice, responses: Responses, has_begun: bool = False) -> Plan | Finding:
    """The cluster to bootstrap, or the reason to wait. `has_begun`: another member has bootstrapped it already."""
    expected = expected_members(own, responses)
    empty = [*{response.peer_urls: response for response in expected.values() if isinstance(response, Notice)}.values()]
    if with_data := [url for url, response in expected.items() if response is Peer.HAS_DATA]:
        what = f"a leader among the members with data, at {', '.join(with_data)}"
        return waits_for(what, f"start all members; {_MOUNT}; {LOST_MAJORITY}")

    consent = next((notice.consent for notice in empty if notice.consent is not None), None)
    gone = {endpoint(url) for url in consent.without if is_valid(url)} if consent else set()
    absent = {url: response for url, response in expected.items() if isinstance(response, Peer)}
    if not gone.issuperset(map(endpoint, absent)):
        return _wait_for_members(absent, empty)

    if searching := [notice.name for notice in empty if notice.search is None]:
        return waits_for(f"the search for backups on {', '.join(searching)}", "check that --backup-dir answers")
    question = _question(empty)
    if consent is not None and (not consent.needs_backup or newest_backup(empty)):
        return Plan(empty, by_consent=bool(question or absent or _tips(empty)))
    if absent:
        return _wait_for_members(absent, empty)
    if question is not None and not has_begun:
        return question
    return Plan(empty, by_consent=question is not None)


def _question(empty: list[Notice]) -> Finding | None:
    """The finding if only an operator may let these members bootstrap a cluster."""
    if failed := _failures(empty):
        advice = (
            f"mount the location, or repair it or its credentials, and the member goes on by itself; {_choices(empty)}"
        )
        return waits_for(f"--backup-dir, which may have backups, and can't be used: {failed[0]}", advice, True)
    only_join = all(notice.only_joins for notice in empty)
    if newest_backup(empty) and not only_join and any(notice.search and notice.search.is_automatic for notice in empty):
        return None
    if tips := _tips(empty):
        name, tip = tips[0]
        reason = f"{name} has backups in {tip.path.rpartition('/')[0]}"
        if len(tips) > 1:
            reason = f"the backups have {len(tips)} branches, which `ostraka backup list` shows"
    elif any(notice.has_run for notice in empty):
        reason = "the cluster has run before, and no backup with data is in --backup-dir"
    elif only_join:
        advice = f"{_MOUNT}; to bootstrap a cluster, restart one member without --initial-cluster-state existing"
        return waits_for("a cluster to join, but all members are empty", advice)
    else:
        return None
    return waits_for(f"an operator: all members are empty, but {reason}", f"{_MOUNT}; {_choices(empty)}", True)


def _wait_for_members(absent: Mapping[str, Peer], empty: list[Notice]) -> Finding:
    urls = ", ".join(absent)
    if Peer.ELSEWHERE in absent.values():
        what = f"an operator: its files name the members at {urls}, which may still serve"
        advice = "to join them, add them to --initial-cluster; go on without them only if this is another cluster"
    else:
        what = f"the members at {urls}, which don't answer, and may have data"
        advice = "start them, and check their peer URLs; go on without them only if their data is gone for good"
    if _tips(empty) or any(notice.has_run for notice in empty):
        return waits_for(what, f"{advice}; {_choices(empty, ' --without ' + shell_word(','.join(absent)))}")
    return waits_for(what, f"{advice}: take them out of each --initial-cluster, and of any file *.members")


def _choices(empty: list[Notice], options: str = "") -> str:
    if (newest := newest_backup(empty)) and not newest.missing:
        restores = [f"to go back to {newest}, run `{RESTORE_COMMAND}{options}`"]
    else:
        restores = [
            f"to go back to {tip}, on {name}, run `ostraka backup restore {tip.arguments}{options}`"
            for name, tip in _tips(empty)[:MAX_OFFERED]
        ]
    elsewhere = f"to restore a backup of your choice, give its location to `ostraka backup restore{options}`"
    begin = f"to begin without data, run `{START_EMPTY_COMMAND}{options}`"
    return "; ".join(filter(None, [*(restores or [elsewhere]), begin, passed_over(empty, options)]))


def passed_over(empty: list[Notice], options: str = "") -> str:
    """The warning if any member has incomplete backups after the `newest_backup`; "" if none has."""
    complete = newest_backup(empty)
    if complete is None or complete.missing:
        return ""
    incomplete = [(notice.name, tip) for notice in empty if notice.search for tip in notice.search.incomplete]
    newest = complete
    holder = ""
    for name, tip in incomplete:
        if tip.descends_from(newest):
            newest = tip
            holder = name
    if not holder:
        return ""
    return incomplete_warning(complete.time, newest.time, newest.missing, newest.path, holder, options)


def newest_backup(empty: list[Notice]) -> Tip | None:
    """The backup that the members can restore by themselves; None if there is none, or if a person must choose."""
    tips = _tips(empty)
    is_own = any(notice.search and notice.search.own for notice in empty)
    return tips[0].tip if len(tips) == 1 and is_own and not _failures(empty) else None


def _tips(empty: list[Notice]) -> list[HeldTip]:
    """The backup to offer for each branch, from all members' locations. The likeliest choice is first.

    Each member may have its own directory. If a saved on Monday and b on Tuesday, each reports a tip. Offering both
    would make one branch look like two, and stop an automatic restore. So a tip is dropped if one from another
    location outranks it.
    """
    searches = [(notice.name, notice.search) for notice in empty if notice.search]
    has_own = any(search.own for _, search in searches)
    locations = [(member, search.own if has_own else search.foreign) for member, search in searches]
    reported = [tip for _, tips in locations for tip in tips]

    # Members may see one backup under different paths, so its time identifies it.
    by_time: dict[float, HeldTip] = {}
    for member, tips in locations:
        # Tips of one location are never compared. Its member has read the manifests, and knows that they are different
        # branches. For backups without a series, `outranks` has only the times, and would drop the older branch.
        times = {tip.saved_at for tip in tips}
        elsewhere = [tip for tip in reported if tip.saved_at not in times]
        for tip in tips:
            if not any(other.outranks(tip) for other in elsewhere):
                by_time.setdefault(tip.saved_at, HeldTip(member, tip))
    return _originals_first(list(by_time.values()))


def _originals_first(tips: list[HeldTip]) -> list[HeldTip]:
    """Sort originals before copies, and then the newest first.

    A staging cluster that was copied from production goes on saving after production is lost. By time alone, the
    operator would be offered staging's data first.
    """
    ids = {candidate.tip.series.id for candidate in tips if candidate.tip.series}

    def is_copy(tip: Tip) -> bool:
        return bool(tip.series and tip.series.parent and tip.series.parent.series in ids)

    return sorted(tips, key=lambda candidate: (is_copy(candidate.tip), -candidate.tip.saved_at))


def _failures(empty: list[Notice]) -> list[str]:
    return [f"{notice.name}: {notice.search.failure}" for notice in empty if notice.search and notice.search.failure]
