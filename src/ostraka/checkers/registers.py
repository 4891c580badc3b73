"""Isolation levels of transactions on registers, if each value is written to a key only once.

Follows:  Biswas and Enea, "On the Complexity of Checking Transactional Consistency" (2019), for read committed, read
          atomic and causal: axioms add the required order of writers to a graph, which must have no cycle; Huang et
          al., "Efficient Black-box Checking of Snapshot Isolation in Databases" (2023), and Cerone and Gotsman,
          "Analysing Snapshot Isolation" (2016), for snapshot isolation and serializability: a search for an order of
          writers without forbidden cycles.
Departs:  read committed ignores session order, so that all higher levels imply it. Read atomic and causal require it,
          as in the paper. A transaction with unknown outcome counts as committed if another one has read its writes.
          The initial value is nil.
Evidence: tests/checkers/test_registers.py compares with brute force.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from ostraka.checkers.history import Operation, Type, Value, ends, show
from ostraka.checkers.isolation import (
    Anomaly,
    Level,
    Verdict,
    explain_order,
    implied,
    make_verdict,
    micro_operations,
    name,
)
from ostraka.checkers.search.counterexamples import OutOfTime, minimize
from ostraka.checkers.search.cycles import Edge, Graph, Kind, SearchBudget, add_real_time_order, add_session_order
from ostraka.checkers.search.orders import (
    MAX_ROUNDS,
    ConditionalEdge,
    ForbiddenCycles,
    Polygraph,
    Writers,
    find_forced_cycle,
    has_allowed_order,
    nodes_in_possible_cycles,
)

_FORBIDDEN: Final[dict[Level, frozenset[str]]] = {
    Level.READ_COMMITTED: frozenset({"unwritten-value", "future-read", "G1a", "G1b", "internal", "read-committed"}),
    Level.READ_ATOMIC: frozenset({"read-atomic"}),
    Level.CAUSAL: frozenset({"causal"}),
    Level.SNAPSHOT_ISOLATION: frozenset({"snapshot-isolation"}),
    Level.SERIALIZABLE: frozenset({"serializable"}),
    Level.STRONG_SESSION_SNAPSHOT_ISOLATION: frozenset({"strong-session-snapshot-isolation"}),
    Level.STRONG_SESSION_SERIALIZABLE: frozenset({"strong-session-serializable"}),
    Level.STRONG_SNAPSHOT_ISOLATION: frozenset({"strong-snapshot-isolation"}),
    Level.STRICT_SERIALIZABLE: frozenset({"strict-serializable"}),
}
"""The anomalies that each level forbids, besides those of the levels that it implies."""

_WITHOUT_SESSIONS: Final = frozenset({Level.READ_COMMITTED, Level.SNAPSHOT_ISOLATION, Level.SERIALIZABLE})
"""Levels that do not require session order."""

_SEARCHED_LEVELS: Final = (
    Level.SNAPSHOT_ISOLATION,
    Level.STRONG_SESSION_SNAPSHOT_ISOLATION,
    Level.STRONG_SNAPSHOT_ISOLATION,
    Level.SERIALIZABLE,
    Level.STRONG_SESSION_SERIALIZABLE,
)
"""Levels that need a search for an order of writes, except strict serializable, which is checked before them."""


def check_registers(
    history: Sequence[Operation],
    max_rounds: int = MAX_ROUNDS,
    go_on: Callable[[], bool] = lambda: True,
    level: Level | None = None,
    found: Callable[[], object] = lambda: None,
    known: Anomaly | None = None,
) -> Verdict:
    """Find the isolation levels of transactions (`txn`) of [["w" key value] ["r" key value] …].

    Read committed, read atomic and causal take polynomial time. The other levels may need a SAT solver
    (`ostraka[sat]`). They are unknown if it is not installed, or if `max_rounds` of its solutions had forbidden cycles.
    `go_on` must return False after the deadline. With a `level`, only this one is checked. Other levels are
    unknown, unless they follow from the result. `found` is called as soon as a search has refuted a level, before the
    search for the transactions that show the violation. A level that the `known` anomaly refutes is not searched again.
    Raises ValueError if a value is written to a key twice, or if the history has other operations.
    """
    registers = Registers(history, go_on, found, known)
    anomalies = list(registers.anomalies)
    if level is not None:
        return _check_level(level, registers, max_rounds, go_on)
    unknown = []
    for level, axiom in _AXIOMS.items():
        if not anomalies:
            forced = registers.saturate(level, axiom)
            anomalies += forced or []
            unknown += [level] if forced is None else []
    # If the history is strict serializable, all other levels hold, too, and need no search.
    strict = None if anomalies else registers.find_violation(Level.STRICT_SERIALIZABLE, max_rounds)
    unknown += [Level.STRICT_SERIALIZABLE] if strict is None else []
    for level in _SEARCHED_LEVELS if strict != [] else ():
        if any(str(weaker) in {anomaly.name for anomaly in anomalies} for weaker in _weaker_searched_levels(level)):
            continue
        if any(anomaly.name in _FORBIDDEN[Level.READ_COMMITTED] for anomaly in anomalies):
            break
        searched = registers.find_violation(level, max_rounds)
        if searched is None:
            unknown.append(level)
        else:
            anomalies += searched
    if strict and not any(anomaly.name in map(str, _SEARCHED_LEVELS) for anomaly in anomalies):
        anomalies += strict
    return make_verdict(_FORBIDDEN, _FORBIDDEN, anomalies, unknown)


def _check_level(level: Level, registers: Registers, max_rounds: int, go_on: Callable[[], bool]) -> Verdict:
    """Check a single level."""
    others = [other for other in _FORBIDDEN if other is not level and other not in implied(level)]
    anomalies: list[Anomaly] | None = registers.anomalies[:1]
    if not anomalies and level in _AXIOMS:
        anomalies = registers.saturate(level, _AXIOMS[level])
    elif not anomalies and level in _FORBIDDEN:
        anomalies = registers.find_violation(level, max_rounds)
        for weaker in [weaker_level for weaker_level in _AXIOMS if weaker_level in implied(level)]:
            if anomalies is None and go_on():  # A violated weaker level refutes this one, too.
                anomalies = registers.saturate(weaker, _AXIOMS[weaker]) or None
    unknown = [level, *implied(level), *others] if anomalies is None else others
    return make_verdict(_FORBIDDEN, _FORBIDDEN, anomalies or (), unknown)


def explain(
    operations: Sequence[Operation], level: Level, initial: Value = None, go_on: Callable[[], bool] = lambda: True
) -> Anomaly | None:
    """Explain by a cycle why the level allows no order of these reads and writes of one register.

    `level` is strict serializable for linearizability, and strong session serializable for sequential consistency. None
    if no cycle was found, or if there are other operations.
    """
    transactions = []
    for operation in operations:
        if operation.f not in ("read", "write"):
            return None
        value = operation.argument if operation.f == "write" else operation.result
        steps: Value = ((operation.f[0], _REGISTER, None if value == initial else value),)
        transactions.append(msgspec.structs.replace(operation, f="txn", argument=steps, result=steps))
    try:
        registers = Registers(transactions, go_on)
    except ValueError:
        return None
    anomalies = registers.anomalies or registers.find_violation(level, MAX_ROUNDS) or []
    return next((anomaly for anomaly in anomalies if anomaly.edges), None)


SHORTENING_EDGES: Final = 1_000_000
"""Maximum number of edges that a search may visit to find a shorter cycle than the first one."""

_REGISTER: Final = "the register"
"""The name of the register in explanations, if a history has only one."""


def _weaker_searched_levels(level: Level) -> list[Level]:
    """The weaker levels that the given level implies, and that need a search."""
    kinds = {
        Level.SNAPSHOT_ISOLATION: [],
        Level.STRONG_SESSION_SNAPSHOT_ISOLATION: [Level.SNAPSHOT_ISOLATION],
        Level.STRONG_SNAPSHOT_ISOLATION: [Level.SNAPSHOT_ISOLATION, Level.STRONG_SESSION_SNAPSHOT_ISOLATION],
        Level.SERIALIZABLE: [Level.SNAPSHOT_ISOLATION],
        Level.STRONG_SESSION_SERIALIZABLE: [Level.SERIALIZABLE, Level.STRONG_SESSION_SNAPSHOT_ISOLATION],
        Level.STRICT_SERIALIZABLE: [
            Level.SERIALIZABLE,
            Level.STRONG_SESSION_SERIALIZABLE,
            Level.STRONG_SNAPSHOT_ISOLATION,
        ],
    }
    return [*kinds[level], *[deeper for weaker in kinds[level] for deeper in _weaker_searched_levels(weaker)]]


class Registers:
    """The reads and writes of a history, and all anomalies that are not cycles.

    Transactions are given by their indices in the history.
    """

    def __init__(
        self,
        history: Sequence[Operation],
        go_on: Callable[[], bool] = lambda: True,
        found: Callable[[], object] = lambda: None,
        known: Anomaly | None = None,
    ) -> None:
        self._go_on: Final = go_on
        self._found: Final = found
        self._known: Final = known
        self.history: Final = history
        self.anomalies: Final[list[Anomaly]] = []
        self.writer: Final[dict[tuple[Value, Value], int]] = {}  # The transaction that wrote a value, by key and value.
        self.final: Final[list[dict[Value, Value]]] = []  # The last value written to a key, by transaction and key.
        # The key and value of each read, except reads of the transaction's own writes, by transaction.
        self.reads: Final[list[list[tuple[Value, Value]]]] = []
        for number, operation in enumerate(history):
            self._add_writes(number, operation)
        for number, operation in enumerate(history):
            self.reads.append(self._reads_of_others(number, operation) if operation.type is Type.OK else [])
        for number, reads in enumerate(self.reads):
            for key, value in reads:
                self._check_source(number, key, value)
        read = {self.writer[version] for reads in self.reads for version in reads if version in self.writer}
        self.committed: Final = [
            number
            for number, operation in enumerate(history)
            if operation.type is Type.OK or (operation.type is Type.INFO and number in read)
        ]
        self.writers: Final[dict[Value, list[int]]] = {}  # The committed transactions that wrote a key, by key.
        for number in self.committed:
            for key in self.final[number]:
                self.writers.setdefault(key, []).append(number)

    def _add_writes(self, number: int, operation: Operation) -> None:
        """Record the writes of a transaction. Raises ValueError if a value was written to the same key before."""
        final: dict[Value, Value] = {}
        for f, key, value in micro_operations(operation):
            if f == "w":
                if value is None or (key, value) in self.writer:
                    raise ValueError(
                        f"{show(value)} is written to {show(key)} by {operation}: each value must be written to a key "
                        "only once, and never nil, or its reads do not show which transaction wrote it"
                    )
                self.writer[key, value] = number
                final[key] = value
            elif f != "r":
                raise ValueError(
                    f'a transaction can only write ("w") and read ("r"), but this one has {f!r}: {operation}'
                )
        self.final.append(final)

    def _reads_of_others(self, number: int, operation: Operation) -> list[tuple[Value, Value]]:
        """The reads of keys that the transaction has not written before. Checks that other reads show its writes."""
        own: dict[Value, Value] = {}
        outside = []
        for f, key, value in micro_operations(operation):
            if f == "w":
                own[key] = value
            elif key not in own:
                outside.append((key, value))
            elif value != own[key]:
                story = f"{name(operation)} read {show(key)} as {show(value)} after it wrote {show(own[key])}"
                self._add_anomaly("internal", story, number)
        return outside

    def _check_source(self, number: int, key: Value, value: Value) -> None:
        """Check that the value of a read is the last one that another, committed transaction wrote."""
        reader = name(self.history[number])
        writer = self.writer.get((key, value))
        if value is None:
            return
        if writer is None:
            self._add_anomaly(
                "unwritten-value", f"{reader} read {show(key)} as {show(value)}, which no transaction wrote", number
            )
        elif writer == number:
            self._add_anomaly(
                "future-read", f"{reader} read {show(key)} as {show(value)} before it wrote that value itself", number
            )
        elif self.history[writer].type is Type.FAIL:
            writer_name = name(self.history[writer])
            story = f"{reader} read {show(key)} as {show(value)}, which {writer_name} wrote and then aborted"
            self._add_anomaly("G1a", story, number, writer)
        elif self.final[writer][key] != value:
            later = f"{name(self.history[writer])} wrote {show(self.final[writer][key])} after that"
            self._add_anomaly("G1b", f"{reader} read {show(key)} as {show(value)}, but {later}", number, writer)

    def _add_anomaly(self, what: str, story: str, *numbers: int) -> None:
        """Record an anomaly with its explanation and its transactions."""
        self.anomalies.append(Anomaly(what, (story,), tuple(self.history[number] for number in numbers)))

    # The order that the history shows.

    def graph(self, level: Level, transactions: Sequence[int]) -> Graph:
        """A graph of the read dependencies between these transactions, and of the order that the level requires."""
        graph = Graph(len(self.history))
        included = set(transactions).__contains__
        if level not in _WITHOUT_SESSIONS:
            add_session_order(graph, self.history, included)
        if level in (Level.STRICT_SERIALIZABLE, Level.STRONG_SNAPSHOT_ISOLATION):
            add_real_time_order(graph, self.history, included)
        for number in transactions:
            for key, value in self.reads[number]:
                if value is not None and included(self.writer[key, value]):
                    graph.add(self.writer[key, value], number, Kind.WR, key, value)
        return graph

    # The axioms.

    def check_deadline(self) -> None:
        """Raise `OutOfTime` after the deadline."""
        if not self._go_on():
            raise OutOfTime

    def saturate(self, level: Level, axiom: Callable[[Registers, Graph], None]) -> list[Anomaly] | None:
        """Add the order that an axiom requires, and search for a cycle.

        Returns the anomaly of the shortest cycle, or an empty list if the axiom holds. None after the deadline.
        """
        if not self._go_on():
            return None
        graph = self.graph(level, self.committed)
        order = Kind.WR | Kind.PROCESS
        cycles = self._find_cycles(graph, order)
        if not cycles:
            try:
                axiom(self, graph)
            except OutOfTime:
                return None
            cycles = self._find_cycles(graph, order | Kind.WW | Kind.RW)
        return [self._explain(str(level), min(cycles, key=len), graph)] if cycles else []

    def _find_cycles(self, graph: Graph, kinds: Kind) -> list[list[Edge]]:
        """A short cycle from each component of the graph that has one."""
        parts = sorted(graph.components(kinds), key=len)
        budget = SearchBudget(SHORTENING_EDGES + graph.count(kinds, range(graph.size))) if parts else SearchBudget(0)
        return [cycle for part in parts if (cycle := graph.shortest_cycle(kinds, kinds, part, budget))]

    def _explain(self, what: str, cycle: list[Edge], graph: Graph) -> Anomaly:
        """An anomaly that explains a cycle with one sentence for each edge."""
        index_of = {number: i for i, number in enumerate(dict.fromkeys(edge.before for edge in cycle))}
        story = []
        for edge in cycle:
            before, after = self.history[edge.before], self.history[edge.after]
            story.append(
                f"{name(before)} < {name(after)}, since {self._explain_edge(edge.kind, before, after, graph.why(edge))}"
            )
        edges = tuple(Edge(index_of[edge.before], index_of[edge.after], edge.kind) for edge in cycle)
        return Anomaly(what, tuple(story), tuple(self.history[number] for number in index_of), edges)

    def _explain_edge(self, kind: Kind, before: Operation, after: Operation, why: tuple[Value, ...]) -> str:
        """A sentence that explains why one transaction precedes another one. `why`: the values from `Graph.why`."""
        match kind, why:
            case Kind.WR, (key, value):
                return f"{name(after)} read {show(key)} as {show(value)}, which {name(before)} wrote"
            case Kind.WW, (key, int() as reader):
                third = name(self.history[reader])
                return f"{third} saw {name(before)}, which wrote {show(key)}, and read {show(key)} from {name(after)}"
            case Kind.WW, (key,):
                return f"both wrote {show(key)}, and {name(before)} started before {name(after)} committed"
            case Kind.RW, (key, int() as source):
                writer = name(self.history[source])
                return f"{name(before)} read {show(key)} from {writer}, and {name(after)} wrote it after {writer}"
            case Kind.RW, (key,):
                return f"{name(before)} read {show(key)} as it was before anybody wrote it, and {name(after)} wrote it"
        return explain_order(kind, before, after)

    # The search for an order of writers.

    def allows(self, level: Level, transactions: Sequence[int], max_rounds: int) -> bool | None:
        """True if the level allows some order of the writes of these transactions. None: unknown."""
        return has_allowed_order(self._polygraph(level, transactions), max_rounds, self._go_on)

    def find_violation(self, level: Level, max_rounds: int) -> list[Anomaly] | None:
        """The anomaly that violates the level, or an empty list if the level holds. None: unknown."""
        if self._known is not None and self._known.name == str(level):
            return [self._known]
        if not self._go_on():
            return None
        holds = self.allows(level, self.committed, max_rounds)
        if holds is not False:
            return [] if holds else None
        self._found()

        def is_violation(subset: Sequence[int]) -> bool:
            return self.allows(level, subset, max_rounds) is False

        needed: Sequence[int] = self.committed
        graph, cycle = Graph(0), list[Edge]()
        try:
            polygraph = self._polygraph(level, self.committed)
            graph, cycle = find_forced_cycle(polygraph, self._go_on)
            reasons = [graph.why(edge)[1:] for edge in cycle if edge.kind in (Kind.WW, Kind.RW)]
            near_cycle = sorted(
                {
                    *[edge.before for edge in cycle],
                    *[reason for why in reasons for reason in why if type(reason) is int],
                }
            )
            needed = minimize(
                near_cycle if is_violation(near_cycle) else nodes_in_possible_cycles(polygraph),
                is_violation,
                self._go_on,
            )
            graph, cycle = find_forced_cycle(self._polygraph(level, needed), self._go_on)
        except OutOfTime:
            pass  # The violation that was found before the deadline is valid, but may not be the smallest.
        if cycle:
            return [self._explain(str(level), cycle, graph)]
        story = f"{level} allows no order of the writes of these {len(needed)} transactions"
        return [Anomaly(str(level), (story,), tuple([self.history[number] for number in needed]))]

    def _polygraph(self, level: Level, transactions: Sequence[int]) -> Polygraph:
        """The polygraph of these transactions, in which the order of their writes is unknown."""
        graph = self.graph(level, transactions)
        inside = set(transactions)
        edges = [
            ConditionalEdge(before, after, kind, why=graph.why(Edge(before, after, kind)))
            for kind in (Kind.WR, Kind.PROCESS, Kind.REALTIME)
            for before, after in graph.edges(kind, transactions)
        ]
        writers = {key: [writer for writer in wrote if writer in inside] for key, wrote in self.writers.items()}
        readers: dict[Value, dict[int, list[int]]] = {}
        for number in transactions:
            for key, value in self.reads[number]:
                if value is None:
                    edges += [
                        ConditionalEdge(number, writer, Kind.RW, why=(key,))
                        for writer in writers.get(key, ())
                        if writer != number
                    ]
                elif self.writer[key, value] in inside:
                    readers.setdefault(key, {}).setdefault(self.writer[key, value], []).append(number)
        keys = [
            Writers(sorted(wrote, key=lambda writer: ends(self.history[writer])), readers.get(key, {}), key)
            for key, wrote in writers.items()
        ]
        return Polygraph(len(self.history), edges, keys, _FORBIDDEN_CYCLES[level])


_FORBIDDEN_CYCLES: Final = {
    level: ForbiddenCycles.NONADJACENT_RW if "snapshot" in level else ForbiddenCycles.ALL for level in Level
}


# Axioms: a read must not show an older version than the versions that its transaction has seen.


def _add_required_order(registers: Registers, graph: Graph, number: int, key: Value, value: Value, seen: Any) -> None:
    """Add the order that follows from a read: writers that it has `seen` precede the writer of its value."""
    for other in registers.writers.get(key, ()):
        if other == number or not seen(other):
            continue
        if value is None:
            graph.add(number, other, Kind.RW, key)
        elif (source := registers.writer[key, value]) != other:
            graph.add(other, source, Kind.WW, key, number)


def _read_committed(registers: Registers, graph: Graph) -> None:
    """Read committed: a read has seen the writers of all earlier reads in its transaction."""
    for number in registers.committed:
        registers.check_deadline()
        seen: set[int] = set()
        for key, value in registers.reads[number]:
            _add_required_order(registers, graph, number, key, value, seen.__contains__)
            if value is not None:
                seen.add(registers.writer[key, value])


def _read_atomic(registers: Registers, graph: Graph) -> None:
    """Read atomic: a read has seen all writers that its transaction reads, and its session's earlier transactions."""
    before: dict[int, set[int]] = {}
    sessions: dict[int | str, list[int]] = {}
    for number in registers.committed:
        process = registers.history[number].process
        before[number] = set(sessions.get(process, ()))
        sessions.setdefault(process, []).append(number)
        before[number] |= {registers.writer[read] for read in registers.reads[number] if read[1] is not None}
    for number in registers.committed:
        registers.check_deadline()
        for key, value in registers.reads[number]:
            _add_required_order(registers, graph, number, key, value, before[number].__contains__)


def _causal(registers: Registers, graph: Graph) -> None:
    """Causal: a read has seen all transactions in the causal past of its transaction."""
    order = Kind.WR | Kind.PROCESS
    predecessors = _predecessors(graph, order, registers)
    for number in registers.committed:
        registers.check_deadline()
        causal_past = predecessors[number]
        for key, value in registers.reads[number]:
            _add_required_order(
                registers, graph, number, key, value, lambda other, causal_past=causal_past: causal_past >> other & 1
            )


def _predecessors(graph: Graph, kinds: Kind, registers: Registers) -> dict[int, int]:
    """All direct and indirect predecessors of each node, as a bit set. The edges of these kinds must have no cycles."""
    nodes = registers.committed
    after: dict[int, list[int]] = {node: [] for node in nodes}
    missing = dict.fromkeys(nodes, 0)
    for a, b in graph.edges(kinds, nodes):
        after[a].append(b)
        missing[b] += 1
    ready = [node for node in nodes if not missing[node]]
    predecessors = dict.fromkeys(nodes, 0)
    while ready:
        registers.check_deadline()
        node = ready.pop()
        up_to_here = predecessors[node] | 1 << node
        for successor in after[node]:
            predecessors[successor] |= up_to_here
            missing[successor] -= 1
            if not missing[successor]:
                ready.append(successor)
    return predecessors


_AXIOMS: Final[dict[Level, Callable[[Registers, Graph], None]]] = {
    Level.READ_COMMITTED: _read_committed,
    Level.READ_ATOMIC: _read_atomic,
    Level.CAUSAL: _causal,
}
