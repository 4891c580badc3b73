"""Converts the events of a run to lines of text. Only events that matter in a lab are included."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from ostraka.labs.lesson import READY
from ostraka.labs.picture.scenes import Actor
from ostraka.model.ids import NodeId
from ostraka.simulation.trace import (
    Answered,
    Arrived,
    Called,
    Cut,
    Died,
    Event,
    Healed,
    Link,
    Lost,
    Note,
    Run,
    Sent,
    Started,
    Violated,
)

SHOWN_ENTRIES: Final = 4  # Only the last entries of a log are shown.
MAX_LINES: Final = 16  # Maximum lines for one step. If there are more, those in the middle are left out.
NETWORK: Final = "the network connects: "
MEMBER_NOTE: Final = re.compile(r"n\d")  # Such notes are lines of a member's own log, which are not shown.
MAX_LENGTH: Final = 150  # Maximum length of a line in characters.
HIDDEN_FIELDS: Final = re.compile(r" (life|lease|round|conflict|handed_over|digest|signature|seals|stable|entry)=\S+")


def lines_of(events: Sequence[Event], first: int, messages: frozenset[str]) -> list[str]:
    """Describe the events from position `first` on. Of all messages, only those of these kinds are described.

    A message that equals an earlier one, such as a heartbeat, is left out.
    """
    fields: dict[int, str] = {}
    lines: list[str] = []
    known: set[str] = {""}
    nodes: tuple[NodeId, ...] = ()
    is_recorded = False
    cut: set[Link] = set()
    down: set[NodeId] = set()
    for position, event in enumerate(events):
        line = message = ""
        match event:
            case Sent() if event.message in messages:
                fields[event.id] = HIDDEN_FIELDS.sub("", event.fields).replace("=[]", "=none")
            case Arrived() if event.id in fields:
                message = f"n{event.sender} → n{event.to}  {event.message} {fields[event.id]}"
            case Lost() if event.id in fields and event.to not in down:
                message = f"n{event.sender} × n{event.to}  {event.message}: lost"
            case Called() | Answered() | Cut() | Healed() if is_recorded:
                pass  # A lab with real members notes these in its own words, and in their exact order.
            case Called() | Answered() | Violated():
                line = str(event).partition("\n")[0]
                line = line if len(line) < MAX_LENGTH else f"{line[:MAX_LENGTH]}…"
            case Died() | Started():
                line = str(event)
                down = down | {event.node} if isinstance(event, Died) else down - {event.node}
            case Run():
                nodes = event.nodes
                is_recorded = event.seed < 0
            case Cut() | Healed():
                cut = cut | {*event.links} if isinstance(event, Cut) else cut - {*event.links}
                if lines and lines[-1].startswith(NETWORK):
                    lines.pop()
                lines += [network_line(nodes, cut)] if position >= first else []
            case Note() if event.text == READY:
                lines.clear()
            case Note() if not MEMBER_NOTE.match(event.text):
                line = event.text
            case _:
                pass
        if position >= first and (line or message not in known):
            lines.append(line or message)
        known.add(message)
    if len(lines) > MAX_LINES:
        half = MAX_LINES // 2
        lines[half:-half] = [f"… {len(lines) - MAX_LINES} more"]
    return lines


def table_of(actors: Sequence[Actor]) -> list[list[str]]:
    """One row for each actor that has a state, after a row with the names of the columns."""
    rows = []
    for actor in actors:
        log = ", ".join([f"{entry.index} {entry.content} ({entry.epoch})" for entry in actor.log[-SHOWN_ENTRIES:]])
        if actor.facts:
            state = {} if actor.role == "down" else {**actor.facts, "log, without internal entries": log}
            rows.append({"": actor.name, "role" if actor.kind == "member" else "state": actor.role, **state})
    columns = list(dict.fromkeys([column for row in rows for column, value in row.items() if value]))
    return [columns, *[[row.get(column, "") for column in columns] for row in rows]]


def network_line(nodes: Sequence[NodeId], cut: set[Link]) -> str:
    """The groups of members that can exchange messages, such as "the network connects: n1 n2 | n3"."""
    sides: list[list[NodeId]] = []
    for node in nodes:
        side = next((side for side in sides if (side[0], node) not in cut), None)
        if side is None:
            sides.append([node])
        else:
            side.append(node)
    return NETWORK + " | ".join([" ".join([f"n{node}" for node in side]) for side in sides])
