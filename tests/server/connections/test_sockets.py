"""Listening sockets for URLs."""

from __future__ import annotations

import socket

import pytest

from ostraka.server.connections.sockets import ALL_ADDRESSES, UNIX, bind

pytestmark = pytest.mark.real("the kernel's sockets")


def test_the_port_is_taken():
    with bind("localhost", 0) as sock:
        assert sock.family == socket.AF_INET
        with pytest.raises(OSError, match="in use"):
            bind("localhost", sock.getsockname()[1])


@pytest.mark.parametrize("host", ALL_ADDRESSES)
def test_all_addresses_are_those_of_ipv4_and_ipv6(host, monkeypatch):
    if socket.has_dualstack_ipv6():
        with bind(host, 0) as sock:
            port = sock.getsockname()[1]
            socket.create_connection(("127.0.0.1", port)).close()
            socket.create_connection(("::1", port)).close()
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with bind(host, 0) as sock:
        assert sock.family == socket.AF_INET


def test_the_socket_of_a_former_server_is_replaced_but_no_other_file(tmp_path):
    url = f"{UNIX}{tmp_path / 'sock'}"
    bind(url, 0).close()
    with bind(url, 0), pytest.raises(OSError, match="in use"):
        bind(url, 0)
    (tmp_path / "file").write_text("x")
    with pytest.raises(OSError, match="in use"):
        bind(f"{UNIX}{tmp_path / 'file'}", 0)
    assert (tmp_path / "file").read_text() == "x"
