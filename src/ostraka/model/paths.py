"""Paths that users give."""

from __future__ import annotations

import re
from typing import Final

from ostraka.errors import ConfigurationError

CONFIG_DIR: Final = "${config-dir}"  # In a configuration file, this stands for the directory of the file.

# One slash is enough, since `Path` merges two. One letter is not, since it is a drive of Windows.
_URL: Final = re.compile(r"""[\s"']*([a-z][a-z0-9+.-]+:(?=[/\\])|s3:)""", re.IGNORECASE)


def is_url(given: str) -> bool:
    return _URL.match(given) is not None


def require_local(given: str, option: str = "the path") -> str:
    """Return a path. Raises ConfigurationError for a URL, which the system would take for a folder such as `s3:`."""
    if found := _URL.match(given):  # The error omits the rest, which may have a password.
        raise ConfigurationError(
            f"{option} begins with {found[1]!r} like a URL, but must be local: only `ostraka backup` can use S3. For a "
            "local folder with such a name, give its absolute path"
        )
    return given
