"""A metaclass for structs whose fields had other names in a release."""

from collections.abc import Mapping
from typing import Any

import msgspec


class RenamedFields(msgspec.StructMeta):
    """Lets a constructor accept the former names in `ostraka.former_names`. A struct can't have an `__init__`."""

    former_parameters: Mapping[str, str] = {}

    def __call__(cls, *arguments: Any, **keywords: Any) -> Any:
        if not keywords.keys().isdisjoint(cls.former_parameters):
            keywords = {cls.former_parameters.get(name, name): value for name, value in keywords.items()}
        return super().__call__(*arguments, **keywords)
