"""Reads JSON documents with protobuf's own parser, which refuses unknown fields. The gateway uses `json_mapping`.

That parser decodes all bytes as URL-safe base64. Python 3.15 then warns of `+` and `/`, and announces that later
versions will drop them.
"""

from typing import Any

from google.protobuf.json_format import ParseDict


def parse_message(document: Any, message: Any, ignore_unknown_fields: bool = False) -> Any:
    """Fill the message, and return it. Its bytes may be in either kind of base64. Raises ParseError."""
    return ParseDict(_url_safe_object(document, message.DESCRIPTOR), message, ignore_unknown_fields)


def _url_safe_object(document: Any, kind: Any) -> Any:
    if not isinstance(document, dict):
        return document
    return {
        name: _url_safe_value(value, kind.fields_by_name.get(name) or kind.fields_by_camelcase_name.get(name))
        for name, value in document.items()
    }


def _url_safe_value(value: Any, field: Any) -> Any:
    if field is None:
        return value
    if isinstance(value, list):
        return [_url_safe_value(item, field) for item in value]
    if field.message_type is not None:
        return _url_safe_object(value, field.message_type)
    if field.type == field.TYPE_BYTES and isinstance(value, str):
        return value.replace("+", "-").replace("/", "_")
    return value
