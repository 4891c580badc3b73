"""Runs each scenario at each place, and makes the table of docs/reference/features.md from the results.

`python -m tests.features.table` writes the table into that page.
"""

from __future__ import annotations

from contextlib import chdir
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from ostraka.consensus.engines import ENGINES
from tests.seeds import IS_SOAK

from .places import METHOD_NAMES, Place, commands, running_site
from .scenarios import OF_A_KEYSPACE, OF_THE_CLUSTER

PAGE = Path(__file__).parents[2] / "docs/reference/features.md"
ENGINE_TITLES = {"raft": "Raft", "multipaxos": "Multi-Paxos", "pbft": "PBFT"}
OTHER_COLUMNS = {
    "in a sharded keyspace": lambda at: at.keyspace != "default" and at.kind != "learner",
    "at a data node": lambda at: "node" in at.kind and at.keyspace == "default",
    "at a learner": lambda at: at.kind == "learner" and at.keyspace == "default",
}
"""The places of each column. These columns hold for all engines that have sharded keyspaces."""
SHORT_RUN = {
    "raft": {
        "leader": ["default"],
        "follower": ["sharded"],
        "learner": ["default"],
        "data node": ["port"],
        "node without replicas": ["default", "sharded"],
    },
    "multipaxos": {"follower": ["default"], "data node": ["sharded"]},
    "pbft": {"follower": ["default", "sharded"]},
}
"""The kinds of keyspaces at each kind of node, outside of `make soak`. All combinations take three times as long."""
PROGRAMS = {"gateway", "dashboard", "bench tpcc"}  # These are servers and a load generator, which only call methods.


def _visit(site, scenario):
    """Run a scenario at each place, and return the places."""
    keyspaces = ["default"] if scenario in OF_THE_CLUSTER else ["default", "sharded", *([] if site.signs else ["port"])]
    visited = []
    for kind, keyspace in product(site.nodes(), keyspaces):
        if IS_SOAK or keyspace in SHORT_RUN[site.cluster.consensus].get(kind, ()):
            visited.append(Place(site, kind, keyspace))
            scenario(visited[-1])
    return visited


def cross(directory, engine):
    """The wrong answers with this engine, and its cells of the table by row and column."""
    with chdir(directory), running_site(directory, engine) as site:
        visits = {scenario: _visit(site, scenario) for scenario in (*OF_A_KEYSPACE, *OF_THE_CLUSTER)}
        used = {name for visited in visits.values() for name in visited[0].works}

        def others(at):
            # A new method or command needs a scenario only if it needs arguments.
            for method in sorted(METHOD_NAMES.keys() - used):
                at.call(method, refusal="no replicated objects" if method == "Objects/Call" else "")
            for command in sorted(commands().keys() - used - PROGRAMS):
                at.run(command)

        visits[others] = _visit(site, others)
    columns = {ENGINE_TITLES[engine]: lambda at: at.kind in ("leader", "follower") and at.keyspace == "default"}
    cells = {
        (scenario.__doc__, column): _cell([*filter(belongs, visited)])
        for column, belongs in (columns if site.signs else columns | OTHER_COLUMNS).items()
        if any(map(belongs, visits[others]))
        for scenario, visited in visits.items()
        if scenario.__doc__
    }
    return [fault for visited in visits.values() for at in visited for fault in at.faults], cells


def _cell(places):
    if not places:
        return "-"
    working = [f"`{name}`" for name in places[0].works if all(at.works[name] for at in places)]
    refused = [f"`{name}`" for name in places[0].works if f"`{name}`" not in working]
    if not (working and refused):
        return "yes" if working else "no"
    return f"only {', '.join(working)}" if len(working) <= len(refused) else f"except {', '.join(refused)}"


def documented_cells():
    lines = [line for line in PAGE.read_text().splitlines() if line.startswith("| ")]
    head, *rows = [line.strip("| ").split(" | ") for line in lines]
    return {(row[0], column): cell for row in rows for column, cell in zip(head[1:], row[1:], strict=True)}


def main():
    cells, columns = {}, [*ENGINE_TITLES.values(), *OTHER_COLUMNS]
    for engine in ENGINES:
        with TemporaryDirectory() as directory:
            faults, found = cross(Path(directory), engine)
        print(f"{engine}: {len(faults)} wrong answers", *faults, sep="\n")
        cells |= found
    rows = [[title, *(cells[title, each] for each in columns)] for title in dict.fromkeys(title for title, _ in cells)]
    head, *lines = [f"| {' | '.join(row)} |\n" for row in (["feature", *columns], *rows)]
    text = PAGE.read_text().partition("| feature |")[0]
    PAGE.write_text("".join([text, head, "|---" * (len(columns) + 1), "|\n", *lines]))


if __name__ == "__main__":
    main()
