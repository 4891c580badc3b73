"""The rule about loaded values: a value is code once the members have agreed on it.

A limit from the environment and a member's name look the same in a program. But most members have had the same limit,
and never the same name. So a value in which members differ is a setting (see `choice`), unless a majority has agreed.

Design:   docs/decisions/0084-a-value-is-code-once-members-agree.md.
Evidence: tests/database/test_code_values.py, tests/embed/test_changed_values.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from ostraka.database.commands import DRAWN, AnnounceCode, Fingerprint


def agreed_values(new: AnnounceCode, announced: Mapping[int, AnnounceCode], members: int, liars: int) -> list[str]:
    """The values on which the members have ever agreed. Each announcement repeats them, so they outlast a member."""
    others = [each.fingerprint for each in announced.values() if each.member != new.member]
    present = [new.fingerprint, *others]
    owners = Counter([item for each in present for item in each.values.items()])
    agreed = {name for each in announced.values() for name in each.fingerprint.agreed}
    for (name, digest), count in owners.items():
        # One member with another limit must not execute calls. But two of three may well share a host, or a second.
        needed = members - liars if digest.startswith(DRAWN) else members // 2 + 1
        if count >= max(2, needed):
            agreed.add(name)
    if new.member in announced:
        agreed.update(_left_values(announced[new.member].fingerprint, new.fingerprint, others, liars))
    return sorted(agreed & {name for name, _ in owners})


def _left_values(earlier: Fingerprint, new: Fingerprint, others: list[Fingerprint], liars: int) -> list[str]:
    """The values that a member changes, after all with its source had the same, or none. Others may still be down."""
    peers = [each for each in others if each.parts == earlier.parts]
    if len(peers) <= liars:
        return []
    # Other source may begin to use a member's name.
    names = [name for name in new.values if name in earlier.values or new.parts == earlier.parts]
    changed = [name for name in names if new.values[name] != earlier.values.get(name)]
    return [name for name in changed if all(each.values.get(name) == earlier.values.get(name) for each in peers)]


def own_values(
    programs: Collection[list[Fingerprint]],
    agreed: Collection[str],
    settings: Collection[str],
    members: int,
    liars: int,
) -> list[str]:
    """The values that are settings. `programs`: the members, grouped by their source. `settings`: the present ones."""
    digests: dict[str, list[str]] = {}
    for program in programs:
        for member in program:
            for name, digest in member.values.items():
                digests.setdefault(name, []).append(digest)
    own = []
    for name, found in digests.items():
        is_drawn = len([each for each in found if each.startswith(DRAWN)]) > liars
        if name in agreed:  # Members may have started in the same second. A rollout has only two values.
            is_own = is_drawn and len(set(found)) > liars + (1 if name in settings else 2)
        else:
            is_own = is_drawn or name in settings or any(_differs(name, each, members, liars) for each in programs)
        if is_own:
            own.append(name)
    return sorted(own)


def _differs(name: str, program: list[Fingerprint], members: int, liars: int) -> bool:
    """Two forms may be a canary's value and its correction, until the last member shows that none has a majority."""
    forms = Counter([each.values.get(name) for each in program])
    if len(program) < members:
        return len(forms) > max(2, liars + 1)
    return len(program) - max(forms.values()) > liars
