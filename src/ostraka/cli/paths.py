"""The types of arguments that name files or directories."""

from __future__ import annotations

import argparse
from pathlib import Path

from ostraka.errors import ConfigurationError
from ostraka.model.paths import require_local


def path_argument(text: str) -> Path:
    """Parse an argument as a local path, and refuse URLs."""
    try:
        return Path(require_local(text))
    except ConfigurationError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def path_text(text: str) -> str:
    """A path as it was typed, for arguments in which "" or "-" has a meaning."""
    path_argument(text)
    return text
