"""A workload of reads at all consistency levels. Each level has a checker for the history of its reads and all writes.

Each client is a session. It sends each request to a random node, with the newest revision that it has written or read.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.checkers.history import Operation, Value
from ostraka.checkers.models import Independent, Register
from ostraka.checkers.sessions import check_sessions
from ostraka.checkers.staleness import by_recorded_time, check_bounded
from ostraka.database import commands
from ostraka.database.commands import Put, Range, RangeDone
from ostraka.errors import OstrakaError
from ostraka.model.consistency import Consistency, ReadLevel
from ostraka.model.ids import MILLISECOND, NodeId, Rng, roll
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.reads.levels import LeveledReads
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.workloads.histories import Call, Program, RecordedWorkload

KEYS: Final = 3


class Levels(RecordedWorkload):
    """The workload of reads at all levels. A read at the level bounded is the operation `bounded`, and so on."""

    trusts_clocks = True  # Bounded reads do, so no fault makes a clock jump.

    def __init__(self, world: Simulation, rng: Rng) -> None:
        super().__init__(world, rng)
        self.max_staleness: Final = (5, 40, 300)[roll(rng, 3)] * MILLISECOND
        self._reads: Final[dict[NodeId, LeveledReads]] = {}
        self._revisions: Final[dict[int, int]] = defaultdict(int)  # The newest revision that each client has seen.

    def serve(self, node: NodeId, host: Host, group: Group) -> None:
        """Create the node's reads, as its server does."""

        def revision() -> int:
            return int(group.query(commands.ReadStatus()).revision)

        self._reads[node] = LeveledReads(host.clock, group, revision)

    def operation(self) -> tuple[str, Value, Program]:
        key = roll(self._rng, KEYS)
        if roll(self._rng, 3) == 0:
            element = self._element()
            return "write", (key, element), self._write(key, element)
        return list(Consistency)[roll(self._rng, len(Consistency))], (key, None), self._read(key)

    def _write(self, key: int, element: int) -> Program:
        yield Put(b"k%d" % key, b"%d" % element)
        return key, element

    def _read(self, key: int) -> Program:
        reply: RangeDone = yield Range(b"k%d" % key)
        return key, int(reply.kvs[0].value) if reply.kvs else None

    def _begin_read(self, call: Call, command: commands.Command) -> None:
        level = ReadLevel(Consistency(call.f), self.max_staleness, self._revisions[call.client])
        if level.consistency is Consistency.BOUNDED:
            level = msgspec.structs.replace(level, revision=0)
        self._reads[call.node].wait(level, partial(self._read_index_ready, call, command))

    def _read_index_ready(self, call: Call, command: commands.Command, error: OstrakaError | None) -> None:
        if error is not None:
            self._world.counts[f"{call.f}: {type(error).__name__}"] += 1
        super()._read_index_ready(call, command, error)

    def _continue_program(self, call: Call, reply: Any) -> None:
        if reply is not None and not call.over:
            self._revisions[call.client] = max(self._revisions[call.client], reply.revision)
        super()._continue_program(call, reply)

    def check_history(self, history: Sequence[Operation]) -> None:
        """Check each level."""
        for level in Consistency:
            problem = self.violation(history, level, level)
            assert not problem, f"{level} reads: {problem}"

    def violation(self, history: Sequence[Operation], reads: Consistency, level: Consistency) -> str:
        """The reason why the reads that were made at the level `reads` do not have `level`, or ""."""
        part = [
            msgspec.structs.replace(operation, f="write" if operation.f == "write" else "read")
            for operation in history
            if operation.f in ("write", reads)
        ]
        if level is Consistency.SESSION:
            breaches = check_sessions(part, keyed=True).breaches
            return str(breaches[0]) if breaches else ""
        staleness = {Consistency.LINEARIZABLE: 0, Consistency.BOUNDED: self.max_staleness}.get(level, self._world.now)
        verdict = check_bounded(part, by_recorded_time(self.history, staleness), Independent(Register()))
        return "" if verdict.holds else str(verdict)
