"""The last stage of `ostraka lab raft`: etcdctl writes to three servers with the reader's Raft, and the leader dies."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from http.client import HTTPException
from itertools import count
from pathlib import Path
from typing import Final

from ostraka.harness.cluster import CHECK_INTERVAL, SERVE, Cluster, ClusterFailed, MemberProcess, environment
from ostraka.labs.raft.grader.rules import Mistake

WRITES: Final = 3  # Acknowledged writes before the kill, and after it.
TIMEOUT: Final = 60.0  # Seconds for each part of the stage.
ADVICE: Final = (
    "Real servers differ from the simulation: they have random 64-bit ids, share no variables, and send larger "
    "commands. Their logs show an exception of your code, and what it prints."
)
# The `ostraka` command, which finds the modules beside this script. A server has no terminal for a debugger.
_LAUNCHER: Final = """\
import os, sys
os.environ.update(PYTHONPATH={path!r}, PYTHONBREAKPOINT="0")
from ostraka.cli.__main__ import main
sys.exit(main())
"""


def run_servers(module: str, source: bytes, helpers: Path, sleep: Callable[[float], None]) -> Iterator[str]:
    """Yields what happens. Raises Mistake.

    `module`: the name under which this process has loaded the source. `helpers`: the folder of the reader's file.
    `sleep`: called for each wait; an exception from it ends the stage.
    """
    folder = Path(tempfile.mkdtemp(prefix="ostraka-raft-"))
    (folder / f"{module}_source.py").write_bytes(source)
    # In PYTHONPATH, the reader's folder would come before the standard library.
    loader = f"import sys\nsys.path.append({str(helpers)!r})\nfrom {module}_source import ENGINE\n"
    (folder / f"{module}.py").write_text(loader, encoding="utf-8")
    path = os.pathsep.join(filter(None, (str(folder), os.environ.get("PYTHONPATH"))))
    launcher = folder / "launcher.py"
    launcher.write_text(_LAUNCHER.format(path=path), encoding="utf-8")
    command = (sys.executable, str(launcher), "serve")
    try:
        with Cluster(folder, 3, consensus=f"{module}:ENGINE", command=command, sleep=sleep) as cluster:
            cluster.start()
            yield from _write_through_a_kill(cluster)
    except ClusterFailed as error:
        raise Mistake(f"{error}\nThe servers' data and logs are in {folder}.", ADVICE) from error
    except BaseException:
        shutil.rmtree(folder)
        raise
    shutil.rmtree(folder)


def _write_through_a_kill(cluster: Cluster) -> Iterator[str]:
    etcdctl = shutil.which("etcdctl")
    if etcdctl is None:
        yield "etcdctl is not installed, so `ostraka put` and `ostraka get` take its place."
    client = [etcdctl] if etcdctl else list(SERVE[:-1])
    numbers = count(1)
    acknowledged: set[str] = set()

    def call(nodes: list[MemberProcess], *arguments: str, victim: MemberProcess | None = None) -> tuple[int, str]:
        return _call(cluster, [*client, *arguments, "--endpoints", ",".join(node.endpoint for node in nodes)], victim)

    def write(nodes: list[MemberProcess], victim: MemberProcess | None = None) -> None:
        target, deadline = len(acknowledged) + WRITES, time.monotonic() + TIMEOUT
        while len(acknowledged) < target:
            value = f"value-{next(numbers)}"
            code, output = call(nodes, "put", f"lesson/{value}", value, victim=victim)
            cluster.check(nodes)
            if code == 0:
                acknowledged.add(value)
            elif time.monotonic() > deadline:
                raise ClusterFailed(f"Writes still fail after {TIMEOUT:.0f} s: {output.strip()}")

    write(cluster.nodes)
    leader = _leader(cluster)
    yield f"{WRITES} writes are acknowledged. The leader {leader.name} is killed as the next one begins."
    write([node for node in cluster.nodes if node is not leader], victim=leader)
    yield f"The other two acknowledge {WRITES} more. {leader.name} restarts."
    cluster.launch(leader)
    cluster.await_ready()
    for node in cluster.nodes:
        deadline = time.monotonic() + TIMEOUT
        while True:
            code, output = call([node], "get", "lesson/", "--prefix", "--print-value-only")
            cluster.check()
            if code == 0 or time.monotonic() > deadline:
                break
        if missing := acknowledged - set(output.split()):
            raise ClusterFailed(f"A read at {node.name} lacks {', '.join(sorted(missing))}. It returns: {output}")
    yield f"A read at each server returns all {len(acknowledged)} values."


def _call(cluster: Cluster, command: list[str], victim: MemberProcess | None) -> tuple[int, str]:
    """Run a client, and kill the victim as it begins. Returns the client's exit code and output."""
    variables = {name: value for name, value in environment().items() if not name.startswith("ETCDCTL_")}
    with subprocess.Popen(
        command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as client:
        try:
            if victim is not None:
                victim.kill()
            while True:
                cluster.sleep(0)
                with suppress(subprocess.TimeoutExpired):
                    output, _ = client.communicate(timeout=CHECK_INTERVAL)
                    return client.returncode, output
        finally:
            client.kill()


def _leader(cluster: Cluster) -> MemberProcess:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        cluster.check()
        for node in cluster.nodes:
            with suppress(OSError, HTTPException):
                if "\netcd_server_is_leader 1" in node.fetch("/metrics")[1]:
                    return node
        cluster.sleep(0.1)
    raise ClusterFailed(f"No server leads after {TIMEOUT:.0f} s.")
