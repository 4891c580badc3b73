"""All replicated classes of one program: their methods, and the fingerprint of their code."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Annotated, Any, Final, Union

import msgspec

from ostraka.database.commands import Fingerprint
from ostraka.database.features import Feature
from ostraka.embed.classes.definition import Definition
from ostraka.embed.classes.fingerprint import digest_of
from ostraka.embed.classes.reach import changed_parts

VALUE: Final = "value of "  # Begins the name of a value, which a part of the source has, too.
_NO_CALLS: Final = Annotated[list[None], msgspec.Meta(max_length=0)]


def code_of(definitions: Sequence[Definition]) -> str:
    """The name of a program's source; "" if it has no objects."""
    return (
        digest_of(sorted((definition.name, definition.fingerprint) for definition in definitions))
        if definitions
        else ""
    )


def fingerprint_of(definitions: Sequence[Definition], code: str) -> Fingerprint:
    """`code`: the user's name for this version, if any."""
    methods = digest_of(
        sorted((one.key, *one.parameters) for definition in definitions for one in definition.methods.values())
    )
    if code:
        # Each name is a part of its own. As values of one part, three names would exclude it.
        return Fingerprint(code, {f"code {code}": ""}, methods)
    if not definitions:
        return Fingerprint("", {}, methods)
    parts = _joined({definition.name: definition.code.parts for definition in definitions})
    values = _joined({VALUE + definition.name: definition.values for definition in definitions})
    former = {definition.name: definition.code.former.parts for definition in definitions}
    former_name = digest_of(sorted((name, digest_of(digests)) for name, digests in former.items()))
    name = digest_of(sorted(parts.items()), sorted(values.items()))
    return Fingerprint(name, parts, methods, values, former_name, _joined(former))


def _joined(parts: dict[str, dict[str, str]]) -> dict[str, str]:
    return {f"{owner}:{name}": digest for owner, digests in parts.items() for name, digest in digests.items()}


def _parts_of(owner: str, joined: dict[str, str]) -> dict[str, str]:
    return {name.removeprefix(f"{owner}:"): digest for name, digest in joined.items() if name.startswith(f"{owner}:")}


class Program:
    """The classes of one run of a member. They never change."""

    def __init__(self, definitions: Sequence[Definition], given_code: str, byzantine: bool) -> None:
        """`given_code`: the user's name for this version, if any."""
        self.definitions: Final = definitions
        self.decimal_context: Final = definitions[0].decimal_context if definitions else None
        self.given_code: Final = given_code
        self.fingerprint: Final = fingerprint_of(definitions, given_code)
        methods = [(definition.name, method) for definition in definitions for method in definition.methods.values()]
        self.by_key: Final = {method.key: method for _, method in methods}
        self.signatures: Final = {key: len(method.types) for key, method in self.by_key.items()}
        # The name of the object and the method, by the type of a decoded call.
        self.targets: Final = {method.call_type: (name, method) for name, method in methods}
        if Feature.TYPED_CALLS.works_with(byzantine):
            self.targets.update((method.corrected_call_type, (name, method)) for name, method in methods)
        self.reads: Final = {kind for kind, (_, method) in self.targets.items() if method.reads}
        self.decode_calls: Final[Callable[[bytes], list[Any]]] = msgspec.msgpack.Decoder(
            list[Union[tuple(self.targets)]] if methods else _NO_CALLS  # type: ignore[misc]  # noqa: UP007
        ).decode

    def former_values(self) -> set[str]:
        """The values that the former fingerprint has, too."""
        return {
            f"{VALUE}{definition.name}:{name}"
            for definition in self.definitions
            for name in definition.code.former.counted_values
        }

    def changes_in_reach(self, old: dict[str, str], called: Collection[str], with_init: bool) -> set[str]:
        """The differences from these parts of an earlier code that calls can reach. `called`: the methods' keys."""
        changed = set(called) - self.by_key.keys()
        for definition in self.definitions:
            names = [name for name, method in definition.methods.items() if method.key in called]
            old_parts, old_values = _parts_of(definition.name, old), _parts_of(VALUE + definition.name, old)
            if old_parts or names:
                parts, values = changed_parts(
                    definition.code, old_parts, old_values, [*names, "__init__"] if with_init else names
                )
                changed.update(f"{definition.name}:{name}" for name in parts)
                changed.update(f"{VALUE}{definition.name}:{name}" for name in values - parts)
        return changed
