"""A value that is made from files, and made again when they change."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Generic, TypeVar

from ostraka.errors import ConfigurationError
from ostraka.text import escaping_logger

log = escaping_logger("ostraka.tls")

Value = TypeVar("Value")


class Reloading(Generic[Value]):
    """The result of `load` for the last valid content of these files."""

    def __init__(self, subject: str, files: Sequence[Path], load: Callable[[], Value]) -> None:
        """`subject` names the content in the log. `load` and this method raise ConfigurationError."""
        self.subject: Final = subject
        self._files: Final = files
        self._load: Final = load
        self._stamps = list(map(_stamp, files))
        self._value = load()
        self._problem = ""  # The reason why the last attempt to reload has failed.

    def error(self) -> str:
        """The reason why the current files are not in use; "" if they are."""
        self.current()
        return self._problem

    def current(self) -> Value:
        """The value. It is reloaded first if a file has changed."""
        stamps = list(map(_stamp, self._files))
        if stamps == self._stamps:
            return self._value
        try:
            self._value, self._stamps, self._problem = self._load(), stamps, ""
        except ConfigurationError as error:
            # A file can become readable without a change, as when the process has a free descriptor again.
            self._stamps = [] if isinstance(error.__cause__, OSError) else stamps
            if str(error) != self._problem:
                self._problem = str(error)
                log.error("the changed files can't be used, so the previous %s stay in use: %s", self.subject, error)
        else:
            log.info("renewed %s are in use: %s", self.subject, ", ".join(map(str, self._files)))
        return self._value


def _stamp(path: Path) -> tuple[int, ...]:
    """The properties that show a change of a file. Tools such as `cp -p` keep the time of modification."""
    try:
        status = path.stat()
    except OSError:
        return ()
    return status.st_mtime_ns, status.st_ctime_ns, status.st_ino, status.st_size
