"""A list on three processes, replicated by Raft or Multi-Paxos alone. docs/reference/consensus-library.md explains it.

python consensus_library.py 1     # and the same for 2 and 3
echo append milk | nc 127.0.0.1 8001
"""

import argparse
import asyncio
import contextlib
import fcntl
import itertools
import json
import os
import random
import signal
import socket
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from zlib import crc32

import msgspec

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.model import effects, events
from ostraka.model.engine import Consensus, Engine, Settings
from ostraka.model.ids import SECOND, Instant, NodeId, Token
from ostraka.model.requests import Members, Request, genesis, unpack

ENGINES = {"raft": RAFT, "multipaxos": MULTIPAXOS}
CONNECT_TIMEOUT = 2.0  # Seconds.
RECONNECT_DELAY = 0.1  # Seconds.
UNACKNOWLEDGED_TIMEOUT = 3000  # Milliseconds until a connection with unacknowledged data is closed.
MAX_MESSAGE_BYTES = 256 << 20
MAX_UNSENT_BYTES = 32 << 20  # For each peer. Above it, messages are dropped.

Address = tuple[str, int]


class ShoppingList:
    """The state machine. The same commands in the same order give the same state and the same results."""

    def __init__(self) -> None:
        self.items: list[str] = []

    def apply(self, command: bytes) -> str:
        """Execute a command. This must not raise: every member would stop, and again after each restart."""
        match command.decode(errors="replace").split():
            case ["append", item]:
                self.items.append(item)
                return str(len(self.items))
            case ["list"]:
                return json.dumps(self.items)
            case _:
                return "no such command: use `append WORD` or `list`"


def sync_directory(path: Path) -> None:
    directory = os.open(path, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


class Log:
    """The engine's records, in a file. Each line has a checksum, and then the log's owner or one save as JSON."""

    def __init__(self, path: Path, consensus: Consensus) -> None:
        self.path = path
        self.decoder = msgspec.json.Decoder(list[consensus.record])
        self.open()

    def open(self) -> None:
        self.file = self.path.open("a+b")
        try:
            fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            sys.exit(f"Another process uses {self.path}. Stop it, or start another member.")

    def recover(self, owner: str) -> list[effects.Record]:
        """Return all records in their order, and remove a torn last line. Refuse the log of another owner."""
        self.file.seek(0)
        lines = self.file.readlines()
        if lines and not self.is_whole(lines[-1]):
            # A crash has interrupted this save. So it was never synced, and no message has relied on it.
            lines.pop()
        for number, line in enumerate(lines, 1):
            if not self.is_whole(line):
                sys.exit(f"Line {number} of {self.path} is damaged. Keep this member stopped: it may break a promise.")
        self.file.truncate(sum(map(len, lines)))
        if not lines:
            lines.append(self.line_of(owner.encode()))
            self.file.write(lines[0])
            self.file.flush()
        stored_owner, *saves = [self.data_of(line).decode() for line in lines]
        if stored_owner != owner:
            sys.exit(f"{self.path} belongs to {stored_owner}, not to {owner}. Check the id, --members and --engine.")
        # The engine takes these records for durable, but the last process may have died before its sync.
        os.fsync(self.file.fileno())
        sync_directory(self.path.parent)  # The name of a new file must be durable, too.
        return [record for save in saves for record in self.decoder.decode(save)]

    def save(self, records: Sequence[effects.Record]) -> None:
        """Return when the records are durable. An error ends the process: a failed sync must not be repeated."""
        self.file.write(self.line_of(msgspec.json.encode(records)))
        self.file.flush()
        os.fsync(self.file.fileno())

    def line_of(self, data: bytes) -> bytes:
        return b"%08x %s\n" % (crc32(data), data)

    def data_of(self, line: bytes) -> bytes:
        return line.partition(b" ")[2].removesuffix(b"\n")

    def is_whole(self, line: bytes) -> bool:
        return line == self.line_of(self.data_of(line))


def restore(consensus: Consensus, own_id: NodeId, voters: Sequence[NodeId], log: Log, now: Instant) -> Engine:
    """Create the engine, at the first start and after a crash alike."""
    return consensus.restore(
        own_id=own_id,
        settings=Settings(max_held=sys.maxsize),  # All entries stay in memory, so the engine never asks for a `Load`.
        dice=random.Random(),  # No fixed seed: the engine draws a number that tells this start from earlier ones.
        sign=lambda data: b"",  # Only PBFT signs.
        records=log.recover(owner=f"member {own_id} of {sorted(voters)} with {consensus.name}"),
        applied=genesis(Members(voters=tuple(voters))),  # The state machine is empty, and gets all entries again.
        now=now,
    )


class Network:
    """One connection to each peer, and one from it. Each message is a line of JSON: sender, receiver and content."""

    def __init__(self, own_id: NodeId, consensus: Consensus, inbox: asyncio.Queue[events.Event]) -> None:
        self.own_id = own_id
        self.decoder = msgspec.json.Decoder(tuple[NodeId, NodeId, consensus.message])
        self.inbox = inbox
        self.writers: dict[NodeId, asyncio.StreamWriter] = {}

    def send(self, peer: NodeId, message: events.Message) -> None:
        """Never wait for a peer. If it is down or slow, drop the message: the engine expects losses."""
        writer = self.writers.get(peer)
        if writer and not writer.is_closing() and writer.transport.get_write_buffer_size() < MAX_UNSENT_BYTES:
            writer.write(msgspec.json.encode((self.own_id, peer, message)) + b"\n")

    async def keep_connected(self, peer: NodeId, address: Address) -> None:
        while True:
            with contextlib.suppress(OSError):
                async with asyncio.timeout(CONNECT_TIMEOUT):
                    reader, self.writers[peer] = await asyncio.open_connection(*address)
                if hasattr(socket, "TCP_USER_TIMEOUT"):
                    # After a long partition, TCP would wait a minute or two before it repeats the lost packets.
                    connection = self.writers[peer].get_extra_info("socket")
                    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_TIMEOUT)
                self.inbox.put_nowait(events.LinkUp(peer))
                await reader.read()  # The peer sends nothing here, so this waits until the connection ends.
            self.disconnect(peer)
            await asyncio.sleep(RECONNECT_DELAY)

    def disconnect(self, peer: NodeId) -> None:
        if writer := self.writers.pop(peer, None):
            writer.close()
            self.inbox.put_nowait(events.LinkDown(peer))

    async def receive(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            try:
                while True:
                    sender, receiver, message = self.decoder.decode(await reader.readuntil(b"\n"))
                    if receiver != self.own_id:
                        raise ValueError(f"member {sender} takes this member for member {receiver}")
                    self.inbox.put_nowait(events.Receive(sender, message))
            except (ValueError, msgspec.DecodeError, asyncio.LimitOverrunError) as error:
                print(f"Closed a connection: {error}. Members need the same --members and --engine.", file=sys.stderr)


class Driver:
    """Gives events to the engine, and carries out the effects that it returns."""

    def __init__(self, engine: Engine, log: Log, network: Network, inbox: asyncio.Queue[events.Event]) -> None:
        self.engine = engine
        self.log = log
        self.network = network
        self.inbox = inbox
        self.machine = ShoppingList()
        self.tokens = itertools.count(1)
        self.waiting: dict[Token, Callable[[str], None]] = {}

    def propose(self, command: bytes, answer: Callable[[str], None]) -> None:
        """Propose a command. `answer` is called once, with its outcome."""
        self.inbox.put_nowait(events.Propose(((self.token_for(answer), Request(command)),)))

    def token_for(self, answer: Callable[[str], None]) -> Token:
        token = next(self.tokens)
        self.waiting[token] = answer
        return token

    async def run(self) -> None:
        while True:
            deadline = self.engine.deadline
            try:
                async with asyncio.timeout(None if deadline is None else (deadline - time.monotonic_ns()) / SECOND):
                    first = await self.inbox.get()
            except TimeoutError:
                first = events.Wake()
            self.step(first, time.monotonic_ns())

    def step(self, first: events.Event, now: Instant) -> None:
        """Handle this event together with all others that have arrived, so that they share one sync."""
        others = [self.inbox.get_nowait() for _ in range(self.inbox.qsize())]
        for effect in self.engine.step([first, *others], now):
            self.carry_out(effect)

    def carry_out(self, effect: effects.Effect) -> None:
        match effect:
            case effects.Save():
                self.log.save(effect.records)
                self.inbox.put_nowait(events.Saved(effect.token))
            case effects.Send():
                # The message must wait for the save `effect.after`. That save came earlier, and `Log.save` blocks.
                for peer in effect.to:
                    self.network.send(peer, effect.message)
            case effects.Commit():
                self.apply(effect)
            case effects.Rejected():
                for token in effect.tokens:
                    self.waiting.pop(token)(f"rejected: {effect.why}")
            case effects.Lost():
                for token in effect.tokens:
                    self.waiting.pop(token)("unknown: the command may have been applied, or may be later")
            case effects.RoleChanged():
                print(f"{effect.role} in epoch {effect.epoch}", flush=True)
            case effects.MembersActive() | effects.Discarded():
                pass
            case _:
                raise NotImplementedError(f"this driver can't carry out {effect}")

    def apply(self, commit: effects.Commit) -> None:
        """Apply the commands of all members' clients, and answer the clients of this member."""
        own_batches = {(named.index, named.batch): named.tokens for named in commit.named}
        for entry in commit.entries:
            for position, batch in enumerate(entry.batches):
                results = [self.machine.apply(request.payload) for request in unpack(batch.requests)]
                if tokens := own_batches.get((entry.index, position)):
                    for token, result in zip(tokens, results, strict=True):
                        self.waiting.pop(token)(f"applied: {result}")
        # The state is only in memory. With `flushed=0`, the engine keeps its whole log, and needs no snapshot.
        self.inbox.put_nowait(events.Applied(commit.entries[-1].index, flushed=0))

    async def serve_client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Read one command, and close the connection after its answer."""

        def answer(outcome: str) -> None:
            writer.write(f"{outcome}\n".encode())
            writer.close()

        try:
            self.propose(await reader.readuntil(b"\n"), answer)
        except (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            answer("rejected: a command is one whole line of at most 64 KiB")


async def run_member(consensus: Consensus, own_id: NodeId, members: dict[NodeId, Address], listen: Address) -> None:
    inbox: asyncio.Queue[events.Event] = asyncio.Queue()
    log = Log(Path(f"member-{own_id}.log"), consensus)
    engine = restore(consensus, own_id, list(members), log, time.monotonic_ns())
    network = Network(own_id, consensus, inbox)
    driver = Driver(engine, log, network, inbox)
    await asyncio.start_server(network.receive, *members[own_id], limit=MAX_MESSAGE_BYTES)
    await asyncio.start_server(driver.serve_client, *listen)
    links = [network.keep_connected(peer, address) for peer, address in members.items() if peer != own_id]
    await asyncio.gather(driver.run(), *links)


def address(text: str) -> Address:
    """Parse HOST:PORT. A port alone is on loopback."""
    host, _, port = text.rpartition(":")
    return host or "127.0.0.1", int(port)


def main() -> None:
    parser = argparse.ArgumentParser(description="One member of a replicated list.")
    parser.add_argument("id", type=int, help="this member's position in --members, from 1")
    parser.add_argument("--engine", choices=ENGINES, default="raft")
    parser.add_argument("--members", type=address, nargs="+", default=[address(f"700{n}") for n in (1, 2, 3)])
    parser.add_argument("--listen", type=address, help="the address for clients; by default the port 8000 + id")
    options = parser.parse_args()
    members = dict(enumerate(options.members, 1))
    if options.id not in members:
        parser.error(f"the id must be between 1 and {len(members)}")
    listen = options.listen or address(str(8000 + options.id))
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C ends the process at once. A member needs no shutdown.
    asyncio.run(run_member(ENGINES[options.engine], options.id, members, listen))


if __name__ == "__main__":
    main()
