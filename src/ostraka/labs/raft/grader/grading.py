"""Grading: loads the reader's file, runs the simulated stages, and describes the first run that fails."""

from __future__ import annotations

import hashlib
import linecache
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import decode_source, module_from_spec
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from ostraka.labs.raft.grader.guard import guarded, is_readers, silenced
from ostraka.labs.raft.grader.observed import ObservedCluster
from ostraka.labs.raft.grader.rules import Mistake, seconds
from ostraka.labs.raft.grader.stages import Stage
from ostraka.labs.raft.replica import ENGINE_NAME
from ostraka.model.engine import Consensus

MODULE: Final = "graded_raft"  # The file's own name may be no module name, or that of another module.
STORY_LINES: Final = 14

_sources: Final[dict[str, bytes]] = {}  # The reader's file and its helper modules, as this process has loaded them.


class FailedRun(NamedTuple):
    """A simulated run, stopped at a mistake."""

    summary: str
    mistake: Mistake
    cluster: ObservedCluster
    replay: Callable[[], FailedRun | None]  # Makes the same run again, with the reader's output and breakpoints.

    def story(self) -> list[str]:
        lines = [f"{seconds(line.at):>9}  {line.text}" for line in self.cluster.story]
        return lines if len(lines) <= STORY_LINES else [f"{'':9}  ...", *lines[-STORY_LINES:]]

    def table(self) -> list[str]:
        """The members at the end, after a row of headings."""
        rows = [["member", "role", "term", "voted_for", "leader_id", "commit_index", "log (index: term)"]]
        for n, state in self.cluster.states.items():
            role = state.role if self.cluster.members[n].engine else "down"
            parts = []
            for term, indexes in groupby(range(1, len(state.log)), lambda index: state.log[index].term):  # noqa: B023
                first, *rest = indexes
                parts.append(f"{first}-{rest[-1]}: {term}" if rest else f"{first}: {term}")
            cells = (role, state.term, state.voted_for, state.leader_id, state.commit, ", ".join(parts))
            rows.append([f"n{n}", *map(str, cells)])
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def load(file: Path, source: bytes) -> Consensus:
    """Run the reader's file as `MODULE`, and return its engine. Raises Mistake."""
    loader = SourceFileLoader(MODULE, str(file))  # Tracebacks ask for it.
    module = sys.modules[MODULE] = module_from_spec(ModuleSpec(MODULE, loader))
    module.__file__ = str(file)
    if (folder := str(file.resolve().parent)) not in sys.path:
        sys.path.append(folder)  # For helper modules. It is last, so that a `random.py` there can't break the grader.
    _keep(str(file), source)
    known = set(sys.modules)
    with guarded(str(file)):
        exec(compile(source, file, "exec", dont_inherit=True), vars(module))
    for name in set(sys.modules) - known:
        path = getattr(sys.modules[name], "__file__", None)
        if path and is_readers(path):
            with suppress(OSError):
                _keep(path, Path(path).read_bytes())
    engine = getattr(module, "ENGINE", None)
    if not isinstance(engine, Consensus) or engine.name != ENGINE_NAME:
        raise Mistake(f"{file} has no engine of this lab.", "It must end with ENGINE = make_engine(...).")
    return engine


def _keep(path: str, source: bytes) -> None:
    """Let errors quote the code that runs, also after the reader has edited its file."""
    _sources[path] = source
    with suppress(SyntaxError, UnicodeError):  # `compile` explains a wrong encoding.
        lines = [f"{line}\n" for line in decode_source(source).split("\n")]
        linecache.cache[path] = (len(source), None, lines, path)  # Without a time, it is never read again.


def loaded_version() -> str:
    """A checksum of all code of the reader that `load` has run."""
    return hashlib.sha256(repr(sorted(_sources.items())).encode()).hexdigest()


def first_failure(engine: Consensus, stage: Stage, first_seed: int = 0) -> FailedRun | None:
    """Make the runs of a stage silently, until one fails. The same file always gives the same result."""
    with silenced():
        for run, sizes in stage.runs.items():
            for seed, nodes in enumerate(sizes, first_seed):
                if failed := _try_run(engine, stage, run, seed, nodes):
                    return failed
    return None


def _try_run(
    engine: Consensus, stage: Stage, run: Callable[[ObservedCluster], None], seed: int, nodes: int
) -> FailedRun | None:
    cluster = ObservedCluster(engine, seed, nodes, stage.checks)
    try:
        cluster.heal()
        run(cluster)
    except Mistake as mistake:
        return FailedRun(run.__doc__ or "", mistake, cluster, partial(_try_run, engine, stage, run, seed, nodes))
    return None
