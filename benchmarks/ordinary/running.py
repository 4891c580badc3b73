"""Runs one load on one build, and measures its costs."""

from __future__ import annotations

import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from subprocess import PIPE

import msgspec

from benchmarks.harness.cluster import DATA, MAX_WAIT, Cluster
from benchmarks.harness.driver import POSTPONED_WITHIN, Driver, LoadFailed
from benchmarks.harness.jobs import Job, JobResult, run_jobs
from benchmarks.harness.restoring import restore_and_start, save_snapshot
from benchmarks.harness.secured import SecuredCluster
from benchmarks.harness.settings import KEYSPACE
from benchmarks.harness.usage import await_idle, cpu_us, written_bytes
from benchmarks.ordinary import quiet_object
from benchmarks.ordinary.builds import Build, environment_for
from benchmarks.ordinary.loads import RESTORED, Load
from benchmarks.ordinary.verdict import Run
from ostraka.api import etcd
from ostraka.client import Client
from ostraka.harness.cluster import MemberProcess

THROTTLE_PERIOD = 0.05  # Seconds.


class Meter:
    """Counts the costs of some processes from now on."""

    def __init__(self, pids: Sequence[int]) -> None:
        self._pids = pids
        self._cpu_us = sum(map(cpu_us, pids))
        self._written = sum(map(written_bytes, pids))

    def read(self) -> Run:
        used_us = sum(map(cpu_us, self._pids)) - self._cpu_us
        return Run(used_us / 1e6, sum(map(written_bytes, self._pids)) - self._written)


def run_on_cluster(driver: Driver, load: Load, build: Build) -> Run:
    """Raises ClusterFailed, LoadFailed."""
    with (SecuredCluster if load.is_secured else Cluster)(build.system, load.members) as cluster:
        if load.is_secured:
            driver = cluster.as_application(driver)
        nodes, _ = driver.leader_first(cluster.nodes)
        if load.splits:
            cluster.create_sharded(KEYSPACE, len(load.splits) + 1, load.splits)
            driver = replace(driver, options=(f"-keyspace={KEYSPACE}",))
        for data in load.data:
            data.store(driver, nodes)
        if load.cap:
            set_cap(build, nodes[0], load.cap)
        await_idle(nodes, POSTPONED_WITHIN)
        meter = Meter([node.process.pid for node in nodes])
        with throttled(nodes, load.share):
            results = run_jobs(driver, nodes, load.jobs)
        cluster.check()
        if not load.data:  # With data, this would mostly measure their rewriting.
            flush(nodes)
        await_idle(nodes, POSTPONED_WITHIN)
        return replace(meter.read(), jobs={job.name: results[job.name] for job in load.jobs if not job.abandons})


def set_cap(build: Build, node: MemberProcess, percent: int) -> None:
    """Cap the jobs' default address. Raises LoadFailed, as for a build without caps."""
    words = ["cap", "address", f"127.0.0.{Job.address}", str(percent), "--endpoints", node.endpoint]
    done = subprocess.run([build.python, "-P", "-m", "ostraka", *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise LoadFailed(f"the cap was not set: {done.stderr.strip()}")


def flush(nodes: Sequence[MemberProcess]) -> None:
    """Let the nodes write their tables. Each has random limits, so only some would do it by themselves."""
    for node in nodes:
        with Client([node.endpoint], timeout=MAX_WAIT) as client:
            client.call("/etcdserverpb.Maintenance/Defragment", etcd.DefragmentRequest())


@contextmanager
def throttled(nodes: Sequence[MemberProcess], share: float) -> Iterator[None]:
    """Let the nodes run only for this part of each period, as a container's CPU limit does."""
    ended = threading.Event()

    def throttle() -> None:
        while share < 1 and not ended.wait(share * THROTTLE_PERIOD):
            for node in nodes:
                node.signal(signal.SIGSTOP)
            time.sleep((1 - share) * THROTTLE_PERIOD)
            for node in nodes:
                node.signal(signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def run_restore(driver: Driver, build: Build) -> Run:
    """Raises ClusterFailed, LoadFailed."""
    with tempfile.TemporaryDirectory(dir=DATA) as directory:
        file = Path(directory, "snapshot.db")
        save_snapshot(build.system, driver, RESTORED, file)
        costs = restore_and_start(build.system, RESTORED, file)
    return Run(costs.cpu, costs.written)


def run_quiet_object(build: Build) -> Run:
    """Raises LoadFailed."""
    costs, _ = _run_program(build, quiet_object.__file__)
    return costs


def run_service(load: str, build: Build) -> Run:
    """`load`: one of `SERVICE_LOADS`. Raises LoadFailed."""
    costs, results = _run_program(build, str(Path(__file__).with_name("service.py")), load)
    return replace(costs, jobs=msgspec.json.decode(results, type=dict[str, JobResult]))


def _run_program(build: Build, *arguments: str) -> tuple[Run, bytes]:
    """Run a program on a new directory. Returns its costs between its two pauses, and its line before the second."""
    with tempfile.TemporaryDirectory(dir=DATA) as directory:
        command = [build.python, "-P", *arguments, f"{directory}/data"]
        environment = environment_for(build.source)
        with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, bufsize=0, env=environment) as program:
            try:
                _await_pause(program)
                meter = Meter([program.pid])
                program.stdin.write(b"\n")
                line = _await_pause(program)
                return meter.read(), line
            finally:
                program.kill()


def _await_pause(program: subprocess.Popen[bytes]) -> bytes:
    line = program.stdout.readline()
    if not line:
        raise LoadFailed(f"the program has ended with code {program.wait()}")
    return line
