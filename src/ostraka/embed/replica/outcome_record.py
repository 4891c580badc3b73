"""A member's own record of the outcome of its calls. A changed program that repeats them must get the same outcome.

The active code prevents most such repetitions. This covers the others: a held upgrade, objects that can't be stored,
and a changed value. The record is a file, since the table lags behind the answered calls, and PBFT's members
must have the same rows. It is not synced: an older record still checks the calls up to its own.

The checksums of attributes may take 5% of a member's time. A quiet member can save up to 0.1 s of this budget for
later.

Evidence: tests/embed/test_new_code.py, tests/embed/test_changed_values.py.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from zlib import crc32

import msgspec

from ostraka.embed.classes.definition import Definition, encode
from ostraka.embed.classes.fingerprint import digest_of
from ostraka.embed.classes.program import code_of, fingerprint_of
from ostraka.embed.state.snapshots import Snapshot
from ostraka.errors import ConfigurationError
from ostraka.system.files import replace, write_at
from ostraka.system.links import open_checked
from ostraka.values.shapes import SCALARS, field_names

CHECKSUM_SHARE: Final = 0.05  # The share of a member's time that checksums of the state may take,
CHECKSUM_BURST: Final = 0.1  # and the seconds of it that a quiet member saves up.


class _State(msgspec.Struct, frozen=True, array_like=True):
    """The checksum of each attribute after a row of the journal."""

    row: bytes = b""
    checksums: dict[str, int] = {}


class _Record(msgspec.Struct, array_like=True):
    code: str = ""
    loaded: str = ""  # The fingerprint with the values of all globals.
    row: bytes = b""  # The key of the last executed row of the journal.
    checksum: int = 0  # Of the replies to the journal up to this row.
    attributes: dict[str, bytes] = {}  # After this row. Only a clean stop records them.
    losses: set[int] = set()  # The checksums of stored states with a field that this code lacks.
    name: str = ""  # Of the source and the values. `code` is the former fingerprint.
    source: str = ""  # Without the values.
    total: int | None = None  # The checksum of all replies up to `row`, if there is an active code.
    state: _State = _State()  # It lags behind `row` while the member has no time for it.


class OutcomeRecord:
    """The record of one run of a member."""

    def __init__(self, path: Path, definitions: Sequence[Definition], given_code: str, replay: str) -> None:
        """`given_code`: the user's name for this version. `replay`: a code whose calls may get another outcome."""
        self._path: Final = path
        fingerprint = fingerprint_of(definitions, given_code)
        self._name: Final = fingerprint.name
        self._source: Final = given_code or code_of(definitions)
        loaded = sorted(digest_of(definition.code.former.loaded_parts) for definition in definitions if not given_code)
        self._loaded: Final = given_code or digest_of(loaded)
        self._replay = replay
        self._file: int | None = None
        self._losses: Final[set[int]] = set()
        self._state = _State()
        self._next_checksum = 0.0  # The monotonic time from which the budget allows it.
        self._last = _Record()
        with suppress(OSError, ValueError):
            self._last = msgspec.msgpack.decode(_read(path), type=_Record)
        # An edit that only the former fingerprint sees, such as that of a docstring, is no other code.
        self._code: Final = self._last.code if self._last.name == self._name else fingerprint.former().name
        self._initial_path: Final = path.with_suffix(".initial")
        self._initial: dict[str, Snapshot] = {}
        with suppress(OSError, ValueError):
            writer, states = msgspec.msgpack.decode(_read(self._initial_path), type=tuple[str, dict[str, Snapshot]])
            has_source = writer == self._code or (writer, self._source) == (self._last.code, self._last.source)
            if has_source and replay not in (self._code, self._name):
                self._initial = states
        self.has_initial_states: Final = bool(self._initial)  # True if an earlier run of this source has recorded them.

    def initial_state(self, definition: Definition) -> Snapshot:
        """The state with which this code has begun an object. `__init__` may read a setting that has changed since."""
        return self._initial.setdefault(definition.name, definition.initial)

    @property
    def is_blank(self) -> bool:
        return not self._last.row

    @property
    def has_other_code(self) -> bool:
        return not self.is_blank and self._last.code != self._code

    def accept_changes(self) -> None:
        """Act as if `replay` named the recorded code. With excluded parts, the active code has another name."""
        self._replay = self._last.code

    def has_same_state(self, row: bytes, checksums: Callable[[], dict[str, int] | None]) -> bool | None:
        """Compare the objects after a repeated row with the recorded ones. None: this row has no checksums."""
        recorded = self._last.state
        if row != recorded.row or self._last.code == self._replay or (current := checksums()) is None:
            return None
        if self._last.source != self._source:  # An edit may add attributes.
            return recorded.checksums.items() <= current.items()
        return recorded.checksums == current

    def check(self, row: bytes, checksum: int, total: int | None, objects: Mapping[str, Any]) -> bool:
        """False if this code had another outcome after this row. Raises ConfigurationError if another code had.

        Unchanged code must start: its global may be the id of this process, which looks like a changed setting.
        `total`: the checksum of all replies in a replay, whose journal may go back to an earlier checkpoint.
        """
        last = self._last
        is_unchanged = last.loaded == self._loaded and last.name in ("", self._name)
        if row != last.row or is_unchanged or last.code == self._replay:
            return True
        changed = []
        for name, value in _values(objects).items():
            with suppress(KeyError, TypeError, ValueError, OverflowError):  # It is new, or no plain data.
                if not _is_same(msgspec.msgpack.decode(last.attributes[name]), value):
                    changed.append(name)
        has_same_results = checksum == last.checksum or (total is not None and total == last.total)
        if has_same_results and not changed:
            return True
        if not self.has_other_code or last.loaded == self._loaded:
            return False
        outcome = f"another effect on {changed[0]}" if has_same_results else "other results"
        raise ConfigurationError(
            f"this program must repeat answered calls, and gives them {outcome}: start the earlier program with "
            f"its settings again, and see docs/use/changing-classes.md. "
            f'Node(…, replay="{last.code}") accepts the change'
        )

    def is_new_loss(self, state: bytes) -> bool:
        """True if the last edit is the reason why this stored state loses fields. Otherwise the loss is recorded.

        A checkpoint may be older than many edits, which an earlier release has accepted.
        """
        checksum = crc32(state)
        if self.has_other_code and checksum not in self._last.losses:
            return True
        self._losses.add(checksum)
        return False

    def note_state(self, row: bytes, checksums: Callable[[], dict[str, int] | None]) -> None:
        """Compute the checksums for the next `note`, if the budget allows it."""
        now = time.monotonic()
        if row <= self._last.row or now < self._next_checksum:
            return
        began = time.thread_time()
        if (current := checksums()) is not None:
            self._state = _State(row, current)
        cost = time.thread_time() - began
        self._next_checksum = max(self._next_checksum, now - CHECKSUM_BURST / CHECKSUM_SHARE) + cost / CHECKSUM_SHARE

    def note(self, row: bytes, checksum: int, total: int | None = None) -> None:
        if row > self._last.row:
            self._write(row, checksum, total, {})

    def note_stop(self, row: bytes, checksum: int, objects: Mapping[str, Any]) -> None:
        """Record the attributes, since a method may return nothing."""
        if row >= self._last.row:
            self._write(row, checksum, None, _attributes(objects))

    def close(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def _write(self, row: bytes, checksum: int, total: int | None, attributes: dict[str, bytes]) -> None:
        self._last = _Record(
            self._code,
            self._loaded,
            row,
            checksum,
            attributes,
            self._losses,
            self._name,
            self._source,
            total,
            self._state,
        )
        with suppress(OSError):  # The log reports a full or failing disk.
            if self._file is None:
                self._write_initial_states()
                self._file = open_checked(self._path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
            write_at(self._file, _framed(self._last), 0)

    def _write_initial_states(self) -> None:
        new = self._initial_path.with_suffix(".new")
        with open(open_checked(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            file.write(_framed((self._code, self._initial)))
        replace(new, self._initial_path)


def _framed(value: object) -> bytes:
    encoded = encode(value)
    return len(encoded).to_bytes(8) + crc32(encoded).to_bytes(4) + encoded


def _read(path: Path) -> bytes:
    """The content of a file from `_framed`; empty if it is damaged."""
    stored = path.read_bytes()
    encoded = stored[12 : 12 + int.from_bytes(stored[:8])]
    return encoded if crc32(encoded) == int.from_bytes(stored[8:12]) else b""


def _values(objects: Mapping[str, Any]) -> dict[str, Any]:
    """The attributes that belong to the state. Those of different state versions can't be compared."""
    values: dict[str, Any] = {}
    for owner, value in objects.items():
        with suppress(Exception):  # This runs the user's `__getstate__`.
            version = getattr(value, "state_version", 1)
            values |= {f"{owner}.{name} (version {version})": field for name, field in value.__getstate__().items()}
    return values


def _attributes(objects: Mapping[str, Any]) -> dict[str, bytes]:
    encoded = {}
    for name, value in _values(objects).items():
        with suppress(Exception):  # It can't be stored.
            encoded[name] = encode(value)
    return encoded


def _is_same(before: Any, value: Any) -> bool:
    """Compare plain data with a value, whose records may have gained or lost fields."""
    if (names := field_names(type(value))) is not None:
        common = [name for name in names if name in before] if type(before) is dict else []
        return all(_is_same(before[name], getattr(value, name)) for name in common)
    if not isinstance(value, dict | list | tuple | set | frozenset):
        return bool(before == value or encode(before) == encode(value))
    if not isinstance(before, dict | list | tuple) or len(before) != len(value):
        return False
    if isinstance(value, dict):
        return type(before) is dict and all(map(_is_same, before.items(), value.items()))
    if isinstance(value, set | frozenset):  # Their order differs between processes.
        return {encode(item) for item in before if type(item) in SCALARS} <= set(map(encode, value))
    return all(map(_is_same, before, value))
