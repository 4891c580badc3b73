"""The new row of an `update`: the class validates the given values, and the fields that it computes from them follow.

A class can only be run on a whole row, and then it also hashes a stored hash, or applies today's tax. So it is run on
the stored row, too. A field follows only if the two results differ in it.

Follows:  docs/use/collections.md, "Changing some fields"; docs/decisions/0058-one-rule-for-values.md.
Evidence: tests/client/collections/test_update_models.py, tests/client/collections/test_update_comparison.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from ostraka.values.declarations import fields_of
from ostraka.values.differences import Difference, Steps, parts_of, with_part
from ostraka.values.shapes import SCALARS, get_field, set_field
from ostraka.values.typed_json import Codec
from ostraka.values.typed_json.aliases import AliasedInput, takes_names, validator_of_fields
from ostraka.values.typed_json.failures import failures_of, is_validation_error, without_values
from ostraka.values.typed_json.hooks import hooks_of, run_hooks
from ostraka.values.typed_json.losses import keeps_data, refuse_excluded
from ostraka.values.typed_json.nodes import node_of
from ostraka.values.typed_json.rules import (
    changed_parts,
    has_left_the_clock,
    is_among,
    json_of,
    name_of,
    overlaps,
    unstable_parts,
)
from ostraka.values.typed_json.runs import Run, runs_for


class Update:
    """One change of a row that was just read. The key's fields are given only to be compared, so no validator runs."""

    def __init__(self, codec: Codec, row: Any, fields: Mapping[str, Any], key: tuple[str, ...]) -> None:
        self._codec: Final = codec
        self._row: Final = row
        self._kind: Final[Any] = type(row)
        self._fields: Final = fields
        self._given: Final = {name: fields[name] for name in fields if name not in key}
        config = getattr(self._kind, "model_config", None) or getattr(self._kind, "__pydantic_config__", {})
        self._validates_assignments: Final = bool(config.get("validate_assignment"))
        self._repeated: Final[set[str]] = set()  # The fields that are given with their stored values.

    def encoded(self, stored: bytes) -> bytes:
        """The JSON of the new row. `stored`: that of the old one. Raises TypeError or ValueError."""
        codec, row = self._codec, self._row
        old = json_of(row) if codec.may_change_fields else b""
        self._assign()
        try:
            if codec.has_excluded:  # One that the class computes may be outdated now, which is no loss.
                codec.validated(json_of(row))
            elif unchanged := codec.encode_unchanged(row):
                return unchanged
        except ValueError as error:
            if not self._is_old_failure(error, stored):
                raise
            try:  # pydantic has stopped before the checks of the whole row.
                run_hooks(codec.decode(json_of(row)))
            except AssertionError as failure:
                raise ValueError(str(failure)) from None
            codec = codec.without_checks()
        refuse_excluded([get_field(row, name) for name in self._given])
        new = codec.copy_of(row)
        runs = runs_for(self._codec, new) if codec.may_change_fields else []
        for run in runs:
            if accepted := self._accepted_changes(run, new, old, is_nested=run is not runs[-1]):
                for change in accepted:
                    new = with_part(new, change.path, change.after)
                new = codec.copy_of(new)
        return codec.encode_copy(new)

    def _is_old_failure(self, error: Any, stored: bytes) -> bool:
        """True if only other fields fail, as they did before, such as a `FutureDatetime` that has passed.

        Other libraries stop at their first error, which may hide one in a given value.
        """
        places = [detail["loc"] for detail in error.errors()] if is_validation_error(error) else [()]
        if not all(place and place[0] not in self._given for place in places):
            return False
        try:
            self._codec.validated(stored)
        except ValueError as earlier:
            return failures_of(error) <= failures_of(earlier)
        return False

    # ---- The given fields --------------------------------------------------------------------------------------------

    def _assign(self) -> None:
        """Set the fields, even in a frozen row, and let pydantic run the validators of each one."""
        checked = [name for name in self._given if self._needs_pydantic(name)]
        for name, value in self._fields.items():
            if name in checked or self._codec.may_change_fields:
                before = get_field(self._row, name, None)
                if before is value or keeps_data(value, before):
                    self._repeated.add(name)
            set_field(self._row, name, value)
        errors = []
        for name in checked:
            # A form repeats the stored values, also a frozen one. Without `validate_assignment`, it may repeat a hash.
            is_frozen = self._kind.__pydantic_fields__[name].frozen
            if name in self._repeated and (is_frozen or not self._validates_assignments):
                continue
            try:
                set_field(self._row, name, self._validated_field(name, self._given[name]))
            except ValueError as error:
                if not is_validation_error(error):
                    raise
                errors.append(error)
        if errors:
            raise without_values(errors)

    def _needs_pydantic(self, name: str) -> bool:
        """False for other libraries, and for a value that has nothing to convert. Encoding checks its constraints."""
        info = getattr(self._kind, "__pydantic_fields__", {}).get(name)
        if info is None:
            return False
        has_its_type = type(self._given[name]) is info.annotation and info.annotation in SCALARS
        return self._codec.may_change_fields or bool(info.frozen) or not has_its_type

    def _validated_field(self, name: str, value: Any) -> Any:
        aliased, by_name = AliasedInput(self._kind), takes_names(self._kind, name) or None
        fields = {other: get_field(self._row, other, None) for other in self._kind.__pydantic_fields__}
        validator = validator_of_fields(self._kind)
        # pydantic runs the validators of a whole record again on a given instance, in place. They have run already.
        states = [
            (part, own, get_field(part, own, None)) for part in parts_of(value) for own in fields_of(type(part)) or ()
        ]
        try:
            validated, *_ = validator.validate_assignment(fields, name, aliased.of_field(name, value), by_name=by_name)
        finally:
            for instance, own, state in states:
                if get_field(instance, own, None) is not state:
                    set_field(instance, own, state)
        result = validated[name]
        aliased.require_placed(result)
        return result

    # ---- The changes that the class makes ----------------------------------------------------------------------------

    def _accepted_changes(self, run: Run, new: Any, stored: bytes, is_nested: bool) -> list[Difference]:
        """The changes of one run that the new row gets. Raises ValueError."""
        codec, data = self._codec, json_of(new)
        # The stored row runs before and after the new one, so a clock that moves meanwhile shows in its two results.
        before = run(stored)
        result = run(data)
        changed = changed_parts(codec, new, result)
        if not (changed := [change for change in changed if not is_nested or change.path[0] in self._given]):
            return []
        old = codec.decode(stored)
        earlier = changed_parts(codec, old, before)
        changed = [change for change in changed if self._is_input(change.path) or not is_among(change, earlier)]
        if not changed:
            return []
        varying = changed_parts(codec, before, run(stored))
        unstable = unstable_parts(codec, run, result)
        accepted = []
        for change in changed:
            if change.path[0] in self._given:
                if self._accepts_for_given(change, overlaps(change.path, unstable), data):
                    accepted.append(change)
            elif not overlaps(change.path, unstable) and not overlaps(change.path, [part.path for part in varying]):
                accepted.append(change)
            else:
                accepted += self._unstable_follower(change, varying, stored, data)
        return accepted

    def _is_input(self, path: Steps) -> bool:
        """True for a part of a given value, unless it is in a given instance, whose class has run already."""
        if path[0] not in self._given:
            return False
        instances = {id(part) for part in parts_of(self._given[str(path[0])]) if fields_of(type(part)) is not None}
        return not any(id(node.value) in instances for node in node_of(self._row).along(path)[1 : len(path)])

    def _accepts_for_given(self, change: Difference, is_unstable: bool, data: bytes) -> bool:
        name = str(change.path[0])
        if not is_unstable:
            if len(change.path) == 1 and name not in self._repeated and self._is_overwritten(name, change.after, data):
                raise ValueError(
                    f"its class sets `{name}` itself, so the given value would be lost: omit it; or let the class set "
                    'only a missing value; or put() the row with values="exact"'
                )
            return True
        if not self._is_input(change.path) or (name in self._repeated and not self._validates_assignments):
            return False
        if not self._validates_assignments:
            raise ValueError(
                f"its class changes {name_of(change.path)} again at each run, as with a hash, and the given value may "
                "be hashed already: give a model validate_assignment=True to let it hash the value; or hash outside "
                "the class; or put() the row"
            )
        # The value is hashed once: by the validators of its field, which have run, or else by a hook.
        value = get_field(self._row, name)
        if any(fields_of(type(part)) is not None for part in parts_of(value)):  # An instance is not validated again.
            return any(keeps_data(part, change.before) for part in parts_of(self._given[name]))
        return keeps_data(value, self._validated_field(name, value))

    def _is_overwritten(self, name: str, result: Any, data: bytes) -> bool:
        """True if the hooks give this result whatever the field has, as with `self.state = "new"`."""
        with suppress(Exception):  # A hook that uses the value fails with the placeholder.
            row = self._codec.decode(data)
            set_field(row, name, object())
            run_hooks(row)
            return get_field(row, name) is result or keeps_data(get_field(row, name), result)
        return False

    def _followers_of_hash(self, path: Steps, stored: bytes, data: bytes) -> list[Difference]:
        """The changes of the hooks alone in this part. They don't run the validator of a field, which hashes again."""
        with suppress(Exception):  # The stored row may fail a check.
            if hooks_of(self._kind) and not self._changes_by_hooks(stored, path):
                return self._changes_by_hooks(data, path)
        return []

    def _changes_by_hooks(self, data: bytes, path: Steps) -> list[Difference]:
        run_hooks(result := self._codec.decode(data))
        changed = changed_parts(self._codec, self._codec.decode(data), result)
        return [change for change in changed if overlaps(change.path, [path])]

    def _unstable_follower(
        self, change: Difference, varying: list[Difference], stored: bytes, data: bytes
    ) -> list[Difference]:
        """The new value, if any, of a part that was not given, and that differs in each run of the class."""
        if self._validates_assignments and (followers := self._followers_of_hash(change.path, stored, data)):
            return followers
        if overlaps(change.path, [part.path for part in varying]):
            return [change] if has_left_the_clock(change, varying) else []
        raise ValueError(
            f"{name_of(change.path)} follows from the given values, but its class changes it again at each run: "
            "get() the row, change it, and put() it in one transaction"
        )
