"""Tests of the dependency graph: its cycles and components are compared with an enumeration of all of them."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from ostraka.checkers.history import Operation
from ostraka.checkers.search.cycles import Edge, Graph, Kind, SearchBudget, add_real_time_order, add_session_order


def all_cycles(graph: Graph, kinds: Kind) -> Iterator[list[Edge]]:
    """All cycles that visit no node twice. Each begins at its lowest node, and occurs once for each choice of kinds."""

    def grow(path: list[Edge], start: int, node: int) -> Iterator[list[Edge]]:
        for _, after in graph.edges(kinds, [node]):
            for kind in Kind:
                if kind & kinds and (node, after) in set(graph.edges(kind, [node])):
                    edge = Edge(node, after, kind)
                    if after == start:
                        yield [*path, edge]
                    elif after > start and all(after != each.before for each in path) and after != node:
                        yield from grow([*path, edge], start, after)

    for start in range(graph.size):
        yield from grow([], start, start)


def random_graph(rng: random.Random, size: int, edges: int) -> Graph:
    graph = Graph(size)
    for _ in range(edges):
        graph.add(rng.randrange(size), rng.randrange(size), rng.choice([Kind.WW, Kind.WR, Kind.RW]))
    return graph


def is_cycle(cycle: list[Edge], graph: Graph) -> bool:
    connected = all(a.after == b.before for a, b in zip(cycle, [*cycle[1:], cycle[0]], strict=True))
    return connected and all((e.before, e.after) in set(graph.edges(e.kind, [e.before])) for e in cycle)


DEPENDENCIES = Kind.WW | Kind.WR | Kind.RW
CASES = [(Kind.WW, Kind.WW), (Kind.WR, Kind.WW | Kind.WR), (Kind.RW, Kind.WW | Kind.WR), (Kind.RW, DEPENDENCIES)]


@pytest.mark.parametrize(("first", "rest"), CASES, ids=["G0", "G1c", "G-single", "G2"])
def test_a_shortest_cycle_is_found(first: Kind, rest: Kind) -> None:
    rng = random.Random(f"{first}{rest}")
    found = 0
    for _ in range(400):
        graph = random_graph(rng, 5, 3 + rng.randrange(12))
        wanted = [
            cycle
            for cycle in all_cycles(graph, first | rest)
            if any(
                each.kind & first and all(other.kind & rest for other in cycle if other is not each) for each in cycle
            )
        ]
        lengths = {len(cycle) for cycle in wanted}
        cycles = [
            graph.shortest_cycle(first, rest, part, SearchBudget(10**6)) for part in graph.components(first | rest)
        ]
        best = min((cycle for cycle in cycles if cycle is not None), key=len, default=None)
        if not wanted:
            assert best is None
            continue
        found += 1
        assert best is not None
        assert is_cycle(best, graph)
        assert len(best) == min(lengths)
        assert best[0].kind & first and all(each.kind & rest for each in best[1:])
    assert 20 < found < 390


def forbidden_by_snapshot_isolation(graph: Graph, rest: Kind) -> bool:
    """True if the relation (rest ; RW?) has a cycle. (Cerone and Gotsman)"""
    steps = {(a, b) for a in range(graph.size) for a, b in graph.edges(rest, [a])}
    steps |= {(a, c) for a, b in steps for b2, c in graph.edges(Kind.RW, [b]) if b == b2}
    reach = set(steps)
    while True:
        more = reach | {(a, d) for a, b in reach for c, d in steps if b == c}
        if more == reach:
            return any(a == b for a, b in reach)
        reach = more


def test_snapshot_isolation_forbids_exactly_the_cycles_with_nonadjacent_rw_edges() -> None:
    rng = random.Random("nonadjacent")
    rest = Kind.WW | Kind.WR
    seen = {True: 0, False: 0}
    for _ in range(400):
        graph = random_graph(rng, 5, 3 + rng.randrange(7))
        cycles = [graph.nonadjacent_cycle(rest, part) for part in graph.components(DEPENDENCIES)]
        cycle = next((each for each in cycles if each is not None), None)
        other_cycles = any(graph.components(rest))
        assert (cycle is not None or other_cycles) == forbidden_by_snapshot_isolation(graph, rest)
        if cycle is not None:
            assert is_cycle(cycle, graph)
            kinds = [each.kind for each in cycle]
            assert Kind.RW in kinds
            assert not any(a is b is Kind.RW for a, b in zip(kinds, [*kinds[1:], kinds[0]], strict=True))
        seen[cycle is not None] += 1
    assert min(seen.values()) > 50, seen


def test_nodes_of_a_component_can_reach_one_another() -> None:
    rng = random.Random("components")
    for _ in range(200):
        graph = random_graph(rng, 7, rng.randrange(14))
        reach = {(a, b) for a, b in graph.edges(DEPENDENCIES, range(7))}
        while (more := reach | {(a, d) for a, b in reach for c, d in reach if b == c}) != reach:
            reach = more
        for component in graph.components(DEPENDENCIES):
            assert all((a, b) in reach for a in component for b in component)
        inside = {node for component in graph.components(DEPENDENCIES) for node in component}
        assert inside == {a for a, b in reach if a == b}


def test_the_edges_of_real_time_order_imply_the_whole_order() -> None:
    rng = random.Random("real time")
    for _ in range(100):
        history = []
        for number in range(8):
            call = rng.randrange(20)
            answer = None if rng.getrandbits(2) == 0 else call + rng.randrange(8)
            history.append(Operation(number, "txn", (), None, call, answer))
        graph = Graph(8)
        add_real_time_order(graph, history, lambda _: True)
        reach = set(graph.edges(Kind.REALTIME, range(8)))
        while (more := reach | {(a, d) for a, b in reach for c, d in reach if b == c}) != reach:
            reach = more
        before = {
            (a, b)
            for a, x in enumerate(history)
            for b, y in enumerate(history)
            if x.answered is not None and x.answered < y.called
        }
        assert reach == before


def test_session_order_connects_the_operations_of_each_process() -> None:
    history = [Operation(process, "txn", (), None, i, i) for i, process in enumerate([1, 2, 1, 1, 2])]
    graph = Graph(5)
    add_session_order(graph, history, lambda number: number != 2)
    assert sorted(graph.edges(Kind.PROCESS, range(5))) == [(0, 3), (1, 4)]


def test_a_search_ends_when_its_budget_is_spent() -> None:
    graph = Graph(1000)
    for node in range(999):
        graph.add(node, node + 1, Kind.WW)
    graph.add(999, 0, Kind.RW)
    budget = SearchBudget(10)
    assert graph.shortest_cycle(Kind.RW, Kind.WW, range(1000), budget) is None
    assert budget.edges_left <= 0
