"""Whatever was right with a release since 77ad1288 is right with the present code, also in the rows of these releases.

python -m tests.releases.values [NUMBER OF PROGRAMS]
"""

import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from ostraka.harness.cluster import Cluster
from tests.releases import ROOT, check_out, since
from tests.releases.values import programs

RELEASES = since("77ad1288")


def main(count=1000):
    with tempfile.TemporaryDirectory() as name, Cluster(Path(name, "cluster"), 1) as cluster:
        cluster.start()
        roots = {"present": ROOT}
        for release in RELEASES:
            Path(name, release).mkdir()
            roots[release] = check_out(release, Path(name, release), "src")

        def execute(version, *task):
            command = [sys.executable, programs.__file__, cluster.nodes[0].endpoint, "0", str(count), *task]
            environment = os.environ | {"PYTHONPATH": str(roots[version] / "src")}
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
            return json.loads(done.stdout)

        broken = [*compare({version: execute(version, "run", version) for version in roots})]
        for writer in RELEASES:
            broken += compare({version: execute(version, "read", writer) for version in roots}, writer)
    print(*broken[:20], sep="\n")
    return f"{len(broken)} results were right before, and are wrong now." if broken else 0


def compare(trial, writer=None):
    """Print the numbers of right results, and yield the broken ones. `writer`: the release whose rows were read."""
    title, right = f"rows of {writer}" if writer else "programs", Counter()
    for seed, present in enumerate(trial["present"]):
        for name in present[0]:
            are_right = {version: all(step[name] for step in results[seed]) for version, results in trial.items()}
            right.update([*(version for version in trial if are_right[version]), "all"])
            # 77ad1288 validates an indexed value when it reads it, and 8eb561a8 returns it as the index has it. No
            # reader can do both, so a row must return as it did for its writer.
            was_right = are_right[writer] if writer and f"find({name})" in present[0] else any(are_right.values())
            if was_right and not are_right["present"]:
                yield f"{title}, seed {seed}, {name}: {are_right}"
    print(f"{title}: of {right['all']} fields and lookups, right with", {version: right[version] for version in trial})


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
