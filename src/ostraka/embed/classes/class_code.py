"""The code of one replicated class: its source, and the values that this process has loaded."""

from __future__ import annotations

from typing import Final

from ostraka.embed.classes.fingerprint import (
    Walk,
)
from ostraka.embed.classes.sources import (
    Sources,
)
from ostraka.embed.classes.values import ValueWalk, add_named_items, value_digests
from ostraka.embed.upgrading.former_fingerprint import FormerFingerprint


class ClassCode:
    """The digests of a class's parts, by names such as `Bank.pay` and `config.NAME`."""

    def __init__(self, cls: type) -> None:
        module = cls.__module__
        self.cls: Final = cls
        self.former: Final = FormerFingerprint(cls)
        self.sources: Final = Sources(Walk(module), module)
        self.parts = self.sources.parts(cls)
        self.has_source: Final = bool(self.parts)
        self.loaded: Final = (ValueWalk if self.has_source else Walk)(module).add_class(cls)
        self.values: dict[str, str] = {}
        if self.has_source:
            add_named_items(self.loaded)
            self.values = value_digests(self.loaded)
        else:  # Then nothing tells a value from an edit.
            self.parts = self.loaded.parts()
