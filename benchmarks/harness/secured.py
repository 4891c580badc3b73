"""Clusters with the certificates of `ostraka init`, and with an application's user."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from benchmarks.harness.cluster import NODES, Cluster, System
from benchmarks.harness.driver import Driver
from benchmarks.harness.systems import find_etcdctl
from ostraka.harness import cluster as local
from ostraka.harness.cluster import ClusterFailed, MemberProcess

USER_COMMANDS = (
    "user add root --no-password",
    "user grant-role root root",
    "user add app --no-password",
    "role add app",
    "role grant-permission app readwrite / --prefix",
    "user grant-role app app",
    "auth enable",
)


class SecuredCluster(Cluster):
    """etcd or Ostraka with mutual TLS for clients and peers. The user `app` may use the keys below `/`."""

    def __init__(self, system: System, size: int = NODES, *, flags: Sequence[str] = ()) -> None:
        super().__init__(replace(system, tls=True), size, flags=flags)
        self._folders = self.directory / "init"
        self.application_folder = self._folders / "app"

    def start(self) -> None:
        self._init(*[node.endpoint for node in self.nodes])
        self._init("--add-user", "app")
        admin = self._folders / "admin"
        self.tls.load_cert_chain(admin / "client.crt", admin / "client.key")
        super().start()
        keys = f"--cacert={admin}/ca.crt", f"--cert={admin}/client.crt", f"--key={admin}/client.key"
        for command in USER_COMMANDS:
            _run(find_etcdctl(), f"--endpoints={self.nodes[0].client_url}", *keys, *command.split())

    def start_data_node(self) -> MemberProcess:
        """Returns it when it serves. Only for Ostraka."""
        self._init("--add-data-node", local.HOST)
        folder = self._folders / f"d{len(self.data_nodes) + 1}"
        login = f"--join-cacert={folder}/ca.crt", f"--join-cert={folder}/join.crt", f"--join-key={folder}/join.key"
        node = self.add_data_node(flags=login)
        self.await_ready(nodes=[node])
        return node

    def _init(self, *arguments: str) -> None:
        _run(sys.executable, "-P", "-m", "ostraka.cli", "init", "--dir", self._folders, *arguments)

    def node_flags(self, node: MemberProcess) -> list[str]:
        flags = [*local.Cluster.node_flags(self, node), "--log-level=warn"]
        folder = self._folders / node.name
        for side, name in (("", "server"), ("peer-", "peer")):
            flags += [f"--{side}cert-file={folder}/{name}.crt", f"--{side}key-file={folder}/{name}.key"]
            flags += [f"--{side}trusted-ca-file={folder}/{side}ca.crt", f"--{side}client-cert-auth"]
        return flags

    def as_application(self, driver: Driver) -> Driver:
        return replace(driver, options=(*driver.options, f"-certificate={self.application_folder}"))


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ClusterFailed(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
