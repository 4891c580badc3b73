"""The identity of a data directory: cluster, member and disk, in a file that is written once.

A replica that lost its disk has forgotten its promises. So each disk has its own id: a blank disk under the name of an
old member is detected, and so is a disk copied from another member.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c

from ostraka.errors import Corruption, NewerFormat, WrongIdentity
from ostraka.storage.disk import Disk, Files, read_whole
from ostraka.text import shell_word

FILE: Final = "identity"
FORMAT: Final = 1
SYNC_POINTS: Final = ("identity.content", "identity.name")
RECOVER_ADVICE: Final = (
    "before you restore anything from a backup, stop all nodes, and give all their data directories to "
    "`ostraka recover`, which may save newer data"
)
REJOIN_ADVICE: Final = (
    "if the other nodes still serve all data, remove this node from the cluster, and add it anew with a new data "
    f"directory; otherwise, {RECOVER_ADVICE}"
)
RESTORE_ADVICE: Final = (
    f"restore this file, which never changes, from any copy of this data directory; without one, {REJOIN_ADVICE}"
)
_NEW: Final = "identity.new"


def salvage_advice(directory: Path) -> str:
    """The next step for a single member whose table is damaged."""
    return f"before you restore anything from a backup, run {recover_command(directory)}, which saves what is readable"


def recover_command(directory: Path) -> str:
    """The command that saves the data of a single member, in backticks."""
    old, new = (shell_word(f"{directory.absolute()}{suffix}") for suffix in ("", "-recovered"))
    return f"`ostraka recover {old} --data-dir {new}`"


class Identity(NamedTuple):
    """The 64-bit ids of a data directory's cluster, member and disk."""

    cluster: int
    member: int
    disk: int

    def require(self, found: Identity, where: str) -> None:
        """Raise WrongIdentity if `found` differs. `where` names its source in the error."""
        for what, ours, theirs in zip(self._fields, self, found, strict=True):
            if ours != theirs:
                raise WrongIdentity(
                    f"{where} belongs to {what} {theirs:016x}, and this is {what} {ours:016x}: start with the flags "
                    f"of {what} {theirs:016x}, or with another data directory"
                )


def read_identity(disk: Files) -> Identity | None:
    """Read the directory's identity; None for a new directory. Raises Corruption, NewerFormat."""
    if FILE not in disk.names():
        return None
    data = read_whole(disk, FILE)
    first, _, rest = data.partition(b"\n")
    text, _, checksum = data.rpartition(b"crc32c ")
    if checksum != b"%08x\n" % google_crc32c.value(text) or not first.startswith(b"ostraka identity "):
        raise Corruption(f"{FILE}, offset 0: damaged: {data[:120]!r}; {RESTORE_ADVICE}")
    version = version_in(FILE, first)
    if version > FORMAT:
        raise NewerFormat(
            f"{FILE} has format {version}, and this version of Ostraka knows {FORMAT}: start the newer version that "
            "wrote it; nothing was changed"
        )
    try:
        return Identity(*(int(line.split()[1], 16) for line in rest.splitlines()[:3]))
    except (IndexError, TypeError, ValueError) as error:  # The checksum may be right by chance, or forged.
        raise Corruption(f"{FILE}, offset 0: not an identity: {data[:120]!r}; {RESTORE_ADVICE}") from error


def version_in(name: str, first: bytes) -> int:
    """The format's version in a file's first line. Raises Corruption."""
    number = first.rpartition(b" ")[2]
    if not number.isdigit() or len(number) > 9:
        raise Corruption(f"{name}, offset 0: there is no version in {first[:80]!r}; {REJOIN_ADVICE}")
    return int(number)


def write_identity(disk: Disk, identity: Identity) -> None:
    """Write the identity of a new directory atomically and durably. Blocks. Raises OSError."""
    lines = [f"ostraka identity {FORMAT}"]
    lines += [f"{what} {number:016x}" for what, number in zip(identity._fields, identity, strict=True)]
    text = "".join(f"{line}\n" for line in lines).encode()
    file = disk.create(_NEW)
    file.append(text + b"crc32c %08x\n" % google_crc32c.value(text))
    file.flush("identity.content")
    file.close()
    disk.rename(_NEW, FILE)
    disk.flush_dir("identity.name")
