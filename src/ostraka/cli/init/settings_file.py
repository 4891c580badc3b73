"""Reading, merging and editing YAML files that the user may have changed.

An edit keeps comments, order and line ends: the parser gives the position of each value, and only changed values are
written again.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import yaml

from ostraka.cli.serve.config_file import FREE_TEXTS, NULL
from ostraka.errors import ConfigurationError
from ostraka.text import decode_yaml, read_text


class SettingsFile:
    """A map of settings. A setting's items are in a YAML list, or separated by commas, or both."""

    def __init__(self, path: Path) -> None:
        """Raises ConfigurationError, OSError."""
        self.path: Final = path
        self._data: Final = path.read_bytes()
        self._text: Final = read_text(path, decode_yaml)
        self._settings: Final = self._parse(self._text)

    def items(self, name: str) -> list[str]:
        return _items(self._settings.get(name, ()))

    def with_items(self, name: str, items: Sequence[str]) -> bytes:
        """The content with these items in a setting, if the file has it. A YAML list also keeps its former items."""
        old = self.items(name)
        if len(self._settings.get(name, ())) > 1:
            return self.edited({name: {last: ",".join([last, *sorted({*items} - {*old})]) for last in old[-1:]}})
        return self.edited({name: dict.fromkeys(old, "") | dict.fromkeys(old[:1], ",".join(items))})

    def edited(self, changes: Mapping[str, Mapping[str, str]]) -> bytes:
        """The new content. `changes`: by setting, the replacements of items. Raises ConfigurationError."""
        values, expected = {}, {}
        for name, scalars in self._settings.items():
            replacements = changes.get(name, {})
            expected[name] = _split(",".join(replacements.get(item, item) for item in _items(scalars)))
            for scalar in scalars:
                items = _split(scalar.value)
                if any(replacements.get(item, item) != item for item in items):
                    values[scalar.end_mark.index] = ",".join(
                        filter(None, [replacements.get(item, item) for item in items])
                    )
        text = self._text
        # Unlike a node, a token begins after its anchor and tag. Edits from the end keep the earlier positions valid.
        for token in reversed(list(yaml.scan(text, yaml.BaseLoader))):
            start, end = token.start_mark.index, token.end_mark.index
            if isinstance(token, yaml.ScalarToken) and end in values:
                text = text[:start] + _written(values[end], text[start:end], token.style) + text[end:]
        for name, scalars in self._parse(text).items():
            if _items(scalars) != expected[name]:
                raise ConfigurationError(
                    f"{self.path}: {name} shares its value with a setting that needs another one: write it without a "
                    "YAML alias; no file was changed"
                )
        mark = codecs.BOM_UTF8 if self._data.startswith(codecs.BOM_UTF8) else b""
        return mark + (text.replace("\n", "\r\n") if b"\r" in self._data else text).encode()

    def _parse(self, text: str) -> dict[str, list[Any]]:
        """The scalar nodes of each setting."""
        document = _compose(self.path, text)
        if not isinstance(document, yaml.MappingNode):
            raise ConfigurationError(f"{self.path} is not a YAML map of settings: correct it first")
        settings = {}
        for key, value in document.value:
            parts = value.value if isinstance(value, yaml.SequenceNode) else [value]
            settings[str(key.value).lower()] = [part for part in parts if isinstance(part, yaml.ScalarNode)]
        return settings


def read_value(path: Path) -> str:
    """The only value in a file; "" if it has none, or is missing. Raises ConfigurationError, OSError."""
    document = _compose(path, read_text(path, decode_yaml)) if path.exists() else None
    if document is None:
        return ""
    if not isinstance(document, yaml.ScalarNode) or len(document.value.split()) > 1:
        raise ConfigurationError(f"{path} must have one value, without spaces: correct it first")
    return str(document.value).strip()


def merged(own: bytes, shared: bytes) -> bytes:
    """One configuration file with the settings of two valid ones. Those of `shared` have priority.

    Values are copied as the parser's nodes. As Python's values, the token 0123 would become the number 83.
    """
    document = yaml.compose(own, yaml.SafeLoader)
    additional = yaml.compose(decode_yaml(shared), yaml.SafeLoader)
    if isinstance(additional, yaml.MappingNode):
        _update(document, additional)
    return str(yaml.serialize(document, allow_unicode=True)).encode()


def _update(mapping: Any, additional: Any) -> None:
    entries = {key.value: (key, value) for key, value in mapping.value}
    for key, value in additional.value:
        if not value.value or (value.tag == NULL and key.value not in FREE_TEXTS):  # It counts as not given.
            continue
        if key.value in entries and isinstance(value, yaml.MappingNode):
            _, section = entries[key.value]
            _update(section, value)
        else:
            entries[key.value] = key, value
    mapping.value = list(entries.values())


def _compose(path: Path, text: str) -> Any:
    try:
        return yaml.compose(text, yaml.BaseLoader)
    except (yaml.YAMLError, RecursionError) as error:
        line = getattr(getattr(error, "problem_mark", None), "line", 0) + 1  # Its text may quote a password.
        raise ConfigurationError(f"{path} has invalid YAML in line {line}: correct it first") from None


def _split(text: str) -> list[str]:
    return [item.strip() for item in text.split(",") if item.strip()]


def _items(scalars: Sequence[Any]) -> list[str]:
    return [item for scalar in scalars for item in _split(scalar.value)]


def _written(value: str, old: str, style: str | None) -> str:
    """A value in YAML, in the style of the text `old` if that can express it."""
    if style in ("|", ">"):
        header, _, body = old.partition("\n")
        return f"{header}\n{body.replace(body.strip(), value)}"
    if style == "'":
        return "'{}'".format(value.replace("'", "''"))
    # Between brackets, a new comma makes two list items, which mean the same.
    return value if not style and re.fullmatch(r"[\w.:/=,-]+", value) else json.dumps(value, ensure_ascii=False)
