"""A cluster of real processes for the soak test. Each node has its own network namespace, and a small disk.

All namespaces belong to one process, which `enter` starts. So nothing remains when that process ends, even after a
crash.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from benchmarks.harness.network import create_hosts, host_addresses, on_host

from ostraka.harness.cluster import Cluster, MemberProcess
from ostraka.harness.proxies import Link
from ostraka.server.tasks.disk_space import RECOVERED_FREE_BYTES, RESERVE_BYTES

INSIDE = "OSTRAKA_TEST_INSIDE"
UNSHARE = ("unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
UNUSED_MAC_ADDRESS = "02:00:00:00:00:99"
"""A link-layer address that no interface has. Frames to this address are lost."""

DISK_SIZE = RESERVE_BYTES + RECOVERED_FREE_BYTES + (96 << 20)


def run(*words: object) -> None:
    subprocess.run([str(word) for word in words], check=True)


def available() -> bool:
    """True if this user may create namespaces on this machine."""
    if shutil.which("unshare") is None or shutil.which("ip") is None:
        return False
    try_it = [*UNSHARE, "sh", "-c", "ip link add type veth && mount -t tmpfs none /run"]
    return subprocess.run(try_it, capture_output=True, check=False).returncode == 0


def enter(arguments: Sequence[str]) -> int:
    """Run the soak test again in a process with new namespaces. Returns its exit code."""
    command = [*UNSHARE, sys.executable, "-m", "tests.soak", *arguments]
    return subprocess.run(command, env={**os.environ, INSIDE: "yes"}, check=False).returncode


class Namespaces(Cluster):
    """A cluster whose nodes are connected by a network bridge. Create it only in a process that `enter` has started."""

    def __init__(self, directory: Path, size: int, consensus: str, flags: Sequence[str]) -> None:
        super().__init__(directory, size, consensus=consensus, flags=flags)
        self._create_nodes(host_addresses(size))
        create_hosts(size)
        for node in self.nodes:
            node.data.mkdir()
            run("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE}", "none", node.data)

    def launch(self, node: MemberProcess, flags: Sequence[str] = ()) -> None:
        node.launch(on_host(node.name, [*self.command, *self.node_flags(node), *self.flags, *flags]))

    def stop(self) -> None:
        """Stop the nodes, and remove their disks. The nodes' logs are kept."""
        super().stop()
        for node in self.nodes:
            subprocess.run(["umount", "--lazy", node.data], check=False)

    def cut(self, links: Iterable[Link]) -> None:
        """Cut these links: frames are lost, and the nodes are not notified."""
        for one, other in links:
            where = (other.address.host, "dev", "eth0")
            run("ip", "-n", one.name, "neigh", "replace", *where, "lladdr", UNUSED_MAC_ADDRESS, "nud", "permanent")

    def mend(self) -> None:
        """Restore all links, and end all delays."""
        for node in self.nodes:
            run("ip", "-n", node.name, "neigh", "flush", "dev", "eth0", "nud", "permanent")
            subprocess.run(
                ["tc", "-n", node.name, "qdisc", "del", "dev", "eth0", "root"], capture_output=True, check=False
            )

    def slow_down(self, node: MemberProcess) -> None:
        """Limit the bandwidth of the frames that this node sends. Frames over the limit are lost."""
        rate = ("rate", "300kbit", "burst", "4k", "latency", "200ms")
        run("tc", "-n", node.name, "qdisc", "replace", "dev", "eth0", "root", "tbf", *rate)
