"""The active code of the replicated objects, and the rules for changing it.

Every member adds each call to its journal, but only members that run the *active code* execute it. Members announce
their code at each start. Once most of them run another one, the code changes in three steps:

1. Calls are refused, and their callers wait.
2. A member offers a checkpoint with every call whose effect somebody may have seen.
3. A member with the next code loads it for a trial, and adopts it. This replaces checkpoint and journal on all members.

Calls must not depend on a minority. So if the members have no code in common, `ANY_CODE` is active, which all of them
run. It comes and goes by the same steps.

No rule here depends on the member's own code. `embed.deploys` proposes the commands.

Design:   docs/decisions/0073-only-its-own-code-executes-a-call.md.
Evidence: tests/embed/test_deploys.py.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

import msgspec

from ostraka.database.call_journal import CHECKPOINT, CHECKSUM, OBJECT_ROWS, PLAIN_CALLS
from ostraka.database.cluster.members import MembershipStatus, known_members
from ostraka.database.commands import AnnounceCode, OfferObjects, encode
from ostraka.database.digest import TrackedTable
from ostraka.model.machine import Table

ANY_CODE: Final = "(any)"  # Each member executes the calls with its own code.
ACTIVE_CODE: Final = b"\0wr"
_ANNOUNCEMENTS: Final = b"zo"
_OFFERS: Final = b"\0wo", b"\0wp"  # The digest of an offer and the number of a part follow.


class ActiveCode(msgspec.Struct, array_like=True):
    """The row that says which code may execute the journal. It exists from the first call on."""

    code: str
    first_checksum: int  # The checksum of all replies from before this row.
    runs: dict[int, int]  # The run of each member that may execute any call, since it has announced this code last.
    position: int = 0  # The number of requests that were added to the journal so far.
    seen: int = 0  # No other run has executed a request after this position.
    next_code: str = ""  # Set during a change.
    change: int = 0  # The number of the last change.
    offer: bytes = b""  # The digest of the first complete offer of this change.
    former: list[int] = []  # The members that have run this code, and have announced another one since.

    def needed_position(self) -> int:
        """The least position of an offer. Later calls were executed nowhere, so nobody has got their results."""
        return self.position if self.runs else self.seen


_decode: Final = msgspec.msgpack.Decoder(ActiveCode).decode
_decode_announcements: Final = msgspec.msgpack.Decoder(dict[int, AnnounceCode]).decode


def active_code(table: Table) -> ActiveCode | None:
    row = table.get(ACTIVE_CODE)
    return None if row is None else _decode(row)


def save(table: Table, active: ActiveCode) -> None:
    table.put(ACTIVE_CODE, encode(active))


def announcements(table: Table) -> dict[int, AnnounceCode]:
    """The last announcement of each member. Removed members stay until the next announcement."""
    row = table.get(_ANNOUNCEMENTS)
    return {} if row is None else _decode_announcements(row)


def matches(own: str, code: str) -> bool:
    """True if a member with the code `own` executes calls while `code` is active."""
    return bool(own) and code in (own, ANY_CODE)


def majority_code(table: Table) -> str:
    """The code that most members have announced, or ""."""
    counts, members = Counter([each.code for each in announcements(table).values()]), len(member_ids(table))
    return next((code for code, count in counts.items() if 2 * count > members), "")


def begin(table: Table, proposed: str) -> ActiveCode:
    """Choose the first active code. A quorum has announced its codes: see `Deploys.knows_codes`."""
    is_common = all(each.code in (proposed, "") for each in announcements(table).values())
    code = proposed if is_common else majority_code(table) or ANY_CODE
    active = ActiveCode(code, int.from_bytes(table.get(CHECKSUM) or b"", "big"), _runs_with(table, code))
    _choose_next(table, active, False)
    return active


def _runs_with(table: Table, code: str) -> dict[int, int]:
    return {member: each.run for member, each in announcements(table).items() if matches(each.code, code)}


def announce(tracked: TrackedTable, command: AnnounceCode) -> None:
    """Record a member's code. This may begin or cancel a change."""
    table = tracked.table
    members = member_ids(table)
    others = {member: each for member, each in announcements(table).items() if member in members}
    tracked.put(_ANNOUNCEMENTS, encode(others | {command.member: command}))
    active = active_code(table)
    if active is None:
        return
    earlier_run = active.runs.pop(command.member, None)
    if earlier_run is not None:
        # After a crash, the member does not know how far it had come.
        active.seen = max(active.seen, command.stopped_at if earlier_run in command.stopped_runs else active.position)
    if matches(command.code, active.code):
        active.runs[command.member] = command.run
    elif earlier_run is not None and command.member not in active.former:
        active.former.append(command.member)
    _choose_next(table, active, command.needs_state)


def share_journal(table: Table) -> bool:
    """End a change of objects that can't be stored with `ANY_CODE`, unless a deploy is under way. True if it has.

    Such objects have only their journal. Otherwise their calls would depend on a minority, or on no member at all.
    """
    active, announced = active_code(table), list(announcements(table).values())
    if active is None or active.code == ANY_CODE or not active.next_code:
        return False
    is_run = any(each.code == active.code for each in announced)
    if is_run and 2 * _strangers(announced, active.code, active.former) <= len(member_ids(table)):
        return False
    active.code = ANY_CODE
    active.runs = _runs_with(table, ANY_CODE)
    save(table, active)
    return True


def _strangers(announced: list[AnnounceCode], code: str, former: list[int]) -> int:
    """The number of members that have never run a code."""
    return len([each for each in announced if each.code not in (code, "") and each.member not in former])


def is_current(table: Table, active: ActiveCode, own: AnnounceCode) -> bool:
    """False if repeating this announcement would change something."""
    announced, members = announcements(table), member_ids(table)
    if matches(own.code, active.code) and active.runs.get(own.member) != own.run:
        return False
    preferred = _preferred(list(announced.values()), len(members), active)
    has_removed = own.member in members and not announced.keys() <= set(members)
    return not has_removed and (preferred or active.code) == (active.next_code or active.code)


def member_ids(table: Table) -> list[int]:
    return [member for member, each in known_members(table).addresses if each.status is MembershipStatus.MEMBER]


def _choose_next(table: Table, active: ActiveCode, needs_state: bool) -> None:
    announced = list(announcements(table).values())
    next_code = _preferred(announced, len(member_ids(table)), active)
    if next_code == active.code and not needs_state:
        next_code = ""
    if next_code != active.next_code or active.offer:  # The announcement may have raised the needed position.
        active.next_code = next_code
        active.change += 1
        active.offer = b""
        for key, _ in list(table.scan(*_OFFERS)):
            table.delete(key)
    save(table, active)


def _preferred(announced: list[AnnounceCode], members: int, active: ActiveCode) -> str:
    """The code that should be active; "" if the active one can't hand over.

    Calls wait during a change, so it needs a majority: then each quorum has a member that can finish it. If nobody runs
    the active code, they wait anyway. A code that most members have never run gives way to `ANY_CODE`. Those that have
    left it are in a deploy, so their codes may really differ.
    """
    objecting = {each.code for each in announced if each.objection}
    if active.code in objecting or (active.code == ANY_CODE and any(each.is_unstorable for each in announced)):
        return ""
    counts = Counter([each.code for each in announced if each.code and each.code not in objecting])
    chosen, former = active.code, active.former
    for code, count in counts.most_common(1):
        if 2 * count > members or not any(matches(each, active.code) for each in counts):
            chosen, former = code, []
    return ANY_CODE if 2 * _strangers(announced, chosen, former) > members and not objecting else chosen


def offer(table: Table, command: OfferObjects) -> None:
    """Store a part. Its member sends it after the earlier ones, so the last one completes the offer."""
    active = active_code(table)
    if active is None or not active.next_code or active.change != command.change or active.offer:
        return
    table.put(_OFFERS[0] + command.digest + command.number.to_bytes(4, "big"), command.part)
    if command.is_last and command.position >= active.needed_position():
        active.offer = command.digest
        save(table, active)


def offered_parts(table: Table, active: ActiveCode) -> list[bytes]:
    start = _OFFERS[0] + active.offer
    return [part for _, part in table.scan(start, start + b"\xff")]


def adopt(table: Table, active: ActiveCode) -> None:
    """Replace checkpoint and journal by the offer, and make the next code the active one."""
    parts = offered_parts(table, active)
    for key in [key for key, _ in table.scan(*OBJECT_ROWS) if key != PLAIN_CALLS]:
        table.delete(key)
    for number, part in enumerate(parts):
        table.put(CHECKPOINT + number.to_bytes(4, "big"), part)
    runs = _runs_with(table, active.next_code)
    save(table, ActiveCode(active.next_code, 0, runs, active.position, active.position, change=active.change))
