"""The file of `--cluster-keys`: a bootstrap file, or a plain list of the members' public keys.

Both have a line `NAME KEY` for each member. A bootstrap file also has these lines, and never changes:

    cluster=NAME
    administrator=NAME KEY
    restored=HASH

The ids of its cluster and of the first members are hashes of its content. So processes with different files are in
different clusters, and accept none of each other's signatures.

Evidence: tests/transport/test_key_file.py. Design: docs/decisions/0060-membership-is-signed-state.md.
"""

from __future__ import annotations

import re
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec

from ostraka.errors import ConfigurationError
from ostraka.model.ids import NodeId
from ostraka.text import read_text

MADE_BY: Final = "`ostraka keys init DIR NAME…` makes the keys of a cluster, and `ostraka keys new` a single one"

_KEY: Final = re.compile(r"(administrator\s*=\s*)?([^\s=]+)\s+([0-9a-fA-F]{64})")
_SETTING: Final = re.compile(r"(cluster|restored)\s*=\s*(\S+)")


class KeyFile(msgspec.Struct, frozen=True):
    """The content of the file. Keys are listed by name."""

    members: dict[str, bytes]
    administrators: dict[str, bytes] = {}
    name: str = ""  # The cluster's name. Only a bootstrap file has one.
    restored: str = ""  # The hash of the backup from which the cluster begins; "": it begins empty.

    @property
    def is_bootstrap_file(self) -> bool:
        return self.name != ""

    @property
    def cluster_id(self) -> int:
        """The id of the cluster that this file bootstraps. Comments and the order of lines don't change it."""
        return _id_of((self.name, self.restored, sorted(self.members.items()), sorted(self.administrators.items())))

    def member_ids(self) -> dict[str, NodeId]:
        """The ids of the initial members."""
        return {name: _id_of((self.cluster_id, key)) for name, key in self.members.items()}


def _id_of(content: object) -> int:
    return int.from_bytes(blake2b(msgspec.msgpack.encode(content), digest_size=8).digest(), "big") or 1


def read_key_file(path: Path) -> KeyFile:
    """Read the file. Raises ConfigurationError."""
    try:
        text = read_text(path)
    except OSError as error:
        raise ConfigurationError(f"--cluster-keys: {path} can't be read: {error}; {MADE_BY}") from error
    members: dict[str, bytes] = {}
    administrators: dict[str, bytes] = {}
    settings: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, text.splitlines()), start=1):
        location = f"--cluster-keys: {path}, line {number}"
        if not line or line.startswith("#"):
            continue
        if match := _SETTING.fullmatch(line):
            if settings.setdefault(match[1], match[2]) != match[2]:
                raise ConfigurationError(f"{location}: an earlier line has another value for {match[1]}: keep one")
        elif match := _KEY.fullmatch(line):
            keys, name, key = administrators if match[1] else members, match[2], bytes.fromhex(match[3])
            if name in keys or key in (*members.values(), *administrators.values()):
                raise ConfigurationError(f"{location}: this name or key is there twice")
            keys[name] = key
        else:
            raise ConfigurationError(
                f"{location}: {line!r} is not a name and 64 hexadecimal digits, nor `cluster=NAME` or "
                f"`administrator=NAME KEY`; {MADE_BY}"
            )
    if (administrators or settings) and "cluster" not in settings:
        raise ConfigurationError(f"--cluster-keys: {path} is an incomplete bootstrap file: add a line `cluster=NAME`")
    return KeyFile(members, administrators, settings.get("cluster", ""), settings.get("restored", ""))
