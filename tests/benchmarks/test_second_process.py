"""The choice between two sockets at one port. Nothing is measured here."""

import socket
import sys

import pytest
from benchmarks.harness.second_process import send_clients_to_second_process

from ostraka.harness.cluster import MemberProcess, choose_addresses

pytestmark = pytest.mark.real("the kernel's sockets")


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's programs for SO_REUSEPORT")
def test_the_second_socket_gets_all_connections(tmp_path):
    node = MemberProcess("n1", choose_addresses(1)[0], tmp_path)
    address = node.address.host, node.address.client
    with (
        socket.create_server(address, reuse_port=True) as first,
        socket.create_server(address, reuse_port=True) as second,
    ):
        send_clients_to_second_process(node)
        for _ in range(30):
            socket.create_connection(address).close()
        first.setblocking(False)
        with pytest.raises(BlockingIOError):
            first.accept()
        for _ in range(30):
            second.accept()[0].close()
