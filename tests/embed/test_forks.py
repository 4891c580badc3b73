"""A forked child, such as one of a process pool, keeps nothing of its parent's member."""

import os
import socket
import subprocess
import sys

import pytest

import ostraka
from tests.embed.addresses import free_addresses

pytestmark = [pytest.mark.slow, pytest.mark.real("forks")]


PROGRAM = """
import asyncio, os, socket, sys
import uvloop
import ostraka
from ostraka.transport.peers.dialing import dial

def kept():
    paths = [os.path.realpath(f"/dev/fd/{each}") for each in os.listdir("/dev/fd")]
    with open("/proc/net/tcp") as table:
        tcp = tuple(f"socket:[{line.split()[9]}]" for line in table)
    return [each for each in paths if each.endswith(("LOCK", ".lock", *tcp)) or "/wal-" in each or "/table/" in each]

async def main(address, *peers):
    options = dict(peers=peers, shared=True, timeout=60)
    a = await ostraka.Node(name="a", client_address=address, wal_dir="log", **options).start()
    await ostraka.Node(name="b", **options).start()
    await a.client().put("k", "before")
    print("started", flush=True)
    await asyncio.to_thread(input)
    await a.client().get("k")
    before_handshake = await dial(peers[1].replace("b=", "http://"), None, asyncio.Protocol, "127.0.0.1")
    own_socket, own_file = socket.create_server(("127.0.0.1", 0)), open("a.ostraka/notes", "w")
    socket.setdefaulttimeout(60)
    released, done = os.pipe()
    if not os.fork():
        print(len(kept()), own_socket.getsockname()[0], os.get_blocking(own_socket.fileno()), flush=True)
        print("mine", file=own_file, flush=True)
        os.write(done, b".")
        sys.stdin.read()
        os._exit(0)
    os.read(released, 1)
    await a.client().put("k", "after")
    os.kill(os.getpid(), 9)

sys.modules[sys.argv[1]].run(main(*sys.argv[2:]))
"""


@pytest.mark.skipif(not os.path.exists("/proc/net/tcp"), reason="it reads Linux's list of sockets")
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_members_start_again_while_the_fork_of_their_killed_process_lives(loop, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    address, first, second = free_addresses(3)
    options = {"peers": [f"a={first}", f"b={second}"], "shared": True, "timeout": 60}
    command = [sys.executable, "-c", PROGRAM, loop, address, *options["peers"]]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as parent,
        socket.socket(socket.AF_UNIX) as caller,
    ):
        assert parent.stdout.readline() == "started\n"
        caller.connect("a.ostraka/client.sock")
        print(file=parent.stdin, flush=True)
        assert parent.stdout.readline() == "1 127.0.0.1 True\n", "it has only its own socket, as it was"
        assert parent.wait() == -9
        assert caller.recv(1, socket.MSG_DONTWAIT) == b""
        with (
            ostraka.blocking.Node(name="a", client_address=address, wal_dir="log", **options) as node,
            ostraka.blocking.Node(name="b", **options),
        ):
            assert node.client().get("k").value == b"after"
    assert (tmp_path / "a.ostraka/notes").read_text() == "mine\n"


SECOND_START = """
import os
import ostraka
from ostraka.errors import DirectoryInUse

node = ostraka.blocking.Node().start()
closed, done = os.pipe()
if os.fork():
    node.close()
    os.write(done, b".")
    os.wait()
else:
    os.read(closed, 1)
    try:
        ostraka.blocking.Node().start()
    except DirectoryInUse as error:
        print(error)
"""


def test_a_fork_does_not_open_the_table_of_which_it_has_a_copy(tmp_path):
    assert "in a new process" in subprocess.check_output([sys.executable, "-c", SECOND_START], cwd=tmp_path, text=True)
