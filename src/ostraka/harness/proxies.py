"""A cluster of real processes whose members are connected through proxies, which can cut and slow down links.

The proxies run in a thread of this process, and need no root. On a cut link, they hold the data back, as a network that
loses all packets: the members are not notified.

Each proxy listens at the peer address of its member. The member itself listens on another port, which may change with
each start of the cluster. While that port is closed, the proxy closes its own, also for cut links. So members notice a
dead process as quickly as without proxies. (docs/decisions/0030-a-closed-port-starts-an-election.md)
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
import time
from collections.abc import Callable, Coroutine, Iterable, Sequence
from pathlib import Path

from ostraka.harness.cluster import HOST, SERVE, Address, Cluster, MemberProcess, PortTaken, free_ports
from ostraka.model.ids import NodeId
from ostraka.server.basics.identity import member_id
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.system.loops import new_standard_loop
from ostraka.transport import clocks
from ostraka.transport.peers import wire
from ostraka.transport.peers.peer_connection import FRAME_HEADER

SLOW_DELAY = 0.05
"""Seconds by which a proxy delays the bytes of a slow node."""
CHECK_INTERVAL = 0.02  # Seconds between checks of a cut link, or of a closed port.
_REPORT = wire.encode(wire.Report(0, b""))[:2]  # The beginning of a report for operators, which no protocol needs.

Link = tuple[MemberProcess, MemberProcess]
"""One direction between two nodes: (sender, receiver)."""


OnFrames = Callable[[str, str, list[bytes]], Callable[[], None]]
"""Called with the names of sender and receiver, and the frames. Its result is called when they are delivered."""


async def read_hello(reader: asyncio.StreamReader) -> bytes:
    """Read the next frame of a handshake, with its length. Raises IncompleteReadError."""
    length = await reader.readexactly(wire.LENGTH_BYTES)
    return length + await reader.readexactly(int.from_bytes(length, "big"))


def take_frames(received: bytearray) -> list[bytes]:
    """Remove the complete frames from these bytes of a connection after its handshake, and return them."""
    frames, offset = [], 0
    while (begin := offset + FRAME_HEADER.size) <= len(received):
        end = begin + FRAME_HEADER.unpack_from(received, offset)[0]
        if end > len(received):
            break
        frames.append(bytes(received[begin:end]))
        offset = end
    del received[:offset]
    return frames


class Proxied(Cluster):
    """A cluster on the loopback interface. The members reach one another through proxies."""

    def __init__(
        self,
        directory: Path,
        size: int,
        consensus: str,
        flags: Sequence[str] = (),
        command: Sequence[str] = SERVE,
        sleep: Callable[[float], None] = time.sleep,
        zones: Sequence[str] = (),
    ) -> None:
        """Raises ClusterFailed, PortTaken: see `Cluster`."""
        self.passed_bytes = 0
        """The number of bytes that the members have received from one another, without reports for operators."""
        self._cut: set[tuple[str, str]] = set()
        self.on_data: OnFrames | None = None
        self._slow: set[str] = set()
        self._tasks: set[asyncio.Task[None]] = set()  # The event loop has only weak references to them.
        self._ports: dict[str, int] = {}  # The port on which each member itself listens for peers.
        self.ids: dict[NodeId, str] = {}  # The name of each member, by its id.
        self._loop = new_standard_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="ostraka-proxies", daemon=True)
        self._thread.start()
        try:
            super().__init__(
                directory, size, consensus=consensus, flags=flags, command=command, sleep=sleep, zones=zones
            )
        except BaseException:
            self._end_thread()
            raise

    def _create_nodes(self, addresses: Sequence[Address]) -> None:
        super()._create_nodes(addresses)
        self._ports = dict(zip([node.name for node in self.nodes], free_ports(len(self.nodes)), strict=True))
        self.ids = {member_id([node.peer_url], "loopback"): node.name for node in self.nodes}
        asyncio.run_coroutine_threadsafe(self._listen_for_all(), self._loop).result()

    def launch(self, node: MemberProcess, flags: Sequence[str] = ()) -> None:
        if node.name not in self._ports:  # A new data node.
            [self._ports[node.name]] = free_ports(1)
            asyncio.run_coroutine_threadsafe(self._listen(node), self._loop).result()
        super().launch(node, flags)

    def _name_of(self, node_id: NodeId) -> str:
        """The name of a node; "" if it is unknown. A data node draws its id when it joins."""
        for node in () if node_id in self.ids else self.data_nodes:
            identity = read_identity(DirectoryFiles(node.data)) if node.data.exists() else None
            if identity is not None and identity.member == node_id:
                return node.name
        return self.ids.get(node_id, "")

    def cut(self, links: Iterable[Link]) -> None:
        """Cut these links: the proxies hold the bytes back, and the nodes are not notified."""
        self._cut.update((one.name, other.name) for one, other in links)

    @property
    def cut_links(self) -> set[tuple[str, str]]:
        """The links that are cut now, each as the names of sender and receiver."""
        return set(self._cut)

    def mend(self) -> None:
        """Restore all links. The proxies then deliver the bytes that they have held back."""
        self._cut.clear()
        self._slow.clear()

    def slow_down(self, node: MemberProcess) -> None:
        """Delay all bytes that this node sends to the others."""
        self._slow.add(node.name)

    def partition(self, *groups: Sequence[MemberProcess]) -> None:
        """Cut the links between these groups of members. All members that are not named form one more group.

        Clients still reach every member. `mend` ends the partition, and so does the next one.
        """
        rest = [node for node in self.all_nodes if all(node not in group for group in groups)]
        parts = [*groups, rest]
        self.cut_only([(one, other) for part in parts for one in part for other in self.all_nodes if other not in part])

    def cut_only(self, links: Iterable[Link]) -> None:
        """Cut these links, and restore all others."""
        cut = {(one.name, other.name) for one, other in links}
        self._cut &= cut  # Links that stay cut deliver nothing in between.
        self._cut |= cut
        self._slow.clear()

    def close(self) -> None:
        """Stop the nodes and the proxies."""
        self.stop()
        self._end_thread()

    def _end_thread(self) -> None:
        if not self._loop.is_closed():
            asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    def __exit__(self, *_: object) -> None:
        self.close()

    async def _end(self) -> None:
        await self._close_all()
        await clocks.sleep(0.05)  # Connections are closed a little later.

    async def _close_all(self) -> None:
        """Close all proxies and their connections."""
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            await clocks.sleep(0)  # A task that is cancelled before it begins would not close its connection.
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def node_flags(self, node: MemberProcess) -> list[str]:
        flags = super().node_flags(node)
        flags[flags.index("--listen-peer-urls") + 1] = f"http://{HOST}:{self._ports[node.name]}"
        return flags

    async def _listen_for_all(self) -> None:
        """Close the earlier proxies, and start one for each node."""
        await self._close_all()
        for node in self.nodes:
            await self._listen(node)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _listen(self, node: MemberProcess) -> None:
        """Start the proxy of a node. Raises PortTaken."""
        try:
            self._spawn(self._serve(node, socket.create_server((HOST, node.address.peer))))
        except OSError as error:
            where = f"{HOST}:{node.address.peer}"
            raise PortTaken(f"{where} is in use: stop the process there, or give another directory") from error

    async def _serve(self, node: MemberProcess, listener: socket.socket) -> None:
        """Accept connections until the node refuses one. Listen again when the node does."""
        refused = asyncio.Event()

        def accept() -> None:
            with contextlib.suppress(OSError):
                self._spawn(self._connect(listener.accept()[0], node, refused))

        # This is no `asyncio.Server`, whose `close` leaks the connections that it has accepted just before.
        with listener:
            listener.setblocking(False)
            self._loop.add_reader(listener, accept)
            try:
                await refused.wait()
            finally:
                self._loop.remove_reader(listener)
        while True:
            await clocks.sleep(CHECK_INTERVAL)
            with contextlib.suppress(OSError, PortTaken):
                _, probe = await asyncio.open_connection(HOST, self._ports[node.name])
                probe.close()
                return await self._listen(node)

    async def _connect(self, caller: socket.socket, node: MemberProcess, refused: asyncio.Event) -> None:
        """Pass a connection on to its node, until one side closes it. Sets `refused` if the node's port is closed."""
        reader, writer = await asyncio.open_connection(sock=caller)
        with contextlib.suppress(OSError, asyncio.IncompleteReadError), contextlib.closing(writer):
            hello = await read_hello(reader)
            greeting = wire.decode_hello(hello[wire.LENGTH_BYTES :])
            sender = self._name_of(greeting.member)
            await self._until_open((sender, node.name))
            try:
                inward, outward = await asyncio.open_connection(HOST, self._ports[node.name])
            except ConnectionRefusedError:
                refused.set()  # The caller's next attempt finds the proxy's port closed.
                return
            with contextlib.closing(outward):
                outward.write(hello)
                response = await read_hello(inward)
                await self._until_open((node.name, sender))
                writer.write(response)
                if greeting.channel not in (wire.NEWCOMER, wire.FOR_CLIENT):
                    confirmation = await read_hello(reader)
                    await self._until_open((sender, node.name))
                    outward.write(confirmation)
                there = self._forward(reader, outward, (sender, node.name))
                back = self._forward(inward, writer, (node.name, sender))
                both = [asyncio.ensure_future(there), asyncio.ensure_future(back)]
                await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
                for task in both:
                    task.cancel()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, link: tuple[str, str]) -> None:
        received = bytearray()  # The beginning of a frame.
        is_recorded = {*link} <= {*self.ids.values()}  # Only the links between members are.
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                delivered = None
                received += data if is_recorded else b""
                frames = take_frames(received)
                reports = [frame for frame in frames if frame.startswith(_REPORT)]
                if self.on_data is not None and is_recorded:
                    delivered = self.on_data(*link, [frame for frame in frames if frame not in reports])
                await self._until_open(link)
                if link[0] in self._slow:
                    await clocks.sleep(SLOW_DELAY)
                self.passed_bytes += len(data) - sum(FRAME_HEADER.size + len(frame) for frame in reports)
                writer.write(data)
                await writer.drain()
                if delivered is not None:
                    delivered()

    async def _until_open(self, link: tuple[str, str]) -> None:
        while link in self._cut:
            await clocks.sleep(CHECK_INTERVAL)
