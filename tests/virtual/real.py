"""The platform of real processes on the loopback interface. Peers reach a node through a proxy, which makes cuts."""

import os
import socket
import subprocess
import threading
import time
from contextlib import closing, contextmanager, suppress

import psutil

from ostraka.harness.cluster import free_ports
from tests.preloaded import PreloadedProcess
from tests.virtual.cluster import Cluster

HOST = "127.0.0.1"
POLL_INTERVAL = 0.02  # Seconds.


class RealPlatform:
    """See `VirtualPlatform`."""

    def __init__(self):
        self._nodes = {}  # The node of each process; None for a command.
        self._proxies = {}
        self._cuts = set()
        self._threads = []
        self._spawning = threading.Lock()  # Concurrent first starts would create several templates, and lose children.

    def place(self, number):
        return HOST, *free_ports(3)

    def spawn(self, command, variables, output, node):
        with self._spawning, output.open("ab") as file:
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            process = PreloadedProcess(command, env=os.environ | variables, **streams)
        self._nodes[process] = node
        if node in self._proxies:
            self._proxies[node].join()
        if node is not None:
            self._proxies[node] = self._in_thread(self._accept, node, process)
        return process

    def set_cut(self, sender, receiver, is_cut):
        if is_cut:
            self._cuts.add((sender, receiver))
        else:
            self._cuts.discard((sender, receiver))

    def close(self):
        self._cuts.clear()
        for process in self._nodes:
            process.kill()
            process.wait()
        for thread in self._threads:
            thread.join()

    def _in_thread(self, function, *arguments):
        thread = threading.Thread(target=function, args=arguments, daemon=True)
        thread.start()
        self._threads.append(thread)
        return thread

    def _accept(self, node, process):
        """The port closes with the process, since peers draw conclusions from a refused connection."""
        with socket.create_server((HOST, node.peer_port)) as port:
            port.settimeout(POLL_INTERVAL)
            while process.poll() is None:
                with suppress(TimeoutError):
                    self._in_thread(self._connect, *port.accept(), node)

    def _connect(self, incoming, origin, node):
        with incoming, suppress(OSError), socket.create_connection((HOST, node.listen_port)) as outgoing:
            caller = self._owner(origin)
            replies = self._in_thread(self._forward, outgoing, incoming, (node, caller))
            self._forward(incoming, outgoing, (caller, node))
            replies.join()

    def _owner(self, address):
        for process, node in list(self._nodes.items()):
            with suppress(psutil.Error):
                if any(each.laddr == address for each in psutil.Process(process.pid).net_connections("tcp4")):
                    return node
        return None

    def _forward(self, source, target, link):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                while link in self._cuts:
                    time.sleep(POLL_INTERVAL)
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


@contextmanager
def real_cluster(directory):
    with closing(RealPlatform()) as platform, closing(Cluster(directory, platform)) as cluster:
        yield cluster
