"""Sends all new connections of a server with `--processes 2` to its second process.

Both processes listen at the client port with SO_REUSEPORT. Linux chooses between their sockets by a hash, unless a
program of classic BPF chooses: see SO_ATTACH_REUSEPORT_CBPF in socket(7). Any socket of the same user at that port can
attach one, and it stays when that socket is closed. So the server runs with no change at all.
"""

from __future__ import annotations

import ctypes
import socket
import struct

import psutil

from benchmarks.harness.cluster import until
from ostraka.harness.cluster import MemberProcess

SO_ATTACH_REUSEPORT_CBPF = 51
BPF_RETURN_CONSTANT = 0x06
SECOND_SOCKET = 1  # Sockets are numbered in the order in which they began to listen.


def await_second_process(node: MemberProcess) -> int:
    """Wait until the second process listens for clients. Returns its id. Raises ClusterFailed."""

    def listening_child() -> int | None:
        children = psutil.Process(node.pid).children()
        return next((child.pid for child in children if count_sockets(child.pid, node, psutil.CONN_LISTEN)), None)

    return until(listening_child, 0.1)


def send_clients_to_second_process(node: MemberProcess) -> None:
    """Call it once both processes listen."""
    instruction = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN_CONSTANT, 0, 0, SECOND_SOCKET))
    program = struct.pack("HP", 1, ctypes.addressof(instruction))
    with socket.create_server((node.address.host, node.address.client), reuse_port=True) as third:
        third.setsockopt(socket.SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, program)


def count_sockets(pid: int, node: MemberProcess, status: str) -> int:
    """The TCP sockets of a process that have this status, at the node's client port."""
    sockets = psutil.Process(pid).net_connections("tcp")
    return sum(socket.laddr.port == node.address.client and socket.status == status for socket in sockets)
