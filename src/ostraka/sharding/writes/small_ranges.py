"""Small ranges in batches: a transaction names the keys of its ranges, and is then executed like one of single keys.

A group stores the intents before the coordinator executes anything, so a deletion must know its keys in advance. They
are listed at any replica, without locks. The group then locks each range, and refuses the transaction if the range has
an additional key. So an outdated listing only sends the transaction the general way.

Evidence: tests/sharding/test_small_ranges.py.
"""

from __future__ import annotations

from ostraka.database.commands import Compare, DeleteRange, Put, Range, Txn
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import MAX_PART_KEYS, KeyRange, ListKeys, SessionRequest, Snapshot
from ostraka.sharding.groups.locks import contains
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.routing import keys_of, parts_of, subranges_of
from ostraka.sharding.steps import RunQuery, Work
from ostraka.sharding.tickets import Listing, Ticket, ticket_of


def ticket_with_ranges(ledger: GroupId, command: Txn, session: SessionRequest | None) -> Work[Ticket | None]:
    """The ticket of a transaction with small ranges, or None."""
    ranges = _ranges_of(command)
    if not (0 < len(ranges) <= MAX_PART_KEYS and _writes_outside(command, ranges)):
        return None
    # A group accepts each wanted key in a range, whichever part wants it. So all ranges are listed from one set.
    known = {part.key for part in parts_of(command) if isinstance(part, Put) or not part.range_end}
    if _ticket(command, session, ranges, known) is None:  # It would have none even if its ranges were empty.
        return None
    snapshot: Snapshot = yield RunQuery(ledger, READ_CLOCK)
    for keys in ranges:
        for group, subrange in subranges_of(snapshot.ranges, keys):
            listed: list[bytes] = yield RunQuery(group, ListKeys(subrange, MAX_PART_KEYS + 1))
            if len(listed) > MAX_PART_KEYS:
                return None
            known.update(listed)
    return _ticket(command, session, ranges, known)


def _ticket(command: Txn, session: SessionRequest | None, ranges: list[KeyRange], known: set[bytes]) -> Ticket | None:
    in_order = sorted(known)
    listing: Listing = {keys: [key for key in in_order if contains(keys, key)] for keys in ranges}
    return ticket_of(command, session, listing=listing)


def _ranges_of(command: Txn) -> list[KeyRange]:
    """The ranges of the comparisons and of the first branch."""
    parts = [*command.compares, *command.success]
    return [keys_of(part) for part in parts if isinstance(part, (Compare, DeleteRange, Range)) and part.range_end]


def _writes_outside(command: Txn, ranges: list[KeyRange]) -> bool:
    """True if it writes a key outside its ranges. Otherwise rivals of its kind would outdate each other's listings."""
    for operation in command.success:
        if isinstance(operation, (Put, DeleteRange)) and not any(contains(keys, operation.key) for keys in ranges):
            return True
    return False
