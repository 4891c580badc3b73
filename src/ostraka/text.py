"""Users' text at the boundary: one decoder for all text that Ostraka reads, and escapes for text that it shows.

Text is UTF-8. No other encoding is guessed, since a wrong guess silently changes a password or a key. The errors quote
nothing of the text, which may be secret.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from io import TextIOWrapper
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

from ostraka.errors import ConfigurationError

if TYPE_CHECKING:
    import logging
    import traceback

_NOT_TEXT: Final = re.compile("[\udc80-\udcff]|\0(?<!..\0)")
"""The escape of an invalid byte, or a NUL among the first two characters of a line.

UTF-16 without a byte order mark can be valid UTF-8, but it has such NULs. Later in a line, a NUL may be part of a
recorded value: EDN does not escape it.
"""
_CONTROLS: Final = re.compile("[\0-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""Characters that end a line, control a terminal, or change the direction of the following text."""
_INVISIBLE: Final = re.compile(r"[\s\xad\u200b-\u200f\u2060\ufeff]+")
"""White space, and characters without a width."""


class NotText(ValueError):
    """Input that is not text in UTF-8."""

    def __str__(self) -> str:
        return f"line {self.args[0]}: this is not text in UTF-8: save it as UTF-8"


def decode_text(data: bytes, errors: str = "surrogateescape") -> str:
    """Decode UTF-8. The text has no byte order marks, and its lines end with line feeds. Raises NotText.

    `errors="ignore"` accepts invalid bytes. It suits PEM files, where only comments can have them.
    """
    return _checked(data.decode("utf-8-sig", errors))


def decode_yaml(data: bytes) -> str:
    """Like `decode_text`, but PyYAML chooses the encoding: YAML may also be UTF-16 with a byte order mark."""
    from yaml.reader import Reader, ReaderError  # Most clients read no YAML, and start faster without it.

    try:
        return _checked(data.decode(Reader(data).encoding).removeprefix("\ufeff"))
    except ReaderError as error:
        position = error.position
    decode_text(data)  # It finds the line of an invalid byte. Otherwise PyYAML has refused a control character.
    raise NotText(data.decode().count("\n", 0, position) + 1)


def read_text(path: Path, decode: Callable[[bytes], str] = decode_text) -> str:
    """The text of a file with settings or keys. Raises ConfigurationError, OSError."""
    try:
        return decode(path.read_bytes())
    except NotText as error:
        raise ConfigurationError(f"{path}, {error}") from None


def read_lines(file: IO[bytes], limit: int = -1) -> Iterator[str]:
    """The remaining lines of a file or pipe, as `decode_text` has them, but with only one in memory.

    Raises NotText, and ValueError for a line with `limit` characters.
    """
    text = TextIOWrapper(file, encoding="utf-8-sig", errors="surrogateescape")
    try:
        for number, line in enumerate(iter(partial(text.readline, limit), ""), 1):
            if ("\0" in line or not line.isascii()) and _NOT_TEXT.search(line):  # The search is slow.
                raise NotText(number)
            if len(line) == limit:
                raise ValueError(f"the line has {limit} characters or more")
            yield line.removeprefix("\ufeff")
    finally:
        if not file.closed:
            text.detach()  # Otherwise it would close the file.


def _checked(text: str) -> str:
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    if wrong := _NOT_TEXT.search(text):
        raise NotText(text.count("\n", 0, wrong.start()) + 1)
    return text.replace("\n\ufeff", "\n")  # Concatenated files also have marks inside.


def is_invisible(text: str) -> bool:
    """True if the text is not empty, but a reader sees nothing of it."""
    return _INVISIBLE.fullmatch(text) is not None


def invisible_hint(text: str) -> str:
    """An addition to a syntax error that names the first invisible character beyond ASCII; "" if there is none."""
    for character in "".join(_INVISIBLE.findall(text)):
        if not character.isascii():
            return f" (it has the invisible character U+{ord(character):04X})"
    return ""


def printable(text: str) -> str:
    r"""The text on one line, with escapes such as `\n` and `\x1b` in place of control characters."""
    return _CONTROLS.sub(lambda match: match[0].encode("unicode_escape").decode(), text)


def printable_traceback(text: str) -> str:
    """A traceback with indented lines, so that none looks like a line of the log."""
    return "\n".join(f"  {printable(line)}" for line in text.split("\n"))


def escaping_logger(name: str) -> logging.Logger:
    """A logger whose messages are `printable`, whatever handlers and formats the program has."""
    import logging  # Some commands log nothing, and start faster without it.

    logger = logging.getLogger(name)
    logger.addFilter(_escape_record)
    return logger


def _escape_record(record: logging.LogRecord) -> bool:
    """Change only a record with control characters: a program may group records by `msg`, or format tracebacks."""
    import traceback

    with suppress(Exception):  # The handler reports a message that can't be formatted.
        if _CONTROLS.search(message := record.getMessage()):
            vars(record).update(msg=printable(message), args=(), _unescaped=message)
        if record.exc_info and record.exc_info[1] is not None:
            error = traceback.TracebackException.from_exception(record.exc_info[1], lookup_lines=False)
            if _has_controls(error):
                record.exc_text = printable_traceback("".join(error.format()).removesuffix("\n"))
    return True


def _has_controls(error: traceback.TracebackException) -> bool:
    others = [error.__cause__, error.__context__, *(error.exceptions or ())]
    texts = [str(error), *(error.__notes__ or ())]
    return any(map(_CONTROLS.search, texts)) or any(_has_controls(other) for other in others if other is not None)


def unescaped_message(record: logging.LogRecord) -> str:
    """The original message of a record, for a format with its own escapes."""
    return vars(record).get("_unescaped") or record.getMessage()


def shell_word(word: object) -> str:
    """One argument in a printed command, quoted so that a shell reads the same text."""
    text = str(word)
    if printable(text) == text:
        return shlex.quote(text)
    escapes = "".join([f"\\x{byte:02x}" for byte in os.fsencode(text)])
    return f"$'{escapes}'"


def printable_json(text: str) -> str:
    """As `printable`, for JSON without line breaks or tabs between its tokens. It keeps its meaning."""
    return _CONTROLS.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def without_tags(json: str) -> str:
    """Escape "<" as JSON does, so that the browser sees no HTML tag in a page's data."""
    return json.replace("<", "\\u003c")
