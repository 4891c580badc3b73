"""All consensus engines, by the names that are used in flags, in messages between members, and in data directories."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Final

from ostraka.loading import load
from ostraka.model.engine import Consensus


class Engines(Mapping[str, Consensus]):
    """Loads the modules of an engine when it is first used, since most processes use only one engine."""

    _names = ("raft", "multipaxos", "pbft")

    def __getitem__(self, name: str) -> Consensus:
        if name not in self._names:
            raise KeyError(f"there is no engine {name!r}: choose {', '.join(self._names)}")
        engine: Consensus = getattr(import_module(f"ostraka.consensus.{name}"), name.upper())
        return engine

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


ENGINES: Final[Mapping[str, Consensus]] = Engines()


def find_engine(name: str) -> Consensus:
    """A built-in engine by its name, or the user's own as `module:name`. Raises ValueError.

    This imports code, so the name must come from the user, never from a data directory or a peer.
    """
    if name in ENGINES:
        return ENGINES[name]
    if ":" not in name:
        raise ValueError(f"there is no engine {name!r}; there are {', '.join(ENGINES)}, and your own as module:name")
    engine = load(name, "engine")
    if not isinstance(engine, Consensus) or ":" in engine.name:
        raise ValueError(f"{name} is not an engine: define an ostraka.model.engine.Consensus with no colon in its name")
    return engine
