"""The last known members, in a file beside the configuration file, where it can outlast the data directory.

`--initial-cluster` can't grow with the cluster, since all initial members need the same one. So with `--auto-join`, an
empty member goes by the members in this file. The running member and `ostraka init --add-member` write it.

Evidence: tests/server/joining/test_discovery.py. Design: docs/decisions/0078.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ostraka.errors import ConfigurationError
from ostraka.system.whole_files import WholeFile
from ostraka.text import decode_text
from ostraka.transport.urls import endpoint, is_valid

MAX_REMOVED: Final = 64  # The first ones are kept, since flags list those.


class Record(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of the file."""

    token: str
    peer_urls: list[str]
    removed: list[str] = []  # The peer URLs of former members.

    def __post_init__(self) -> None:
        if not all(map(is_valid, (*self.peer_urls, *self.removed))):
            raise ValueError("a URL is invalid")


def beside(config_file: Path) -> Path:
    return Path(f"{config_file}.members")


def read(path: Path, token: str) -> Record:
    """The record; an empty one if the file is missing, or is for another token. Raises ConfigurationError."""
    try:
        content = msgspec.json.decode(decode_text(path.read_bytes()), type=Record)
    except FileNotFoundError:
        return Record(token, [])
    except (OSError, ValueError, msgspec.DecodeError) as error:
        raise ConfigurationError(
            f"{path} can't be read: {error}; copy it from another member, or delete it if no other member has data"
        ) from None
    return content if content.token == token else Record(token, [])


def write(path: Path, token: str, peer_urls: Iterable[str]) -> None:
    """Replace the file if it differs. Raises OSError."""
    current, removed = sorted(peer_urls), []
    with suppress(ConfigurationError):  # A damaged file is replaced.
        before = read(path, token)
        addresses = {*map(endpoint, current)}
        removed = [url for url in (*before.removed, *before.peer_urls) if endpoint(url) not in addresses]
    content = msgspec.json.encode(Record(token, current, removed[:MAX_REMOVED])) + b"\n"
    if not path.exists() or path.read_bytes() != content:
        with WholeFile(path) as new:
            new.temporary.chmod(0o644)  # It has no secret, and its writer may be another user than the node's.
            new.file.write(content)
            new.finish()
