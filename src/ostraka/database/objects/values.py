"""The rule about loaded values: a value is code once the members have agreed on it.

A limit from the environment and a member's name look the same in a program. But most members have had the same limit,
and never the same name. So a value in which members differ is excluded (see `choice`), unless a majority has agreed.
Members may agree by chance, as on the second of their start. So an agreement ends when its last member has left it.

Design:   docs/decisions/0073-only-its-own-code-executes-a-call.md.
Evidence: tests/database/objects/test_code_values.py, tests/embed/test_changed_values.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from ostraka.database.commands import AnnounceCode, Fingerprint

Agreement = tuple[str, str]  # The name of a value, and its digest. An empty digest: the members lacked the value.


def agreed_values(
    new: AnnounceCode, announced: Mapping[int, AnnounceCode], members: int, max_faulty: int
) -> list[Agreement]:
    """The agreements after an announcement. Each announcement repeats them, so they outlast a member."""
    others = [other.fingerprint for other in announced.values() if other.member != new.member]
    current = [new.fingerprint, *others]
    owners = Counter([item for fingerprint in current for item in fingerprint.values.items()])
    agreed = {item for member in announced.values() for item in member.fingerprint.agreed}
    agreed.update([item for item, count in owners.items() if count >= max(2, members // 2 + 1)])
    if new.member in announced:
        agreed.update(_left_values(announced[new.member].fingerprint, new.fingerprint, others, max_faulty))
    used = {name for name, _ in owners}
    return sorted([(name, digest) for name, digest in agreed if name in used and _is_held((name, digest), current)])


def agreed_names(members: list[Fingerprint]) -> set[str]:
    """The values with an agreement that has not ended."""
    agreed = {item for fingerprint in members for item in fingerprint.agreed}
    return {name for name, digest in agreed if _is_held((name, digest), members)}


def _is_held(agreement: Agreement, members: list[Fingerprint]) -> bool:
    name, digest = agreement
    return any(fingerprint.values.get(name, "") == digest for fingerprint in members)


def _left_values(earlier: Fingerprint, new: Fingerprint, others: list[Fingerprint], max_faulty: int) -> list[Agreement]:
    """The agreements that a member reveals by changing a value that it had in common with its peers.

    A majority may never have announced the value. Suppose that only two of five members have announced their code,
    both with a limit of 10, and one restarts with 20. Without an agreement on 10, the limit could later be excluded
    like a member's name, and members with different limits would execute calls side by side.

    `earlier` and `new` are this member's announcements. `max_faulty` is f with PBFT, and otherwise 0.
    """
    peers = [other for other in others if other.parts == earlier.parts]  # They have this member's earlier source.
    has_same_source = new.parts == earlier.parts
    left = []
    for name, digest in new.values.items():
        before = earlier.values.get(name, "")
        if digest == before:
            continue
        agreeing = len([peer for peer in peers if peer.values.get(name, "") == before])
        differing = len(peers) - agreeing
        if before:
            # Faulty peers could repeat this member's name, to make it look common. So a correct one must have it, too.
            was_common = differing == 0 and agreeing > max_faulty
        else:
            # The value is new, like a variable that is set for the first time, and the agreement is on its absence.
            # That needs the same source: an edit may begin to use the member's name, which all have lacked before.
            # And f peers must have the value already. Otherwise faulty members alone could invent a value that a later
            # deploy uses, and so keep it from being excluded.
            was_common = has_same_source and agreeing > 0 and differing >= max_faulty
        if was_common:
            left.append((name, before))
    return left


def own_values(
    programs: Collection[list[Fingerprint]], excluded: Collection[str], members: int, max_faulty: int
) -> list[str]:
    """The values that are excluded. `programs`: the members, grouped by their source. `excluded`: the current ones."""
    everyone = [member for program in programs for member in program]
    names = sorted({name for fingerprint in everyone for name in fingerprint.values} - agreed_names(everyone))
    return [
        name
        for name in names
        if name in excluded or any(_differs(name, program, members, max_faulty) for program in programs)
    ]


def _differs(name: str, program: list[Fingerprint], members: int, max_faulty: int) -> bool:
    """Two forms may be a canary's value and its correction, until the last member shows that none has a majority."""
    forms = Counter([fingerprint.values.get(name) for fingerprint in program])
    if len(program) < members:
        return len(forms) > max(2, max_faulty + 1)
    return len(program) - max(forms.values()) > max_faulty
