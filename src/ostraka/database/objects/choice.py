"""The choice of the code that should be active, from the members' announcements.

Calls wait during a change, so a code needs a majority: then each quorum has a member that can finish the change. With
PBFT, no rule rests on the word of f members or fewer.

The fingerprints of one program may differ between members, for example in a global with the member's name. Calls must
not depend on a minority for that reason. So such parts become *settings*, which a code's name leaves out.

Evidence: tests/database/test_code_choice.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from hashlib import blake2b
from typing import Final

import msgspec

from ostraka.database.commands import AnnounceCode, Fingerprint, encode


class CodeVersion(msgspec.Struct, frozen=True, array_like=True):
    """One version of the classes."""

    name: str
    settings: tuple[str, ...] = ()  # The parts of the fingerprint that may differ between its members.

    def matches(self, fingerprint: Fingerprint) -> bool:
        return version_of(fingerprint, self.settings) == self


def version_of(fingerprint: Fingerprint, settings: tuple[str, ...]) -> CodeVersion:
    if not settings or not fingerprint.name:
        return CodeVersion(fingerprint.name)
    kept = [(part, fingerprint.parts[part]) for part in sorted(set(fingerprint.parts) - set(settings))]
    return CodeVersion(blake2b(encode((kept, settings, fingerprint.methods)), digest_size=6).hexdigest(), settings)


class CodeChoice:
    """The announcements of the members whose word counts."""

    def __init__(self, announced: Mapping[int, AnnounceCode], members: int, liars: int) -> None:
        self._members: Final = members
        self._liars: Final = liars
        self._running: Final = {
            member: each.fingerprint
            for member, each in announced.items()
            if each.fingerprint.name and not each.is_leaving
        }
        self._announced: Final = [each.fingerprint for each in announced.values()]
        self._objecting: Final = [each.fingerprint for each in announced.values() if each.objection]

    def first(self) -> CodeVersion | None:
        """The first active code. None: too few members have objects."""
        return self.majority() or self._common(self._liars)

    def majority(self) -> CodeVersion | None:
        """The code whose exact fingerprint most members have."""
        return next((code for code in self._candidates(()) if self._has_majority(code)), None)

    def preferred(self, active: CodeVersion, former: Collection[int], lagging: Collection[int]) -> CodeVersion:
        """The code that should be active. The arguments are fields of `ActiveCode`."""
        if self._is_refused(active):  # It can't hand the objects over.
            return active
        if active.settings and (narrower := self._with_fewer_settings(active)) is not None:
            return narrower
        candidates = self._candidates(active.settings)
        for code in candidates:
            if code != active and (self._has_majority(code) or self._is_halfway(code, former)):
                return code
        if self.is_run(active):
            return self._or_common(active, [*former, *lagging])
        # Calls wait anyway. But a liar and a canary must not turn an edit into a setting while there is another way.
        if self._liars and candidates:
            return candidates[0]
        if len([each for each in self._announced if active.matches(each)]) > self._liars:
            return active  # Its members are restarting.
        return self._or_common(candidates[0] if candidates else active, ())

    def _or_common(self, code: CodeVersion, deploying: Collection[int]) -> CodeVersion:
        """This code, or one with settings if it is too rare."""
        if self.is_rare(code, deploying) and len(self._objecting) <= self._liars:
            return self._common(self._liars) or code
        return code

    def is_run(self, code: CodeVersion) -> bool:
        """True if enough members run a code to confirm its results."""
        return len(self._runners(code)) > self._liars

    def is_rare(self, code: CodeVersion, deploying: Collection[int]) -> bool:
        """True if so many members have other code that a tolerated failure would stop the calls.

        `deploying`: members that don't count, since a deploy may really have given them other code.
        """
        others = set(self._running) - set(self._runners(code)) - set(deploying)
        return len(others) > (self._liars or self._members // 2)

    def _runners(self, code: CodeVersion) -> list[int]:
        return [member for member, fingerprint in self._running.items() if code.matches(fingerprint)]

    def _is_refused(self, code: CodeVersion) -> bool:
        return len([each for each in self._objecting if code.matches(each)]) > self._liars

    def _candidates(self, settings: tuple[str, ...]) -> list[CodeVersion]:
        """The codes that could become active with these settings, the most frequent first."""
        counts = Counter([version_of(each, settings) for each in self._running.values()])
        return [code for code, count in counts.most_common() if count > self._liars and not self._is_refused(code)]

    def _has_majority(self, code: CodeVersion) -> bool:
        return 2 * len(self._runners(code)) > self._members

    def _is_halfway(self, code: CodeVersion, former: Collection[int]) -> bool:
        """True if a deploy has reached two of PBFT's four members. After the third, only one would have the state."""
        runners = self._runners(code)
        is_last_chance = self._liars > 0 and self._members - len(runners) <= self._liars + 1
        return is_last_chance and any(member in former for member in runners)

    def _common(self, ignored: int) -> CodeVersion | None:
        """The code whose settings are the parts in which more than `ignored` members differ from the most others."""
        fingerprints = list(self._running.values())
        settings = []
        for part in sorted({part for each in fingerprints for part in each.parts}):
            agreeing = max(Counter([each.parts.get(part) for each in fingerprints]).values())
            if len(fingerprints) - agreeing > ignored:
                settings.append(part)
        candidates = self._candidates(tuple(settings))
        return candidates[0] if candidates else None

    def _with_fewer_settings(self, active: CodeVersion) -> CodeVersion | None:
        """An edit of a setting is not noticed. So a part stops being one as soon as the members agree on it."""
        # A liar could agree with some members only to exclude the others.
        narrower = None if self._liars else self.majority()
        if narrower is None and len(self._runners(active)) == self._members:
            narrower = self._common(0)
        return None if narrower == active else narrower
