"""Counts the calls that a node denies for lack of a permission, and reports the persistent denials.

A program may ignore such an error for months: kube-apiserver is ready, even if it may never compact. A single denial
is more likely a typing error, so a denial is *persistent* only once it is repeated after `PERSISTENCE_TIME`.

Denials are counted by user, method and keyspace, and not by key: a program may name a new key in each call.

Evidence: tests/server/monitoring/test_denials.py.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from ostraka.api.monitoring import Denial
from ostraka.database.access.users import NOBODY, Caller
from ostraka.database.error_messages import PERMISSION_DENIED, USER_EMPTY, USER_NOT_FOUND
from ostraka.model.ids import SECOND, Instant
from ostraka.server.basics.records import MAX_DENIALS
from ostraka.server.monitoring.call_texts import shown, shown_address, shown_keys
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.options import keyspace_named_by
from ostraka.text import escaping_logger
from ostraka.translation.named_ranges import NamedRange, named_ranges
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import ServerCall

PERSISTENCE_TIME: Final = 5 * SECOND
KEEP_TIME: Final = 3600 * SECOND  # After the last call. A job may run every five minutes, each time at another node.
LOG_INTERVAL: Final = 60 * SECOND  # Between two lines for the same denial.
MAX_LOGGED: Final = 5  # Denials at each sample.
SECRET_KEYS_TIME: Final = 3600 * SECOND  # Operators set such a limit for slow calls to keep keys out of the log.

_PROBE: Final = "/ostraka.v1.Keyspaces/List"  # Each client of a sharded keyspace calls it, and accepts a denial.

log = escaping_logger(__name__)
log.addHandler(logging.NullHandler())  # A program that embeds a member prints keys only if it has set up logging.


class _Subject(NamedTuple):
    """The calls that are counted together. The names are shortened."""

    user: str
    method: str
    keyspace: str


@dataclass
class _Count:
    """The denied calls of one subject."""

    last_at: Instant
    next_example_at: Instant  # A request is searched for its keys only this often, since it may be large.
    calls: int = 0
    is_persistent: bool = False
    address: str = ""  # Of a recent call, like the keys.
    keys: str = ""
    logged_calls: int = 0
    next_line_at: Instant = 0


class DenialLog:
    """Logs the persistent denials of one node, and keeps them for its reports."""

    def __init__(self, member: Member, wall_clock: Callable[[], int]) -> None:
        self._member: Final = member
        self._wall_clock: Final = wall_clock
        self._counts: dict[_Subject, _Count] = {}
        self._omitted = 0
        member.on_refusal.append(self.add)

    def add(self, call: ServerCall, path: str, refusal: Refusal, request: Any, caller: Caller | None) -> None:
        """Count a refused request, if it lacks a permission or a user.

        `request`: see `named_ranges`. `caller`: its user, if that is not the user of the call.
        """
        access = self._member.access
        status, text = refusal  # As in etcd, locks and elections have the same texts with the status UNKNOWN.
        lacks_permission = status == Status.PERMISSION_DENIED or text == PERMISSION_DENIED.message
        lacks_user = text in (USER_EMPTY.message, USER_NOT_FOUND.message)
        if not (access.enabled and (lacks_permission or lacks_user)) or path == _PROBE:
            return
        if caller is None:
            identified = access.identify(call)
            caller = identified if isinstance(identified, Caller) else NOBODY
        if lacks_user and access.state.user(caller.user) is not None:
            return  # The error is about a name in the request, as in `ostraka user get`.

        keyspace = keyspace_named_by(call) or ""
        now = self._member.host.clock.now()
        subject = _Subject(shown(caller.user), path.rpartition(".")[2], shown(keyspace))
        if subject not in self._counts and not self._free_slot(subject.user, now):
            self._omitted += 1
            return
        count = self._counts.setdefault(subject, _Count(now, next_example_at=now + PERSISTENCE_TIME))
        count.calls += 1
        count.last_at = now
        if now >= count.next_example_at:
            count.is_persistent = True
            count.next_example_at = now + PERSISTENCE_TIME
            count.address = shown_address(call.server.client_address)
            ranges = named_ranges(path, request)
            forbidden = [named for named in ranges if self._is_forbidden(caller, named, keyspace)]
            count.keys = shown_keys(forbidden or ranges, keyspace or getattr(request, "bucket", ""))

    def take(self) -> list[Denial]:
        """The persistent denials. Also logs those that are due."""
        now = self._member.host.clock.now()
        self._counts = {subject: count for subject, count in self._counts.items() if now - count.last_at < KEEP_TIME}
        persistent = {subject: count for subject, count in self._counts.items() if count.is_persistent}
        due = [
            subject
            for subject, count in persistent.items()
            if count.calls > count.logged_calls and now >= count.next_line_at
        ]
        for subject in sorted(due, key=lambda subject: persistent[subject].next_line_at)[:MAX_LOGGED]:
            self._log(subject, persistent[subject], now)
        if self._omitted:
            log.warning("permission denied: %d calls of further users or methods were not listed", self._omitted)
            self._omitted = 0
        offset = self._wall_clock() - now
        return [
            Denial(
                max(count.last_at + offset, 0) / SECOND,
                count.calls,
                subject.method,
                subject.user,
                count.address,
                count.keys,
            )
            for subject, count in persistent.items()
        ]

    def _free_slot(self, user: str, now: Instant) -> bool:
        """Evict a count for a new one of this user, if necessary. Returns False if all must stay.

        Always evicting the oldest would let one user hide all others. And if too many users took turns, each would be
        evicted before its denial is persistent. So the user with the most counts loses one, and among equals only if
        its calls have paused.
        """
        if len(self._counts) < MAX_DENIALS:
            return True
        held = Counter(counted.user for counted in self._counts)
        held[user] += 1
        oldest = min(self._counts, key=lambda counted: (-held[counted.user], self._counts[counted].last_at))
        if held[oldest.user] <= held[user] and now - self._counts[oldest].last_at < LOG_INTERVAL:
            return False
        del self._counts[oldest]
        return True

    def _is_forbidden(self, caller: Caller, keys: NamedRange, keyspace: str) -> bool:
        state = self._member.access.state
        find_error = state.write_error if keys.is_written else state.read_error
        return find_error(caller, keys.key, keys.end, keyspace) is not None

    def _log(self, subject: _Subject, count: _Count, now: Instant) -> None:
        count.logged_calls = count.calls
        count.next_line_at = now + LOG_INTERVAL
        user = f"the user '{subject.user}'" if subject.user else "a client without a user"
        keys = "keys hidden" if self._member.slow_call_time >= SECRET_KEYS_TIME else count.keys or "no keys"
        log.warning(
            "permission denied %d times: %s from %s at %s: %s", count.calls, subject.method, user, count.address, keys
        )
