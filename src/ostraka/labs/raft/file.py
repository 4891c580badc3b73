"""The reader's file on the disk."""

from __future__ import annotations

from importlib.resources import files
from pathlib import Path

from ostraka.text import shell_word


def create_skeleton(file: Path) -> bool:
    """Write the file with which the reader begins. Returns False if it is there, unchanged. Raises FileExistsError."""
    skeleton = files("ostraka.labs.raft").joinpath("skeleton.py").read_bytes()
    if file.is_file() and file.read_bytes() == skeleton:
        return False
    with file.open("xb") as output:
        output.write(skeleton)
    return True


def read_source(file: Path) -> bytes:
    """Raises ValueError, with the next step."""
    try:
        return file.read_bytes()
    except FileNotFoundError:
        command = f"ostraka lab raft --new {shell_word(file)}"
        raise ValueError(f"There is no file {file}. Put yours there, or begin anew with `{command}`.") from None
    except OSError as error:
        raise ValueError(f"Your file can't be read: {error}") from error
