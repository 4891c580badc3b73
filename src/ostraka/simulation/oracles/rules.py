"""The rules that the oracle checks: for each, its sentence, the section of the paper, and the line of the check.

The sentence is the first one in the docstring of an invariant. For other checks, it is the sentence that begins with
"Check that" in the docstring of the function. The section stands in parentheses after it.
"""

from __future__ import annotations

import inspect
import linecache
import re
import traceback
from pathlib import Path
from types import CodeType, FrameType
from typing import Final, NamedTuple

import ostraka

LINES_AROUND: Final = 6
"""Number of lines before and after a check that the trace contains."""

_ROOT: Final = Path(ostraka.__file__).parent.parent
_PAPERS: Final = {"raft": "Raft", "multipaxos": "Paxos", "pbft": "PBFT"}
_SECTION: Final = re.compile(r"\(((?:[^()]|\([^()]*\))*(?:§|Figure|PMMC|PMS|LeaseGuard|Model)[^()]*)\)", re.IGNORECASE)
_CHECK: Final = "Check that"
_CHECKS: Final = ("simulation/", "invariants.py")  # Code in these places checks rules.


class ViolatedRule(NamedTuple):
    """The violated rule. `trace.Violated` explains the fields."""

    rule: str = ""
    paper: str = ""
    function: str = ""
    source: str = ""
    code: str = ""


def rule_of(check: object) -> str:
    """The rule of an invariant or of a function in one sentence. "": the object makes several checks."""
    if inspect.isfunction(check):
        return _sentence(inspect.getdoc(check) or "")
    if not hasattr(check, "observe"):
        return ""
    return " ".join((inspect.getdoc(type(check)) or "").partition(". ")[0].split()).removesuffix(".") + "."


def violated_rule(error: BaseException) -> ViolatedRule:
    """The rule whose check raised this error. If the production code raised it, the rule is empty."""
    frames = [(frame, line) for frame, line in traceback.walk_tb(error.__traceback__) if _is_own(frame.f_code)]
    while len(frames) > 1 and frames[-1][0].f_code.co_name == "wait_until":
        frames.pop()  # The check is in the caller of `wait_until`.
    if not frames:
        return ViolatedRule()
    frame, line = frames[-1]
    docs = [_doc(frame) for frame, _ in reversed(frames)]
    checked = any(path in frame.f_code.co_filename for path in _CHECKS)  # False: the production code failed itself.
    doc = next((doc for doc in docs if _sentence(doc)), "") if checked else ""
    match = _SECTION.search(doc)
    paper = "" if match is None else " ".join(match[1].split())
    if paper.startswith("§"):
        paper = f"{_PAPERS.get(Path(frame.f_code.co_filename).parent.name, '')} {paper}".strip()
    file = Path(frame.f_code.co_filename)
    source = f"{file.relative_to(_ROOT).as_posix()}:{line}"
    return ViolatedRule(_sentence(doc), paper, frame.f_code.co_qualname, source, _lines_around(str(file), line))


def failed_line(error: BaseException) -> ViolatedRule:
    """The line of the user's program at which this error was raised, or at which it called Ostraka."""
    for frame, line in traceback.walk_tb(error.__traceback__):
        if not _is_own(frame.f_code):
            file = frame.f_code.co_filename
            return ViolatedRule(
                "", "", frame.f_code.co_qualname, f"{Path(file).name}:{line}", _lines_around(file, line)
            )
    return ViolatedRule()


def _is_own(code: CodeType) -> bool:
    return Path(code.co_filename).is_relative_to(_ROOT / "ostraka")


def _doc(frame: FrameType) -> str:
    """The docstring of the invariant that makes this check, or else of the function."""
    owner = type(frame.f_locals.get("self"))
    if frame.f_code.co_name == "observe":
        return f"{_CHECK} {inspect.getdoc(owner)}"
    function = getattr(owner, frame.f_code.co_name, None) or frame.f_globals.get(frame.f_code.co_name)
    return inspect.getdoc(function) or ""


def _sentence(doc: str) -> str:
    """The sentence that begins with "Check that", without these words. "": the text has none."""
    match = re.search(rf"{_CHECK}\s(.+?[.:])(?=\s|$)", doc, re.DOTALL)
    words = "" if match is None else " ".join(match[1].split())
    return words[:1].upper() + words[1:]


def _lines_around(file: str, line: int) -> str:
    numbers = range(max(1, line - LINES_AROUND), line + LINES_AROUND + 1)
    lines = [(number, linecache.getline(file, number)) for number in numbers]
    return "".join(f"{number}  {text}" for number, text in lines if text)
