"""The option `values` of collections and sagas. It decides between a program's value and its class's result."""

from __future__ import annotations

from typing import Literal

from ostraka.client.typed_json.codec import Codec
from ostraka.client.typed_json.exact import ExactCodec
from ostraka.client.typed_json.recomputed import RecomputedCodec

ValueRule = Literal["exact", "recomputed"] | None


def codec_class(values: ValueRule) -> type[Codec]:
    """The codec of a rule. Raises ValueError."""
    match values:
        case None:
            return Codec
        case "exact":
            return ExactCodec
        case "recomputed":
            return RecomputedCodec
    raise ValueError(f'values is "exact" or "recomputed", not {values!r}')
