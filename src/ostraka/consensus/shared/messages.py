"""The fields that the shared rules read from messages. Each engine declares its own messages with these names."""

from __future__ import annotations

from typing import Any, Protocol

from ostraka.model.effects import Why
from ostraka.model.requests import Members


class Numbered(Protocol):
    """A forwarded request, or the response to it."""

    @property
    def life(self) -> int: ...
    @property
    def number(self) -> int: ...


class Forward(Numbered, Protocol):
    epoch: Any  # A term or a ballot.
    requests: bytes


class ForwardChange(Numbered, Protocol):
    epoch: Any
    members: Members
    base: Members | None


class ForwardRefused(Numbered, Protocol):
    @property
    def why(self) -> Why: ...


class PriorityClaim(Protocol):
    epoch: Any
    priority: int
