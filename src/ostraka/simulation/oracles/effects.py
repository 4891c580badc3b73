"""The oracle of effects, for all workloads: a refused call never has an effect, and no call has two."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable
from typing import Final

from ostraka.errors import NotExecuted, OstrakaError
from ostraka.model.requests import Request
from ostraka.node.group import Group


class Effects:
    """Counts calls and their effects, by the name of the call.

    Calls whose effects can't be told apart have the same name. Together, they have at most one effect for each call
    that was not refused. An effect may be reported before or after the end of its call.
    """

    def __init__(self) -> None:
        self._calls: Final[Counter[Hashable]] = Counter()
        self._refusals: Final[dict[Hashable, list[str]]] = defaultdict(list)
        self._effects: Final[dict[Hashable, list[str]]] = defaultdict(list)

    def began(self, name: Hashable) -> None:
        """Record a call, with all its attempts."""
        self._calls[name] += 1

    def failed(self, name: Hashable, error: OstrakaError) -> None:
        """Record the error of a call. `NotExecuted`, and so also `Conflict`, promises that it has no effect."""
        if isinstance(error, NotExecuted):
            self._refusals[name].append(f"{type(error).__name__}: {error}")
            self._check(name)

    def took_effect(self, name: Hashable, position: str) -> None:
        """Record an effect, such as one "in revision 7". Unknown names are ignored: members make own requests."""
        if name in self._calls:
            self._effects[name].append(position)
            self._check(name)

    def propose(
        self, group: Group, request: Request, on_reply: Callable[[bytes | None, OstrakaError | None], None]
    ) -> None:
        """Propose a request to the default group as a call. `Replay` reports its executions."""

        def answered(reply: bytes | None, error: OstrakaError | None) -> None:
            if error is not None:
                self.failed(request, error)
            on_reply(reply, error)

        self.began(request)
        group.propose(request, answered)

    def _check(self, name: Hashable) -> None:
        """Check that a refused call has no effect, and that no call has two."""
        calls, refusals, effects = self._calls[name], self._refusals.get(name, []), self._effects.get(name, [])
        assert len(effects) <= calls, f"{name} took effect once too often: {', and '.join(effects)}"
        assert len(effects) <= calls - len(refusals), f"{name} took effect {effects[-1]}, but ended in {refusals[-1]}"
