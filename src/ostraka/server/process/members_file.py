"""The last known members, in a file beside the configuration file, where it can outlast the data directory.

`--initial-cluster` can't grow with the cluster, since all founders must have the same one. So with `--auto-join`, an
empty member also asks the members in this file. The running member and `ostraka init --add-member` write it.

Evidence: tests/server/process/test_discovery.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import msgspec

from ostraka.errors import ConfigurationError
from ostraka.files import WholeFile
from ostraka.text import decode_text
from ostraka.transport.urls import is_valid


class _Content(msgspec.Struct, frozen=True):
    token: str
    peer_urls: list[str]

    def __post_init__(self) -> None:
        if not all(map(is_valid, self.peer_urls)):
            raise ValueError("a URL is invalid")


def beside(config_file: Path) -> Path:
    return Path(f"{config_file}.members")


def read(path: Path, token: str) -> list[str]:
    """The peer URLs; none if the file is missing, or is for another token. Raises ConfigurationError."""
    try:
        content = msgspec.json.decode(decode_text(path.read_bytes()), type=_Content)
    except FileNotFoundError:
        return []
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise ConfigurationError(
            f"{path} can't be read: {error}; copy it from another member, or delete it if no other member has data"
        ) from None
    return content.peer_urls if content.token == token else []


def write(path: Path, token: str, peer_urls: Iterable[str]) -> None:
    """Replace the file if it differs. Raises OSError."""
    content = msgspec.json.encode(_Content(token, sorted(peer_urls))) + b"\n"
    if not path.exists() or path.read_bytes() != content:
        with WholeFile(path) as new:
            new.temporary.chmod(0o644)  # It has no secret, and its writer may be another user than the node's.
            new.file.write(content)
            new.finish()
