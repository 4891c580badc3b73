"""Simulates seeds that have never run before, with drawn engines, workloads and data nodes."""

import argparse
import random
import subprocess
import sys

SEEDS_PER_DRAW = 5
FOR_ALL_ENGINES = (
    *("registers", "locks", "watches", "transactions", "levels", "service"),
    *("bank", "set", "counter", "queue", "list-append"),
)
ONLY_FOR_PBFT = ("verifying", "membership")
NOT_FOR_PBFT = ("sharded", "sharded-leases", "contention", "buckets", "mix", "operator", "permissions", "overload")


def draw_options(rng):
    """Options of `ostraka simulate`. Half of the workloads are those that only some engines have: they do the most."""
    engine = rng.choice(("raft", "raft", "multipaxos", "multipaxos", "pbft"))
    workloads = rng.choice((FOR_ALL_ENGINES, ONLY_FOR_PBFT if engine == "pbft" else NOT_FOR_PBFT))
    options = ["--engine", engine, "--workload", rng.choice(workloads), "--seed", str(rng.randrange(10**8, 10**9))]
    if engine != "pbft" and rng.getrandbits(1):
        options += ["--data-nodes", str(rng.randint(1, 3))]
    return options


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak.new_seeds", description=__doc__)
    parser.add_argument("--seeds", type=int, default=250)
    count = parser.parse_args().seeds
    failed = []
    for done in range(0, count, SEEDS_PER_DRAW):
        command = ["ostraka", "simulate", *draw_options(random), "--seeds", str(min(SEEDS_PER_DRAW, count - done))]
        print(*command, flush=True)
        if subprocess.run([sys.executable, "-m", *command], check=False).returncode:
            failed.append(" ".join(command))
    return "\n".join(["These commands have failed:", *failed]) if failed else 0


if __name__ == "__main__":
    sys.exit(main())
