"""All replicated classes of one program: their methods, and the fingerprint of their code."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated, Any, Final, Union

import msgspec

from ostraka.database.commands import Fingerprint
from ostraka.database.features import Feature
from ostraka.embed.classes.definition import Definition
from ostraka.embed.classes.fingerprint import digest_of

_NO_CALLS: Final = Annotated[list[None], msgspec.Meta(max_length=0)]


def code_of(definitions: Sequence[Definition]) -> str:
    """The name of a program's code; "" if it has no objects."""
    return digest_of(sorted((each.name, each.fingerprint) for each in definitions)) if definitions else ""


def fingerprint_of(definitions: Sequence[Definition], code: str) -> Fingerprint:
    """`code`: the user's name for this version, if any."""
    methods = digest_of(sorted((one.key, *one.parameters) for each in definitions for one in each.methods.values()))
    if code:
        # Each name is a part of its own. As values of one part, three names would make a setting.
        return Fingerprint(code, {f"code {code}": ""}, methods)
    parts = {f"{each.name}:{part}": digest for each in definitions for part, digest in each.parts.items()}
    return Fingerprint(code_of(definitions), parts, methods)


class Program:
    """The classes of one run of a member. They never change."""

    def __init__(self, definitions: Sequence[Definition], given_code: str, byzantine: bool) -> None:
        """`given_code`: the user's name for this version, if any."""
        self.definitions: Final = definitions
        self.given_code: Final = given_code
        self.fingerprint: Final = fingerprint_of(definitions, given_code)
        methods = [(each.name, method) for each in definitions for method in each.methods.values()]
        self.by_key: Final = {method.key: method for _, method in methods}
        self.signatures: Final = {key: len(each.types) for key, each in self.by_key.items()}
        # The name of the object and the method, by the type of a decoded call.
        self.targets: Final = {method.call_type: (name, method) for name, method in methods}
        if Feature.TYPED_CALLS.works_with(byzantine):
            self.targets.update((method.corrected_call_type, (name, method)) for name, method in methods)
        self.reads: Final = {kind for kind, (_, method) in self.targets.items() if method.reads}
        self.decode_calls: Final[Callable[[bytes], list[Any]]] = msgspec.msgpack.Decoder(
            list[Union[tuple(self.targets)]] if methods else _NO_CALLS  # type: ignore[misc]  # noqa: UP007
        ).decode
