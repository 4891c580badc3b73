"""A Sphinx extension that gives the blocking classes their full texts in the reference.

In the source, each text stands once, at the class for asyncio. The docstring of its blocking version only refers to it,
and may add what differs. The reference replaces the referring sentence with that text, without `async` and `await`.
"""

from __future__ import annotations

import inspect
import re
import sys
from operator import attrgetter
from typing import Any

SENTENCE_START = r"(?:^|(?<=\. ))"
REFERRING_WORDS = r"(?:The blocking version of|The arguments are those of|See|[^.\n]+: see)"


def full_text(described: Any, text: str) -> str:
    """The text of a class, method or property for the reference. Texts of other than blocking classes stay the same."""
    described = getattr(described, "fget", described)
    if "blocking" not in (getattr(described, "__module__", None) or ""):
        return text
    name = f"Async{described.__qualname__}"
    reference = re.search(rf"{SENTENCE_START}{REFERRING_WORDS} `{re.escape(name)}`[^.]*\.", text, re.MULTILINE)
    if reference is None:
        return _without_asyncio(text)
    module = sys.modules[described.__module__]
    is_imported = hasattr(module, name.partition(".")[0])
    original = attrgetter(name)(module if is_imported else sys.modules[str(module.__package__)])
    if inspect.isclass(described) and text.strip() == inspect.getdoc(described.__init__):
        original = original.__init__
    shared = _without_asyncio(inspect.cleandoc(original.__doc__ or ""))
    addition = text[reference.end() :].strip()
    is_repeated = " ".join(addition.split()) in " ".join(shared.split())
    return f"{shared}\n" if is_repeated else f"{shared}\n\n{addition}\n"


def _without_asyncio(text: str) -> str:
    text = re.sub(r"\(await ([^()]+\([^()]*\))\)\.", r"\1.", text)  # `(await t.get(key)).value`
    text = re.sub(r"\b(a|one) task\b", r"\1 thread", text)
    text = re.sub(r"\ban (?=`Async[^AEIOU])", "a ", text)
    return re.sub(r"\b(?:async |await |Async(?=[A-Z]))", "", text)


def _replace_text(app: Any, kind: str, name: str, described: Any, options: object, lines: list[str]) -> None:
    lines[:] = full_text(described, "\n".join(lines)).split("\n")


def setup(app: Any) -> None:
    """Change each docstring before conf.py marks its code."""
    app.connect("autodoc-process-docstring", _replace_text, priority=400)
