"""Thousands of clients reconnect at once, again and again, while another client holds a lock.

Three servers run from the folders of `ostraka init`, each with `--processes 2`. The clients are etcd's Go clients: each
closes its TLS connection, opens a new one, and gets a key. Each must get its answer, the lock must never be lost, and
no process may end. The holder has the same user, and the default TTL.
Command: `python -m tests.soak.reconnects`. It needs Go.
"""

import argparse
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.harness.cluster import DATA
from benchmarks.harness.driver import Driver, build
from benchmarks.harness.jobs import Job, repeatable
from benchmarks.harness.second_process import await_second_process

from ostraka.client import Client
from ostraka.harness.cluster import HOST, SERVE, Address, MemberProcess, free_ports
from tests.process.recorder import until
from tests.process.security.secured import auth_status, port_pair

LOCK = "/locks/held"
TTL = 10  # Seconds.
MIN_ROUNDS = 3  # The first one only connects.
MIN_SECONDS = 3 * TTL  # Without renewals, the lease would expire during the rounds.
CALL_TIMEOUT = 60  # Seconds for a new connection and its get.


def init(directory, *arguments):
    subprocess.run([*SERVE[:-1], "init", "--dir", directory, *arguments], check=True, stdout=subprocess.DEVNULL)


def has_users(folder):
    status = auth_status(folder)
    return status and status.enabled


def start_cluster(stack, directory):
    """Returns its nodes. The user `app` may use the keys below `/`."""
    ports = [port_pair() for _ in range(3)]
    init(directory, *[f"{HOST}:{port}" for port in ports])
    tls = ssl.create_default_context(cafile=directory / "admin/ca.crt")
    nodes = [MemberProcess(f"n{n}", Address(port, port + 1), directory, tls) for n, port in enumerate(ports, 1)]
    for node in nodes:
        flags = "--processes=2", f"--process-peer-port={free_ports(1)[0]}"
        node.launch([*SERVE, f"--config-file={directory / node.name / 'ostraka.yaml'}", *flags])
        stack.callback(node.kill)
    for node in nodes:
        until(partial(has_users, directory / node.name), f"users at {node.name}")
    init(directory, "--add-user", "app", "--prefix", "/")
    return nodes


def reconnect_beside_a_lock(nodes, application, clients):
    """`application`: the folder of the user."""
    second_processes = list(map(await_second_process, nodes))
    driver = Driver(build(), 0, 0, options=(f"-certificate={application}",))
    job = Job("clients", "reconnect", clients, callers=clients, connections=0, timeout=CALL_TIMEOUT)
    with (
        Client(config=application / "client.yaml") as holder,
        holder.lock(LOCK, ttl=TTL) as lock,
        repeatable(driver, nodes, job) as reconnect_all,
    ):
        keys = holder.range(prefix=LOCK).kvs
        assert len(keys) == 1, f"the lock has the keys {keys}"
        began = time.monotonic()
        rounds = 0
        while rounds < MIN_ROUNDS or time.monotonic() - began < MIN_SECONDS:
            rounds += 1
            print(f"round {rounds}: {clients:,} clients were answered in {reconnect_all()}", flush=True)
            assert not lock.lost.is_set(), f"the holder has lost its lock: {lock.lost.reason}"
            assert holder.range(prefix=LOCK).kvs == keys, "the key of the lock has changed"
    assert all(node.pid for node in nodes), "a server has ended"
    assert list(map(await_second_process, nodes)) == second_processes, "a second process was restarted"


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak.reconnects", description=__doc__)
    parser.add_argument("--clients", type=int, default=5000)
    options = parser.parse_args()
    DATA.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=DATA)), "cluster")
        nodes = start_cluster(stack, directory)
        try:
            reconnect_beside_a_lock(nodes, directory / "app", options.clients)
        except BaseException:
            print(*[node.log_tail() for node in nodes], sep="\n", file=sys.stderr)
            raise
    print("passed: each client was answered, and the lock was never lost")


if __name__ == "__main__":
    main()
