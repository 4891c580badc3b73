"""A program's own values as JSON, for rows and sagas: the types of msgspec, and models of pydantic.

- `codec`           `Codec`: a value returns as it was, or is refused;
- `plain`           the JSON of msgspec and pydantic, without checks;
- `nodes`           the parts of a value, each with its part of the JSON;
- `corrections`     the types and time zones that JSON lacks;
- `derived`         the fields that a class computes from others; `clock_dates` finds those from the clock;
- `unknown_fields`  the stored fields that a class lacks.
"""

from ostraka.client.typed_json.codec import Codec
from ostraka.client.typed_json.plain import decode, encode
from ostraka.model.declarations import is_model

__all__ = ["Codec", "decode", "encode", "is_model"]
