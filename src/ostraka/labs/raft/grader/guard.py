"""Guards around the reader's code.

`guarded` turns an exception into a `Mistake` with the lines. `silenced` turns off debugging aids. Code that never
returns is left to `RaftProcess`.
"""

from __future__ import annotations

import sys
import sysconfig
import traceback
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final
from unittest.mock import patch

from ostraka.labs.raft.grader.rules import Mistake

MAX_FRAMES: Final = 4
NO_WAITING: Final = (
    "A handler must not wait. Nothing arrives and no time passes until it returns. Keep what you need in an attribute, "
    "and continue in the handler of the reply."
)
_LIBRARIES: Final = (Path(__file__).parents[3], Path(traceback.__file__).parent, Path(sysconfig.get_path("purelib")))

withheld: Final[deque[str]] = deque(maxlen=200)
"""The last output of the current step, if it is silenced. A step that never returns can't be replayed."""


@contextmanager
def guarded(subject: str) -> Iterator[None]:
    """Run a step of the reader's code. `subject` begins the sentence of the `Mistake`."""
    withheld.clear()
    try:
        yield
    except Mistake:
        raise
    except (Exception, SystemExit) as error:
        lines = lines_of(traceback.extract_tb(error.__traceback__))
        raise Mistake(f"{subject} raises {type(error).__name__}: {error}{lines}", "") from error


@contextmanager
def silenced() -> Iterator[None]:
    """Withhold the output of the reader's code, and skip its breakpoints."""
    with (
        # The streams are not replaced, since a handler of `logging` keeps the one that it was created with.
        patch.object(sys.stdout, "write", withheld.append),
        patch.object(sys.stderr, "write", withheld.append),
        without_breakpoints(),
    ):
        yield


@contextmanager
def without_breakpoints() -> Iterator[None]:
    with patch("sys.breakpointhook", _do_nothing), patch("pdb.Pdb.set_trace", _do_nothing):
        yield


def _do_nothing(*arguments: object, **options: object) -> None:
    pass


@cache
def is_readers(filename: str) -> bool:
    """True for the reader's file and its helper modules. False for Ostraka, Python and installed packages."""
    return not filename.startswith("<") and not any(map(Path(filename).is_relative_to, _LIBRARIES))


def lines_of(frames: Iterable[traceback.FrameSummary]) -> str:
    """The last calls in the reader's code, as in a traceback."""
    text = ""
    for frame in [frame for frame in frames if is_readers(frame.filename)][-MAX_FRAMES:]:
        text += f"\n    {frame.filename}:{frame.lineno}, in {frame.name}"
        if frame.line:
            text += f"\n        {frame.line}"
    return text
