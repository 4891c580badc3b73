"""Conversion of traces to an HTML page, and to the formats of other tools."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from html import escape
from importlib.resources import files
from string import Template
from typing import Any, Final

import msgspec

from ostraka.model.ids import Instant, NodeId
from ostraka.simulation.trace import (
    Answered,
    Arrived,
    Called,
    Died,
    Event,
    Lost,
    Paused,
    RoleEntered,
    Run,
    Sent,
    Violated,
    to_line,
    to_text,
)
from ostraka.style_sheet import base_style
from ostraka.text import without_tags

MAX_DIAGRAM_LINES: Final = 300
"""Maximum number of lines in a sequence diagram.

Only the last lines are kept, because Mermaid can't draw large diagrams.
"""


SCRIPTS: Final = ("run.js", "diagram.js", "playhead.js", "logs.js", "panels.js", "forks.js", "controls.js")
"""The scripts of the page, in the order in which it contains them."""


def html(events: Iterable[Event], server: Mapping[str, object] | None = None) -> str:
    """Convert a trace to a self-contained HTML page. The folder `viewer` has its parts.

    `server`: data of the local server that can run forks, which `view_server` provides. None: the page is a file.
    """
    lines = []
    title = "A simulated run"
    for event in events:
        if isinstance(event, Run):
            title = f"{'Recorded' if event.seed < 0 else f'Seed {event.seed}'}: {event.engine}, {event.workload}"
        lines.append(to_line(event).decode())
    folder = files("ostraka.simulation.tools").joinpath("viewer")
    parts = {name: folder.joinpath(name).read_text(encoding="utf-8") for name in ("page.html", "style.css", *SCRIPTS)}
    return Template(parts["page.html"]).substitute(
        TITLE=escape(title),
        STYLE=base_style() + parts["style.css"],
        SCRIPT="\n".join(parts[name] for name in SCRIPTS),
        SERVER=without_tags(msgspec.json.encode(server).decode()),
        TRACE=without_tags("".join(lines)),
    )


def mermaid(events: Iterable[Event]) -> str:
    """Convert a trace to a Mermaid sequence diagram, for Markdown."""
    lines = []
    for event in events:
        match event:
            case Arrived():
                lines.append(f"n{event.sender}->>n{event.to}: {event.message}")
            case Lost():
                lines.append(f"n{event.sender}-xn{event.to}: {event.message}")
            case Died() | RoleEntered() | Paused():
                lines.append(f"Note over n{event.node}: {str(event).partition(' ')[2]}")
            case Violated():
                # Replace the characters that have a meaning in Mermaid.
                what = event.what.partition("\n")[0].replace(";", ",").replace("#", "no. ")
                lines.append(f"Note over n1: VIOLATED: {what}")
            case _:
                pass
    return "\n    ".join(["sequenceDiagram", *lines[-MAX_DIAGRAM_LINES:]]) + "\n"


def shiviz(events: Iterable[Event]) -> str:
    """Convert a trace to a log with vector clocks, for ShiViz.

    ShiViz can read the log with its standard expression: one line has the host and its clock, the next one the event.
    """
    clocks: dict[str, dict[str, int]] = {}
    carried: dict[int, dict[str, int]] = {}  # The sender's vector clock when it sent a frame, by the frame's id.
    lines = []
    for event in events:
        match event:
            case Sent():
                host = f"n{event.sender}"
            case Arrived():
                host = f"n{event.to}"
            case RoleEntered() | Paused():
                host = f"n{event.node}"
            case _:
                continue
        clock = clocks.setdefault(host, {})
        if isinstance(event, Arrived):
            for other, count in carried[event.id].items():
                clock[other] = max(clock.get(other, 0), count)
        clock[host] = clock.get(host, 0) + 1
        if isinstance(event, Sent):
            carried[event.id] = dict(clock)
        lines.append(f"{host} {msgspec.json.encode(clock).decode()}\n{to_text(event)}\n")
    return "".join(lines)


def perfetto(events: Iterable[Event]) -> str:
    """Convert a trace to JSON for Perfetto and Chrome's tracing.

    Roles and calls become slices, and messages become arrows.
    """
    slices: list[dict[str, Any]] = []
    roles: dict[NodeId, tuple[Instant, str]] = {}
    calls: dict[int, Called] = {}
    client_threads: dict[str, int] = {}
    now: Instant = 0

    def add_slice(phase: str, group: int, thread: int, name: str, at: Instant, **more: Any) -> None:
        slices.append({"ph": phase, "pid": group, "tid": thread, "name": name, "ts": at / 1000, **more})

    def end_role(node: NodeId, at: Instant) -> None:
        started = roles.pop(node, None)
        if started is not None:
            add_slice("X", 1, node, started[1], started[0], dur=(at - started[0]) / 1000)

    for event in events:
        now = event.at
        match event:
            case RoleEntered():
                end_role(event.node, now)
                roles[event.node] = (now, f"{event.role} {event.epoch}")
            case Died():
                end_role(event.node, now)
                add_slice("i", 1, event.node, "dies", now, s="t")
            case Sent():
                add_slice("X", 1, event.sender, f"sends {event.message}", now, dur=1, args={"fields": event.fields})
                add_slice("s", 1, event.sender, event.message, now, id=event.id, cat="frame")
            case Arrived():
                add_slice("X", 1, event.to, f"receives {event.message}", now, dur=1)
                add_slice("f", 1, event.to, event.message, now, id=event.id, cat="frame", bp="e")
            case Called():
                calls[event.id] = event
            case Answered():
                call = calls.pop(event.id)
                thread = client_threads.setdefault(call.client, len(client_threads) + 1)
                add_slice("X", 2, thread, call.asks, call.at, dur=(now - call.at) / 1000, args={"answer": event.how})
            case Violated():
                add_slice("i", 1, 1, f"VIOLATED: {event.what}", now, s="g")
            case _:
                pass
    for node in sorted(roles):
        end_role(node, now)
    names = [(1, 0, "nodes"), (2, 0, "clients"), *[(2, thread, client) for client, thread in client_threads.items()]]
    for group, thread, name in names:
        add_slice("M", group, thread, "thread_name" if thread else "process_name", 0, args={"name": name})
    return msgspec.json.encode({"traceEvents": slices}).decode()


FORMATS: Final[Mapping[str, Callable[[Iterable[Event]], str]]] = {
    ".html": html,
    ".mmd": mermaid,
    ".shiviz": shiviz,
    ".json": perfetto,
}
"""Conversion functions by file extension."""
