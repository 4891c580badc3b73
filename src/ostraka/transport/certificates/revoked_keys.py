"""The file `revoked-keys` beside a CA's certificate, which outlasts the data. See `database.access.revocations`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ostraka.database.access.revocations import RECORD, Minimums, as_records, merged
from ostraka.errors import ConfigurationError
from ostraka.system.whole_files import WholeFile
from ostraka.text import read_text

REVOKED_FILE: Final = "revoked-keys"


def read_revoked(folder: Path) -> dict[str, int]:
    """The minimums that a folder records. Raises ConfigurationError, OSError."""
    path = folder / REVOKED_FILE
    if not path.exists():
        return {}
    records = read_text(path).split()
    if not records or not all(map(RECORD.fullmatch, records)):  # No writer leaves it empty, but a broken copy does.
        raise ConfigurationError(f"{path} is damaged: replace it by that of the folder admin, or of another node")
    return merged({}, records)


def merge_revoked(folder: Path, known: Minimums) -> dict[str, int]:
    """Add minimums to those of a folder, and return all. Raises ConfigurationError, OSError."""
    stored = read_revoked(folder)
    records = merged(stored, as_records(known))
    if records != stored:
        with WholeFile(folder / REVOKED_FILE) as new:
            new.temporary.chmod(0o644)  # It has no secret, and its writer may be another user than the node's.
            new.file.write(content_of(records))
            new.finish()
    return records


def content_of(known: Minimums) -> bytes:
    return "".join(f"{record}\n" for record in as_records(known)).encode()
