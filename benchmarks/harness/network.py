"""A private network on one Linux machine: a namespace for each member, and a bridge that can drop their packets.

This process and its children are at the bridge. No packet can leave the network, and it ends with its processes.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks.harness.cluster import NODES, System
from benchmarks.harness.driver import Missing
from benchmarks.harness.secured import SecuredCluster
from ostraka.harness.cluster import Address, MemberProcess

NETWORK = "10.77.0"
PROGRAMS = ("ip", "nft", "nsenter", "mount")
NEW_MOUNTS, NEW_USERS, NEW_NETWORK = 0x20000, 0x10000000, 0x40000000  # The flags of unshare(2).

# A packet is dropped on the bridge. If its sender's own firewall dropped it, TCP would notice that at once.
DROPS = """
table bridge faults {{
    chain sent {{ type filter hook prerouting priority 0; iifname "to-{name}" drop; }}
    chain received {{ type filter hook postrouting priority 0; oifname "to-{name}" drop; }}
}}
"""


def enter_private_network() -> None:
    """Move this process, which must have one thread, into a new network with `NODES` hosts. Raises Missing."""
    if sys.platform != "linux":
        raise Missing("it needs the network namespaces of Linux")
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if missing := [name for name in PROGRAMS if shutil.which(name) is None]:
        raise Missing(f"the program {missing[0]} is missing: install iproute2, nftables and util-linux")
    try:
        _unshare()
        _run("mount --make-rprivate /")
        create_hosts(NODES)
        with silenced("n1"):
            pass
    except OSError as error:
        raise Missing(f"it needs root or user namespaces, and a kernel with bridges and nftables ({error})") from error


def _unshare() -> None:
    """Any user but root also needs a user namespace, in which it is root. Raises OSError."""
    user, group = os.geteuid(), os.getegid()
    if ctypes.CDLL(None, use_errno=True).unshare(NEW_MOUNTS | NEW_NETWORK | (NEW_USERS if user else 0)):
        raise OSError(f"unshare: {os.strerror(ctypes.get_errno())}")
    if user:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"0 {user} 1")
        Path("/proc/self/gid_map").write_text(f"0 {group} 1")


def create_hosts(count: int) -> None:
    """Create the bridge, and the hosts n1, n2 and so on. Only for a process with its own network and mounts."""
    _run("mount -t tmpfs none /run")  # The command `ip netns` keeps the names of the namespaces there.
    _run("ip link set lo up")
    _run("ip link add name bridge type bridge")
    _run(f"ip addr add {NETWORK}.254/24 dev bridge")
    _run("ip link set bridge up")
    for number, address in enumerate(host_addresses(count), start=1):
        name = f"n{number}"
        _run(f"ip netns add {name}")
        _run(f"ip link add name to-{name} type veth peer name eth0 netns {name}")
        _run(f"ip link set to-{name} master bridge up")
        _run(f"ip -n {name} addr add {address.host}/24 dev eth0")
        _run(f"ip -n {name} link set eth0 up")
        _run(f"ip -n {name} link set lo up")


def host_addresses(count: int) -> list[Address]:
    return [Address(2379, 2380, f"{NETWORK}.{number}") for number in range(1, count + 1)]


def on_host(name: str, command: Sequence[str]) -> list[str]:
    """The command that runs this one on a host."""
    return ["nsenter", f"--net=/run/netns/{name}", *command]


@contextmanager
def silenced(name: str) -> Iterator[None]:
    """Drop all packets from and to a host, as if it had lost its power."""
    _run("nft --file -", DROPS.format(name=name))
    try:
        yield
    finally:
        _run("nft delete table bridge faults")


def _run(command: str, text: str = "") -> None:
    """`text`: its standard input. Raises OSError."""
    done = subprocess.run(command.split(), input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        reason = done.stderr.strip().partition("\n")[0]
        raise OSError(f"{command}: {reason}")


class NetworkCluster(SecuredCluster):
    """Each member runs on the host of its name. Call `enter_private_network` first."""

    def __init__(self, system: System, *, flags: Sequence[str] = ()) -> None:
        super().__init__(system, flags=flags)
        self._create_nodes(host_addresses(NODES))

    def launch(self, node: MemberProcess, flags: Sequence[str] = ()) -> None:
        node.launch(on_host(node.name, [*self.command, *self.node_flags(node), *self.flags, *flags]))
