"""Runs seeds of the scenario. A failing seed keeps its logs and data, and prints the command that repeats it."""

import argparse
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path

from tests import releases
from tests.virtual.cluster import virtual_cluster
from tests.virtual.real import real_cluster

from . import run_life


def run_seed(seed, is_real):
    """Returns True if it passes."""
    directory, began = Path(tempfile.mkdtemp(prefix=f"scenario-{seed}-")), time.process_time()
    try:
        with real_cluster(directory) if is_real else virtual_cluster(directory, seed) as cluster:
            founded = time.monotonic()
            run_life(cluster, seed)
            summary = f"{time.monotonic() - founded:.0f} s"
            if not is_real:
                summary += f", checksum {cluster.platform.world.network.checksum:x}"
    except Exception:  # noqa: BLE001 - the other seeds still run.
        traceback.print_exc()
        print(f"seed {seed} FAILED: see {directory}, and repeat it with --seed {seed}", flush=True)
        return False
    shutil.rmtree(directory)
    print(f"seed {seed} passed: {summary}, {time.process_time() - began:.1f} s of CPU time", flush=True)
    return True


def main():
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**9), help="the first seed; by default a new one"
    )
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds")
    parser.add_argument("--real", action="store_true", help="on real processes")
    parser.add_argument("--release", help="with the code of this commit, or of the `last` release")
    options = parser.parse_args()
    if options.release:
        with tempfile.TemporaryDirectory() as place:
            releases.check_out(releases.commit_of(options.release), place, "src")
            command = [sys.executable, "-m", __package__, *sys.argv[1:], "--release="]
            return subprocess.call(command, env=os.environ | {"PYTHONPATH": f"{place}/src"})
    passed = sum(run_seed(options.seed + number, options.real) for number in range(options.seeds))
    print(f"{passed} of {options.seeds} seeds have passed")
    return int(passed < options.seeds)


if __name__ == "__main__":
    sys.exit(main())
