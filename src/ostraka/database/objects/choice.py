"""The choice of the code that should be active, from the members' announcements.

Calls wait during a change, so a code needs a majority: then each quorum has a member that can finish the change. With
PBFT, no rule rests on the word of f members or fewer.

The fingerprints of one program may differ between members, for example in a global with the member's name. Calls must
not depend on a minority for that reason. So such parts become *excluded*, which a code's name leaves out. An
edit must never be excluded, since members would then execute calls differently: see `_is_excluded`. The module
`values` has the rule for loaded values.

Evidence: tests/database/objects/test_code_choice.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from hashlib import blake2b
from typing import Final

import msgspec

from ostraka.database.commands import LOGIC, AnnounceCode, Fingerprint, encode
from ostraka.database.objects.values import own_values


class CodeVersion(msgspec.Struct, frozen=True, array_like=True):
    """One version of the classes."""

    name: str
    excluded: tuple[str, ...] = ()  # The parts of the fingerprint that may differ between its members.

    def matches(self, fingerprint: Fingerprint) -> bool:
        return self == version_of(fingerprint, self.excluded) or self == version_of(fingerprint.former(), self.excluded)


def version_of(fingerprint: Fingerprint, excluded: tuple[str, ...]) -> CodeVersion:
    if not excluded or not fingerprint.name:
        return CodeVersion(fingerprint.name)
    kept = counted_parts(fingerprint, excluded)
    return CodeVersion(blake2b(encode((kept, excluded, fingerprint.methods)), digest_size=6).hexdigest(), excluded)


def counted_parts(fingerprint: Fingerprint, excluded: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    """The names and hashes of the parts and values that all members of a code have in common."""
    parts = fingerprint.parts | fingerprint.values
    return tuple([(part, parts[part]) for part in sorted(set(parts) - set(excluded))])


def edited_parts(
    new: AnnounceCode, announced: Mapping[int, AnnounceCode], members: int, max_faulty: int
) -> tuple[str, ...]:
    """The parts in which a member has ever left a value that it had in common with other correct members.

    A new member may replace an old one, so it leaves the values of a majority. `members` includes it.
    """
    own, earlier = new.fingerprint.parts, announced.get(new.member)
    others = [other.fingerprint.parts for other in announced.values() if other.member != new.member]
    owners = Counter([item for parts in others for item in parts.items()])
    if earlier is None:
        shared = [item for item, count in owners.items() if 2 * count > members]
    else:
        shared = [item for item in earlier.fingerprint.parts.items() if owners[item] > max_faulty]
    edited = {part for part, value in shared if own.get(part) != value}.union(earlier.edited if earlier else ())
    for part in own.keys() - earlier.fingerprint.parts.keys() if earlier else ():
        # A deploy may begin to use a member's name. But new logic with three values was corrected twice on its way.
        if own[part].startswith(LOGIC) and len([parts for parts in others if part not in parts]) > max_faulty:
            edited.add(part)
    # This member may get a removed part back with another value, so a part is forgotten only when no member has it.
    return tuple(sorted(edited & set(own).union(*others)))


class CodeChoice:
    """The announcements of the members whose word counts."""

    def __init__(self, announced: Mapping[int, AnnounceCode], members: int, max_faulty: int) -> None:
        self._members: Final = members
        self._max_faulty: Final = max_faulty
        self._announced: Final = [member for member in announced.values() if member.fingerprint.name]
        self._running: Final = [member for member in self._announced if not member.is_leaving]
        self._edited: Final = {part for member in self._announced for part in member.edited}

    def has_objects(self) -> bool:
        """True if the program of a correct member has replicated objects."""
        return len(self._announced) > self._max_faulty

    def first(self) -> CodeVersion | None:
        """The first active code. None: too few members have the same."""
        return next(iter(self._candidates(())), None)

    def preferred(self, active: CodeVersion, former: Collection[int]) -> CodeVersion:
        """The code that should be active. `former`: see `ActiveCode`."""
        if self._is_refused(active):  # It can't hand the objects over.
            return active
        candidates = self._candidates(active.excluded)
        for code in candidates:
            if code != active and (self.has_majority(code) or self._is_halfway(code, former)):
                return code
        # PBFT can't wait for a member that leaves: the others would answer calls, and its state would be outdated.
        staying = self._running if self._max_faulty else self._announced
        is_abandoned = len(_with_code(active, staying)) <= self._max_faulty
        return candidates[0] if candidates and is_abandoned else active

    def is_run(self, code: CodeVersion) -> bool:
        """True if enough members run a code to confirm its results."""
        return len(_with_code(code, self._running)) > self._max_faulty

    def has_majority(self, code: CodeVersion) -> bool:
        return 2 * len(_with_code(code, self._running)) > self._members

    def _is_refused(self, code: CodeVersion) -> bool:
        return len([member for member in _with_code(code, self._announced) if member.objection]) > self._max_faulty

    def _is_halfway(self, code: CodeVersion, former: Collection[int]) -> bool:
        """True if a deploy has reached two of PBFT's four members. After the third, only one would have the state."""
        runners = _with_code(code, self._running)
        is_last_chance = self._max_faulty > 0 and self._members - len(runners) <= self._max_faulty + 1
        return is_last_chance and any(runner.member in former for runner in runners)

    def _candidates(self, current_excluded: tuple[str, ...]) -> list[CodeVersion]:
        """The codes that could become active, the most frequent first."""
        excluded = self._excluded(set(current_excluded))
        running = [member.fingerprint for member in self._running]
        if len([member for member in self._announced if member.fingerprint.former_name]) > self._max_faulty:
            # The upgrade has ended. A former fingerprint must not return, since members with any values match it.
            # A name from the user has no hashes, and no former form.
            running = [
                fingerprint for fingerprint in running if fingerprint.former_name or not any(fingerprint.parts.values())
            ]
        counts = Counter([version_of(fingerprint, excluded) for fingerprint in running])
        return [code for code, count in counts.most_common() if count > self._max_faulty and not self._is_refused(code)]

    def _excluded(self, current: set[str]) -> tuple[str, ...]:
        fingerprints = [member.fingerprint for member in self._announced]
        parts = current.union(*[fingerprint.parts for fingerprint in fingerprints])
        excluded = tuple([part for part in sorted(parts) if self._is_excluded(part, part in current)])
        programs: dict[tuple[tuple[str, str], ...], list[Fingerprint]] = {}
        for fingerprint in fingerprints:
            programs.setdefault(counted_parts(Fingerprint("", fingerprint.parts), excluded), []).append(fingerprint)
        own = own_values(list(programs.values()), current, self._members, self._max_faulty)
        return tuple(sorted({*excluded, *own}))

    def _is_excluded(self, part: str, was_excluded: bool) -> bool:
        values = Counter([member.fingerprint.parts.get(part) for member in self._announced])
        agreeing = max(values.values(), default=0)
        if was_excluded and self._max_faulty:
            # A Byzantine node could agree with some members only to exclude the others.
            return agreeing < self._members
        if 2 * agreeing > self._members:  # These are enough to execute the calls.
            return False
        # Two values are what any deploy has. More can come from several deploys, but then a member has left one.
        return was_excluded or (len(values.keys() - {None}) > max(2, self._max_faulty + 1) and part not in self._edited)


def _with_code(code: CodeVersion, announced: list[AnnounceCode]) -> list[AnnounceCode]:
    return [member for member in announced if code.matches(member.fingerprint)]
