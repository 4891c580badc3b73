"""Compares the search for linearizations with that of Porcupine (Go).

Both programs check the same files: linearizable histories, and the same histories with stale answers near the end. They
run in turns, and each figure is the least CPU time of all rounds. The ratio is that of these figures, with the range of
the ratios in single rounds.

The time of the search ends with the verdict. The time of the whole command also includes the start, reading the file
and, after a violation, the search for the operations that show it and for weaker levels that hold.

The benchmark needs Go, which downloads Porcupine's source at the first run, and takes about ten minutes.
"""

from __future__ import annotations

import argparse
import copy
import json
import os
import random
import resource
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from benchmarks.harness.cluster import REPOSITORY
from benchmarks.harness.options import new_parser
from benchmarks.suite.checkers import moments

SOURCE: Final = REPOSITORY / "benchmarks" / "porcupine"
TIMED: Final = """\
import resource, sys
from ostraka.checkers import linearizability
from ostraka.cli.commands.tools.check import check
search = linearizability.check

def cpu():  # time.process_time() is coarse under a CPU limit.
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime

def timed(*arguments, found, **options):
    begun = cpu()
    def end(why=""):
        print(f"search: {cpu() - begun}")
        found(why)
    verdict = search(*arguments, found=end, **options)
    if verdict.holds:
        print(f"search: {cpu() - begun}")
    return verdict

linearizability.check = timed
sys.exit(check(sys.argv[1:]))
"""

Step = Callable[[random.Random, Any, int], tuple[str, Any, Any]]
"""A function that does one operation on the state, and returns `f`, the value of the call and that of the answer."""


def on_register(values: int, cas: bool = False) -> Step:
    """Half of the operations are reads. With `values` 0, each value is written once."""

    def step(rng: random.Random, state: Any, number: int) -> tuple[str, Any, Any]:
        if rng.getrandbits(1):
            return "read", None, state.get("it")
        old, new = state.get("it"), rng.randrange(values) if values else number
        state["it"] = new
        return ("cas", [old, new], [old, new]) if cas and rng.getrandbits(1) else ("write", new, new)

    return step


def on_keys(keys: int, values: int) -> Step:
    def step(rng: random.Random, state: Any, number: int) -> tuple[str, Any, Any]:
        key = rng.randrange(keys)
        if rng.getrandbits(1):
            return "get", [key, None], [key, state.get(key)]
        state[key] = rng.randrange(values)
        return "put", [key, state[key]], [key, state[key]]

    return step


def on_queue(values: int) -> Step:
    """With `values` 0, each element is enqueued once."""

    def step(rng: random.Random, state: Any, number: int) -> tuple[str, Any, Any]:
        queue = state.setdefault("it", [])
        if rng.random() < 0.4:
            queue.append(rng.randrange(values) if values else number)
            return "enqueue", queue[-1], queue[-1]
        return "dequeue", None, queue.pop(0) if queue else None

    return step


def on_set(values: int) -> Step:
    """With `values` 0, each element is added once."""

    def step(rng: random.Random, state: Any, number: int) -> tuple[str, Any, Any]:
        elements = state.setdefault("it", [])
        if rng.getrandbits(1):
            new = rng.randrange(values) if values else number
            if new not in elements:
                elements.append(new)
            return "add", new, new
        return "read", None, list(elements)

    return step


def on_counter(rng: random.Random, state: Any, number: int) -> tuple[str, Any, Any]:
    if rng.getrandbits(1):
        amount = rng.randrange(1, 4)
        state["it"] = state.get("it", 0) + amount
        return "add", amount, amount
    return "read", None, state.get("it", 0)


def on_registers(rng: random.Random, state: Any, number: int) -> tuple[str, Any, Any]:
    """Transactions of two operations on five keys."""
    asked, told = [], []
    for key in rng.sample(range(5), 2):
        if rng.getrandbits(1):
            state[key] = rng.randrange(5)
            asked.append(["w", key, state[key]])
        else:
            asked.append(["r", key, None])
        told.append([asked[-1][0], key, state.get(key)])
    return "txn", asked, told


CASES: Final[dict[str, tuple[str, Step | None, int, int, float]]] = {
    # The model, the operations (None: a mutex), their number, the number of clients, the share without an answer.
    "register, 3 clients": ("register", on_register(5), 5000, 3, 0),
    "register, 10 clients": ("register", on_register(5), 5000, 10, 0),
    "register, each value written once": ("register", on_register(0), 5000, 10, 0),
    "register with cas": ("cas-register", on_register(5, cas=True), 5000, 10, 0),
    "10 keys, 20 clients": ("kv", on_keys(10, 5), 10_000, 20, 0),
    "10 keys, 100 clients": ("kv", on_keys(10, 5), 10_000, 100, 0),
    "queue, 3 clients": ("queue", on_queue(0), 2000, 3, 0),
    "queue, 10 clients": ("queue", on_queue(0), 1000, 10, 0),
    "queue, repeated elements, 3 clients": ("queue", on_queue(5), 2000, 3, 0),
    "queue, repeated elements, 10 clients": ("queue", on_queue(5), 1000, 10, 0),
    "queue, some calls unanswered, 10 clients": ("queue", on_queue(0), 1000, 10, 0.005),
    "set, 3 clients": ("set", on_set(0), 1000, 3, 0),
    "set, 8 clients": ("set", on_set(0), 300, 8, 0),
    "set, repeated elements, 8 clients": ("set", on_set(100), 300, 8, 0),
    "counter, 3 clients": ("counter", on_counter, 2000, 3, 0),
    "counter, 10 clients": ("counter", on_counter, 1000, 10, 0),
    "mutex, 10 clients": ("mutex", None, 5000, 10, 0),
    "multi-register, 3 clients": ("multi-register", on_registers, 2000, 3, 0),
    "multi-register, 10 clients": ("multi-register", on_registers, 1000, 10, 0),
    "multi-register, 3 clients, short": ("multi-register", on_registers, 300, 3, 0),
    "multi-register, 5 clients, short": ("multi-register", on_registers, 300, 5, 0),
    "multi-register, 10 clients, short": ("multi-register", on_registers, 300, 10, 0),
    "multi-register, some calls unanswered, 3 clients": ("multi-register", on_registers, 300, 3, 0.01),
    "multi-register, some calls unanswered, 5 clients": ("multi-register", on_registers, 400, 5, 0.01),
}


def history(step: Step | None, count: int, clients: int, unanswered: float, wrong: bool) -> Iterator[str]:
    """The lines of a history. With `wrong`, one client reads from a replica near the end that lacks 100 operations."""
    rng = random.Random(f"{count} {clients}")
    state: dict[Any, Any] = {}
    states = []
    events = []
    process = list(range(clients))
    for number, (client, call, returned) in enumerate(moments(rng, count, clients)):
        states.append(copy.deepcopy(state))
        late = wrong and number > count * 9 // 10 and client == 0
        now = states[number - 100] if late else state
        if step is not None:
            f, asked, told = step(rng, now, number)
        elif now.get("it") in (None, client):  # The state of a mutex.
            f, asked, told = "release" if "it" in now else "acquire", None, None
            now.pop("it") if "it" in now else now.update(it=client)
        else:
            continue
        events.append((call, 0, process[client], f, "invoke", asked))
        if unanswered and rng.random() < unanswered:
            process[client] += clients
        else:
            events.append((returned, 1, process[client], f, "ok", told))
    for _, _, client, f, kind, value in sorted(events, key=lambda event: event[:3]):
        yield json.dumps({"type": kind, "process": client, "f": f, "value": value})


def run(command: list[str], seconds: int) -> tuple[str, float] | None:
    """The output of the program and its CPU time; None if it reached the time limit."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    limited = ["prlimit", f"--cpu={seconds}", *command]
    done = subprocess.run(limited, capture_output=True, text=True, env={**os.environ, "GOMAXPROCS": "1"}, check=False)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode < 0:
        return None
    assert done.returncode in (0, 1), done.stderr
    return done.stdout, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> None:
    parser = new_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=4, help="CPU time after which a run is ended; 4")
    parser.add_argument("--only", default="", help="measure the histories whose names contain this")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        porcupine = f"{folder}/porcupine"
        subprocess.run(["go", "build", "-o", porcupine, "."], cwd=SOURCE, check=True)
        print("| history, milliseconds | holds | Porcupine | Ostraka | times | whole: Porcupine | whole: Ostraka |")
        print("|---|---|---|---|---|---|---|")
        for name, (model, *case) in CASES.items():
            for wrong in (False, True) if options.only in name else ():
                file = Path(folder, "history.jsonl")
                file.write_text("\n".join(history(*case, wrong)) + "\n")
                print(f"| {name} | {measure(model, str(file), porcupine, options)} |", flush=True)


def measure(model: str, file: str, porcupine: str, options: argparse.Namespace) -> str:
    """The cells of a row after its name."""
    commands = {
        "Porcupine": [porcupine, model.removeprefix("cas-"), file],
        "Ostraka": [sys.executable, "-c", TIMED, file, "--model", model],
    }
    searches: dict[str, list[float]] = {name: [] for name in commands}
    wholes: dict[str, list[float]] = {name: [] for name in commands}
    verdicts = set()
    for _ in range(options.rounds):
        for name, command in list(commands.items()):
            done = run(command, options.seconds)
            if done is None:
                del commands[name]  # The program would reach the time limit again.
                continue
            text, whole = done
            wholes[name].append(1000 * whole)
            if name == "Porcupine":
                verdict, search = text.split()
            else:
                verdict = str("not linearizable" not in text).lower()
                search = text.partition("search: ")[2].split()[0]
            verdicts.add(verdict)
            searches[name].append(1000 * float(search))
    least = [min(times, default=None) for times in (*searches.values(), *wholes.values())]
    cells = [f"> {options.seconds * 1000:,}" if millis is None else f"{millis:,.1f}" for millis in least]
    if least[0] is not None and least[1] is not None:
        ratios = [ours / theirs for theirs, ours in zip(*searches.values(), strict=False)]
        cells.insert(2, f"{least[1] / least[0]:.1f} ({min(ratios):.1f} to {max(ratios):.1f})")
    else:
        cells.insert(2, "")
    return " | ".join([" and ".join(sorted(verdicts)), *cells])
