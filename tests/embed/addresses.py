"""Free addresses for members."""

from __future__ import annotations

from ostraka.harness.cluster import HOST, free_ports


def free_addresses(count):
    """Addresses on loopback that no other test gets, even while their members are stopped."""
    return [f"{HOST}:{port}" for port in free_ports(count)]
