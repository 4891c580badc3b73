"""The HTML report of a check: the whole history, the order that explains it, and the calls of each violation.

`report.html` in this folder is the template. A page needs no other files.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib.resources import files
from typing import Any, Final

import msgspec

from ostraka.checkers.history import Keyed, Operation, Type, Value, brief
from ostraka.checkers.linearization import Explanation
from ostraka.checkers.search.cycles import Edge
from ostraka.style_sheet import base_style

MAX_TEXT: Final = 120  # Maximum number of characters of a call or a state.
MAX_ELEMENTS: Final = 20  # Maximum number of elements of a state that are shown.


class Section:
    """A part of the report: a violation with its explanation, the operations that show it, and the edges of a cycle."""

    def __init__(self, title: str, story: str, culprits: Sequence[Operation] = (), edges: Sequence[Edge] = ()) -> None:
        """The nodes of the `edges` are indices in `culprits`."""
        self.title: Final = title
        self.story: Final = story
        self.culprits: Final = culprits
        self.edges: Final = edges


def page(
    title: str,
    holds: bool | None,
    report: Sequence[str],
    sections: Sequence[Section],
    history: Sequence[Operation],
    explanation: Explanation | None = None,
) -> str:
    """Create the page. `holds`: the result of the check, or None if it is unknown. `report`: the printed lines."""
    indexes = {(operation.process, operation.called): index for index, operation in enumerate(history)}
    everyone = sorted(
        {operation.process for operation in history}, key=lambda process: (isinstance(process, str), process)
    )
    processes = {process: lane for lane, process in enumerate(everyone)}

    def find(operation: Operation) -> int:
        return indexes[operation.process, operation.called]

    unexplained = [] if explanation is None else [find(operation) for operation in explanation.unexplained]
    data: dict[str, Any] = {
        "title": title,
        "holds": holds,
        "reason": _reason(report, [history[index] for index in unexplained]),
        "report": "\n".join(report),
        "processes": [str(process) for process in processes],
        "calls": [
            [processes[operation.process], operation.called, operation.answered, _kind(operation), _text(operation)]
            for operation in history
        ],
        "steps": []
        if explanation is None
        else [
            [indexes[step.process, step.called], step.moment, _state(step.key, step.state)]  # type: ignore[index]
            for step in explanation.steps
        ],
        "unexplained": unexplained,
        "violations": [
            {
                "title": section.title,
                "story": section.story,
                "calls": [find(culprit) for culprit in section.culprits],
                "edges": [
                    [
                        find(section.culprits[edge.before]),
                        find(section.culprits[edge.after]),
                        (edge.kind.name or "").lower(),
                    ]
                    for edge in section.edges
                ],
            }
            for section in sections
            if section.culprits
        ],
    }
    # Escape "<" as JSON does, so that the browser sees no HTML tag.
    encoded = msgspec.json.encode(data).decode().replace("<", "\\u003c")
    template = files("ostraka.checkers").joinpath("report.html").read_text(encoding="utf-8")
    return template.replace("/*STYLE*/", base_style()).replace("/*DATA*/", encoded)


def _reason(report: Sequence[str], unexplained: Sequence[Operation]) -> str:
    """The result in a sentence."""
    result = next(iter(report), "")
    if not unexplained:
        return result
    first, why = unexplained[0], result.removeprefix("not linearizable: ")
    return f"No order of the calls explains the answer to process {first.process}: {_text(first)}. The reason: {why}"


def _kind(operation: Operation) -> str:
    return operation.type.value if operation.type is not Type.INVOKE else "info"


def _text(operation: Operation) -> str:
    """The call and its result: `write x 5`, `read x → 5`, or the steps of a transaction."""
    if isinstance(operation.argument, Keyed):
        key, argument = operation.argument
        result = operation.result[1] if isinstance(operation.result, tuple) else operation.result
        text = _text(msgspec.structs.replace(operation, argument=argument, result=result))
        f, _, rest = text.partition(" ")
        return _short(f"{f} {brief(key)} {rest}".rstrip())
    steps = operation.result if operation.type is Type.OK else operation.argument
    if operation.f == "txn" and isinstance(steps, tuple):
        return _short(", ".join(" ".join(map(brief, step)) for step in steps if isinstance(step, tuple)))
    return _short(str(operation).removeprefix(f"{operation.process}: ").rpartition("  [")[0])


def _state(key: Value, state: Value) -> str:
    if isinstance(state, tuple | frozenset) and len(state) > MAX_ELEMENTS:
        text = f"{len(state)} elements"
    else:
        text = brief(state)
    return _short(text if key is None else f"{brief(key)}: {text}")


def _short(text: str) -> str:
    return text if len(text) <= MAX_TEXT else text[: MAX_TEXT - 1] + "…"
