"""Addresses on loopback for members and services."""

from __future__ import annotations

import socket

from ostraka.harness.cluster import HOST, free_ports


def free_addresses(count):
    """Addresses on loopback that no other test gets, even while their members are stopped."""
    return [f"{HOST}:{port}" for port in free_ports(count)]


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
