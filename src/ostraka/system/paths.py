"""The spelling of paths."""

import sys
from typing import Final

_DRIVES: Final = [chr(case + letter) + ":" for case in b"Aa" for letter in range(26)]
_ON_WINDOWS: Final = (".\\", "..\\", "\\", "~\\", *[drive + slash for drive in _DRIVES for slash in "\\/"])

NATIVE_PREFIXES: Final = _ON_WINDOWS if sys.platform == "win32" else ()
"""The beginnings that only a path has, besides those of POSIX."""

MAX_PATH_LENGTH: Final = 259 if sys.platform == "win32" else 1023
"""The length of a path that always works. Windows allows more only after a change of its settings."""
