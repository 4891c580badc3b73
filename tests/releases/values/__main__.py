"""The last release's programs work or stop with an error, and the rows of all releases since 77ad1288 open as stored.

python -m tests.releases.values [NUMBER OF PROGRAMS]
"""

import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from datetime import datetime, timedelta
from pathlib import Path

import msgspec

from ostraka.client import Client
from ostraka.harness.cluster import Cluster
from tests.releases import LAST, ROOT, check_out, since
from tests.releases.values import programs

RELEASES = since("77ad1288")


def main(count=1000):
    with tempfile.TemporaryDirectory() as name, Cluster(Path(name, "cluster"), 1) as cluster:
        cluster.start()
        endpoint = cluster.nodes[0].endpoint
        roots = {"present": ROOT}
        for release in RELEASES:
            Path(name, release).mkdir()
            roots[release] = check_out(release, Path(name, release), "src")

        def execute(version, *task):
            command = [sys.executable, programs.__file__, endpoint, "0", str(count), *task]
            environment = os.environ | {"PYTHONPATH": str(roots[version] / "src")}
            done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            assert done.returncode == 0, done.stderr
            return json.loads(done.stdout)

        runs = {version: execute(version, "run", version) for version in roots}
        exact = [execute(version, "run", f"exact-{version}", "exact") for version in (LAST, "present")]
        faults = [*compare_programs("programs", runs[LAST], runs["present"])]
        faults += compare_programs('programs with "exact"', *exact, allowed={"the same"})
        with Client(endpoint) as client:
            for writer in RELEASES:
                faults += check_rows(client, writer, execute(writer, "read", writer))
    print(*faults[:20], sep="\n")
    return f"{len(faults)} programs and rows break a promise." if faults else 0


def compare_programs(title, before, present, allowed=("the same", "stopped")):
    """Print how the programs have changed since the last release, and yield the changes that are not allowed."""
    counts = Counter()
    for seed, steps in enumerate(zip(before, present, strict=True)):
        counts[change := change_of(*steps)] += 1
        if change not in allowed:
            yield f"{title}, seed {seed}: {change}"
    print(f"{title}:", dict(counts.most_common()))


def change_of(before, present):
    """The worst that has happened to one program until its first error."""
    for old, new in zip(before, present, strict=True):
        if "refusal" in new:
            if not new["is_unchanged"]:
                return "a refused put has changed the row"
            if not new["has_reason"]:
                return "a correct object was refused"
            return "the same" if "refusal" in old else "stopped"
        if "refusal" in old:
            return "an error has gone"
        names = {name for name, value in old["fields"].items() if new["fields"][name] != value}
        if faults := names | set(new["missed"]):
            return f"changed silently: {sorted(faults)}"
    return "the same"


def check_rows(client, writer, own_reads):
    """Read the rows of a release, store them again, and yield the faults. `own_reads`: the release's own results."""
    recomputed = Counter()
    for seed, own in enumerate(own_reads):
        program = programs.Program(seed)
        list(program.run())
        prefix = f"{writer}-{seed}"
        rows = program.collection(client, prefix, "exact")
        for pair in client.get_prefix(f"{prefix}/@row/").kvs:
            stored = json.loads(pair.value)
            read = program.observe(rows)
            if not (row := programs.attempt(rows.get, 1)):
                yield f"rows of {writer}, seed {seed}: it does not open"
                continue
            faults = [f"{name} is not as stored" for name in program.fields if not is_as_stored(row, name, stored)]
            faults += [f"the index of {name} misses it" for name in read["missed"]]
            recomputed.update(name for name in read["wrong"] if name not in own["wrong"])
            program.names["row"] = row
            if (again := program.put(rows)) != read:
                faults.append(f"get and put give {again}")
            if rows.delete(1) is None or client.get_prefix(f"{prefix}/@index/").kvs:
                faults.append("delete leaves a part of it")
            yield from (f"rows of {writer}, seed {seed}: {fault}" for fault in faults)
    print(f"rows of {writer}: it has corrected these fields at each read:", dict(recomputed.most_common()))


def is_as_stored(row, name, stored):
    value = getattr(row, name)
    if name == "seen":  # Its serializer writes seconds.
        return int(value.timestamp()) == stored[name]
    if isinstance(value, datetime):
        return value.isoformat() == datetime.fromisoformat(stored[name]).isoformat()
    if isinstance(value, timedelta):
        return value == msgspec.convert(stored[name], timedelta)
    return json.loads(msgspec.json.encode(value)) == stored[name]


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
