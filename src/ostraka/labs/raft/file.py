"""The reader's file on the disk."""

from __future__ import annotations

from importlib.resources import files
from pathlib import Path

from ostraka.text import shell_word


def create_skeleton(file: Path) -> None:
    """Write the file with which the reader begins. Raises FileExistsError."""
    with file.open("xb") as output:
        output.write(files("ostraka.labs.raft").joinpath("skeleton.py").read_bytes())


def read_source(file: Path) -> bytes:
    """Raises ValueError, with the next step."""
    try:
        return file.read_bytes()
    except FileNotFoundError:
        command = f"ostraka lab raft --new {shell_word(file)}"
        raise ValueError(f"There is no file {file}. Put yours there, or begin anew with `{command}`.") from None
    except OSError as error:
        raise ValueError(f"Your file can't be read: {error}") from error
