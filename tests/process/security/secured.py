"""Nodes that run from the folders of `ostraka init`, below the working directory."""

import re
import shlex
import subprocess
from contextlib import suppress
from pathlib import Path

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import Client
from ostraka.errors import OstrakaError
from ostraka.harness import cluster
from ostraka.harness.cluster import SERVE, _reserve, free_ports
from tests.process.recorder import until
from tests.timeouts import WHILE_STARTING

ADMIN = "cluster/admin/client.yaml"


def port_pair():
    """A free port whose successor is free, too."""
    while not _reserve((port := free_ports(1)[0]) + 1):
        pass
    return port


def address():
    return f"127.0.0.1:{port_pair()}"


def url_of(folder):
    return re.search(r"advertise-client-urls: (\S+)", Path(folder, "ostraka.yaml").read_text())[1]


def without_backups(folder):
    """Take the place for backups out of a node's settings. Returns the flag that names their file."""
    file = Path(folder, "ostraka.yaml")
    file.write_bytes(re.sub(rb"(?m)^backup-dir:.*\n", b"", file.read_bytes()))
    return f"--config-file={file}"


def init(words):
    assert main(["init", *shlex.split(words)]) == 0


def run(words, directory="cluster"):
    """Run a command as the administrator, and return its exit code."""
    return main([*shlex.split(words), f"--config={directory}/admin/client.yaml", f"--timeout={WHILE_STARTING}"])


def client_at(node, user="admin", **options):
    """A client of one node. `user`: a folder beside the node's, or a path."""
    folder = Path(user) if "/" in user else Path(node).parent / user
    return Client(url_of(node), config=folder / "client.yaml", **options)


def auth_status(node):
    with suppress(OstrakaError), client_at(node) as client:
        return client.call("/etcdserverpb.Auth/AuthStatus", etcd.AuthStatusRequest())


class Nodes:
    """The running nodes, by their folders. `flags` are for all of them."""

    def __init__(self, *flags, saves_backups=True):
        self.processes, self.flags = {}, flags
        self.saves_backups = saves_backups

    def spawn(self, name, *command):
        self.processes[name] = cluster.Popen(command, stdin=subprocess.DEVNULL, stdout=2, stderr=2)

    def launch(self, folder, *flags):
        if not self.saves_backups:
            without_backups(folder)
        self.spawn(folder, *SERVE, f"--config-file={folder}/ostraka.yaml", *self.flags, *flags)

    def start(self, *folders):
        for folder in folders:
            self.launch(folder)
        self.wait(*folders)

    def wait(self, *folders):
        until(lambda: all((status := auth_status(each)) and status.enabled for each in folders), f"users at {folders}")

    def kill(self, *folders):
        for process in map(self.processes.pop, folders):
            process.kill()
            process.wait()

    def close(self):
        self.kill(*self.processes)


def has_users(port):
    with suppress(OstrakaError), Client(f"127.0.0.1:{port}", config=ADMIN) as client:
        return client.call("/etcdserverpb.Auth/AuthStatus", etcd.AuthStatusRequest()).enabled
