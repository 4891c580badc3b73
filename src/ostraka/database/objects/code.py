"""The active code of the replicated objects, and the steps that change it.

Every member adds each call to its journal, but only members that run the *active code* execute it. Members announce
their code at each start. Once `choice` prefers another one, the code changes in three steps:

1. Calls are refused, and their callers wait.
2. Members send a checkpoint with every call whose effect somebody may have seen: see `transfer`.
3. Members with the next code load it for a trial, and adopt it. This replaces checkpoint and journal on all members.

PBFT certifies these rows, so they must also be the same on members that can't write a checkpoint. There, each
checkpoint is therefore sent through the log, while calls continue.

No rule here depends on the member's own code. `embed.deploying.deploys` proposes the commands.

For step 2, a member shows results only after it has announced its code, and its next announcement says where it stopped
executing. After a crash, the member is assumed to have reached the end of the journal.

Design:   docs/decisions/0073-only-its-own-code-executes-a-call.md.
Evidence: tests/embed/test_deploys.py, tests/embed/test_pbft_deploys.py, tests/embed/test_faulty_member.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.database.call_journal import CHECKSUM, ObjectRows
from ostraka.database.cluster.consent import Consent
from ostraka.database.cluster.members import known_members
from ostraka.database.commands import AnnounceCode, MembershipStatus, encode
from ostraka.database.digest import TrackedTable
from ostraka.database.objects.choice import CodeChoice, CodeVersion, counted_parts, edited_parts, version_of
from ostraka.database.objects.transfer import ObjectTransfer
from ostraka.database.objects.values import agreed_values
from ostraka.model.machine import Table


class ActiveCode(msgspec.Struct, array_like=True):
    """The row that says which code may execute the journal. It exists from the first call on."""

    code: CodeVersion
    first_checksum: int  # The checksum of all replies from before this row.
    runs: dict[int, int]  # The run of each member that may execute any call, since it has announced this code last.
    position: int = 0  # The number of requests that were added to the journal so far.
    seen: int = 0  # No other run has executed a request after this position.
    next_code: CodeVersion | None = None  # Set during a change.
    is_saving: bool = False  # True while PBFT's members send the checkpoint of the journal's last `SAVE`.
    is_unstorable: bool = False  # True if they have agreed that there is none.
    step: int = 0  # It rises whenever a change or a checkpoint begins or ends, so that late commands are ignored.
    former: list[int] = []  # The members that have run this code, and have announced another one since.
    stops: int = 0  # The number of announced stops.
    # While a stopped member is away: those that have announced their code since the last stop, and so are not frozen.
    staying: list[int] | None = None

    def needed_position(self) -> int:
        """The least position of an offer. Later calls were executed nowhere, so nobody has got their results."""
        return self.position if self.runs else self.seen


_decode: Final = msgspec.msgpack.Decoder(ActiveCode).decode
# Each call reads an announcement, which may have thousands of parts.
_decode_announcement: Final[Callable[[bytes], AnnounceCode]] = lru_cache(16)(
    msgspec.msgpack.Decoder(AnnounceCode).decode
)


def member_ids(table: Table) -> list[int]:
    return [member for member, address in known_members(table).addresses if address.status is MembershipStatus.MEMBER]


def _key_of(member: int) -> bytes:
    return layout.CODE_ANNOUNCEMENTS + member.to_bytes(8, "big")


class Codes:
    """The active code and the members' announcements in one table."""

    def __init__(self, tracked: TrackedTable, byzantine: bool) -> None:
        self.rows: Final = ObjectRows(tracked, byzantine)
        self._tracked: Final = tracked
        self._byzantine: Final = byzantine

    def active(self) -> ActiveCode | None:
        row = self.rows.get(layout.ACTIVE_CODE)
        return None if row is None else _decode(row)

    def active_parts(self) -> dict[str, str]:
        """The `counted_parts` of the active code. Empty: the user or an earlier release has named it."""
        row = self.rows.get(layout.ACTIVE_CODE_PARTS)
        return {} if row is None else msgspec.msgpack.decode(row, type=dict[str, str])

    def announcement(self, member: int) -> AnnounceCode | None:
        row = self._tracked.get(_key_of(member))
        return None if row is None else _decode_announcement(row)

    def announcements(self) -> dict[int, AnnounceCode]:
        """The last announcement of each member. Removed members stay until the next announcement."""
        rows = self._tracked.scan(*layout.span(layout.CODE_ANNOUNCEMENTS))
        announced = [_decode_announcement(row) for _, row in rows]
        return {announcement.member: announcement for announcement in announced}

    def voters(self) -> list[int]:
        """The members whose word counts. PBFT does not limit the number of faulty learners."""
        return list(Consent(self._tracked).members.voters) if self._byzantine else member_ids(self._tracked.table)

    def max_faulty(self) -> int:
        return Consent(self._tracked).max_faulty() if self._byzantine else 0

    def has_quorum(self) -> bool:
        """True if enough members have announced their codes to choose the first active one."""
        return 2 * len(self.counted()) > len(self.voters()) + self.max_faulty()

    def choice(self) -> CodeChoice:
        return CodeChoice(self.counted(), len(self.voters()), self.max_faulty())

    def transfer(self, active: ActiveCode) -> ObjectTransfer:
        # An ordinary checkpoint keeps the later calls in the journal, so it need not have them.
        return ObjectTransfer(
            self.rows, self.voters(), self.max_faulty(), 0 if active.is_saving else active.needed_position()
        )

    def is_current(self, active: ActiveCode, own: AnnounceCode) -> bool:
        """False if repeating this announcement would change something."""
        if active.code.matches(own.fingerprint) and active.runs.get(own.member) != own.run:
            return False
        if active.staying is not None and own.member not in active.staying and not own.is_leaving:
            return False
        return self.choice().preferred(active.code, active.former) == (active.next_code or active.code)

    def counted(self) -> dict[int, AnnounceCode]:
        """The announcements of the voters."""
        voters = self.voters()
        return {member: announcement for member, announcement in self.announcements().items() if member in voters}

    def _runs_with(self, code: CodeVersion) -> dict[int, int]:
        return {
            member: announcement.run
            for member, announcement in self.announcements().items()
            if code.matches(announcement.fingerprint)
        }

    # Changes.

    def save(self, active: ActiveCode) -> None:
        self.rows.put(layout.ACTIVE_CODE, encode(active))

    def begin(self, code: CodeVersion) -> ActiveCode:
        """Make this the first active code."""
        active = ActiveCode(code, int.from_bytes(self._tracked.get(CHECKSUM) or b"", "big"), self._runs_with(code))
        self._record_parts(code)
        self._choose_next(active, False)
        return active

    def _record_parts(self, code: CodeVersion) -> None:
        """After a crash, the next code compares itself with these parts. By then, no announcement has them."""
        fingerprints = [member.fingerprint for member in self.counted().values() if member.fingerprint.former_name]
        matching = [fingerprint for fingerprint in fingerprints if version_of(fingerprint, code.excluded) == code]
        commonest = Counter([counted_parts(fingerprint, code.excluded) for fingerprint in matching]).most_common(1)
        if commonest and commonest[0][1] > self.max_faulty():
            self.rows.put(layout.ACTIVE_CODE_PARTS, encode(dict(commonest[0][0])))
        elif self.rows.get(layout.ACTIVE_CODE_PARTS) is not None:
            self.rows.delete(layout.ACTIVE_CODE_PARTS)

    def announce(self, command: AnnounceCode, has_values: bool) -> bool:
        """Record a member's code. This may begin, cancel or end a change. True if another code is active now.

        `has_values`: the cluster has `Feature.VALUES_AS_CODE`.
        """
        members = member_ids(self._tracked.table) + self.voters()
        for member in self.announcements():
            if member not in members:
                self._tracked.delete(_key_of(member))
        earlier = self.announcement(command.member)
        command = self._store(command, has_values)
        active = self.active()
        if active is None:
            return False
        self._note_run(active, command)
        self._note_stops(active, command)
        if earlier is None or earlier.run != command.run:  # After a crash, it may lack the state that it has offered.
            self.transfer(active).withdraw(command.member)
        if command.is_unstorable and self._must_share_journal(active):
            self._activate_next(active)
            return True
        self._choose_next(active, command.needs_state and not self._byzantine)
        return False

    def _store(self, command: AnnounceCode, has_values: bool) -> AnnounceCode:
        """Store an announcement, and return it as it was stored."""
        if has_values:
            command = msgspec.structs.replace(command, fingerprint=command.fingerprint.swapped())
        announced, members, own = self.counted(), len({command.member, *self.voters()}), command.fingerprint
        edited = edited_parts(command, announced, members, self.max_faulty())
        if has_values:
            own = msgspec.structs.replace(
                own, agreed=tuple(agreed_values(command, announced, members, self.max_faulty()))
            )
        fingerprint = own if has_values else (own.name, own.parts, own.methods)  # Version 15 has stored only these.
        row = encode(msgspec.structs.replace(command, fingerprint=fingerprint, edited=edited))
        self._tracked.put(_key_of(command.member), row)
        return _decode_announcement(row)

    def _note_run(self, active: ActiveCode, command: AnnounceCode) -> None:
        earlier_run = active.runs.pop(command.member, None)
        if earlier_run not in (None, command.run):
            # After a crash, the member does not know how far it had come.
            reached = command.stopped_at if earlier_run in command.stopped_runs else active.position
            active.seen = max(active.seen, min(reached, active.position))
        if active.code.matches(command.fingerprint):
            active.runs[command.member] = command.run
        elif earlier_run is not None and command.member not in active.former:
            active.former.append(command.member)

    def _note_stops(self, active: ActiveCode, command: AnnounceCode) -> None:
        if not any(member.is_leaving for member in self.counted().values()):
            active.staying = None
        elif command.is_leaving:
            active.stops += 1
            active.staying = []
        else:
            active.staying = sorted({command.member, *(active.staying or ())})

    def _must_share_journal(self, active: ActiveCode) -> bool:
        """True if the next code must execute the journal, which is all that objects have if they can't be stored.

        Otherwise their calls would depend on a minority, or on no member at all.
        """
        reporters = [member for member in self.counted().values() if member.is_unstorable]
        if active.next_code in (None, active.code) or len(reporters) <= self.max_faulty():
            return False
        is_deploy = any(member not in active.runs for member in active.former)
        return not is_deploy or not self.choice().is_run(active.code)

    def _choose_next(self, active: ActiveCode, needs_state: bool) -> None:
        preferred = self.choice().preferred(active.code, active.former)
        next_code = preferred if preferred != active.code or needs_state else None
        if next_code == active.next_code:
            self.save(active)
        else:
            self._begin_step(active, next_code, False)

    def _begin_step(self, active: ActiveCode, next_code: CodeVersion | None, is_saving: bool) -> None:
        self.transfer(active).delete()
        active.next_code = next_code
        active.is_saving = is_saving
        active.step += 1
        self.save(active)

    def begin_checkpoint(self, active: ActiveCode) -> None:
        self._begin_step(active, None, self._byzantine)

    def end_checkpoint(self, active: ActiveCode, parts: list[bytes]) -> None:
        active.is_unstorable = not parts
        if parts:
            self.rows.replace_checkpoint(parts)
            self.rows.delete_saved_calls()
        self._begin_step(active, None, False)

    def adopt(self, active: ActiveCode, parts: list[bytes]) -> None:
        """Replace checkpoint and journal by these parts, and make the next code the active one."""
        active.is_unstorable = False
        self.rows.clear()
        self.rows.replace_checkpoint(parts)
        self._activate_next(active)

    def _activate_next(self, active: ActiveCode) -> None:
        assert active.next_code is not None, "a change is under way"
        active.code = active.next_code
        self._record_parts(active.code)
        active.runs = self._runs_with(active.code)
        active.seen = active.position
        # If a stopping member has caused this change, its return with the same code takes the change back.
        active.former = [member for member, announcement in self.announcements().items() if announcement.is_leaving]
        self._begin_step(active, None, False)
